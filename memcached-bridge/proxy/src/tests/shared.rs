//! Gets of a hot key that share a request.

use std::time::Duration;

use memcached_bridge::protocol::binary::Header;

use super::rig::{Rig, TIMED_OUT, binary, never_ejecting, pool};
use crate::route::{Destination, Route};
use crate::{ClientId, MAX_HELD_REPLIES, MAX_UNSENT};

/// The gets that make a key hot. Each is a request of its own.
const FIRST: usize = 3;
const VALUE: &str = "VALUE k 0 3\r\nold\r\nEND\r\n";

fn rig() -> Rig {
    let rig = Rig::with(never_ejecting(pool(1, false)));
    rig.ask_server(0, "set k 0 0 3\r\nold\r\n");
    rig
}

/// Lets `count` new clients send one request each, before any server answers.
fn crowd<T: AsRef<[u8]>>(rig: &mut Rig, count: usize, request: impl Fn(usize) -> T) -> Vec<ClientId> {
    let clients = Vec::from_iter((0..count).map(|_| rig.open()));
    for (index, client) in clients.iter().enumerate() {
        assert!(rig.send(*client, request(index).as_ref()).is_empty());
    }
    clients
}

fn requests_at_servers(rig: &Rig) -> usize {
    let pools = rig.proxy.servers.pools.iter();
    pools.flat_map(|pool| pool.view.status.server_requests()).sum::<u64>() as usize
}

#[test]
fn concurrent_gets_share_the_next_request() {
    for (request, reply) in [("get k\r\n", VALUE), ("get absent\r\n", "END\r\n")] {
        let mut rig = rig();
        let clients = crowd(&mut rig, 50, |_| request);
        rig.run();
        assert!(clients.iter().all(|client| rig.take(*client) == reply));
        assert_eq!(requests_at_servers(&rig), FIRST + 1);
        assert_eq!(rig.published("gets_shared") as usize, 50 - FIRST - 1);
    }
}

#[test]
fn a_get_sees_a_write_that_came_after_the_request_under_way() {
    let mut rig = rig();
    let early = crowd(&mut rig, FIRST, |_| "get k\r\n");
    rig.act();
    rig.serve_over_link(0);
    rig.ask_server(0, "set k 0 0 3\r\nnew\r\n");
    let late = crowd(&mut rig, 10, |_| "get k\r\n");
    rig.run();
    assert!(early.iter().all(|client| rig.take(*client) == VALUE));
    assert!(late.iter().all(|client| rig.take(*client).contains("new")));
}

#[test]
fn each_meta_get_has_its_own_opaque_and_one_wins_a_stale_item() {
    let mut rig = rig();
    crowd(&mut rig, FIRST, |_| "mg k v t O1\r\n");
    rig.act();
    rig.serve_over_link(0);
    rig.ask_server(0, "md k I\r\n");
    let clients = crowd(&mut rig, 20, |index| format!("mg k v t O{index}\r\n"));
    rig.run();
    for (index, client) in clients.iter().enumerate() {
        let reply = rig.take(*client);
        let mut words = Vec::from_iter(reply.split_whitespace());
        words[4..6].sort_unstable();
        let tokens = if index == 0 { ["W", "X"] } else { ["X", "Z"] };
        assert_eq!(words, ["VA", "3", "t-1", &format!("O{index}"), tokens[0], tokens[1], "old"]);
    }
    assert_eq!(requests_at_servers(&rig), FIRST + 1);
}

#[test]
fn quiet_and_loud_gets_share_a_miss() {
    let mut rig = rig();
    let flag = |index: usize| ["", " q"][index % 2];
    let clients = crowd(&mut rig, 20, |index| format!("mg absent v{}\r\nmn\r\n", flag(index)));
    rig.run();
    for (index, client) in clients.iter().enumerate() {
        assert_eq!(rig.take(*client), ["EN\r\nMN\r\n", "MN\r\n"][index % 2]);
    }
    assert_eq!(requests_at_servers(&rig), FIRST + 1);
}

#[test]
fn each_binary_get_has_its_own_opaque_and_opcode() {
    let mut rig = rig();
    let opcode = |index: usize| [0x0c, 0x0d][index % 2];
    let clients = crowd(&mut rig, 20, |index| {
        let mut request = binary(opcode(index), b"", b"k", b"");
        request[12..16].copy_from_slice(&(index as u32).to_be_bytes());
        request
    });
    rig.run();
    for (index, client) in clients.iter().enumerate() {
        let reply = rig.take_bytes(*client);
        let header = Header::parse(&reply).unwrap();
        assert_eq!((header.opcode, header.opaque as usize), (opcode(index), index));
        assert!(reply.ends_with(b"kold"));
    }
    assert_eq!(requests_at_servers(&rig), FIRST + 1);
}

