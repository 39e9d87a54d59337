//! A datagram that passes a filter enters its port again, as it came.

mod predicates;

use std::net::SocketAddrV4;

use cluster_tests::rack::{Driver, Form, LINK, NODE_ADDRESS, Rack};
use cluster_tests::wait;
use cluster_tests::wire::{Capture, Datagram, Ethernet, FrameSender, Mac, ethertype};

use super::{Flow, PLAIN, SYSLOG, counter, edit_config, rack};
use crate::guests::smartswitch;
use crate::intercept::ip;
use crate::support::tc::has_program;
use crate::support::{IN_TIME, smart};

/// The longest payload of a datagram at an MTU of 1500.
const FULL_LEN: usize = 1472;

fn error_of_len(len: usize) -> String {
    format!("{:x<len$}", "error")
}

#[test]
fn datagrams_of_any_length_pass_with_and_without_checksum_offload() {
    let rack = rack();
    let to_host = Flow::to_host(&rack, SYSLOG);
    let across = Flow::across(&rack, SYSLOG);
    for state in ["off", "on"] {
        rack.client(0).exec("ethtool", &["-K", LINK, "tx", state]).unwrap();
        for flow in [&across, &to_host] {
            for line in [5, 6, 17, 18, 19, FULL_LEN - 1, FULL_LEN].map(error_of_len) {
                flow.send("fine");
                flow.send(&line);
                assert_eq!(flow.receive(), line, "offload {state}");
            }
        }
    }
    assert_eq!(counter(&rack, "bridge_unfiltered"), 0.0);
}

/// Returns a padded frame with a line for the filter's port at the second client.
fn frame(rack: &Rack, source: Mac, vlan: Option<u16>, line: &str) -> Vec<u8> {
    let datagram = Datagram {
        from: SocketAddrV4::new(rack.client(0).address, 4000),
        to: SocketAddrV4::new(rack.client(1).address, SYSLOG),
        id: 1,
        payload: line.into(),
    };
    let packet = [datagram.packet(), vec![0xee; 13]].concat();
    Ethernet { to: rack.client(1).mac, from: source, vlan }.frame(ethertype::IPV4, &packet)
}

#[track_caller]
fn wait_frame(capture: &Capture, frame: &Vec<u8>) {
    capture.wait_for("the frame", IN_TIME, |frames| frames.contains(frame).then_some(())).unwrap();
}

#[test]
fn a_frame_keeps_its_source_its_tag_and_its_padding() {
    let rack = rack();
    let capture = Capture::open(rack.client(1), "").unwrap();
    let sender = FrameSender::open(rack.client(0)).unwrap();
    // The worker's own MAC address, which the manual also gives to the bridge.
    let [a, b, c, d] = NODE_ADDRESS.octets();
    for source in [rack.client(0).mac, Mac([0x02, 0x53, a, b, c, d])] {
        for vlan in [None, Some(0xa007)] {
            let unwanted = frame(&rack, source, vlan, "fine");
            let wanted = frame(&rack, source, vlan, "error");
            sender.send(&unwanted).unwrap();
            sender.send(&wanted).unwrap();
            wait_frame(&capture, &wanted);
            assert!(!capture.frames().contains(&unwanted), "{source} {vlan:?}");
        }
    }
}

#[test]
fn a_frame_keeps_its_service_tag() {
    let rack = rack();
    let capture = Capture::open(rack.client(1), "").unwrap();
    let mut tagged = frame(&rack, rack.client(0).mac, Some(7), "error");
    // The EtherType of IEEE 802.1ad.
    tagged[12..14].copy_from_slice(&[0x88, 0xa8]);
    FrameSender::open(rack.client(0)).unwrap().send(&tagged).unwrap();
    wait_frame(&capture, &tagged);
}

/// Joins the bridge and the first client by a VXLAN tunnel. Returns a flow through it to the second client.
fn through_tunnel(rack: &Rack, options_at_bridge: &str, options_at_client: &str) -> Flow {
    let host = rack.switch_host();
    let client = rack.client(0);
    let receiver = rack.client(1);
    ip(host, &format!("link add vx up master br0 type vxlan dstport 4789 {options_at_bridge}"));
    ip(
        client,
        &format!("link add vx up type vxlan id 9 dstport 4789 remote {NODE_ADDRESS} {options_at_client}"),
    );
    ip(client, &format!("route add {} dev vx", receiver.address));
    ip(client, &format!("neighbour replace {} dev vx lladdr {}", receiver.address, receiver.mac));
    Flow::across(rack, SYSLOG)
}

