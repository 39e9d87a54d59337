//! A route over pools of real servers: by prefix, with copies, with a pool to fail over to, with a cold pool and a shadow.

use std::net::SocketAddrV4;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use cluster_tests::linearizability::Workload;
use cluster_tests::loopback::{Service, free_address};
use cluster_tests::memcached::{Command, Encoding, Item, Outcome, TcpClient};
use cluster_tests::proxied::{Proxied, pool};
use cluster_tests::wait;

use crate::failures::Stop;
use crate::linearizable::{run, workload};

const CLIENTS: usize = 6;
const KEYS: usize = 40;
const IN_TIME: Duration = Duration::from_secs(20);
/// Rounds of each client between two events.
const ROUNDS: u64 = 5;
/// Nothing of a pool is answered from a cache, and no key moves within it.
const BARE: &str = "auto_eject = false\nprobe_interval_ms = 50\nreply_timeout_ms = 300\n";

fn client(address: SocketAddrV4) -> TcpClient {
    TcpClient::connect(address).unwrap()
}

fn ask(client: &mut TcpClient, request: &str, end: &str) -> String {
    client.ask_text(request, end).unwrap()
}

fn items(server: &Service) -> u64 {
    server.stat("curr_items").unwrap().unwrap()
}

fn counter(routed: &Proxied, name: &str) -> f64 {
    routed.admin().metrics().unwrap().sum(&format!("smartswitch_route_{name}"))
}

#[test]
fn a_get_of_keys_of_three_pools_finds_all_of_them() {
    let route = "pool = \"web\"\n[[route.prefix]]\nprefix = \"user:\"\npool = \"users\"\n\
                 [[route.prefix]]\nprefix = \"user:vip:\"\npool = \"vips\"";
    let pools = [("web", 2, ""), ("users", 2, ""), ("vips", 1, "")];
    let routed = Proxied::routed("split", &pools, route).unwrap();
    let mut client = client(routed.address());
    let names: Vec<String> =
        (0..300).map(|number| format!("{}{number}-key", ["", "user:", "user:vip:"][number % 3])).collect();
    for name in &names {
        assert_eq!(ask(&mut client, &format!("set {name} 0 0 2\r\nok\r\n"), "\r\n"), "STORED\r\n");
    }
    let reply = ask(&mut client, &format!("get {} none user:none\r\n", names.join(" ")), "END\r\n");
    let mut found: Vec<&str> =
        reply.lines().filter_map(|line| line.strip_prefix("VALUE ")?.split(' ').next()).collect();
    let mut expected: Vec<&str> = names.iter().map(String::as_str).collect();
    found.sort_unstable();
    expected.sort_unstable();
    assert_eq!(found, expected);
    let held: Vec<u64> = routed.servers.iter().map(items).collect();
    assert_eq!((held[0] + held[1], held[2] + held[3], held[4]), (100, 100, 100), "{held:?}");
    assert!(held.iter().all(|items| *items > 10), "{held:?}");
}

#[test]
fn no_request_fails_while_copies_die_one_after_another() {
    let route = "pool = \"a\"\nreplicas = [\"b\", \"c\"]\nmiss_on_error = \"never\"";
    let pools = [("a", 1, BARE), ("b", 1, BARE), ("c", 1, BARE)];
    let mut routed = Proxied::routed("copies", &pools, route).unwrap();
    under_load(routed.address(), |load| {
        for dead in &mut routed.servers {
            dead.kill();
            load.go_on();
            dead.restart().unwrap();
            wait::until_true("the copy to be written again", IN_TIME, || {
                items(dead) == (CLIENTS * KEYS) as u64
            })
            .unwrap();
            load.go_on();
        }
    });
    let held: Vec<u64> = routed.servers.iter().map(items).collect();
    assert_eq!(held, [(CLIENTS * KEYS) as u64; 3], "all copies have all keys");
    assert!(counter(&routed, "copies_missing") > 0.0 && counter(&routed, "failed_over") > 0.0);
}

