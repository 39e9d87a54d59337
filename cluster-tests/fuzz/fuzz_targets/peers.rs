//! Frames from the other nodes of a pool. What is read is written the same, and no order of messages makes a node panic.
//!
//! The input is a list of frames: a byte for the sender and the time that passes before, a length, and so many bytes.
#![no_main]

#[path = "../../../memcached-bridge/part/src/neighbours/wire.rs"]
mod wire;

use std::time::Duration;

use fabric_dataplane::time::Nanos;
use libfuzzer_sys::fuzz_target;
use memcached_bridge::coherence::agreement::{Agreement, Message, Mode, Outbox, Peer, Settings, View};
use memcached_bridge::coherence::{CoherenceLimits, Tracking};
use naming::NodeId;

/// Returns the messages of a frame, after checking that they are written the same.
fn read(frame: &[u8]) -> Vec<Message> {
    let Ok((pool, messages)) = wire::decode(frame.to_vec().into()) else { return Vec::new() };
    for message in &messages {
        let (_, _, again) = wire::encode(&pool, vec![(NodeId::FIRST, message.clone())]).remove(0);
        assert_eq!(wire::decode(again.into()), Ok((pool.clone(), vec![message.clone()])));
    }
    messages
}

fuzz_target!(|data: &[u8]| {
    let nodes = [1, 2, 3, 4].map(|id| NodeId::new(id).expect("not 0"));
    let limits = CoherenceLimits { buckets: 8, in_flight: 8, shared: true, ..CoherenceLimits::default() };
    let tracking = Tracking::new("web", limits, None);
    let (mut now, mut out) = (Nanos(1 << 30), Outbox::new());
    // With the run 0, the numbers that answers have to repeat are small.
    let settings = Settings { node: nodes[0], run: 0, host: 0, mode: Mode::Fabric };
    let mut agreement = Agreement::new(&tracking, settings, now).expect("a shared pool");
    // The last node is not in the directory.
    let peers = nodes[..3].iter().map(|node| (*node, Peer { is_home: true, zone: node.get() / 2 })).collect();
    let view = View { peers, follows_stop: true, ..View::default() };
    agreement.set_view(view, now + Duration::from_secs(10), now, &mut out);
    let mut rest = data;
    while let &[step, len, ref behind @ ..] = rest {
        let (frame, behind) = behind.split_at(behind.len().min(len.into()));
        rest = behind;
        now = now + Duration::from_millis(16) * u32::from(step >> 2);
        for message in read(frame) {
            agreement.receive(nodes[usize::from(step & 3)], message, now, &mut out);
        }
        agreement.poll(now, &mut out);
        wire::encode("web", std::mem::take(&mut out));
    }
});
