//! A reload replaces the servers while requests are under way.

use std::time::Duration;

use super::rig::*;
use crate::servers::DRAIN_TIME;

/// Returns a rig with ports for two servers, of which only the first is in the pool.
fn one_of_two() -> Rig {
    let mut rig = Rig::new(2, true);
    rig.reload(&[0]);
    rig
}

/// Whether a get of `key` goes to `server`, and is not answered from the cache.
fn reaches(rig: &mut Rig, key: &str, server: usize) -> bool {
    let get = format!("get {key}\r\n");
    rig.ask(1, &get);
    rig.sent(server_port(server)).iter().any(|sent| sent.text() == get)
}

#[test]
fn a_hot_key_that_moves_is_read_from_its_new_server() {
    let mut rig = one_of_two();
    rig.heat("k", "old", 1, -1);
    rig.reload(&[0]);
    assert!(!reaches(&mut rig, "k", 0), "a reload without a change keeps the cache");
    rig.reload(&[1]);
    assert!(reaches(&mut rig, "k", 1));
}

#[test]
fn a_fill_from_the_old_server_is_not_cached() {
    let mut rig = one_of_two();
    let fill = rig.cause_fill("k").unwrap();
    rig.reload(&[1]);
    rig.reply(0, &fill, "VA 3 f0 c1 t-1 kk\r\nold\r\n");
    assert_eq!(rig.counter("fills_overtaken"), 1);
    assert!(reaches(&mut rig, "k", 1));
}

#[test]
fn a_write_in_flight_keeps_its_key_out_of_the_cache() {
    let mut rig = Rig::new(2, true);
    let key = rig.key_of(0, 0);
    rig.ask(7, &format!("set {key} 0 0 1\r\nx\r\n"));
    let write = rig.sent(server_port(0)).remove(0);
    rig.reload(&[0]);
    assert!((0..8).all(|_| rig.cause_fill(&key).is_none()));
    rig.reply(0, &write, "STORED\r\n");
    assert_eq!(rig.counter("writes_acknowledged"), 1);
    assert!((0..8).any(|_| rig.cause_fill(&key).is_some()));
}

#[test]
fn a_removed_server_may_reply_until_it_has_drained() {
    let mut rig = Rig::new(3, true);
    rig.ask(7, &format!("get {} {}\r\n", rig.key_of(1, 0), rig.key_of(2, 0)));
    rig.ask(8, &format!("delete {}\r\n", rig.key_of(2, 1)));
    let [stays, leaves] = [1, 2].map(|server| rig.sent(server_port(server)));
    rig.reload(&[1, 0]);
    rig.reload(&[1]);
    rig.reply(1, &stays[0], "END\r\n");
    rig.reply(2, &leaves[0], "END\r\n");
    rig.reply(2, &leaves[1], "DELETED\r\n");
    assert_eq!(rig.got(), [(7, "END\r\n".to_owned()), (8, "DELETED\r\n".to_owned())]);
    rig.now = rig.now + DRAIN_TIME;
    rig.reply(2, &leaves[1], "DELETED\r\n");
    assert_eq!(rig.counter("drop_forged_reply"), 1);
}

#[test]
fn health_and_counters_follow_a_server_to_its_new_index() {
    const INTERVAL: Duration = Duration::from_millis(20);
    let mut pool = pool(3, false);
    pool.probing.interval = INTERVAL;
    let mut rig = Rig::with(pool);
    rig.reload(&[0, 1]);
    let key = rig.key_of(0, 0);
    assert!(reaches(&mut rig, &key, 0));
    rig.pass(INTERVAL * 5);
    let probe = rig.sent(server_port(0)).pop().unwrap();

    rig.reload(&[2, 0]);
    let servers = rig.state.servers();
    assert_eq!(Vec::from_iter(servers.requests(0)), [0, 1]);
    assert_eq!([0, 1].map(|index| servers.members().is_ejected(index)), [false, true]);
    assert_eq!(rig.sent(server_port(2))[0].text(), "version\r\n");
    rig.reply(0, &probe, "VERSION 1.6.18\r\n");
    assert!(servers.members().is_alive(1));
    // The removed server's last probe is lost, which must not count against the server that has its index now.
    rig.pass(INTERVAL * 2);
    assert!(servers.members().all_alive());
}

#[test]
fn a_server_that_is_not_identified_gets_no_datagram() {
    const INTERVAL: Duration = Duration::from_millis(20);
    let mut pool = pool(2, true);
    pool.probing.interval = INTERVAL;
    pool.probing.auto_eject = false;
    let mut servers = pool.servers.clone();
    let mut rig = Rig::with(pool);
    let key = rig.key_of(0, 0);
    servers[0].is_identified = false;
    rig.state.replace_servers(servers, None, rig.now).unwrap();
    for request in [format!("get {key}\r\n"), format!("delete {key}\r\n"), "flush_all\r\n".to_owned()] {
        rig.ask(1, &request);
    }
    rig.pass(INTERVAL * 5);
    assert_eq!(rig.sent(server_port(0)).len(), 0);
    assert!(!rig.state.servers().members().is_alive(0));
    let other = rig.key_of(1, 0);
    assert!(reaches(&mut rig, &other, 1));
}

#[test]
fn a_dead_server_is_emptied_at_its_new_mac_address() {
    const INTERVAL: Duration = Duration::from_millis(20);
    let mut pool = pool(2, false);
    pool.probing.interval = INTERVAL;
    pool.probing.flush_on_return = true;
    let mut servers = pool.servers[..1].to_vec();
    let mut rig = Rig::with(pool);
    rig.reload(&[0]);
    rig.pass(INTERVAL * 5);
    servers[0].mac = server_mac(1);
    rig.state.replace_servers(servers, None, rig.now).unwrap();
    rig.step();
    assert!(!reaches(&mut rig, "k", 1));
    rig.pass(INTERVAL);
    let probe = rig.sent(server_port(1)).pop().unwrap();
    rig.reply(1, &probe, "VERSION 1.6.18\r\n");
    rig.pass(INTERVAL);
    assert_eq!(rig.sent(server_port(1))[0].text(), "flush_all\r\n");
}
