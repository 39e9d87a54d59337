//! The keys that are shown as hot.

use std::time::Duration;

use fabric_dataplane::function::WorkerId;
use fabric_dataplane::packet::udp4::HEADERS_LEN;
use memcached_bridge::hot::HotKey;
use memcached_bridge::protocol::udp::Frame;

use super::rig::*;
use crate::kernel::SAMPLE;

/// Sends 21 frames, each with its own request id. Returns the reads of the key `k` in the next list, and how many of them reached the server.
fn reads_of_k(rig: &mut Rig, frame: impl Fn(u16) -> Vec<u8>) -> (f64, f64) {
    // The table of hot keys does not count the first one.
    (0..21).for_each(|id| rig.arrive(CLIENTS, &frame(id)));
    rig.pass(Duration::from_millis(1100));
    let shown = HotKey::merge(rig.state.of_worker(WorkerId(0)).1.hot_keys());
    let hot = shown.iter().find(|hot| hot.key.as_slice() == b"k").unwrap();
    (hot.reads_per_second.round(), hot.forwarded_per_second.round())
}

#[test]
fn forwarded_reads_are_counted_with_and_without_a_cache() {
    for has_cache in [false, true] {
        for body in ["get k\r\n", "get a b c d e k\r\n", "mg k v t\r\n", "gat 0 k\r\n"] {
            let frame = |id| request(CLIENT, Frame::single(id), body.as_bytes());
            assert_eq!(reads_of_k(&mut Rig::new(2, has_cache), frame), (20.0, 20.0), "{body:?}");
        }
    }
}

#[test]
fn hits_are_counted() {
    for body in ["get k\r\n", "get k other\r\n"] {
        let mut rig = Rig::new(1, true);
        rig.heat("k", "v", 1, -1);
        let (reads, forwarded) =
            reads_of_k(&mut rig, |id| request(CLIENT, Frame::single(id), body.as_bytes()));
        assert!(reads - forwarded == 21.0 && forwarded <= 2.0, "{body:?}: {forwarded} of {reads}");
    }
}

#[test]
fn a_sample_of_the_kernel_stands_for_eight_reads() {
    let mut frame = request(CLIENT, Frame::single(1), b"get k\r\n");
    frame[HEADERS_LEN + 6..][..2].copy_from_slice(&SAMPLE);
    let mut pool = pool(1, true);
    pool.cache.as_mut().unwrap().hot_threshold = 8;
    let (reads, forwarded) = reads_of_k(&mut Rig::with(pool), |_| frame.clone());
    assert!((155.0..=160.0).contains(&reads) && forwarded == reads, "{forwarded} of {reads}");
}
