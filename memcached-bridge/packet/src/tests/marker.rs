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
fn a_node_without_a_directory_marks_all_servers() {
    let (mut rig, _agreement) = start();
    rig.pass(Duration::from_millis(3100));
    for server in 0..2 {
        assert!(rig.sent(server_port(server)).iter().any(|sent| sent.body == marker::STORE));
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