#[test]
fn nodes_that_read_different_replicas_use_the_same_deciding_replica() {
    let (route, keys) = ("pool = \"near\"\nreplicas = [\"far\"]", "reply_timeout_ms = 20000");
    let first = Proxied::routed("decider", &[("near", 1, keys), ("far", 1, keys)], route).unwrap();
    let replica = |name, server: usize| pool(name, keys, name, [first.servers[server].address()].into_iter());
    let (listen, admin) = (free_address().unwrap(), free_address().unwrap());
    let config = format!(
        "[admin]\nlisten = \"{admin}\"\n{}{}[[route]]\nname = \"front\"\nlisten = \"{listen}\"\n{route}\n",
        replica("near", 1),
        replica("far", 0)
    );
    let second = Service::node("second", first.directory(), listen, &config).unwrap();
    let mut clients = [first.address(), second.address()].map(client);
    let mut both = |request: &str, end| clients.each_mut().map(|client| ask(client, request, end));
    // The replicas differ, so a reply shows which one it came from.
    for (server, value) in first.servers.iter().zip([10, 20]) {
        ask(&mut client(server.address()), &format!("set k 0 0 2\r\n{value}\r\n"), "\r\n");
    }
    assert_eq!(
        both("get k\r\n", "END\r\n"),
        [10, 20].map(|value| format!("VALUE k 0 2\r\n{value}\r\nEND\r\n"))
    );
    let [one, other] = both("gets k\r\n", "END\r\n");
    assert_eq!(one, other);
    let status = first.admin().status().unwrap();
    let decided = if status["routes"][0]["leads"][0]["deciding_order"][0] == "near" { 10 } else { 20 };
    assert_eq!(both("incr k 1\r\n", "\r\n"), [1, 2].map(|step| format!("{}\r\n", decided + step)));
}

#[test]
fn values_survive_the_restart_of_the_first_replica() {
    let route = "pool = \"a\"\nreplicas = [\"b\"]\nfailover_on_miss = true";
    let keys = "probe_interval_ms = 50";
    let mut routed = Proxied::routed("refill", &[("a", 1, keys), ("b", 1, keys)], route).unwrap();
    let mut client = client(routed.address());
    for number in 0..KEYS {
        assert_eq!(ask(&mut client, &format!("set {number}-key 0 1000 2\r\nok\r\n"), "\r\n"), "STORED\r\n");
    }
    let get =
        format!("get {}\r\n", (0..KEYS).map(|number| format!("{number}-key")).collect::<Vec<_>>().join(" "));
    let mut found = || ask(&mut client, &get, "END\r\n").matches("VALUE").count();
    routed.servers[0].kill();
    routed.servers[0].restart().unwrap();
    wait::until_true("the first replica to be refilled", IN_TIME, || {
        assert_eq!(found(), KEYS);
        items(&routed.servers[0]) == KEYS as u64
    })
    .unwrap();
    routed.servers[1].kill();
    assert_eq!(found(), KEYS);
}

#[test]
fn a_write_with_an_older_cas_value_is_stale_in_all_replicas() {
    let route = "pool = \"a\"\nreplicas = [\"b\"]";
    let routed = Proxied::routed("stale", &[("a", 1, ""), ("b", 1, "")], route).unwrap();
    let mut writer = client(routed.address());
    assert_eq!(ask(&mut writer, "set k 0 0 1\r\n1\r\n", "\r\n"), "STORED\r\n");
    let cas = ask(&mut writer, "mg k c\r\n", "\r\n")["HD c".len()..].trim().to_owned();
    for (value, marks) in [(2, ""), (3, " X W")] {
        assert_eq!(ask(&mut writer, &format!("ms k 1 I C{cas}\r\n{value}\r\n"), "\r\n"), "HD\r\n");
        for server in &routed.servers {
            let reply = ask(&mut client(server.address()), "mg k v\r\nmn\r\n", "MN\r\n");
            assert_eq!(reply, format!("VA 1{marks}\r\n{value}\r\nMN\r\n"));
        }
    }
}

/// Clients of two threads write and read few keys, some of which are hot. One register for each key must explain every outcome.
#[test]
fn reads_of_the_fastest_copy_are_linearizable() {
    let route = "pool = \"a\"\nreplicas = [\"b\"]\nreads = \"fastest\"";
    for (name, keys) in [("fastest-hot", "coherence = 'node'\nhot_threshold = 20"), ("fastest-cold", "")] {
        let routed = Proxied::routed(name, &[("a", 2, keys), ("b", 2, keys)], route).unwrap();
        for seed in 1..=3 {
            let workload = Workload {
                commands: 400,
                write_one_in: 8,
                rest: Duration::from_millis(2),
                // Copies do not agree on the moment in which an item expires.
                expiring_one_in: 0,
                ..workload(routed.address(), seed)
            };
            assert_eq!(run(&workload, |_| ()), Vec::<String>::new(), "{name}, seed {seed}");
        }
        let elsewhere = counter(&routed, "read_elsewhere");
        assert!(elsewhere > 100.0, "{name}: the second copy was asked {elsewhere} times");
    }
}