#[test]
fn multi_gets_share_their_hot_key_and_keep_their_order() {
    let mut rig = rig();
    for index in 0..20 {
        rig.ask_server(0, &format!("set a{index} 0 0 1\r\na\r\nset b{index} 0 0 1\r\nb\r\n"));
    }
    let clients = crowd(&mut rig, 20, |index| format!("get a{index} k b{index}\r\n"));
    rig.run();
    for (index, client) in clients.iter().enumerate() {
        let items = format!("VALUE a{index} 0 1\r\na\r\nVALUE k 0 3\r\nold\r\nVALUE b{index} 0 1\r\nb\r\n");
        assert_eq!(rig.take(*client), items + "END\r\n");
    }
    assert_eq!(rig.published("gets_shared") as usize, 20 - FIRST - 1);
}

/// Sends 20 concurrent multi-gets that contain the key `k`. Returns how many of them got its value from another client's request.
fn shared_of_multi_gets(rig: &mut Rig) -> u64 {
    let before = rig.proxy.servers.pools[0].counters.gets_shared;
    let clients = crowd(rig, 20, |index| format!("get a{index} k b{index}\r\n"));
    rig.run();
    assert!(clients.iter().all(|client| rig.take(*client).starts_with("VALUE k 0 ")));
    rig.proxy.servers.pools[0].counters.gets_shared - before
}

/// Gives the server a backlog: sends it a request, and advances the clock by 60 ms before it answers.
fn fall_behind(rig: &mut Rig) {
    crowd(rig, 1, |_| "get slow\r\n");
    rig.act();
    rig.now = rig.now + Duration::from_millis(60);
}

fn set_value(rig: &Rig, len: usize) {
    rig.ask_server(0, &format!("set k 0 0 {len}\r\n{}\r\n", "v".repeat(len)));
}

#[test]
fn multi_gets_share_long_values_and_keep_short_ones_in_their_lines() {
    for (len, shared) in [(3, 0), (1000, 0), (5000, 18)] {
        let mut rig = rig();
        set_value(&rig, len);
        shared_of_multi_gets(&mut rig);
        assert_eq!(shared_of_multi_gets(&mut rig), shared, "{len}");
    }
}

#[test]
fn multi_gets_share_short_values_while_their_server_is_behind() {
    let mut rig = rig();
    shared_of_multi_gets(&mut rig);
    fall_behind(&mut rig);
    assert_eq!(shared_of_multi_gets(&mut rig), 18);
    assert_eq!(shared_of_multi_gets(&mut rig), 0);
}

#[test]
fn multi_gets_share_a_value_that_has_grown() {
    let mut rig = rig();
    shared_of_multi_gets(&mut rig);
    set_value(&rig, 5000);
    for _ in 0..20 {
        shared_of_multi_gets(&mut rig);
        rig.pass(Duration::from_millis(100));
    }
    assert_eq!(shared_of_multi_gets(&mut rig), 18);
}

#[test]
fn a_short_value_that_has_grown_too_large_is_no_longer_shared() {
    let mut rig = rig();
    shared_of_multi_gets(&mut rig);
    set_value(&rig, MAX_HELD_REPLIES / 8);
    fall_behind(&mut rig);
    crowd(&mut rig, 1, |_| "get other k\r\n");
    rig.act();
    assert_eq!(shared_of_multi_gets(&mut rig), 0);
}

#[test]
fn a_multi_get_does_not_overtake_a_waiting_get_of_a_short_value() {
    let mut rig = rig();
    shared_of_multi_gets(&mut rig);
    crowd(&mut rig, 1, |_| "get k\r\n");
    crowd(&mut rig, 1, |_| "get k\r\nget other k\r\n");
    let unsent = rig.proxy.servers.backends.values().map(|to| to.outgoing.unsent()).next().unwrap();
    assert_eq!(String::from_utf8_lossy(&unsent), "get k\r\nget other\r\n");
}

#[test]
fn reads_that_change_the_item_are_never_shared() {
    for request in ["gat 9 k\r\n", "gats 9 k k\r\n", "mg k v T9\r\n", "mg k v N9\r\n", "mg k v R9\r\n"] {
        let mut rig = rig();
        crowd(&mut rig, 20, |_| request);
        rig.run();
        assert_eq!(requests_at_servers(&rig), 20, "{request}");
    }
}

