//! The thread's own delay does not count against a server.

use std::time::Duration;

use super::rig::{Rig, TIMED_OUT, pool};
use crate::{Action, ClientId, TICK};

const STALL: Duration = Duration::from_secs(5);
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns a rig whose server is down after a single failure, and a client that has used it.
fn start() -> (Rig, ClientId) {
    let mut pool = pool(1, false);
    pool.probing.failures = 1;
    let (mut rig, client) = Rig::with(pool).with_client();
    assert_eq!(rig.ask(client, "get a\r\n"), "END\r\n");
    rig.pass(TICK);
    (rig, client)
}

/// Lets time pass without a tick. The next tick then comes before any socket is read or written.
fn stall(rig: &mut Rig, length: Duration) {
    rig.now = rig.now + length;
    rig.proxy.tick(rig.now, &mut rig.taken);
}

#[test]
fn a_reply_that_came_during_a_stall_is_in_time() {
    for waited in [Duration::ZERO, REPLY_TIMEOUT - 2 * TICK] {
        let (mut rig, client) = start();
        rig.silent = vec![0];
        rig.send(client, b"get a\r\n");
        rig.run();
        rig.pass(waited);
        stall(&mut rig, STALL);
        rig.silent.clear();
        rig.run();
        assert_eq!((rig.take(client).as_str(), &rig.health[..]), ("END\r\n", &[][..]), "after {waited:?}");
    }
}

#[test]
fn the_wait_for_a_reply_begins_when_the_request_has_left() {
    let (mut rig, client) = start();
    rig.send(client, b"get a\r\n");
    stall(&mut rig, STALL);
    rig.act();
    stall(&mut rig, STALL);
    rig.run();
    assert_eq!((rig.take(client).as_str(), &rig.health[..]), ("END\r\n", &[][..]));
}

#[test]
fn each_step_of_a_connection_may_have_a_stall() {
    let (mut rig, client) = Rig::new(1).with_client();
    rig.connecting = Some(Vec::new());
    rig.send(client, b"get a\r\n");
    rig.pass(TICK);
    for _step in 0..3 {
        stall(&mut rig, STALL);
        for (id, _) in rig.connecting.iter().flatten() {
            rig.proxy.backend_connecting(*id, rig.now);
        }
    }
    rig.finish_connects();
    assert_eq!((rig.take(client).as_str(), &rig.health[..]), ("END\r\n", &[][..]));
}

#[test]
fn a_server_that_takes_a_large_value_slowly_has_not_failed() {
    let (mut rig, client) = start();
    assert_eq!(rig.ask(client, format!("set a 0 0 900000\r\n{}", "v".repeat(100_000))), "");
    assert!(rig.send(client, format!("{}\r\n", "v".repeat(800_000)).as_bytes()).is_empty());
    let Some(Action::SendToBackend(upload)) = rig.proxy.next_action() else { panic!("nothing to send") };
    // The link takes 10 KB in a tick, and so needs 1.6 seconds.
    for _ in 0..80 {
        rig.pass(TICK);
        assert_eq!(rig.take(client), "");
        rig.proxy.backend_sent(upload, 10_000, rig.now, &mut rig.taken);
    }
    assert_eq!(rig.health, []);
    rig.pass(REPLY_TIMEOUT);
    assert_eq!(rig.take(client), TIMED_OUT, "the server takes no more");
}

#[test]
fn a_busy_thread_needs_at_most_one_more_tick_to_find_a_server_that_hangs() {
    for (turn_ms, ticks) in [(20, 50), (100, 11), (500, 3), (2000, 2)] {
        let (mut rig, client) = start();
        rig.silent = vec![0];
        for _ in 0..ticks {
            assert_eq!(rig.take(client), "", "turns of {turn_ms} ms");
            // Further requests do not prolong the wait of the first.
            rig.send(client, b"delete a\r\n");
            rig.run();
            stall(&mut rig, Duration::from_millis(turn_ms));
            rig.run();
        }
        assert!(rig.take(client).starts_with(TIMED_OUT), "turns of {turn_ms} ms");
        assert!(!rig.shared.health().is_up(0));
    }
}
