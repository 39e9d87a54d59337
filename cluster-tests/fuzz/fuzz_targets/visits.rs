//! Any frame: the readers of rules and tickets do not panic, and a datagram matches the rule for its own port.
#![no_main]

use std::sync::{Arc, LazyLock, Mutex};

use fabric_dataplane::counters::Published;
use fabric_dataplane::intercept::{self, Divert, DivertCounters, Inbox};
use fabric_dataplane::packet::{Headers, Transport};
use fabric_dataplane::visit::{Rule, Rules, issuer};
use libfuzzer_sys::fuzz_target;

/// Intercepts one server for all clients.
static DIVERT: LazyLock<Mutex<Divert>> = LazyLock::new(|| {
    let (inbox, counters) = (Inbox::default(), Published::new::<DivertCounters>());
    inbox.send(
        &intercept::Rules([("10.0.9.1:80".parse().unwrap(), vec![Default::default()])].into()),
        &Default::default(),
    );
    let mut divert =
        Divert::new(Default::default(), Default::default(), None, inbox, Arc::default(), counters);
    divert.adopt();
    Mutex::new(divert)
});

fuzz_target!(|frame: &[u8]| {
    issuer(frame);
    let port = match Headers::parse(frame) {
        Ok(Headers { transport: Transport::Udp(udp), .. }) => Some(udp.dst_port),
        _ => None,
    };
    let matches =
        Rules::new(vec![(Rule { protocol: Some(17), port, network: None }, 1)]).matching(frame) == 1;
    assert!(matches || port.is_none());
    let names_server = frame.windows(4).any(|four| four == [10, 0, 9, 1]);
    assert!(
        !DIVERT.lock().unwrap().diverts(frame) || names_server,
        "interception diverts only frames of its server"
    );
});
