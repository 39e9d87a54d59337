//! Two uplinks to one switch, and interfaces with more queues than workers.

use cluster_tests::fleet::PATIENCE;
use cluster_tests::rack::{Driver, smartswitch_binary};
use cluster_tests::routed::{RoutedRacks, Switching};
use cluster_tests::wait;

use crate::intercept::ip;
use crate::interfaces::wait_ping;

const SPARE: &str = "[[dataplane.port]]\nname = \"spare\"\ndevice = \"net_af_xdp9,iface=spare\"\n";
const NODE: &str = "10.78.1.254";
const ROUTER: &str = "10.78.1.253";

/// Gives node 1 the second uplink `spare`, and puts the router's end of the first one into a bridge.
fn racks(bridge_options: &str) -> RoutedRacks {
    let racks = RoutedRacks::build(Switching::Dpdk(Driver::AfXdp));
    let router = racks.router();
    router.run(|| std::fs::write("/proc/sys/net/ipv6/conf/default/disable_ipv6", "1")).unwrap();
    ip(
        racks.switch(1),
        &format!("link add spare up numrxqueues 8 type veth peer name spare netns {}", router.namespace),
    );
    set_queues(&racks, "1");
    ip(
        router,
        &format!("link add br0 address 02:00:00:00:00:fd up type bridge mcast_snooping 0 {bridge_options}"),
    );
    for line in [
        "address flush dev rack1",
        "address add 10.78.1.253/24 dev br0",
        "link set rack1 master br0",
        "link set spare up",
    ] {
        ip(router, line);
    }
    racks
}

fn set_queues(racks: &RoutedRacks, count: &str) {
    racks.switch(1).exec("ethtool", &["-L", "spare", "rx", count]).unwrap();
}

fn wait_status(racks: &RoutedRacks, text: &str, is_there: bool) {
    wait::until_true(text, PATIENCE, || {
        racks.admin(1).status().unwrap().to_string().contains(text) == is_there
    })
    .unwrap();
}

#[test]
fn a_spanning_tree_blocks_one_of_two_uplinks() {
    let mut racks = racks("stp_state 1 forward_delay 200 hello_time 100");
    racks.start(1, SPARE);
    ip(racks.router(), "link set spare master br0");
    wait::until_true("a blocked port", PATIENCE, || {
        racks.router().exec("bridge", &["link"]).unwrap().contains("blocking")
    })
    .unwrap();
    wait_ping(racks.host(1, 1), ROUTER);
}

#[test]
fn a_dead_link_loses_its_stations_and_is_reported() {
    let mut racks = racks("stp_state 0");
    racks.start(1, SPARE);
    let (client, router) = (racks.host(1, 1), racks.router());
    wait_ping(client, ROUTER);
    // ARP would teach the switch the new port.
    ip(client, &format!("neighbour change {ROUTER} dev {} nud permanent", cluster_tests::rack::LINK));
    ip(router, "neighbour change 10.78.1.1 dev br0 nud permanent");
    ip(router, "link set rack1 down nomaster");
    ip(router, "link set spare master br0");
    wait_ping(client, ROUTER);
    wait_status(&racks, "port `uplink` has lost its link", true);
    let metrics = racks.admin(1).get("/metrics").unwrap();
    assert!(metrics.contains("smartswitch_port_link_up{port=\"uplink\"} 0"));
    let alerted = cluster_tests::metric_names::of(include_str!("../../../ops/monitoring/rules.yml"));
    for name in alerted.iter().filter(|name| name.starts_with("smartswitch_port_")) {
        assert!(metrics.contains(&format!("{name}{{")), "an alert names {name}");
    }
    ip(router, "link set rack1 up");
    wait_status(&racks, "has lost its link", false);
}

#[test]
fn the_node_announces_its_address_at_the_start_and_when_a_link_changes() {
    let mut racks = racks("stp_state 0");
    let outdated = format!("neighbour replace {NODE} lladdr 02:00:00:00:00:99 dev br0 nud stale");
    let wait_update = |racks: &RoutedRacks| {
        wait::until_true("the node's MAC address at the router", PATIENCE, || {
            racks.router().exec("ip", &["neighbour", "show", NODE]).unwrap().contains("lladdr 02:53:")
        })
        .unwrap();
    };
    ip(racks.router(), &outdated);
    racks.start(1, SPARE);
    wait_update(&racks);
    ip(racks.router(), &outdated);
    ip(racks.router(), "link set spare down");
    wait_update(&racks);
}

#[test]
fn queues_without_a_worker_are_refused_with_the_command_that_helps() {
    let (mut racks, remedy) = (racks("stp_state 0"), "ethtool -L spare rx 1");
    racks.start(1, SPARE);
    set_queues(&racks, "8");
    wait_status(&racks, remedy, true);
    let (binary, file) = (smartswitch_binary().unwrap(), racks.configuration(1));
    let refusal =
        racks.switch(1).exec(binary.to_str().unwrap(), &["check", file.to_str().unwrap()]).unwrap_err();
    assert!(refusal.to_string().contains(remedy), "{refusal}");
}
