//! Many racks read the same new file at once. The tests count the bytes on the links, and `transfer` checks every byte that is read.

use cluster_tests::crowd::{Crowd, Fault, ORIGIN, Origin, Transfer};

use crate::site::MIB;

const RACKS: [&str; 8] = ["1", "2", "3", "4", "5", "6", "7", "8"];
const ALL: [usize; 8] = [1, 2, 3, 4, 5, 6, 7, 8];
/// The rack whose node has only memory.
const WITHOUT_DISK: usize = 2;
/// One transfer takes 3.5 s, so it lasts for several of the nodes' progress reports.
const UPLINK_MBIT: u32 = 30;
const FILE_BYTES: usize = 12 * MIB;
/// One copy on a link, with packet headers, acknowledgements and the directory's messages.
const COPY: f64 = 1.1;

fn start(racks: &[&str], origin: Origin) -> Crowd {
    let racks: Vec<String> = racks.iter().map(|&rack| rack.to_owned()).collect();
    let mut crowd = Crowd::build(&racks, UPLINK_MBIT, FILE_BYTES).unwrap();
    crowd.start_nodes(origin, |rack| rack != WITHOUT_DISK).unwrap();
    crowd
}

fn transfer(crowd: &mut Crowd, readers: &[usize], fault: Fault) -> Transfer {
    let transfer = crowd.transfer(readers, fault).unwrap();
    println!("{transfer:.2?}");
    transfer
}

/// Checks that nodes pass bytes on. If none does, the origin sends one copy for each reader, and packet headers as well.
///
/// The rules in `fabric/content/src/tree/choice.rs` limit only what is sent at once. A node sends two copies (`MAX_LOAD`), and two nodes
/// read from an HTTP origin (`MAX_ORIGIN_READERS`). So the other readers get a peer, unless they take all peers for dead.
///
/// No rule limits the sum, for the origin or for a reader. A starved peer counts as slow or dead, its children move, and readers that
/// lag take the place of those that are done. So do not assert "about one copy" here. The simulations do that, in
/// `a_crowd_needs_little_more_than_one_transfer` and `a_crowd_costs_the_origin_one_copy`.
fn shares_the_upload(origin: Origin) {
    let mut crowd = start(&RACKS, origin);
    let transfer = transfer(&mut crowd, &ALL, Fault::None);
    assert!(transfer.sent[ORIGIN] < ALL.len() as f64, "the origin sent a copy for each reader");
}

#[test]
fn nodes_share_the_upload_of_a_file_from_an_http_origin() {
    shares_the_upload(Origin::Http);
}

#[test]
fn nodes_share_the_upload_of_a_file_from_a_folder() {
    shares_the_upload(Origin::Folder);
}

#[test]
fn the_origin_is_spared_when_the_first_node_dies() {
    let mut crowd = start(&RACKS, Origin::Http);
    let transfer = transfer(&mut crowd, &ALL, Fault::FirstDies);
    // As in `shares_the_upload`, no rule limits the sum. The simulation's scenario "first dies" has the tight bound.
    let survivors = ALL.len() - 1;
    assert!(transfer.sent[ORIGIN] < survivors as f64, "the origin sent a copy for each survivor");
}

fn enters_each_zone_once(origin: Origin) {
    let mut crowd = start(&["a/1", "b/1", "a/2", "b/2", "a/3", "b/3", "a/4", "b/4"], origin);
    let (early, late) = ALL.split_at(6);
    let first = transfer(&mut crowd, early, Fault::None);
    for zone in ["a", "b"] {
        assert!((1.0..=1.25 * COPY).contains(&first.entered[zone]), "the file must enter zone {zone} once");
    }
    for &reader in late {
        let later = transfer(&mut crowd, &[reader], Fault::None);
        assert!(
            later.entered.values().all(|copies| *copies < 0.25),
            "rack {reader} read from outside its zone"
        );
    }
}

#[test]
fn a_file_from_an_http_origin_enters_each_zone_once() {
    enters_each_zone_once(Origin::Http);
}

#[test]
fn long_a_file_from_a_folder_enters_each_zone_once() {
    enters_each_zone_once(Origin::Folder);
}
