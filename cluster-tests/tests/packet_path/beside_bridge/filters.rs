//! A datagram that passes a filter enters its port again, as it came.

use std::net::SocketAddrV4;

use cluster_tests::rack::{Driver, Form, LINK, NODE_ADDRESS};
use cluster_tests::wait;
use cluster_tests::wire::{Capture, Datagram, Ethernet, FrameSender, ethertype};

use super::{Flow, PLAIN, SYSLOG, counter, rack};
use crate::guests::smartswitch;
use crate::support::{IN_TIME, smart};

/// The longest payload of a datagram at an MTU of 1500.
const FULL_LEN: usize = 1472;

fn error_of_len(len: usize) -> String {
    format!("{:x<len$}", "error")
}

#[test]
fn datagrams_of_any_length_pass_with_and_without_checksum_offload() {
    let rack = rack();
    let to_host = Flow::new(rack.client(0), rack.switch_host(), SocketAddrV4::new(NODE_ADDRESS, SYSLOG));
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

#[test]
fn a_frame_keeps_its_tag_and_its_padding() {
    let rack = rack();
    let from = rack.client(0);
    let to = rack.client(1);
    let capture = Capture::open(to, "").unwrap();
    let sender = FrameSender::open(from).unwrap();
    for vlan in [None, Some(0xa007)] {
        let frame = |line: &str| {
            let datagram = Datagram {
                from: SocketAddrV4::new(from.address, 4000),
                to: SocketAddrV4::new(to.address, SYSLOG),
                id: 1,
                payload: line.into(),
            };
            let packet = [datagram.packet(), vec![0xee; 13]].concat();
            Ethernet { to: to.mac, from: from.mac, vlan }.frame(ethertype::IPV4, &packet)
        };
        sender.send(&frame("fine")).unwrap();
        sender.send(&frame("error")).unwrap();
        capture
            .wait_for("the frame", IN_TIME, |frames| frames.contains(&frame("error")).then_some(()))
            .unwrap();
        assert!(!capture.frames().contains(&frame("fine")), "{vlan:?}");
    }
}

#[test]
fn a_frame_that_is_too_long_for_the_worker_passes_unfiltered() {
    let rack = smart(Driver::AfXdp, 1).form(Form::BesideBridge).mtu(9000).configure(|config| {
        config.dataplane.mtu = 1500;
        config.more = format!("[[filter]]\nname = 'a'\nport = {SYSLOG}\ncontains = 'error'").parse().unwrap();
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
    let file = rack.directory().join("smartswitch.toml");
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, text.replace(&format!("port = {SYSLOG}"), &format!("port = {PLAIN}"))).unwrap();
    smartswitch(&rack, "reload");
    assert!(Flow::across(&rack, PLAIN).is_filtered());
    assert!(!Flow::across(&rack, SYSLOG).is_filtered());
}
