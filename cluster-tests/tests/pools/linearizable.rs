//! Many clients over TCP, few keys, all of them hot, values that expire, flushes, servers that are paused, killed and
//! restarted: one register per key must explain every outcome. `SEEDS=100` runs more seeds than the few of every day,
//! `SEEDS=7..8` one of them again.
//!
//! Some gets are pipelined, so that they share requests. [`absent`] makes sure of cached misses. [`defaults`] has pools without settings.

pub(crate) mod absent;
mod defaults;

use std::net::SocketAddrV4;
use std::thread;
use std::time::Duration;

use crate::support::{seeds, until_enough};
use cluster_tests::admin::AdminClient;
use cluster_tests::linearizability::{CallId, Recorder, Route, Workload, check};
use cluster_tests::memcached::{Encoding, Outcome, TcpClient};
use cluster_tests::proxied::Proxied;
use cluster_tests::random::Random;
use test_kit::size::sized;

/// Shorter than a paused server's pause, so that leases end while it is away.
const LEASE_MS: u64 = 100;
/// Shorter than some pauses, so that writes are given up and carried out afterwards.
const REPLY_TIMEOUT_MS: u64 = 150;
/// The counters of the gets that a node answers without a request of their own.
pub(crate) const COUNTERS: [&str; 2] = ["hits", "gets_shared"];

fn hot_pool(name: &str) -> Proxied {
    // No server is ejected, because it would come back with old values.
    let keys = format!(
        "coherence = 'node'\nlease_ms = {LEASE_MS}\nhot_threshold = 2\nauto_eject = false\nreply_timeout_ms = {REPLY_TIMEOUT_MS}\nprobe_interval_ms = 20"
    );
    Proxied::start(name, 2, &keys).unwrap()
}

pub(crate) fn workload(address: SocketAddrV4, seed: u64) -> Workload {
    Workload {
        seed,
        clients: 16,
        commands: 300,
        keys: 6,
        write_one_in: 6,
        patience: Duration::ZERO,
        rest: Duration::from_millis(20),
        expiring_one_in: 4,
        flush_one_in: 200,
        burst_one_in: 4,
        encodings: vec![Encoding::Text, Encoding::Meta, Encoding::Binary],
        routes: vec![Route::Tcp(address)],
    }
}

/// Runs `workload` with `meanwhile` beside it; returns the errors that clients saw.
pub(crate) fn run(workload: &Workload, meanwhile: impl FnOnce(&Recorder)) -> Vec<String> {
    let report = workload.run(&[], meanwhile).unwrap();
    let (seed, history) = (workload.seed, report.history);
    // What failed may or may not have been carried out: too much of it explains everything.
    let (pending, all) = (history.pending(), history.len());
    assert!(pending * 4 < all, "seed {seed}: {pending} of {all} pending: {:?}", report.errors.last());
    if let Err(violation) = check(&history) {
        panic!("seed {seed}: {violation}");
    }
    report.errors
}

/// Returns a counter of a node's first pool. An earlier release may lack it.
pub(crate) fn counter(node: &AdminClient, name: &str) -> u64 {
    node.status().unwrap()["pools"][0]["counters"][name].as_u64().unwrap_or(0)
}

/// Runs `count` seeds, and further ones until the nodes have had 100 hits and 20 shared gets for each of those `count` seeds.
/// `run_seed` returns the growth of the [`COUNTERS`].
pub(crate) fn until_hits_and_shared_gets(count: u64, run_seed: impl FnMut(u64) -> [u64; 2]) {
    let [hits, shared] = COUNTERS;
    until_enough(seeds(count), [(hits, 100 * count), (shared, 20 * count)], run_seed);
}

fn run_seeds(mut pool: Proxied, count: u64, mut run_seed: impl FnMut(&mut Proxied, u64)) {
    let admin = pool.admin();
    let counts = || COUNTERS.map(|name| counter(&admin, name));
    until_hits_and_shared_gets(count, |seed| {
        let before = counts();
        run_seed(&mut pool, seed);
        let after = counts();
        [after[0] - before[0], after[1] - before[1]]
    });
}

#[test]
fn with_cached_misses() {
    let pool = hot_pool("linearizable-absent");
    absent::check_cached_misses(&[(pool.address(), pool.admin())]);
}

#[test]
fn while_all_is_well() {
    run_seeds(hot_pool("linearizable-well"), sized(1, 2), |pool, seed| {
        assert_eq!(run(&workload(pool.address(), seed), |_| ()), Vec::<String>::new(), "seed {seed}");
    });
}

#[test]
fn while_servers_are_paused() {
    run_seeds(hot_pool("linearizable-paused"), sized(1, 3), |pool, seed| {
        let workload = workload(pool.address(), seed);
        let mut random = Random::new(seed);
        run(&workload, |_| {
            for _ in 0..6 {
                thread::sleep(Duration::from_millis(random.below(200) as u64));
                let server = &mut pool.servers[random.below(2)];
                server.pause().unwrap();
                // How long is what is tested.
                thread::sleep(Duration::from_millis(20 + random.below(400) as u64));
                server.resume();
            }
        });
    });
}

#[test]
fn while_servers_are_killed_and_restarted() {
    run_seeds(hot_pool("linearizable-killed"), sized(1, 3), |pool, seed| {
        let workload = workload(pool.address(), seed);
        let held: Vec<Vec<String>> = held(pool, &workload.key_names());
        let mut random = Random::new(seed);
        run(&workload, |recorder| {
            for _ in 0..4 {
                thread::sleep(Duration::from_millis(random.below(400) as u64));
                let index = random.below(2);
                let losses: Vec<CallId> = held[index].iter().map(|key| recorder.loss(key)).collect();
                pool.servers[index].kill();
                thread::sleep(Duration::from_millis(random.below(200) as u64));
                pool.servers[index].restart().unwrap();
                // What the node had cached it answers for a lease, unless it hears of the restart before.
                thread::sleep(Duration::from_millis(LEASE_MS));
                losses.into_iter().for_each(|loss| recorder.returned(loss, Outcome::Done));
            }
        });
    });
}

/// Which of `keys` each server has, by asking the pool to store them. They are deleted again.
fn held(pool: &Proxied, keys: &[String]) -> Vec<Vec<String>> {
    let ask = |client: &mut TcpClient, request: String| client.ask_text(&request, "\r\n").unwrap();
    let mut client = TcpClient::connect(pool.address()).unwrap();
    for key in keys {
        assert_eq!(ask(&mut client, format!("set {key} 0 0 1\r\n1\r\n")), "STORED\r\n");
    }
    let held = pool.servers.iter().map(|server| {
        let mut server = TcpClient::connect(server.address()).unwrap();
        let holds = |key: &&String| ask(&mut server, format!("touch {key} 0\r\n")) == "TOUCHED\r\n";
        keys.iter().filter(holds).cloned().collect()
    });
    let held = held.collect();
    for key in keys {
        assert_eq!(ask(&mut client, format!("delete {key}\r\n")), "DELETED\r\n");
    }
    held
}
