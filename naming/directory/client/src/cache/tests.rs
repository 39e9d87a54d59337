//! The table, told by hand.

use naming::{Digest, NodeId};
use naming_directory::catalog::Change;

use super::*;

mod plain;

const AMPLE: Size = Size { names: 1_000_000, bytes: 1 << 30 };

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

fn node(number: u64) -> NodeId {
    NodeId::new(number).unwrap()
}

fn event(text: &str, change: Change) -> Event {
    Event { name: name(text), change }
}

fn copy(number: u64, content: u8) -> Change {
    Change::Copy { node: node(number), digest: Digest::of(&[content]), length: content.into() }
}

fn copies(names: &[&str], holder: u64) -> Vec<Event> {
    names.iter().map(|name| event(name, copy(holder, 1))).collect()
}

fn retired(holder: u64) -> Event {
    event("/", Change::HolderRetired { node: node(holder) })
}

impl Table {
    /// Takes the rest of a listing. Returns the number of parts that it replaces.
    fn finish(&mut self, mut coming: table::Coming) -> usize {
        while coming.take(self.reserve(&coming)) {}
        self.replace(coming).len()
    }

    fn take_listing(&mut self, from: &str, until: Option<&str>, events: Vec<Event>) {
        let coming = self.begin(name(from), until.map(name), events);
        self.finish(coming);
    }

    fn holders(&self, text: &str) -> Result<usize, Unknown> {
        Ok(self.resolve(name(text).as_name())?.map_or(0, |copies| copies.holders.len()))
    }
}

#[test]
fn what_finds_no_room_is_never_said_not_to_be() {
    let mut table = Table::new(name("/"), Size { names: 2, ..AMPLE });
    table.take_listing("/", None, copies(&["/a", "/b", "/c"], 1));
    assert_eq!((table.holders("/a"), table.holders("/b")), (Ok(1), Ok(1)));
    assert_eq!((table.holders("/c"), table.holders("/d")), (Err(Unknown::NotKept), Ok(0)));
    // A name that is there is told of whole.
    table.change(name("/"), copies(&["/a"], 2));
    assert_eq!(table.holders("/a"), Ok(2));
    // Who goes makes room; not for a name that found none before, of which something may be missing.
    let gone = event("/b", Change::CopyGone { node: node(1) });
    table.change(name("/"), vec![gone, event("/c", copy(2, 1)), event("/d", copy(1, 1))]);
    assert_eq!(["/b", "/c", "/d"].map(|text| table.holders(text)), [Ok(0), Err(Unknown::NotKept), Ok(1)]);
    table.change(name("/"), vec![retired(1), event("/e", copy(3, 1))]);
    assert_eq!((table.holders("/a"), table.holders("/e"), table.size().names), (Ok(1), Ok(1), 2));
    // Listed anew, all of it is known again.
    table.take_listing("/", None, copies(&["/a"], 1));
    assert_eq!(["/a", "/b", "/c"].map(|text| table.holders(text)), [Ok(1), Ok(0), Ok(0)]);
}

#[test]
fn bytes_are_bounded_too() {
    let mut table = Table::new(name("/"), Size { names: 1_000_000, bytes: 100_000 });
    let copies = (0..5000).map(|number| event(&format!("/b/{number:05}"), copy(1, 1)));
    table.take_listing("/", None, copies.collect());
    let size = table.size();
    assert!(size.bytes <= 100_000 && size.names > 1000, "{size:?}");
    let lost = (0..5000).filter(|number| table.holders(&format!("/b/{number:05}")) == Err(Unknown::NotKept));
    assert_eq!(size.names + lost.count(), 5000);
    assert_eq!(table.holders("/b/00001"), Ok(1));
    assert_eq!(table.list(name("/").as_name()), Err(Unknown::NotKept));
}

#[test]
fn what_others_tell_does_not_wait_for_a_listing_nor_take_its_room() {
    let mut table = Table::new(name("/"), Size { names: 6, ..AMPLE });
    table.take_listing("/", Some("/m"), copies(&["/a", "/b"], 1));
    table.take_listing("/m", None, copies(&["/m"], 1));
    let mut coming = table.begin(name("/"), Some(name("/m")), copies(&["/a", "/a", "/b", "/c", "/d"], 2));
    assert!(coming.take(table.reserve(&coming)));
    // Two names are there and may be needed again.
    table.change(name("/m"), copies(&["/n", "/o", "/p", "/q"], 1));
    assert_eq!((table.holders("/p"), table.holders("/q")), (Ok(1), Err(Unknown::NotKept)));
    assert_eq!((table.holders("/b"), table.holders("/c")), (Ok(1), Ok(0)), "as it was");
    assert_eq!(table.finish(coming), 1);
    assert_eq!(
        (table.holders("/b"), table.holders("/c"), table.size().names),
        (Ok(1), Err(Unknown::NotKept), 6)
    );
    // What was kept for it is free now.
    table.change(name("/"), vec![event("/a", Change::CopyGone { node: node(2) })]);
    table.change(name("/m"), copies(&["/r"], 1));
    assert_eq!((table.holders("/r"), table.size().names), (Ok(1), 6));
}

#[test]
fn one_message_does_not_remove_all_that_retired_holders_had() {
    let live = 20_000;
    let mut table = Table::new(name("/"), Size { names: live + 1, ..AMPLE });
    let many = (0..live).map(|number| event(&format!("/b/{number:05}"), copy(1, 1)));
    table.take_listing("/", None, many.chain(copies(&["/c"], 2)).collect());
    table.change(name("/"), vec![retired(2), event("/x", copy(3, 1))]);
    assert_eq!((table.holders("/c"), table.holders("/x")), (Ok(0), Err(Unknown::NotKept)));
    (0..6).for_each(|_| table.change(name("/"), Vec::new()));
    assert_eq!(table.size().names, live);
    table.change(name("/"), copies(&["/y"], 3));
    assert_eq!(table.holders("/y"), Ok(1));
}

#[test]
fn a_split_leaves_what_was_known_until_the_new_shard_is_listed() {
    let mut table = Table::new(name("/"), AMPLE);
    table.take_listing("/", None, copies(&["/a", "/m/x", "/z"], 1));
    table.change(name("/"), vec![event("/m", Change::Split), retired(1)]);
    assert_eq!((table.holders("/a"), table.holders("/m/x"), table.holders("/z")), (Ok(0), Ok(1), Ok(1)));
    assert!(table.list(name("/").as_name()).is_ok());
    table.take_listing("/m", None, copies(&["/m/x", "/z"], 2));
    // That it was split may also show in a listing.
    table.take_listing("/m", Some("/n"), copies(&["/m/x"], 2));
    assert_eq!((table.holders("/m/x"), table.holders("/z")), (Ok(1), Ok(1)));
}

#[test]
fn a_shard_that_has_none_of_the_names_any_more_tells_nothing_of_them() {
    let mut table = Table::new(name("/m"), AMPLE);
    table.take_listing("/m", None, copies(&["/m/x"], 1));
    table.change(name("/m"), vec![event("/k", Change::Split), retired(1)]);
    assert_eq!(table.holders("/m/x"), Ok(1));
}
