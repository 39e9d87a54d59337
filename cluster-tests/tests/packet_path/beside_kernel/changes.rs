//! The operator changes the bridge while the node runs.

use cluster_tests::rack::{LINK, NODE_ADDRESS, Rack, VIP, smartswitch_binary};
use cluster_tests::wait;
use cluster_tests::wire::{Capture, Mac};

use super::{Flow, SYSLOG, counter, rack, wait_functions};
use crate::intercept::ip;
use crate::interfaces::{troubles, wait_ping, wait_trouble};
use crate::support::IN_TIME;
use crate::support::tc::remove_programs;

/// Returns the output of `smartswitch check`, or its error.
pub(super) fn check(rack: &Rack) -> Result<String, String> {
    let file = rack.directory().join("smartswitch.toml");
    let binary = smartswitch_binary().unwrap();
    let checked = rack.switch_host().exec(binary.to_str().unwrap(), &["check", file.to_str().unwrap()]);
    checked.map_err(|error| error.to_string())
}

#[test]
fn a_new_port_is_filtered_and_a_former_one_is_not() {
    let rack = rack();
    let host = rack.switch_host();
    let client = rack.client(0);
    rack.remove_link(client).unwrap();
    rack.add_link(client).unwrap();
    ip(host, "link set sw1 master br0");
    wait_functions(&rack);

    ip(host, "link set sw1 nomaster");
    ip(host, "address add 10.78.0.254/24 dev sw1");
    ip(client, &format!("address add 10.78.0.1/24 dev {LINK}"));
    let flow = Flow::new(client, host, format!("10.78.0.254:{SYSLOG}").parse().unwrap());
    wait::until_true("the end of the filter", IN_TIME, || !flow.is_filtered()).unwrap();
    assert_eq!(counter(&rack, "bridge_dropped"), 0.0);
}

#[test]
fn the_node_starts_without_its_bridge_and_names_each_missing_step() {
    let rack = rack();
    let host = rack.switch_host();
    rack.stop_switch().unwrap();
    check(&rack).unwrap();
    ip(host, "link delete br0");
    assert!(check(&rack).unwrap_err().contains("no bridge br0"));

    rack.start_switch().unwrap();
    wait_trouble(&rack, "this machine has no bridge br0");
    ip(host, "link add br0 type bridge");
    wait_trouble(&rack, "lacks the node's address");
    assert!(check(&rack).unwrap_err().contains("lacks the node's address"));
    ip(host, &format!("address add {NODE_ADDRESS}/24 dev br0"));
    wait_trouble(&rack, "the bridge br0 is down");
    for port in ["sw1", "sw2", "sw3", "sw4"] {
        ip(host, &format!("link set {port} master br0"));
    }
    ip(host, "link set br0 up");
    wait::until_true("the end of the trouble", IN_TIME, || troubles(&rack) == "[]").unwrap();
    wait_functions(&rack);
}

#[test]
fn clients_learn_a_new_mac_address_of_the_bridge() {
    let rack = rack();
    wait_ping(rack.client(0), VIP);
    let mac = Mac([2, 0, 0, 0, 0, 0xbb]);
    ip(rack.switch_host(), &format!("link set br0 address {mac}"));
    wait::until_true("the announcement", IN_TIME, || rack.client(0).neighbour(VIP) == Some(mac)).unwrap();
    wait_functions(&rack);
}

#[test]
fn the_veth_and_the_vip_return() {
    let rack = rack();
    let delete_vip = format!("address delete {VIP}/32 dev br0");
    for change in ["link delete ssw-br0", "link set ssk-br0 down", &delete_vip] {
        ip(rack.switch_host(), change);
        wait_functions(&rack);
        wait_ping(rack.client(0), VIP);
    }
}

#[test]
fn the_offloads_and_the_xdp_program_of_the_veth_return() {
    let rack = rack();
    let host = rack.switch_host();
    host.exec("ethtool", &["-K", "ssk-br0", "tx", "on"]).unwrap();
    let finishes_checksums =
        || host.exec("ethtool", &["-k", "ssk-br0"]).unwrap().contains("tx-checksumming: off");
    wait::until_true("the offload", IN_TIME, finishes_checksums).unwrap();

    ip(host, "link set ssw-br0 xdp off");
    wait_functions(&rack);
}

#[test]
fn the_node_does_not_announce_an_address_of_another_host() {
    let rack = rack();
    let host = rack.switch_host();
    let client = rack.client(0);
    let owner = rack.client(1);
    rack.stop_switch().unwrap();
    ip(host, &format!("address delete {NODE_ADDRESS}/24 dev br0"));
    ip(host, "address add 10.77.0.253/24 dev br0");
    ip(owner, &format!("address add {NODE_ADDRESS}/24 dev {LINK}"));
    let filter = format!("arp and src and dst host {NODE_ADDRESS}");
    let announcements =
        Capture::open(client, &format!("({filter}) or (arp and src and dst host {VIP})")).unwrap();

    rack.start_switch().unwrap();
    wait_trouble(&rack, "lacks the node's address");
    assert_eq!(announcements.frames().len(), 0, "the node holds no VIP without its address");
    ip(host, &format!("address add {NODE_ADDRESS}/24 dev br0"));
    announcements.wait_for("the second announcement", IN_TIME, |frames| frames.get(1).cloned()).unwrap();
    // The sender's IP address follows 28 bytes of the frame.
    assert!(announcements.frames().iter().all(|frame| frame[28..32] == VIP.octets()));
}

#[test]
fn removed_programs_return_and_the_status_says_so() {
    let rack = rack();
    let status = || rack.admin().status().unwrap().to_string();
    wait_functions(&rack);
    assert!(!status().contains("somebody has removed"));
    for (interface, named) in [("sw1", "sw1"), ("br0", "br0, sw1"), ("ssk-br0", "br0, ssk-br0, sw1")] {
        remove_programs(rack.switch_host(), rack.switch_process_id().unwrap(), interface);
        let note = format!("somebody has removed the node's TC program from {named},");
        wait::until_true(&note, IN_TIME, || status().contains(&note)).unwrap();
        wait_functions(&rack);
    }
}
