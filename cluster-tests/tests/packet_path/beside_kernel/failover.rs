//! With `manage_vips = false`, another program moves the VIP, and the node serves it only while its host has it.

use std::net::SocketAddrV4;

use cluster_tests::memcached::{Command, Encoding, Item, Outcome, TcpClient};
use cluster_tests::rack::{Form, LINK, MEMCACHED_PORT, NODE_ADDRESS, RACK_LINK, VIP};
use cluster_tests::wait;
use cluster_tests::wire::Capture;

use super::{RESEND_INTERVAL, builder, has_vip};
use crate::intercept::ip;
use crate::interfaces::{troubles, wait_ping};
use crate::support::{IN_TIME, get, heat, pool_client};

#[test]
fn the_node_serves_a_vip_only_while_its_host_has_it() {
    let rack = builder(Form::Interface).configure(|config| config.dataplane.manage_vips = Some(false));
    let rack = rack.build().unwrap();
    let host = rack.switch_host();
    let client = rack.client(0);
    let announcements = Capture::open(client, &format!("arp src host {VIP}")).unwrap();
    rack.stop_switch().unwrap();
    rack.start_switch().unwrap();
    // The client has an outdated entry, as after a failover.
    wait_ping(client, NODE_ADDRESS);
    let mac = client.neighbour(NODE_ADDRESS).unwrap();
    ip(client, &format!("neighbour replace {VIP} dev {LINK} lladdr {mac}"));
    let mut udp = client.run(|| pool_client(&rack));
    udp.set_deadline(RESEND_INTERVAL);
    let mut answers = || udp.ask(b"get key\r\n", |_| true).is_ok_and(|reply| reply.is_some());
    assert!(!answers() && !has_vip(&rack));
    assert_eq!(troubles(&rack), "[]");
    assert_eq!(announcements.frames().len(), 0);

    for _ in 0..2 {
        ip(host, &format!("address add {VIP}/24 dev {RACK_LINK}"));
        wait::until_true("a reply", IN_TIME, &mut answers).unwrap();
        let mut tcp = client.run(|| TcpClient::connect(rack.vip())).unwrap();
        assert_eq!(tcp.execute(Encoding::Text, b"key", &Command::Get).unwrap(), Outcome::Absent);
        ip(host, &format!("address delete {VIP}/24 dev {RACK_LINK}"));
        wait::until_true("silence", IN_TIME, || !answers()).unwrap();
        assert!(!has_vip(&rack));
    }
}

#[test]
fn a_node_that_gets_its_vip_back_serves_no_value_from_before() {
    let rack = builder(Form::Interface).servers(1).caching().configure(|config| {
        config.dataplane.manage_vips = Some(false);
        config.pool[0].lease_ms = 10_000;
        // The built-in server listens at an address that the host lacks.
        config.more =
            format!("[embedded]\nlisten = '{VIP}:11212'\nclients = ['10.77.0.0/24']").parse().unwrap();
    });
    let rack = rack.build().unwrap();
    assert_eq!(troubles(&rack), "[]");
    let host = rack.switch_host();
    let change_vip = |verb: &str| ip(host, &format!("address {verb} {VIP}/24 dev {RACK_LINK}"));
    let write_at_server = |value: &str| {
        let mut tcp =
            TcpClient::connect(SocketAddrV4::new(rack.server(0).host.address, MEMCACHED_PORT)).unwrap();
        tcp.execute(Encoding::Text, b"hot", &Command::Set(Item::new(0, value))).unwrap();
    };
    rack.stop_switch().unwrap();
    change_vip("add");
    rack.start_switch().unwrap();
    rack.client(0).run(|| {
        let mut udp = pool_client(&rack);
        let mut probe = pool_client(&rack);
        probe.set_deadline(RESEND_INTERVAL);
        let mut answers = || probe.ask(b"get key\r\n", |_| true).is_ok_and(|reply| reply.is_some());
        write_at_server("old");
        heat(&rack, &mut udp, "hot");
        change_vip("delete");
        wait::until_true("silence", IN_TIME, || !answers()).unwrap();
        // Another node has the VIP, and forwards this write.
        write_at_server("new");
        change_vip("add");
        wait::until_true("a reply", IN_TIME, answers).unwrap();
        assert_eq!(get(&mut udp, "hot").as_deref(), Some(&b"new"[..]));
    });
}
