//! The marker of a node that others do not count.

use std::time::Duration;

use fabric_dataplane::time::Nanos;
use memcached_bridge::coherence::agreement::{Agreement, Mode, Outbox, Settings, View};
use memcached_bridge::coherence::marker;

use super::rig::*;
use crate::pool::Pool;

fn start() -> (Rig, Agreement) {
    let rig = Rig::with(Pool { shared: true, ..pool(2, true) });
    let settings = Settings { node: "1".parse().unwrap(), run: 0, host: 0, mode: Mode::Fabric };
    let agreement = Agreement::new(rig.state.tracking(), settings, rig.now).unwrap();
    (rig, agreement)
}

#[test]
fn a_node_without_a_directory_marks_all_servers_once_it_has_a_write() {
    let (mut rig, _agreement) = start();
    rig.state.coherence().sign_marker("node 1");
    let is_marked = |rig: &mut Rig, server| {
        let request = b"set smartswitch:writer 0 4 6\r\nnode 1\r\n";
        rig.sent(server_port(server)).iter().any(|sent| sent.body == request)
    };
    rig.pass(Duration::from_millis(3100));
    assert!(!is_marked(&mut rig, 0));
    rig.ask(1, "delete k\r\n");
    rig.pass(Duration::from_millis(100));
    assert!(is_marked(&mut rig, 0) && is_marked(&mut rig, 1));
}

#[test]
fn a_write_leaves_soon_or_never() {
    // The node holds writes for its first five seconds.
    for (sent_ms, leaves) in [(3200, false), (3500, true)] {
        let (mut rig, _agreement) = start();
        rig.pass(Duration::from_millis(sent_ms));
        rig.ask(1, "set k 0 0 1\r\nv\r\n");
        rig.pass(Duration::from_millis(5100 - sent_ms));
        let sent = rig.sent(server_port(rig.home("k")));
        assert_eq!(sent.iter().any(|sent| sent.body.starts_with(b"set k")), leaves, "{sent_ms} ms");
    }
}

#[test]
fn a_fill_waits_for_the_check_and_a_marker_keeps_its_value_out_of_the_cache() {
    for (reply, installed) in [("EN\r\n", 1), ("ME smartswitch:writer exp=3\r\n", 0)] {
        let (mut rig, mut agreement) = start();
        agreement.set_view(View::default(), Nanos(u64::MAX), rig.now, &mut Outbox::new());
        let server = rig.home("k");
        (0..2).for_each(|id| rig.ask(id, "get k\r\n"));
        let sent = rig.sent(server_port(server));
        assert!(!sent.iter().any(|sent| sent.body.starts_with(b"mg ")));
        rig.reply(server, sent.iter().find(|sent| sent.body == marker::CHECK).unwrap(), reply);
        let fill = rig.take_fill(server).unwrap();
        rig.reply(server, &fill, "VA 1 f0 c1 t-1 kk\r\nv\r\n");
        assert_eq!(rig.counter("fills_installed"), installed);
    }
}
