use std::time::Duration;

use memcached_bridge::protocol::udp::Frame;

use super::rig::*;

#[test]
fn a_hot_key_is_answered_in_place() {
    let mut rig = Rig::new(2, true);
    rig.heat("k", "hello", 12, -1);
    rig.ask(42, "get k\r\n");
    let sent = rig.sent(CLIENTS);
    assert_eq!(sent.len(), 1);
    assert_eq!(sent[0].text(), "VALUE k 5 5\r\nhello\r\nEND\r\n");
    assert_eq!(sent[0].frame, Frame::single(42));
    assert_eq!((sent[0].dst_mac, sent[0].src_mac), (CLIENT_MAC, NODE_MAC));
    assert_eq!((sent[0].udp.src, sent[0].udp.src_port), (VIP.into(), SERVICE));
    rig.ask(43, "gets k\r\n");
    assert_eq!(rig.got(), [(43, "VALUE k 5 5 12\r\nhello\r\nEND\r\n".into())]);
    assert_eq!(rig.counter("hits"), 2);
}

#[test]
fn a_hit_ends_with_its_lease_and_with_its_ttl() {
    for (ttl, valid) in [(-1, Duration::from_millis(900)), (3, Duration::from_millis(900))] {
        let mut rig = Rig::new(1, true);
        rig.heat("k", "v", 1, ttl);
        rig.pass(valid);
        rig.ask(1, "get k\r\n");
        assert_eq!(rig.got().len(), 1, "ttl {ttl}");
        rig.pass(LEASE);
        rig.ask(2, "get k\r\n");
        assert!(rig.got().is_empty(), "ttl {ttl}");
    }
}

#[test]
fn a_value_about_to_expire_is_not_cached() {
    let mut rig = Rig::new(1, true);
    rig.heat("k", "v", 1, 2);
    rig.ask(1, "get k\r\n");
    assert!(rig.got().is_empty());
    assert_eq!(rig.counter("fills_unfit"), 1);
}

#[test]
fn a_key_that_stays_hot_is_asked_for_again_before_its_lease_ends() {
    let mut rig = Rig::new(1, true);
    rig.heat("k", "old", 1, -1);
    rig.pass(Duration::from_millis(900));
    rig.ask(1, "get k\r\n");
    let fill = rig.take_fill(0).expect("a refresh");
    rig.ask(2, "get k\r\n");
    assert!(rig.take_fill(0).is_none(), "one refresh at a time");
    rig.reply(0, &fill, "VA 3 f0 c2 t-1 kk\r\nnew\r\n");
    rig.pass(Duration::from_millis(600));
    rig.sent(CLIENTS);
    rig.ask(3, "get k\r\n");
    assert_eq!(rig.got(), [(3, "VALUE k 0 3\r\nnew\r\nEND\r\n".into())]);
}

#[test]
fn strangers_get_no_cached_value() {
    let mut rig = Rig::new(1, true);
    rig.heat("k", "v", 1, -1);
    for body in ["get k\r\n", "gets k\r\n", "get k k\r\n", "mg k v\r\n"] {
        rig.arrive(CLIENTS, &request(STRANGER, Frame::single(1), body.as_bytes()));
        assert!(rig.sent(CLIENTS).is_empty(), "{body:?}");
    }
    assert_eq!(rig.counter("drop_client_not_allowed"), 4);
    rig.ask(1, "get k\r\n");
    assert_eq!(rig.got(), [(1, "VALUE k 5 1\r\nv\r\nEND\r\n".into())]);
}

#[test]
fn a_value_larger_than_a_packet_is_asked_for_once_a_lease() {
    let mut rig = Rig::new(1, true);
    let ask = |rig: &mut Rig| {
        rig.ask(1, "get k\r\n");
        rig.take_fill(0)
    };
    ask(&mut rig);
    let fill = ask(&mut rig).expect("hot");
    let frame = Frame { total: 2, ..Frame::single(fill.frame.request_id) };
    rig.reply_frame(0, &fill, frame, b"VA 2000 f0 c1 t-1\r\nvvvv");
    assert!(ask(&mut rig).is_none());
    rig.pass(LEASE);
    assert!((0..3).any(|_| ask(&mut rig).is_some()));
}

#[test]
fn a_forged_fill_is_dropped() {
    let mut rig = Rig::new(1, true);
    let mut fill = rig.cause_fill("k").expect("hot");
    // Another generation of the same slot.
    fill.frame.request_id ^= 1 << 15;
    rig.reply(0, &fill, "VA 3 f0 c1 t-1 kk\r\nbad\r\n");
    assert_eq!(rig.counter("drop_reply_unexpected"), 1);
    assert_eq!(rig.counter("fills_installed"), 0);
}

