//! Many clients, few keys, all of them hot, servers that pause: every outcome must be explained by one register per
//! key. `SEEDS=100` runs more seeds than the few of every day, `SEEDS=7..8` one of them again.

use crate::support::{pause_for, seeds, smart, until_enough_hits};
use cluster_tests::linearizability::{Route, Workload, check};
use cluster_tests::memcached::Encoding;
use cluster_tests::rack::{Driver, Form, MEMCACHED_PORT, NODE_ADDRESS, Rack};
use cluster_tests::random::Random;
use std::net::SocketAddrV4;
use std::ops::Range;
use std::thread;
use std::time::Duration;

/// Shorter than a paused server's pause, so that leases end while it is away.
const LEASE_MS: u64 = 100;

fn hot_rack(driver: Driver, server_threads: u16) -> Rack {
    smart(driver, 2)
        .caching()
        .server_threads(server_threads)
        .configure(|config| {
            config.pool[0].lease_ms = LEASE_MS;
            config.pool[0].hot_threshold = 2;
            config.pool[0].auto_eject = false;
        })
        .build()
        .unwrap()
}

fn workload(rack: &Rack, seed: u64) -> Workload {
    Workload {
        seed,
        clients: 8,
        commands: 250,
        keys: 4,
        write_one_in: 5,
        patience: Duration::from_millis(150),
        rest: Duration::ZERO,
        expiring_one_in: 0,
        flush_one_in: 0,
        burst_one_in: 0,
        encodings: vec![Encoding::Text, Encoding::Text, Encoding::Meta, Encoding::Binary],
        routes: vec![Route::Udp(rack.vip())],
    }
}

/// Runs `seed` with `meanwhile` beside it; returns how many requests the node answered itself.
fn run(rack: &Rack, workload: &Workload, meanwhile: impl FnOnce()) -> f64 {
    let hits = || rack.admin().metrics().unwrap().sum("hits");
    let before = hits();
    let report = workload.run(rack.clients(), |_| meanwhile()).unwrap();
    let (seed, pending) = (workload.seed, report.history.pending());
    assert!(report.errors.is_empty(), "seed {seed}: {:?}", report.errors);
    assert!(
        pending * 10 < report.history.len(),
        "seed {seed}: {pending} of {} pending",
        report.history.len()
    );
    if let Err(violation) = check(&report.history) {
        panic!("seed {seed}: {violation}");
    }
    hits() - before
}

/// Pauses one server after another, at times drawn from the seed: how long is what is tested.
fn pauses(rack: &Rack, seed: u64) {
    let mut random = Random::new(seed);
    for _ in 0..3 {
        thread::sleep(Duration::from_millis(random.below(100) as u64));
        let server = rack.server(random.below(2));
        pause_for(server, Duration::from_millis(20 + random.below(250) as u64));
    }
}

fn linearizable(driver: Driver, seeds: Range<u64>) {
    let rack = hot_rack(driver, 2);
    until_enough_hits(seeds, 100, |seed| run(&rack, &workload(&rack, seed), || pauses(&rack, seed)) as u64);
}

#[test]
fn over_af_xdp() {
    linearizable(Driver::AfXdp, seeds(4));
}

#[test]
fn over_af_packet() {
    linearizable(Driver::AfPacket, seeds(2));
}

/// Writes that reach a server past the virtual address, over TCP, are seen too.
#[test]
fn with_tcp_to_the_servers_own_address() {
    let rack = Rack::builder("one server").clients(2).servers(1).caching().configure(|config| {
        config.pool[0].lease_ms = LEASE_MS;
        config.pool[0].hot_threshold = 2;
    });
    let rack = rack.build().unwrap();
    for seed in seeds(2) {
        let (udp, to_server) = (
            Route::Udp(rack.vip()),
            Route::Tcp(SocketAddrV4::new(rack.server(0).host.address, MEMCACHED_PORT)),
        );
        let routes = vec![udp, udp, udp, to_server];
        let workload = Workload { routes, ..workload(&rack, seed) };
        run(&rack, &workload, || ());
    }
}

/// A switch that dies takes its knowledge of leases and writes with it.
#[test]
fn with_a_switch_that_is_killed_and_comes_back() {
    let rack = hot_rack(Driver::AfXdp, 1);
    for seed in seeds(1) {
        let workload = Workload { patience: Duration::from_millis(300), ..workload(&rack, seed) };
        let report = workload.run(rack.clients(), |_| {
            thread::sleep(Duration::from_millis(100));
            rack.kill_switch();
            rack.start_switch().unwrap();
        });
        if let Err(violation) = check(&report.unwrap().history) {
            panic!("seed {seed}: {violation}");
        }
    }
}

/// Half of the clients speak TCP to the node itself, which serves the same pool there.
#[test]
fn with_clients_of_the_node_over_tcp() {
    let listen = SocketAddrV4::new(NODE_ADDRESS, MEMCACHED_PORT);
    let rack = smart(Driver::AfXdp, 2).caching().configure(move |config| {
        config.dataplane.host_interface = Some("ss0".to_owned());
        let pool = &mut config.pool[0];
        pool.listen = Some(listen.to_string());
        (pool.lease_ms, pool.hot_threshold, pool.auto_eject) = (LEASE_MS, 2, false);
    });
    let rack = rack.build().unwrap();
    for seed in seeds(2) {
        let routes = vec![Route::Udp(rack.vip()), Route::Tcp(listen)];
        run(&rack, &Workload { routes, burst_one_in: 4, ..workload(&rack, seed) }, || pauses(&rack, seed));
    }
}

#[test]
fn with_the_node_on_one_port_of_a_bridge() {
    without_seeing_replies(Form::OnePort);
}

#[test]
fn with_the_node_beside_a_bridge() {
    without_seeing_replies(Form::BesideBridge);
}

#[test]
fn with_the_node_at_an_interface() {
    without_seeing_replies(Form::Interface);
}

/// The node sees no reply to a client, so it caches a key only while nobody writes it. The servers have one thread each: with several,
/// a fill can overtake a write that has waited for longer than a lease.
fn without_seeing_replies(form: Form) {
    const SHORT_LEASE_MS: u64 = 50;
    let rack = smart(Driver::AfXdp, 2).form(form).caching().configure(move |config| {
        config.dataplane.host_interface = (form == Form::OnePort).then(|| "ss0".to_owned());
        let pool = &mut config.pool[0];
        pool.listen = Some(format!("0.0.0.0:{MEMCACHED_PORT}"));
        pool.lease_ms = SHORT_LEASE_MS;
        pool.hot_threshold = 2;
        pool.auto_eject = false;
    });
    let rack = rack.build().unwrap();
    let udp = Route::Udp(rack.vip());
    until_enough_hits(seeds(2), 500, |seed| {
        let rare_writes = Workload {
            write_one_in: 60,
            rest: Duration::from_millis(10),
            encodings: vec![Encoding::Text],
            routes: vec![udp, udp, udp, Route::Tcp(rack.vip())],
            ..workload(&rack, seed)
        };
        run(&rack, &rare_writes, || pauses(&rack, seed)) as u64
    });
    let metrics = rack.admin().metrics().unwrap();
    assert!(metrics.sum("hairpinned") > 0.0);
    assert_eq!(metrics.sum("writes_acknowledged"), 0.0, "a reply has passed the node");
}