#[test]
fn a_waiting_get_is_sent_before_its_clients_write() {
    for (write, done) in
        [("set k 0 0 3\r\nnew\r\n", "STORED"), ("delete k\r\n", "DELETED"), ("flush_all\r\n", "OK")]
    {
        let mut rig = rig();
        crowd(&mut rig, 10, |_| "get k\r\n");
        let client = rig.open();
        let after = if done == "STORED" { "VALUE k 0 3\r\nnew\r\nEND\r\n" } else { "END\r\n" };
        let replies = rig.ask(client, format!("get k\r\n{write}get k\r\n"));
        assert_eq!(replies, format!("{VALUE}{done}\r\n{after}"));
    }
}

#[test]
fn a_waiting_get_is_sent_before_another_read_of_its_key() {
    let mut rig = rig();
    crowd(&mut rig, FIRST, |_| "get k\r\n");
    crowd(&mut rig, 1, |_| "get k\r\ngets k\r\n");
    let unsent = rig.proxy.servers.backends.values().map(|to| to.outgoing.unsent()).next().unwrap();
    assert_eq!(String::from_utf8_lossy(&unsent), "get k\r\n".repeat(FIRST + 1) + "gets k\r\n");
}

#[test]
fn other_writes_and_other_reads_do_not_end_the_wait() {
    let mut rig = Rig::new(2);
    let hot = rig.key_of(0);
    let elsewhere = rig.key_of(1);
    for index in 0..20 {
        crowd(&mut rig, 1, |_| format!("get {hot}\r\ndelete {elsewhere}\r\ngets cold{index}\r\n"));
        crowd(&mut rig, 1, |_| format!("delete {hot}\r\n"));
    }
    rig.run();
    assert_eq!(rig.published("gets_shared") as usize, 20 - FIRST - 1);
}

#[test]
fn waiting_gets_are_repeated_after_a_reset_and_fail_with_a_silent_server() {
    let mut rig = rig();
    let clients = crowd(&mut rig, 20, |_| "get k\r\n");
    rig.act();
    rig.reset(0);
    rig.run();
    assert!(clients.iter().all(|client| rig.take(*client) == VALUE));
    rig.silent = vec![0];
    let clients = crowd(&mut rig, 20, |_| "get k\r\n");
    rig.pass(Duration::from_millis(1050));
    assert!(clients.iter().all(|client| rig.take(*client) == TIMED_OUT));
}

#[test]
fn all_gets_of_a_request_get_its_error() {
    const ERROR: &str = "SERVER_ERROR out of memory writing get response\r\n";
    let mut rig = rig();
    rig.answer = Some(|input| Some((input.iter().position(|byte| *byte == b'\n')? + 1, ERROR.into())));
    let clients = crowd(&mut rig, 20, |_| "get k\r\n");
    rig.run();
    assert!(clients.iter().all(|client| rig.take(*client) == ERROR));
    assert_eq!(requests_at_servers(&rig), FIRST + 1);
}

#[test]
fn the_others_get_their_reply_when_the_first_client_of_a_request_has_left() {
    let mut rig = rig();
    let clients = crowd(&mut rig, 10, |_| "get k\r\n");
    rig.proxy.client_closed(clients[FIRST], rig.now);
    rig.run();
    assert!(clients[FIRST + 1..].iter().all(|client| rig.take(*client) == VALUE));
}

#[test]
fn a_client_that_does_not_read_holds_no_other_one_up() {
    let mut rig = rig();
    let value = "v".repeat(MAX_UNSENT);
    rig.ask_server(0, &format!("set k 0 0 {MAX_UNSENT}\r\n{value}\r\n"));
    let reply = format!("VALUE k 0 {MAX_UNSENT}\r\n{value}\r\nEND\r\n");
    let before = crowd(&mut rig, 10, |_| "get k\r\n");
    let deaf = crowd(&mut rig, 1, |_| "get k\r\n".repeat(8))[0];
    rig.deafen(deaf);
    let after = crowd(&mut rig, 10, |_| "get k\r\n");
    rig.run();
    assert!(before.iter().chain(&after).all(|client| rig.take(*client) == reply));
    assert!(rig.proxy.clients.context.held_bytes < 3 * MAX_UNSENT);
    assert_eq!(requests_at_servers(&rig), FIRST + 2);
    rig.hear(deaf);
    rig.run();
    assert!(rig.take(deaf) == reply.repeat(8));
}

#[test]
fn the_replies_to_one_request_fit_the_buffers() {
    const LEN: usize = 1 << 20;
    let mut rig = rig();
    rig.ask_server(0, &format!("set k 0 0 {LEN}\r\n{}\r\n", "v".repeat(LEN)));
    let clients = crowd(&mut rig, FIRST + 40, |_| "get k\r\n");
    rig.run();
    assert!(clients.iter().all(|client| rig.take_bytes(*client).len() > LEN));
    // 31 such replies fit the 32 MiB that a thread holds in tests.
    assert_eq!(requests_at_servers(&rig), FIRST + 2);
}

