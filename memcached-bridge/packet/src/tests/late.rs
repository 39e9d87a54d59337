//! Replies that come late, and a worker that does.

use std::time::Duration;

use super::rig::*;
use crate::upstream::SLOTS;

#[test]
fn a_fill_that_queued_behind_other_replies_is_cached_for_the_rest_of_its_lease() {
    let mut rig = Rig::new(1, true);
    let fill = rig.cause_fill("k").unwrap();
    rig.pass(LEASE * 3 / 4);
    rig.reply(0, &fill, "VA 1 f0 c1 t-1 kk\r\nv\r\n");
    rig.ask(1, "get k\r\n");
    assert_eq!(rig.got(), [(1, "VALUE k 0 1\r\nv\r\nEND\r\n".into())]);
    rig.pass(LEASE / 4);
    rig.ask(2, "get k\r\n");
    assert_eq!(rig.got(), []);
}

#[test]
fn fills_for_a_silent_server_leave_slots_for_other_requests() {
    let mut rig = Rig::new(1, true);
    for number in 0..SLOTS {
        rig.cause_fill(&format!("key{number}"));
    }
    rig.pass(LEASE / 4);
    assert!(rig.counter("fills_lost") >= SLOTS as u64 / 2 - 1);
}

#[test]
fn a_stall_of_the_worker_excuses_one_lost_probe() {
    const INTERVAL: Duration = Duration::from_millis(200);
    let mut pool = pool(1, false);
    (pool.probing.interval, pool.probing.failures) = (INTERVAL, 1);
    let mut rig = Rig::with(pool);
    let stall = |rig: &mut Rig| {
        rig.now = rig.now + 10 * INTERVAL;
        rig.pass(INTERVAL / 2);
        rig.state.servers().members().is_alive(0)
    };
    for _ in 0..2 {
        assert!(stall(&mut rig));
        let probe = rig.sent(server_port(0)).pop().unwrap();
        rig.reply(0, &probe, "VERSION 1.6.18\r\n");
        rig.pass(INTERVAL);
    }
    assert!(stall(&mut rig));
    assert!(!stall(&mut rig), "a worker that stalls again and again still finds a dead server");
}

#[test]
fn a_write_that_may_have_waited_for_a_frozen_worker_is_dropped() {
    let mut rig = Rig::new(1, false);
    rig.pass(Duration::from_millis(10));
    rig.sent(server_port(0));
    rig.now = rig.now + Duration::from_secs(2);
    rig.ask(1, "set k 0 0 3\r\nold\r\n");
    rig.ask(2, "get k\r\n");
    assert_eq!((rig.counter("drop_postponed"), rig.counter("redirected")), (1, 1));
    rig.pass(Duration::from_millis(200));
    rig.ask(3, "set k 0 0 3\r\nnew\r\n");
    assert_eq!((rig.counter("drop_postponed"), rig.counter("redirected")), (1, 2));
}