#[test]
fn no_request_fails_while_another_pool_stands_in() {
    let route = "pool = \"home\"\nfailover = [\"spare\"]\nmiss_on_error = \"never\"";
    let pools = [("home", 2, BARE), ("spare", 1, BARE)];
    let mut routed = Proxied::routed("failover", &pools, route).unwrap();
    under_load(routed.address(), |load| {
        assert_eq!(items(&routed.servers[2]), 0);
        routed.servers[0].kill();
        load.go_on();
        assert!(items(&routed.servers[2]) > 20);
        routed.servers[0].restart().unwrap();
        wait::until_true("the first pool to have its keys again", IN_TIME, || items(&routed.servers[0]) > 20)
            .unwrap();
        load.go_on();
        // Not one that is refused, but one that does not answer.
        routed.servers[1].pause().unwrap();
        load.go_on();
        assert!(items(&routed.servers[2]) > 20);
        routed.servers[1].resume();
        wait::until_true("later writes to delete the spare's items", IN_TIME, || {
            items(&routed.servers[2]) == 0
        })
        .unwrap();
    });
    assert!(counter(&routed, "out_of_pools") == 0.0);
}

/// A paused memcached keeps its items, and misses the writes after the node has marked it as down.
#[test]
fn no_old_value_returns_with_a_server() {
    let keys = "probe_interval_ms = 50\nreply_timeout_ms = 300";
    for (name, setting, paused) in [
        ("missed-replicas", "replicas = [\"b\"]", 0),
        ("missed-fastest", "replicas = [\"b\"]\nreads = \"fastest\"", 1),
        ("missed-failover", "failover = [\"b\"]", 0),
        ("missed-warm", "warm_from = \"b\"", 1),
    ] {
        let route = format!("pool = \"a\"\n{setting}\nmiss_on_error = \"never\"");
        let mut routed = Proxied::routed(name, &[("a", 1, keys), ("b", 1, keys)], &route).unwrap();
        let mut direct = client(routed.servers[paused].address());
        let mut client = client(routed.address());
        for key in ["deleted", "replaced", "kept"] {
            assert_eq!(ask(&mut direct, &format!("set {key} 0 0 3\r\nold\r\n"), "\r\n"), "STORED\r\n");
        }
        routed.servers[paused].pause().unwrap();
        let is_up = |routed: &Proxied| {
            routed.admin().status().unwrap()["pools"][paused]["servers"][0]["alive"] == true
        };
        wait::until_true("the server to be down", IN_TIME, || !is_up(&routed)).unwrap();
        wait::until_true("the writes to succeed", IN_TIME, || {
            ask(&mut client, "delete deleted\r\nset replaced 0 0 3\r\nnew\r\nmn\r\n", "MN\r\n")
                == "NOT_FOUND\r\nSTORED\r\nMN\r\n"
        })
        .unwrap();
        routed.servers[paused].resume();
        wait::until_true("the server to lose the keys that it has missed", IN_TIME, || {
            let reply = ask(&mut client, "get deleted replaced\r\nmn\r\n", "MN\r\n");
            assert!(!reply.contains("old"), "{name}: {reply}");
            is_up(&routed) && !ask(&mut direct, "get deleted replaced\r\n", "END\r\n").contains("old")
        })
        .unwrap();
        assert!(
            ask(&mut direct, "get kept\r\n", "END\r\n").contains("old"),
            "{name}: the server was flushed"
        );
    }
}

#[test]
fn a_cold_pool_fills_from_the_warm_one() {
    let route = "pool = \"cold\"\nwarm_from = \"warm\"";
    let routed = Proxied::routed("warming", &[("cold", 2, ""), ("warm", 1, "")], route).unwrap();
    let mut warm = client(routed.servers[2].address());
    for number in 0..500 {
        let life = if number % 2 == 0 { 0 } else { 1000 };
        let set = format!("set {number}-key {number} {life} 4\r\n{number:04}\r\n");
        assert_eq!(ask(&mut warm, &set, "\r\n"), "STORED\r\n");
    }
    let mut client = client(routed.address());
    for chunk in (0..500).collect::<Vec<_>>().chunks(50) {
        let names: Vec<String> = chunk.iter().map(|number| format!("{number}-key")).collect();
        let reply = ask(&mut client, &format!("get {}\r\n", names.join(" ")), "END\r\n");
        for number in chunk {
            let item = format!("VALUE {number}-key {number} 4\r\n{number:04}\r\n");
            assert!(reply.contains(&item), "{number}: {reply}");
        }
    }
    assert_eq!(items(&routed.servers[0]) + items(&routed.servers[1]), 500);
    assert_eq!(ask(&mut client, "mg 0-key t\r\n", "\r\n"), "HD t-1\r\n");
    let left = ask(&mut client, "mg 1-key t\r\n", "\r\n");
    let left: u32 = left.trim().strip_prefix("HD t").unwrap().parse().unwrap();
    assert!((900..=1000).contains(&left), "{left}");
    wait::until_true("the counters", IN_TIME, || counter(&routed, "warm_hits") == 500.0).unwrap();
    assert_eq!(ask(&mut client, "delete 2-key\r\n", "\r\n"), "DELETED\r\n");
    assert_eq!(ask(&mut client, "get 2-key\r\n", "END\r\n"), "END\r\n");
    assert_eq!(ask(&mut warm, "get 2-key\r\n", "END\r\n"), "END\r\n");
}

