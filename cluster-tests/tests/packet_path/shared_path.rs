//! One pool at two nodes: the switch of its rack, which serves it on the packet path and over TCP, and a node of another rack, which serves
//! it over TCP. `SEEDS=100` runs more seeds than the few of every day.

use std::net::SocketAddrV4;
use std::thread;
use std::time::Duration;

use crate::support::fabric::{self, sections};
use crate::support::{IN_TIME, get, heat, pool_client, seeds, set, smart};
use cluster_tests::admin::AdminClient;
use cluster_tests::linearizability::{Route, Workload, check};
use cluster_tests::memcached::Encoding;
use cluster_tests::rack::{ADMIN, Driver, MEMCACHED_PORT, NODE_ADDRESS};
use cluster_tests::random::Random;
use cluster_tests::scratch::Scratch;
use cluster_tests::wait;

const LEASE_MS: u64 = 200;

#[test]
fn clients_of_both_nodes_agree_over_udp_and_tcp() {
    let scratch = Scratch::new("shared-path").unwrap();
    let folder = scratch.path().to_owned();
    fabric::certificates(&folder, 2);
    let first = sections(1, "r1", &NODE_ADDRESS.to_string(), &folder);
    let rack = smart(Driver::AfXdp, 2).host("far").configure(move |config| {
        config.dataplane.host_interface = Some("ss0".to_owned());
        let pool = &mut config.pool[0];
        pool.listen = Some(format!("0.0.0.0:{MEMCACHED_PORT}"));
        pool.coherence = Some("fabric");
        (pool.hot_threshold, pool.lease_ms, pool.auto_eject) = (2, LEASE_MS, false);
        config.more = first.parse().unwrap();
    });
    let rack = rack.build().unwrap();
    let far = rack.host("far");
    // The node in the other rack.
    let far_address = far.address.to_string();
    let mut pool = format!(
        "[[pool]]\nname = \"web\"\nlisten = \"{far_address}:{MEMCACHED_PORT}\"\nclients = [\"10.77.0.0/24\"]\nhot_threshold = 2\n\
         coherence = \"fabric\"\nlease_ms = {LEASE_MS}\nauto_eject = false\n"
    );
    for server in rack.servers() {
        let address = SocketAddrV4::new(server.host.address, MEMCACHED_PORT);
        pool += &format!("[[pool.server]]\nname = \"{}\"\naddress = \"{address}\"\n", server.host.name);
    }
    let far_configuration = sections(2, "r2", &far_address, &folder) + &pool;
    let mut node = fabric::start(far, &folder, &far_configuration);

    let far_admin = AdminClient::new(far.clone(), ADMIN);
    let far_hits = || far_admin.metrics().unwrap().sum("hits");
    let at = |address: &str| SocketAddrV4::new(address.parse().unwrap(), MEMCACHED_PORT);
    rack.client(0).run(|| {
        // Both cache the same key at a time.
        let mut udp = pool_client(&rack);
        // The first write of a new fleet waits for longer than a client over UDP does.
        wait::until_true("the first write", IN_TIME, || {
            let client = cluster_tests::memcached::TcpClient::connect(at(&NODE_ADDRESS.to_string()));
            client.is_ok_and(|mut client| client.ask_text("set k 0 0 1\r\nv\r\n", "STORED\r\n").is_ok())
        })
        .unwrap();
        let mut tcp = wait::until("the other node", IN_TIME, || {
            cluster_tests::memcached::TcpClient::connect(at(&far_address)).ok()
        })
        .unwrap();
        wait::until_true("hits at both nodes", IN_TIME, || {
            heat(&rack, &mut udp, "k");
            let before = far_hits();
            (0..20).for_each(|_| _ = tcp.ask(b"get k\r\n", |reply| reply.ends_with(b"END\r\n")).unwrap());
            far_hits() > before
        })
        .unwrap();
        set(&mut udp, "k", b"new");
        let reply = tcp.ask(b"get k\r\n", |reply| reply.ends_with(b"END\r\n")).unwrap();
        assert_eq!(reply, b"VALUE k 0 3\r\nnew\r\nEND\r\n");
        assert_eq!(get(&mut udp, "k"), Some(b"new".to_vec()));
    });

    for seed in seeds(3) {
        let workload = Workload {
            seed,
            clients: 9,
            commands: 600,
            keys: 2,
            write_one_in: 140,
            patience: Duration::from_millis(500),
            rest: Duration::from_millis(4),
            expiring_one_in: 0,
            flush_one_in: 0,
            burst_one_in: 0,
            encodings: vec![Encoding::Text, Encoding::Meta, Encoding::Binary],
            routes: vec![
                Route::Udp(rack.vip()),
                Route::Tcp(at(&NODE_ADDRESS.to_string())),
                Route::Tcp(at(&far_address)),
            ],
        };
        let mut random = Random::new(seed);
        let report = workload.run(rack.clients(), |_| {
            for _ in 0..3 {
                let length = Duration::from_millis(random.below(400) as u64);
                if random.one_in(2) {
                    node.pause().unwrap();
                    thread::sleep(length);
                    node.resume();
                } else {
                    node.kill();
                    node = fabric::start(far, &folder, &far_configuration);
                }
                thread::sleep(length);
            }
        });
        let history = report.unwrap().history;
        assert!(history.pending() * 4 < history.len(), "seed {seed}: {} pending", history.pending());
        if let Err(violation) = check(&history) {
            panic!("seed {seed}: {violation}");
        }
    }
}
