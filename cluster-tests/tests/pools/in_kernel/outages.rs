//! The node ends while the network loses packets. A client that only waits still learns that its connection is gone.

use cluster_tests::wait;
use nix::sys::signal::Signal;

use super::network_changes::{assert_ends, shell};
use super::{DEADLINE, POOL, SERVER, Setup, pool};

/// Drops the packets to the clients that match an expression of nftables.
fn lose(setup: &Setup, packets: &str) {
    let chain = "add table ip f; add chain ip f in { type filter hook input priority 0; }";
    shell(&setup.hosts.clients, &format!("nft '{chain}; add rule ip f in {packets} drop'"));
}

fn end_node(setup: &mut Setup, signal: Signal) {
    setup.node.signal(signal);
    assert_eq!(setup.node.wait_end(DEADLINE).unwrap().success(), signal == Signal::SIGTERM);
}

fn restart(setup: &mut Setup, signal: Signal, mode: &str) {
    end_node(setup, signal);
    setup.node = setup.hosts.node(POOL, &pool(POOL, SERVER, mode, "")).unwrap();
}

#[test]
fn a_reset_outlasts_restarts_and_crashes() {
    for (signal, last_mode) in [(Signal::SIGTERM, "auto"), (Signal::SIGKILL, "never")] {
        let mut setup = Setup::start("auto", None);
        let clients = [setup.hot_client(POOL, POOL), setup.hot_client(POOL, POOL)];
        lose(&setup, "");
        restart(&mut setup, signal, "auto");
        restart(&mut setup, signal, last_mode);
        shell(&setup.hosts.clients, "nft flush ruleset");
        clients.into_iter().for_each(assert_ends);
        let journal = setup.hosts.data(POOL).join("kernel-connections");
        let is_empty = || std::fs::read(&journal).unwrap().iter().all(|byte| *byte == 0);
        wait::until_true("the confirmations", DEADLINE, is_empty).unwrap();
    }
}

#[test]
fn a_reset_waits_for_a_route() {
    let mut setup = Setup::start("auto", None);
    let client = setup.hot_client(POOL, POOL);
    shell(&setup.hosts.nodes, "ip link set eth0 down");
    restart(&mut setup, Signal::SIGKILL, "auto");
    shell(&setup.hosts.nodes, "ip link set eth0 up");
    assert_ends(client);
}

#[test]
fn a_node_that_stops_for_good_repeats_a_lost_reset() {
    let mut setup = Setup::start("auto", None);
    let client = setup.hot_client(POOL, POOL);
    lose(&setup, "tcp flags fin");
    // The first reset and the first SYN are lost.
    lose(&setup, "tcp flags rst numgen inc mod 1000 0");
    lose(&setup, "tcp flags syn numgen inc mod 1000 0");
    end_node(&mut setup, Signal::SIGTERM);
    assert_ends(client);
}

#[test]
fn the_status_names_a_journal_that_cannot_be_written() {
    let setup = Setup::with(&pool(POOL, SERVER, "auto", "[node]\ndata = \"/dev/null/data\""), None);
    setup.hot_client(POOL, POOL);
    let status = setup.hosts.admin(POOL).status().unwrap().to_string();
    assert!(status.contains("cannot write /dev/null/data/kernel-connections"), "{status}");
}
