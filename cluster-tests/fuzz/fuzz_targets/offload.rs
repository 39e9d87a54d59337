//! Any packet of a TAP or a `veth`: nothing panics, and each frame can be written.
#![no_main]

use fabric_dataplane::packet::offload::{Coalesced, Offloaded, finish_checksum};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    finish_checksum(&mut bytes.to_vec());
    let (first, second) = bytes.split_at(bytes.len() / 2);
    for vlan in [None, Some(7)] {
        assert!(
            Coalesced::new(first, [second].into_iter(), vlan)
                .is_none_or(|packet| packet.payload <= first.len())
        );
    }
    let Some(packet) = Offloaded::parse(bytes) else { return };
    (0..packet.frames()).for_each(|index| packet.write(index, &mut vec![0; packet.frame_len(index)]));
});
