//! The rack itself, with the kernel's bridge in the place of SmartSwitch: if these fail, no other test
//! of this crate says anything.

use crate::support::{IN_TIME, script};
use cluster_tests::linearizability::{Recorder, Route, Workload, check};
use cluster_tests::memcached::{Encoding, TcpClient, UdpClient};
use cluster_tests::rack::{MEMCACHED_PORT, Rack, Server, SwitchProgram};
use cluster_tests::wait;
use std::net::SocketAddrV4;
use std::path::Path;
use std::time::Duration;

const ENCODINGS: [Encoding; 3] = [Encoding::Text, Encoding::Meta, Encoding::Binary];

fn bridged(clients: usize, servers: usize) -> Rack {
    Rack::builder("bridged").clients(clients).servers(servers).switch(SwitchProgram::Bridge).build().unwrap()
}

fn own_address(server: &Server) -> SocketAddrV4 {
    SocketAddrV4::new(server.host.address, MEMCACHED_PORT)
}

#[test]
fn every_command_in_every_encoding() {
    let rack = bridged(1, 1);
    let to = own_address(rack.server(0));
    let recorder = Recorder::default();
    rack.client(0).run(|| {
        let mut udp = UdpClient::connect(to).unwrap();
        for encoding in ENCODINGS {
            let key = format!("udp-{encoding:?}");
            script(&recorder, &key, |command| udp.execute(encoding, key.as_bytes(), command).unwrap());
        }
        let mut tcp = TcpClient::connect(to).unwrap();
        for encoding in [Encoding::Text, Encoding::Meta] {
            let key = format!("tcp-{encoding:?}");
            script(&recorder, &key, |command| Some(tcp.execute(encoding, key.as_bytes(), command).unwrap()));
        }
    });
    let history = recorder.finish();
    assert_eq!(history.pending(), 0);
    check(&history).unwrap();
}

#[test]
fn concurrent_clients_of_a_plain_server_are_linearizable() {
    let rack = bridged(2, 1);
    let mut workload = Workload {
        seed: 1,
        clients: 8,
        commands: 200,
        keys: 4,
        write_one_in: 2,
        patience: Duration::from_millis(100),
        rest: Duration::ZERO,
        expiring_one_in: 0,
        flush_one_in: 0,
        burst_one_in: 0,
        encodings: ENCODINGS.to_vec(),
        routes: [
            &[Route::Udp(own_address(rack.server(0))); 3][..],
            &[Route::Tcp(own_address(rack.server(0)))],
        ]
        .concat(),
    };
    for seed in 1..=3 {
        workload.seed = seed;
        let server = rack.server(0);
        let report = workload
            .run(rack.clients(), |_| crate::support::pause_for(server, Duration::from_millis(150)))
            .unwrap();
        assert_eq!(report.errors, Vec::<String>::new());
        assert_eq!(report.history.len(), 1600);
        assert!(report.history.pending() < 16, "{} pending", report.history.pending());
        check(&report.history).unwrap();
    }
}

#[test]
fn nothing_is_left_behind() {
    let namespaces_of = |pid: u32| -> Vec<String> {
        let names = std::fs::read_dir("/run/netns").into_iter().flatten().flatten();
        let names = names.filter_map(|entry| entry.file_name().into_string().ok());
        names.filter(|name| name.starts_with(&format!("ssw{pid}-"))).collect()
    };

    // A rack whose test panics.
    let memcached = std::panic::catch_unwind(|| {
        let rack = bridged(1, 1);
        let id = rack.server(0).process_id().unwrap();
        assert!(Path::new(&format!("/proc/{id}")).exists());
        assert!(!namespaces_of(std::process::id()).is_empty());
        std::panic::panic_any(id);
    });
    let id = memcached.unwrap_err().downcast::<u32>().unwrap();
    assert!(!Path::new(&format!("/proc/{id}")).exists());
    let own = format!("-ssw{}-rack", std::process::id());
    let mut folders = std::fs::read_dir(std::env::temp_dir()).unwrap().map(|entry| entry.unwrap().path());
    let kept = folders.find(|folder| folder.to_string_lossy().ends_with(&own)).expect("the folder stays");
    std::fs::remove_dir_all(kept).unwrap();

    // A rack whose process is gone, with something still running in it. No other rack is built, and so nothing
    // swept, while this one stands.
    let standing = bridged(1, 0);
    let mut gone = std::process::Command::new("true").spawn().unwrap();
    gone.wait().unwrap();
    let abandoned = format!("ssw{}-m1", gone.id());
    let ip = |arguments: &[&str]| std::process::Command::new("ip").args(arguments).status().unwrap();
    assert!(ip(&["netns", "add", &abandoned]).success());
    let mut sleeper = std::process::Command::new("ip")
        .args(["netns", "exec", &abandoned, "sleep", "1000"])
        .spawn()
        .unwrap();
    wait::until_true("the sleeper to be inside", IN_TIME, || {
        let inside = std::process::Command::new("ip").args(["netns", "pids", &abandoned]).output().unwrap();
        !inside.stdout.is_empty()
    })
    .unwrap();
    drop(standing);
    drop(bridged(1, 0));
    assert!(namespaces_of(gone.id()).is_empty());
    wait::until_true("the sleeper to be killed", IN_TIME, || sleeper.try_wait().unwrap().is_some()).unwrap();
}