#[test]
fn gets_are_shared_in_the_pool_that_a_miss_leads_to() {
    let [first, mut second] = [(); 2].map(|()| never_ejecting(pool(1, false)));
    second.servers[0].address = "second:11211".to_owned();
    let default = Destination { failover: vec![1], failover_on_miss: true, ..Destination::of(0) };
    let limits = first.limits;
    let route = Route { name: "test".to_owned(), default, prefixes: Vec::new(), limits, credentials: None };
    let mut rig = Rig::routed(vec![first, second], route);
    rig.ask_server(1, "set k 0 0 3\r\nold\r\n");
    let clients = crowd(&mut rig, 50, |_| "get k\r\n");
    rig.run();
    assert!(clients.iter().all(|client| rig.take(*client) == VALUE));
    assert!(requests_at_servers(&rig) <= 2 * (FIRST + 2), "{}", requests_at_servers(&rig));
}

#[test]
fn a_key_cools_down_when_no_get_waits_for_it() {
    let mut rig = rig();
    crowd(&mut rig, 10, |_| "get k\r\n");
    rig.pass(Duration::from_millis(1100));
    let before = requests_at_servers(&rig);
    crowd(&mut rig, FIRST, |_| "get k\r\n");
    assert_eq!(requests_at_servers(&rig), before + FIRST);
}

#[test]
fn a_long_multi_get_behind_a_waiting_key_keeps_its_backpressure() {
    const KEYS: usize = 100;
    let mut rig = rig();
    let value = "v".repeat(MAX_UNSENT / 2);
    let mut request = "get k".to_owned();
    let mut reply = VALUE.strip_suffix("END\r\n").unwrap().to_owned();
    for index in 0..KEYS {
        rig.ask_server(0, &format!("set big{index} 0 0 {}\r\n{value}\r\n", value.len()));
        request += &format!(" big{index}");
        reply += &format!("VALUE big{index} 0 {}\r\n{value}\r\n", value.len());
    }
    crowd(&mut rig, FIRST, |_| "get k\r\n");
    let deaf = crowd(&mut rig, 1, |_| format!("{request}\r\n"))[0];
    rig.deafen(deaf);
    rig.run();
    assert!(
        rig.proxy.clients.context.held_bytes < 4 * MAX_UNSENT,
        "{}",
        rig.proxy.clients.context.held_bytes
    );
    rig.hear(deaf);
    rig.run();
    assert!(rig.take(deaf) == reply + "END\r\n");
}

#[test]
fn a_pipeline_of_uncacheable_reads_of_a_cached_key_is_shared() {
    let mut rig = Rig::with(pool(1, true));
    rig.ask_server(0, "set k 0 0 3\r\nold\r\n");
    let client = rig.open();
    (0..FIRST).for_each(|_| assert_eq!(rig.ask(client, "get k\r\n"), VALUE));
    assert_eq!(rig.published("fills_installed"), 1);
    rig.ask(client, "mg k v t\r\n".repeat(8));
    assert_eq!(rig.published("gets_shared") as usize, 8 - FIRST - 1);
}

#[test]
fn a_waiting_get_is_sent_when_the_cache_answers_a_later_one_of_its_client() {
    for later in ["get k\r\n", "get k other\r\n"] {
        let mut rig = Rig::with(pool(1, true));
        rig.ask_server(0, "set k 0 0 3\r\nold\r\n");
        let client = rig.open();
        // The fill of the first round is answered, but the gets behind it are not.
        crowd(&mut rig, FIRST, |_| "gets k\r\n");
        crowd(&mut rig, FIRST, |_| "get k\r\n");
        rig.send(client, b"get k\r\n");
        rig.act();
        while rig.proxy.servers.pools[0].counters.fills_installed == 0 {
            rig.serve_over_link(1);
        }
        let before = requests_at_servers(&rig);
        rig.send(client, later.as_bytes());
        assert_eq!(requests_at_servers(&rig) - before, later.split(' ').count() - 1, "{later}");
        rig.run();
        assert_eq!(rig.take(client), VALUE.repeat(2));
    }
}

#[test]
fn gets_that_arrive_together_need_one_round_trip() {
    let mut rig = rig();
    crowd(&mut rig, 10, |_| "get k\r\n");
    rig.run();
    let before = requests_at_servers(&rig);
    let clients = crowd(&mut rig, 10, |_| "get k\r\n");
    rig.act();
    rig.serve_once();
    rig.act();
    assert!(clients.iter().all(|client| rig.take(*client) == VALUE));
    assert_eq!(requests_at_servers(&rig), before + 2);
}