/// Sends an unwanted line until the node counts it as unfiltered. Until then, the tunnel's port may lack the node's program.
fn wait_left_in_kernel(rack: &Rack, flow: &Flow) {
    wait::until_true("an unfiltered line", IN_TIME, || {
        flow.send("fine");
        assert_eq!(flow.receive(), "fine");
        counter(rack, "bridge_unfiltered") > 0.0
    })
    .unwrap();
}

#[test]
fn a_frame_with_a_tunnel_key_stays_in_the_kernel() {
    let rack = rack();
    let flow = through_tunnel(&rack, "external", "nolearning");
    wait_left_in_kernel(&rack, &flow);
}

#[test]
fn a_frame_keeps_its_mark() {
    let rack = rack();
    // The group policy of VXLAN carries a packet's mark.
    let flow = through_tunnel(&rack, "id 9 gbp", "gbp");
    socket2::SockRef::from(&flow.sender).set_mark(7).unwrap();
    let rules = format!(
        "add table bridge t; add chain bridge t f {{ type filter hook forward priority 0; }}; \
         add rule bridge t f udp dport {SYSLOG} meta mark != 7 drop"
    );
    rack.switch_host().exec("nft", &[&rules]).unwrap();
    wait_left_in_kernel(&rack, &flow);
}

#[test]
fn a_frame_that_is_too_long_for_the_worker_passes_unfiltered() {
    let rack = smart(Driver::AfXdp, 1).form(Form::BesideBridge).mtu(9000).configure(|config| {
        config.dataplane.mtu = 1500;
        config.more =
            format!("[[filter]]\nname = 'a'\nport = {SYSLOG}\nwhere = 'payload.hasText(\"error\")'")
                .parse()
                .unwrap();
    });
    let rack = rack.build().unwrap();
    let flow = Flow::across(&rack, SYSLOG);
    flow.send(&"x".repeat(FULL_LEN));
    flow.send(&"x".repeat(FULL_LEN + 1));
    assert_eq!(flow.receive().len(), FULL_LEN + 1);
    assert_eq!(counter(&rack, "bridge_unfiltered"), 1.0);
    assert!(rack.switch_host().exec("ip", &["link", "show", "br0"]).unwrap().contains("mtu 9000"));
}

#[test]
fn the_bridge_applies_the_state_of_the_datagrams_port() {
    let rack = rack();
    let flow = Flow::across(&rack, SYSLOG);
    assert!(flow.is_filtered());
    let set_state = |state: &str| {
        rack.switch_host().exec("bridge", &["link", "set", "dev", "sw1", "state", state]).unwrap();
    };
    // Without STP the bridge would undo the state `blocking` at once.
    set_state("disabled");
    flow.send("error on a disabled port");
    wait::until_true("the filter", IN_TIME, || counter(&rack, "filter_matched") == 2.0).unwrap();
    set_state("forwarding");
    assert!(flow.is_filtered());
}

#[test]
fn a_reload_moves_the_filter_to_another_port() {
    let rack = rack();
    edit_config(&rack, &format!("port = {SYSLOG}"), &format!("port = {PLAIN}"));
    smartswitch(&rack, "reload");
    assert!(Flow::across(&rack, PLAIN).is_filtered());
    assert!(!Flow::across(&rack, SYSLOG).is_filtered());
}

#[test]
fn the_ports_have_a_program_only_while_there_is_a_filter() {
    let rack = smart(Driver::AfXdp, 1).form(Form::BesideBridge).build().unwrap();
    let runs_on = |interface| has_program(rack.switch_host(), rack.switch_process_id().unwrap(), interface);
    assert!(runs_on("br0") && !runs_on("sw1"));

    let filter =
        format!("[[filter]]\nname = 'a'\nport = {SYSLOG}\nwhere = 'payload.hasText(\"error\")'\n[node]");
    edit_config(&rack, "[node]", &filter);
    smartswitch(&rack, "reload");
    assert!(runs_on("sw1"));
    assert!(Flow::across(&rack, SYSLOG).is_filtered());

    edit_config(&rack, &filter, "[node]");
    smartswitch(&rack, "reload");
    wait::until_true("the end of the program", IN_TIME, || !runs_on("sw1")).unwrap();
}
