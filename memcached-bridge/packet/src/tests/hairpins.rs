//! The client's requests come in by the port of server 0.

use std::time::Duration;

use fabric_dataplane::io::PortId;
use fabric_dataplane::packet::ethernet;
use fabric_dataplane::worker::TICK;
use memcached_bridge::protocol::udp::Frame;

use super::rig::*;

const SHARED_PORT: PortId = PortId(1);

fn neighbours_request(body: &str) -> Vec<u8> {
    let mut frame = request(CLIENT, Frame::single(1), body.as_bytes());
    ethernet::set_source(&mut frame, NEIGHBOUR_MAC);
    frame
}

fn gets_and_sets(key: &str) -> [String; 2] {
    [format!("get {key}\r\n"), format!("set {key} 0 0 1\r\nv\r\n")]
}

#[test]
fn only_a_request_that_leaves_by_its_ingress_port_gets_the_nodes_source_mac() {
    let mut rig = Rig::new(2, true);
    for (server, source) in [(0, NODE_MAC), (1, NEIGHBOUR_MAC)] {
        for body in gets_and_sets(&rig.key_of(server, 0)) {
            let asked = neighbours_request(&body);
            rig.arrive(SHARED_PORT, &asked);
            let expected = [&server_mac(server).0, &source.0, &asked[12..]].concat();
            assert_eq!(rig.sent_raw(server_port(server)), [expected], "{body:?}");
        }
    }
    assert_eq!(rig.counter("hairpinned"), 2);
}

#[test]
fn all_fragments_of_a_request_go_back_out() {
    let mut rig = Rig::new(1, true);
    let value = "v".repeat(3000);
    let pieces = fragments(&neighbours_request(&format!("set k 0 0 3000\r\n{value}\r\n")), 1480);
    for piece in &pieces {
        rig.arrive(SHARED_PORT, piece);
    }
    let redirected = |piece: &Vec<u8>| [&server_mac(0).0, &NODE_MAC.0, &piece[12..]].concat();
    assert_eq!(rig.sent_raw(SHARED_PORT), pieces.iter().map(redirected).collect::<Vec<_>>());
}

#[test]
fn a_request_for_a_server_that_was_never_seen_is_flooded_to_its_ingress_port_too() {
    let mut rig = Rig::new(1, true);
    rig.reload(&[7]);
    rig.sent(SHARED_PORT);
    for body in gets_and_sets("k") {
        rig.arrive(SHARED_PORT, &neighbours_request(&body));
        let sent = rig.sent(SHARED_PORT).pop().expect(&body);
        assert_eq!((sent.dst_mac, sent.src_mac, sent.text()), (server_mac(7), NODE_MAC, body.as_str()));
    }
}

#[test]
fn a_request_that_the_other_switch_has_flooded_does_not_go_back_out() {
    let mut rig = Rig::new(1, true);
    for body in gets_and_sets("k") {
        let mut flooded = neighbours_request(&body);
        ethernet::set_destination(&mut flooded, server_mac(0));
        rig.arrive(SHARED_PORT, &flooded);
        assert!(rig.sent(SHARED_PORT).is_empty(), "{body:?}");
    }
}

#[test]
fn a_write_whose_reply_does_not_pass_keeps_its_key_uncacheable_for_a_lease() {
    let mut rig = Rig::new(1, true);
    rig.heat("k", "old", 1, -1);
    rig.arrive(SHARED_PORT, &neighbours_request("set k 0 0 3\r\nnew\r\n"));
    rig.pass(LEASE - Duration::from_millis(100));
    assert!(rig.cause_fill("k").is_none());
    assert!(rig.got().is_empty(), "a hit after the write");
    rig.pass(Duration::from_millis(300));
    rig.heat("k", "new", 2, -1);
    rig.ask(2, "get k\r\n");
    assert_eq!(rig.got(), [(2, "VALUE k 5 3\r\nnew\r\nEND\r\n".to_owned())]);
}

/// The client uses one request id, so all writes that awaited a reply would compete for the same few cells.
#[test]
fn writes_whose_replies_do_not_pass_do_not_fill_the_table_of_writes_in_flight() {
    let mut rig = Rig::new(1, true);
    for _ in 0..100 {
        rig.arrive(SHARED_PORT, &neighbours_request("delete k\r\n"));
        assert_eq!(rig.sent(SHARED_PORT).len(), 1);
    }
    assert_eq!(rig.counter("drop_writes_in_flight_full"), 0);
}

#[test]
fn gets_follow_a_server_that_moves_to_their_ingress_port() {
    let mut rig = Rig::new(2, false);
    rig.reload(&[7]);
    for (port, source) in [(server_port(1), NEIGHBOUR_MAC), (SHARED_PORT, NODE_MAC)] {
        rig.arrive(port, &reply_from(server_mac(7), SERVICE));
        rig.pass(TICK);
        rig.sent(port);
        for _ in 0..3 {
            rig.arrive(SHARED_PORT, &neighbours_request("get k\r\n"));
            let sent = rig.sent(port).pop().expect("the get");
            assert_eq!((sent.dst_mac, sent.src_mac), (server_mac(7), source));
        }
    }
}
