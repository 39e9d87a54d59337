//! The keys that are shown as hot.

use std::time::Duration;

use memcached_bridge::hot::HotKey;

use super::rig::{Rig, binary, pool};
use super::routes::{named, route};
use crate::route::Destination;

/// Sends `request` twenty times a second, and returns the first pool's hot keys.
fn shown_after(rig: &mut Rig, request: &[u8]) -> Vec<HotKey> {
    let client = rig.open();
    for _ in 0..130 {
        rig.ask(client, request);
        rig.pass(Duration::from_millis(50));
    }
    HotKey::merge(rig.shared.threads()[0].status.hot_keys())
}

#[test]
fn each_kind_of_read_is_shown_with_its_rate_and_the_share_at_the_server() {
    let binary_get = binary(0x0d, b"", b"k", b"");
    for (request, is_cacheable) in [
        (&b"get k\r\n"[..], true),
        (b"gets k other\r\n", true),
        (b"get other k\r\n", true),
        (&binary_get, true),
        (b"mg k v t l h\r\n", false),
        (b"mg aw== b v\r\n", false),
        (b"gat 0 other k\r\n", false),
    ] {
        for (has_cache, is_routed) in [(true, false), (false, false), (true, true)] {
            let to = Destination { failover: vec![1], ..Destination::of(0) };
            let mut rig = match is_routed {
                true => Rig::routed(vec![named("a", 1, true), named("b", 1, true)], route(to, vec![])),
                false => Rig::with(pool(1, has_cache)),
            };
            rig.ask_server(0, "set k 0 0 1\r\nv\r\n");
            let shown = shown_after(&mut rig, request);
            let hot = shown.iter().find(|hot| hot.key.as_slice() == b"k").unwrap();
            let forwarded = if is_cacheable && has_cache { 0.0 } else { 20.0 };
            let case = format!("{} {has_cache} {is_routed}", request.escape_ascii());
            assert_eq!((hot.reads_per_second, hot.forwarded_per_second), (20.0, forwarded), "{case}");
        }
    }
}

#[test]
fn a_key_that_is_only_written_or_no_longer_read_is_not_shown() {
    let mut rig = Rig::with(pool(1, true));
    assert_eq!(shown_after(&mut rig, b"get k\r\n").len(), 1);
    assert_eq!(shown_after(&mut rig, b"set k 0 0 1\r\nv\r\n"), []);
}

#[test]
fn shared_gets_do_not_count_as_reaching_the_server() {
    let mut rig = Rig::with(pool(1, false));
    let shown = shown_after(&mut rig, &b"get k\r\n".repeat(5));
    // The first of each five is sent at once, and the others share the next request.
    assert_eq!((shown[0].reads_per_second, shown[0].forwarded_per_second), (100.0, 40.0));
}
