//! Servers on the packet path that are emptied when they come back: `flush_on_return`.

use std::time::Duration;

use super::rig::*;

const INTERVAL: Duration = Duration::from_millis(20);

/// What a server got in one interval: the probe, and requests of clients.
fn next_probe(rig: &mut Rig, server: usize) -> Sent {
    rig.pass(INTERVAL);
    let mut sent = rig.sent(server_port(server));
    assert_eq!(sent.len(), 1, "{sent:?}");
    sent.remove(0)
}

#[test]
fn a_dead_server_gets_nothing_but_probes_until_it_was_emptied() {
    for auto_eject in [false, true] {
        let mut pool = pool(1, true);
        pool.probing.interval = INTERVAL;
        (pool.probing.flush_on_return, pool.probing.auto_eject) = (true, auto_eject);
        let mut rig = Rig::with(pool);
        rig.pass(INTERVAL * 5);
        rig.sent(server_port(0));
        rig.state.apply_members(rig.now);
        assert!(!rig.state.servers().members().is_alive(0));
        for request in ["get a\r\n", "get a b\r\n", "set a 0 0 1\r\n1\r\n", "mg a v\r\n"] {
            rig.ask(1, request);
        }
        assert_eq!(rig.counter("drop_server_down"), 4);
        let probe = next_probe(&mut rig, 0);
        assert_eq!(probe.text(), "version\r\n");
        rig.reply(0, &probe, "VERSION 1.6.18\r\n");
        rig.ask(2, "get a\r\n");
        let flush = next_probe(&mut rig, 0);
        assert_eq!(flush.text(), "flush_all\r\n");
        rig.reply(0, &flush, "OK\r\n");
        assert!(rig.state.servers().members().is_alive(0));
        assert_eq!(rig.counter("servers_emptied"), 1);
        rig.ask(3, "get a\r\n");
        assert!(rig.sent(server_port(0)).iter().any(|sent| sent.text() == "get a\r\n"));
    }
}

#[test]
fn a_flush_without_a_reply_brings_no_server_back() {
    let mut pool = pool(1, false);
    (pool.probing.interval, pool.probing.flush_on_return) = (INTERVAL, true);
    let mut rig = Rig::with(pool);
    rig.pass(INTERVAL * 5);
    rig.sent(server_port(0));
    for _ in 0..2 {
        let probe = next_probe(&mut rig, 0);
        assert_eq!(probe.text(), "version\r\n");
        rig.reply(0, &probe, "VERSION 1.6.18\r\n");
        assert_eq!(next_probe(&mut rig, 0).text(), "flush_all\r\n");
    }
    assert!(!rig.state.servers().members().is_alive(0));
}
