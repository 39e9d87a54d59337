//! The rack keeps its network while the node is stopped, killed or frozen.

use std::thread;

use cluster_tests::rack::{Rack, VIP, smartswitch_binary};
use cluster_tests::wait;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{Flow, PLAIN, SYSLOG, counter, has_vip, rack, wait_functions};
use crate::intercept::ip;
use crate::support::IN_TIME;

fn signal(rack: &Rack, signal: Signal) {
    kill(Pid::from_raw(rack.switch_process_id().unwrap() as i32), signal).unwrap();
}

/// Waits until lines arrive that the filter does not want.
fn wait_unfiltered(rack: &Rack) {
    let flow = Flow::across(rack, SYSLOG);
    flow.receiver.set_nonblocking(true).unwrap();
    wait::until_true("the filter to fail open", IN_TIME, || {
        flow.send("fine");
        flow.receiver.recv(&mut [0; 100]).is_ok()
    })
    .unwrap();
}

#[test]
fn plain_traffic_loses_nothing_and_the_filter_fails_open() {
    let rack = rack();
    let plain = Flow::across(&rack, PLAIN);
    let outages = || {
        rack.stop_switch().unwrap();
        wait_unfiltered(&rack);
        rack.start_switch().unwrap();
        wait_functions(&rack);

        rack.kill_switch();
        wait_unfiltered(&rack);
        rack.start_switch().unwrap();
        wait_functions(&rack);

        signal(&rack, Signal::SIGSTOP);
        wait_unfiltered(&rack);
        signal(&rack, Signal::SIGCONT);
        assert!(counter(&rack, "bridge_unfiltered") > 0.0);
        // The datagrams that have waited for the worker are unwanted ones, so they do not arrive late.
        wait_functions(&rack);
    };
    thread::scope(|scope| {
        let outages = scope.spawn(outages);
        while !outages.is_finished() {
            plain.send("line");
            assert_eq!(plain.receive(), "line");
        }
    });
}

#[test]
fn a_stop_leaves_only_what_the_operator_has_made() {
    let rack = rack();
    let host = rack.switch_host();
    assert!(has_vip(&rack));
    rack.stop_switch().unwrap();
    assert!(!has_vip(&rack));
    assert!(!host.exec("ip", &["link"]).unwrap().contains("ssw-"));
    for interface in ["br0", "sw1"] {
        assert_eq!(host.exec("tc", &["filter", "show", "dev", interface, "ingress"]).unwrap(), "");
    }

    ip(host, &format!("address add {VIP}/32 dev br0"));
    rack.start_switch().unwrap();
    rack.stop_switch().unwrap();
    assert!(has_vip(&rack));
}

#[test]
fn long_the_vip_is_renewed_and_ends_after_a_kill() {
    let rack = rack();
    let lifetime_s = || {
        let shown =
            rack.switch_host().exec("ip", &["-j", "address", "show", "to", &VIP.to_string()]).unwrap();
        let interfaces: serde_json::Value = serde_json::from_str(&shown).unwrap();
        let addresses = interfaces[0]["addr_info"].as_array().unwrap();
        addresses.iter().find_map(|address| address["valid_life_time"].as_u64()).unwrap()
    };
    let mut lowest_s = lifetime_s();
    wait::until_true("a renewal", IN_TIME, || {
        let now_s = lifetime_s();
        lowest_s = lowest_s.min(now_s);
        now_s > lowest_s
    })
    .unwrap();
    rack.kill_switch();
    wait::until_true("the end of the VIP", 2 * IN_TIME, || !has_vip(&rack)).unwrap();
}

#[test]
fn a_second_node_leaves_the_bridge_to_the_first() {
    let rack = rack();
    let file = rack.directory().join("smartswitch.toml");
    let binary = smartswitch_binary().unwrap();
    let second =
        rack.switch_host().exec(binary.to_str().unwrap(), &["run", "--config", file.to_str().unwrap()]);
    let refusal = second.unwrap_err().to_string();
    assert!(refusal.contains("another node has the interface ssw-br0"), "{refusal}");
    assert!(has_vip(&rack));
    assert!(Flow::across(&rack, SYSLOG).is_filtered());
}
