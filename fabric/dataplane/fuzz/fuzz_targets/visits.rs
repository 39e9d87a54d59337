//! Any frame: the readers of rules and tickets do not panic, and a datagram matches the rule for its own port.
#![no_main]

use fabric_dataplane::counters::Published;
use fabric_dataplane::intercept::{Divert, DivertCounters, Inbox};
use fabric_dataplane::packet::{Headers, Transport};
use fabric_dataplane::visit::{Rule, Rules, issuer};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|frame: &[u8]| {
    issuer(frame);
    let port = match Headers::parse(frame) {
        Ok(Headers { transport: Transport::Udp(udp), .. }) => Some(udp.dst_port),
        _ => None,
    };
    let matches =
        Rules::new(vec![(Rule { protocol: Some(17), port, network: None }, 1)]).matching(frame) == 1;
    assert!(matches || port.is_none());
    let counters = Published::new::<DivertCounters>();
    let divert = Divert::new(Default::default(), Default::default(), Inbox::default(), counters);
    assert!(!divert.diverts(frame), "interception reads any frame, and diverts none without rules");
});
