//! The interface loses its carrier, its addresses, or its way to the servers.

use cluster_tests::rack::{Form, LINK, NODE_ADDRESS, RACK_LINK, Rack, VIP};
use cluster_tests::wait;
use cluster_tests::wire::Mac;

use super::{FORMS, builder, counter, has_vip, rack};
use crate::intercept::ip;
use crate::interfaces::{wait_ping, wait_trouble};
use crate::support::IN_TIME;

#[test]
fn a_lost_carrier_is_a_fault() {
    let rack = rack();
    let set_ports = |state: &str| {
        (1..=4).for_each(|port| ip(rack.switch_host(), &format!("link set sw{port} {state}")));
    };
    let has_fault = || {
        let status = rack.admin().status().unwrap();
        let parts = status["parts"].as_array().unwrap();
        parts.iter().any(|part| part["faults"].to_string().contains("the bridge br0 has no carrier"))
    };
    set_ports("down");
    wait::until_true("the fault", IN_TIME, has_fault).unwrap();
    assert_eq!(rack.admin().status().unwrap()["ports"][0]["link"], false);
    assert_eq!(counter(&rack, "port_link_up"), 0.0);
    set_ports("up");
    wait::until_true("the end of the fault", IN_TIME, || !has_fault()).unwrap();
    assert_eq!(counter(&rack, "port_link_up"), 1.0);
}

#[test]
fn clients_learn_a_mac_address_that_was_set_while_the_link_was_down() {
    for form in FORMS {
        let rack = builder(form).build().unwrap();
        let interface = form.interface().unwrap();
        let client = rack.client(0);
        wait_ping(client, VIP);
        let old = client.neighbour(VIP).unwrap();
        let new = Mac([2, 0, 0, 0, 0, 0xbb]);
        ip(rack.switch_host(), &format!("link set {interface} address {new} down"));
        wait_trouble(&rack, "is down");
        ip(client, &format!("neighbour replace {VIP} dev {LINK} lladdr {old} nud stale"));
        ip(rack.switch_host(), &format!("link set {interface} up"));
        wait::until_true("the announcement", IN_TIME, || client.neighbour(VIP) == Some(new)).unwrap();
    }
}

/// Returns the IPv4 addresses of the node's interface, in the kernel's order.
fn addresses(rack: &Rack) -> Vec<String> {
    let line = rack.switch_host().exec("ip", &["-4", "-brief", "address", "show", RACK_LINK]).unwrap();
    line.split_whitespace().skip(2).map(str::to_owned).collect()
}

#[test]
fn a_vip_stays_behind_the_nodes_address() {
    let rack = builder(Form::Interface).build().unwrap();
    let host = rack.switch_host();
    let own = format!("{NODE_ADDRESS}/24");
    let wait_order = || {
        let expected = [own.clone(), format!("{VIP}/32")];
        wait::until_true("the VIP in second place", IN_TIME, || addresses(&rack) == expected).unwrap();
    };
    for removal in [format!("address flush dev {RACK_LINK}"), format!("address delete {own} dev {RACK_LINK}")]
    {
        ip(host, &removal);
        wait::until_true("the trouble", IN_TIME, || {
            rack.admin().get("/healthz/dataplane").is_err() && !has_vip(&rack)
        })
        .unwrap();
        ip(host, &format!("address add {own} dev {RACK_LINK}"));
        wait_order();
        wait::until("a passing check", IN_TIME, || rack.admin().get("/healthz/dataplane").ok()).unwrap();
    }
    // A DHCP client may replace its address between two checks of the node.
    let replace = format!("ip address delete {own} dev {RACK_LINK}; ip address add {own} dev {RACK_LINK}");
    host.exec("sh", &["-c", &replace]).unwrap();
    wait_order();
}

#[test]
fn a_node_that_reaches_no_server_fails_its_health_check() {
    let rack = builder(Form::Interface).build().unwrap();
    let is_healthy = || rack.admin().get("/healthz/memcached").is_ok();
    wait::until_true("a passing check", IN_TIME, is_healthy).unwrap();
    rack.servers().iter().for_each(|server| server.pause().unwrap());
    wait::until_true("a failing check", IN_TIME, || !is_healthy()).unwrap();
    assert!(rack.admin().status().unwrap().to_string().contains("pool web reaches none of its servers"));
    rack.server(0).resume();
    wait::until_true("a passing check with one server", IN_TIME, is_healthy).unwrap();
}
