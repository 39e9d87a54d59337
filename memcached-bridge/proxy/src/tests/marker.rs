//! The marker of a node that others do not count.

use std::time::Duration;

use memcached_bridge::coherence::agreement::{Agreement, Mode, Outbox, Settings, View};
use memcached_bridge::coherence::marker;
use naming::NodeId;

use super::rig::{Rig, pool};
use crate::{ClientId, Pool};

fn start(mode: Mode) -> (Rig, ClientId, Agreement) {
    let (rig, client) = Rig::with(Pool { shared: true, ..pool(2, true) }).with_client();
    let settings = Settings { node: NodeId::FIRST, run: 0, host: 0, mode };
    let agreement = Agreement::new(rig.shared.tracking(), settings, rig.now).unwrap();
    (rig, client, agreement)
}

#[test]
fn a_node_without_a_directory_marks_all_servers_only_while_it_writes() {
    let (mut rig, client, _agreement) = start(Mode::Fabric);
    rig.shared.coherence().sign_marker("node 1");
    let markers = |rig: &Rig| [0, 1].map(|server| rig.ask_server(server, "mg smartswitch:writer v\r\n"));
    rig.pass(Duration::from_secs(6));
    for _ in 0..2 {
        assert_eq!(markers(&rig), ["EN\r\n"; 2]);
        assert_eq!(rig.ask(client, "set k 0 0 1\r\nv\r\n"), "");
        rig.pass(Duration::from_millis(1300));
        assert_eq!(markers(&rig), ["VA 6\r\nnode 1\r\n"; 2]);
        assert_eq!(rig.take(client), "");
        rig.pass(Duration::from_millis(100));
        assert_eq!(rig.take(client), "STORED\r\n");
        rig.pass(Duration::from_secs(59));
        assert_eq!(rig.ask(client, "set k 0 0 1\r\nv\r\n"), "STORED\r\n");
        rig.pass(Duration::from_secs(65));
    }
}

#[test]
fn no_write_relies_on_a_marker_that_is_not_renewed() {
    let (mut rig, client, _agreement) = start(Mode::Fabric);
    rig.pass(Duration::from_secs(6));
    rig.ask(client, "delete k\r\n");
    rig.pass(Duration::from_millis(1400));
    assert_eq!(rig.take(client), "NOT_FOUND\r\n");
    rig.pass(Duration::from_secs(61));
    assert_eq!(rig.ask(client, "set k 0 0 1\r\nv\r\n"), "");
}

#[test]
fn a_marker_keeps_values_out_of_a_coherent_cache() {
    for (mode, is_marked, is_cached) in
        [(Mode::Fabric, false, true), (Mode::Fabric, true, false), (Mode::Node, true, true)]
    {
        let (mut rig, client, mut agreement) = start(mode);
        agreement.set_view(View::default(), rig.now + Duration::from_secs(60), rig.now, &mut Outbox::new());
        let server = rig.home("k");
        rig.ask_server(server, "set k 0 0 1\r\nv\r\n");
        if is_marked {
            rig.ask_server(server, str::from_utf8(marker::STORE_UNSIGNED).unwrap());
        }
        for _ in 0..20 {
            assert_eq!(rig.ask(client, "get k\r\n"), "VALUE k 0 1\r\nv\r\nEND\r\n");
        }
        assert_eq!(rig.published("hits") > 0, is_cached, "{mode:?}, marked: {is_marked}");
    }
}