#[test]
fn a_request_that_poses_as_the_node_goes_nowhere() {
    let mut rig = Rig::new(1, true);
    for (ip, port) in [(NODE, UPSTREAM), (VIP, 7)] {
        for body in ["get k\r\n", "mg other v f c t k\r\n"] {
            rig.arrive(CLIENTS, &request_from(ip, port, Frame::single(0), body.as_bytes()));
        }
    }
    assert!(rig.sent(server_port(0)).is_empty());
    assert_eq!(rig.counter("drop_forged_request"), 4);
}

#[test]
fn a_reply_about_another_key_is_not_installed() {
    let mut rig = Rig::new(1, true);
    let fill = rig.cause_fill("k").expect("hot");
    rig.reply(0, &fill, "VA 3 f0 c1 t-1 kother\r\nbad\r\n");
    assert_eq!((rig.counter("drop_reply_unexpected"), rig.counter("fills_installed")), (1, 0));
}

#[test]
fn icmp_from_a_server_leaves_the_cache_open() {
    let mut rig = Rig::new(1, true);
    rig.heat("k", "v", 1, -1);
    // Port unreachable, from the virtual address to the node.
    let mut frame = [NODE_MAC.0, server_mac(0).0].concat();
    frame.extend([
        8, 0, 0x45, 0, 0, 28, 0, 1, 0, 0, 64, 1, 0, 0, 10, 0, 0, 100, 10, 0, 0, 254, 3, 3, 0xfc, 0xfc, 0, 0,
        0, 0,
    ]);
    rig.arrive(server_port(0), &frame);
    rig.ask(1, "get k\r\n");
    assert_eq!(rig.got().len(), 1);
}

#[test]
fn a_fill_gives_the_right_to_make_a_stale_item_anew_back() {
    let mut rig = Rig::new(1, true);
    for (win, back) in [(" X W", Some("md k I C7 E7\r\n")), (" Z X", None)] {
        let fill = rig.cause_fill("k").expect("a fill");
        rig.sent(server_port(0));
        rig.reply(0, &fill, &format!("VA 1 f0 c7 t-1 kk{win}\r\nv\r\n"));
        let sent = rig.sent(server_port(0));
        assert_eq!(sent.first().map(|sent| sent.text()), back, "{win}");
        if let Some(sent) = sent.first() {
            rig.reply(0, sent, "HD\r\n");
        }
        rig.sent(CLIENTS);
        rig.ask(3, "get k\r\n");
        assert!(rig.got().is_empty(), "a stale item is not answered from the cache");
        rig.pass(2 * LEASE);
    }
    assert_eq!((rig.counter("tokens_given_back"), rig.counter("drop_reply_unexpected")), (1, 0));
}

#[test]
fn a_server_that_cannot_keep_a_cas_gets_its_token_back_all_the_same() {
    let mut rig = Rig::new(1, true);
    let fill = rig.cause_fill("k").expect("a fill");
    rig.sent(server_port(0));
    rig.reply(0, &fill, "VA 1 f0 c7 t-1 kk X W\r\nv\r\n");
    for expected in ["md k I C7 E7\r\n", "md k I C7\r\n"] {
        let sent = rig.sent(server_port(0));
        assert_eq!(sent[0].text(), expected);
        rig.reply(0, &sent[0], "CLIENT_ERROR invalid flag\r\n");
    }
    assert!(rig.sent(server_port(0)).is_empty());
}

#[test]
fn a_cached_miss_is_answered_and_refreshed_until_a_write() {
    let mut rig = Rig::new(1, true);
    let fill = rig.cause_fill("k").expect("hot");
    rig.reply(0, &fill, "EN kk\r\n");
    rig.heat("other", "v", 1, -1);
    for (request, reply) in [
        ("get k\r\n", "END\r\n"),
        ("gets k\r\n", "END\r\n"),
        ("gets k k\r\n", "END\r\n"),
        ("get k other k\r\n", "VALUE other 5 1\r\nv\r\nEND\r\n"),
    ] {
        rig.ask(1, request);
        assert_eq!(rig.got(), [(1, reply.into())], "{request:?}");
    }
    rig.pass(Duration::from_millis(900));
    rig.ask(2, "get k\r\n");
    let fill = rig.take_fill(0).expect("a refresh");
    assert_eq!(fill.text(), "mg k v f c t k\r\n");
    rig.reply(0, &fill, "EN kk\r\n");
    rig.pass(Duration::from_millis(600));
    rig.ask(3, "get k\r\n");
    assert_eq!(rig.got().len(), 2);
    rig.ask(4, "add k 0 0 1\r\nv\r\n");
    rig.ask(5, "get k\r\n");
    assert!(rig.got().is_empty());
}

#[test]
fn a_miss_that_does_not_name_its_key_is_not_cached() {
    for reply in ["EN\r\n", "EN kother\r\n", "END\r\n"] {
        let mut rig = Rig::new(1, true);
        let fill = rig.cause_fill("k").expect("hot");
        rig.reply(0, &fill, reply);
        rig.ask(1, "get k\r\n");
        assert!(rig.got().is_empty(), "{reply:?}");
    }
}