#[test]
fn a_shadow_gets_its_share_and_slows_nobody() {
    let route = "pool = \"web\"\nshadow = \"shadow\"\nshadow_share = 0.2";
    let mut routed = Proxied::routed("shadow", &[("web", 1, ""), ("shadow", 1, "")], route).unwrap();
    let mut client = client(routed.address());
    let mut set = |number: usize| {
        assert_eq!(ask(&mut client, &format!("set {number}-key 0 0 2\r\nok\r\n"), "\r\n"), "STORED\r\n");
    };
    (0..2000).for_each(&mut set);
    assert_eq!(items(&routed.servers[0]), 2000);
    wait::until_true("the shadow's share", IN_TIME, || (300..500).contains(&items(&routed.servers[1])))
        .unwrap();
    routed.servers[1].pause().unwrap();
    (2000..4000).for_each(&mut set);
    routed.servers[1].resume();
    assert_eq!(items(&routed.servers[0]), 4000);
}

/// Clients that store and read keys of their own, round after round.
#[derive(Default)]
struct Load {
    stop: AtomicBool,
    rounds: [AtomicU64; CLIENTS],
    failures: parking_lot::Mutex<Vec<String>>,
}

/// Does something while clients ask, round after round; no request may fail.
fn under_load(address: SocketAddrV4, act: impl FnOnce(&Load)) {
    let load = Load::default();
    thread::scope(|scope| {
        let _stop = Stop(&load.stop);
        for index in 0..CLIENTS {
            let load = &load;
            scope.spawn(move || load.run(index, address));
        }
        load.go_on();
        act(&load);
    });
    load.check();
}

impl Load {
    /// One client, until it is stopped.
    fn run(&self, index: usize, address: SocketAddrV4) {
        let mut stream = client(address);
        while !self.stop.load(Ordering::Relaxed) {
            for key in 0..KEYS {
                let name = format!("{key}-key-{index}");
                let set = Command::Set(Item::new(0, "value"));
                for command in [&set, &Command::Get] {
                    // That an item is absent is no failure: the server may be a new one.
                    match stream.execute(Encoding::Text, name.as_bytes(), command) {
                        Ok(Outcome::Done | Outcome::Value { .. } | Outcome::Absent) => {}
                        other => self.failures.lock().push(format!("{name} {command:?}: {other:?}")),
                    }
                }
            }
            let names: Vec<String> = (0..KEYS).map(|key| format!("{key}-key-{index}")).collect();
            let get = format!("get {}\r\n", names.join(" "));
            let end = |reply: &[u8]| {
                reply.ends_with(b"END\r\n") || reply.windows(12).any(|word| word == b"SERVER_ERROR")
            };
            match stream.ask(get.as_bytes(), end) {
                Ok(reply) if reply.ends_with(b"END\r\n") => {}
                other => self.failures.lock().push(format!("{other:?}")),
            }
            self.rounds[index].fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Waits until each client has done some more rounds.
    fn go_on(&self) {
        let aims: Vec<u64> =
            self.rounds.iter().map(|rounds| rounds.load(Ordering::Relaxed) + ROUNDS).collect();
        let there =
            || self.rounds.iter().zip(&aims).all(|(rounds, aim)| rounds.load(Ordering::Relaxed) >= *aim);
        wait::until_true("the load to go on", IN_TIME, there).unwrap();
    }

    /// That no request failed.
    fn check(&self) {
        let failures = self.failures.lock();
        assert!(
            failures.is_empty(),
            "{} requests failed, the first: {:#?}",
            failures.len(),
            &failures[..failures.len().min(5)]
        );
    }
}
