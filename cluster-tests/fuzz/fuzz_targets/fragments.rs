//! Any sequence of fragments: nothing panics, the bounds hold, no packet leaks.
//!
//! The input is a list of records of eight bytes: id, offset (two bytes), more, length, pause in tenths of a
//! second, payload byte, whether to expire.
#![no_main]

use std::time::Duration;

use fabric_dataplane::fragments::{FragmentLimits, Fragments, Offer};
use fabric_dataplane::memory::MemoryPool;
use fabric_dataplane::packet::Headers;
use fabric_dataplane::time::Nanos;
use libfuzzer_sys::fuzz_target;

const LIMITS: FragmentLimits = FragmentLimits { datagrams: 3, packets: 12, timeout: Duration::from_secs(1) };

fuzz_target!(|bytes: &[u8]| {
    let pool = MemoryPool::new(64, 512);
    let mut fragments = Fragments::new(LIMITS);
    let mut scratch = Vec::with_capacity(65_535);
    let mut now = Nanos(0);
    for record in bytes.as_chunks::<8>().0 {
        let frame = frame(record);
        let headers = Headers::parse(&frame).expect("the lengths are right");
        let packet = pool.packet(&frame).expect("the bounds leave packets");
        now = now + Duration::from_millis(100 * u64::from(record[5]));
        if let Offer::Complete(mut whole) = fragments.offer(packet, &headers, now) {
            whole.copy_payload(&mut scratch);
            assert!(scratch.len() <= 65_515 && whole.frames() > 1);
            // Sometimes leave frames behind.
            whole.drain().take(usize::from(record[6])).for_each(drop);
        }
        fragments.dropped().for_each(drop);
        if record[7] > 200 {
            fragments.expire(now, drop);
        }
        assert!(fragments.packets() <= LIMITS.packets && fragments.datagrams() <= LIMITS.datagrams);
        assert_eq!(pool.in_use(), fragments.packets());
    }
});

fn frame(record: &[u8; 8]) -> Vec<u8> {
    let [id, high, low, more, len, _, byte, _] = *record;
    let mut frame = vec![2, 2, 2, 2, 2, 2, 2, 2, 2, 2, 2, 2, 0x08, 0x00, 0x45, 0];
    let flags = u16::from(more % 4 != 0) << 13 | u16::from_be_bytes([high & 0x1f, low]);
    frame.extend([20 + u16::from(len), u16::from(id % 5), flags].into_iter().flat_map(u16::to_be_bytes));
    // Protocol 253 is for experiments (RFC 3692): no transport header that could be wrong.
    frame.extend([64, 253, 0, 0, 10, 0, 0, 1, 10, 0, 0, 2]);
    frame.resize(frame.len() + usize::from(len), byte);
    frame
}
