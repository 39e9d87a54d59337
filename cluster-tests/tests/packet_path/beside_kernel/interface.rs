//! The node works at its host's only interface, and another machine switches.

use std::net::SocketAddrV4;

use cluster_tests::memcached::{Command, Encoding, Item, Outcome, TcpClient};
use cluster_tests::rack::{Form, LINK, NODE_ADDRESS, RACK_LINK, Rack, VIP};
use cluster_tests::wait;
use cluster_tests::wire::{Capture, Datagram, Ethernet, FrameSender, Mac, UdpView, ethertype};

use super::{Flow, PLAIN, SYSLOG, builder, counter, has_vip};
use crate::intercept::ip;
use crate::support::{IN_TIME, get, heat, pool_client, set};

fn rack() -> Rack {
    builder(Form::Interface).build().unwrap()
}

/// Returns what the node must not change about its interface. The number of carrier changes shows a reset of the link.
fn settings(rack: &Rack) -> [String; 4] {
    let host = rack.switch_host();
    [
        host.exec("ip", &["-d", "link", "show", RACK_LINK]).unwrap(),
        host.exec("ethtool", &["-k", RACK_LINK]).unwrap(),
        host.exec("ethtool", &["-l", RACK_LINK]).unwrap(),
        host.exec("cat", &[&format!("/sys/class/net/{RACK_LINK}/carrier_changes")]).unwrap(),
    ]
}

#[test]
fn the_host_keeps_its_interface_as_it_is() {
    let rack = rack();
    let while_running = settings(&rack);
    rack.stop_switch().unwrap();
    assert_eq!(settings(&rack), while_running);
    assert!(!has_vip(&rack));
    let plain = Flow::to_host(&rack, PLAIN);
    plain.send("line");
    assert_eq!(plain.receive(), "line");
    rack.start_switch().unwrap();
    assert_eq!(settings(&rack), while_running);
}

#[test]
fn a_filter_applies_to_what_arrives_at_the_interface() {
    let rack = rack();
    assert!(Flow::to_host(&rack, SYSLOG).is_filtered());
    assert!(!Flow::across(&rack, SYSLOG).is_filtered());
}

#[test]
fn the_kernel_answers_hot_keys_over_tcp() {
    let rack = builder(Form::Interface).caching().configure(|config| {
        config.more = "[proxy]\nkernel_path = 'auto'".parse().unwrap();
    });
    let rack = rack.build().unwrap();
    let answered = || counter(&rack, "answered_xdp") + counter(&rack, "answered_tc");
    rack.client(0).run(|| {
        let mut tcp = TcpClient::connect(rack.vip()).unwrap();
        let mut udp = pool_client(&rack);
        for value in ["old", "new"] {
            set(&mut udp, "hot", value.as_bytes());
            let before = answered();
            wait::until_true("a hit in the kernel", IN_TIME, || {
                let read = tcp.execute(Encoding::Text, b"hot", &Command::Get).unwrap();
                assert_eq!(read, Outcome::Value { item: Item::new(0, value), cas: None });
                answered() > before
            })
            .unwrap();
        }
    });
}

/// Two nodes that redirect such a get would each send it to a server.
#[test]
fn a_get_for_another_station_is_not_redirected() {
    let rack = builder(Form::Interface).servers(1).build().unwrap();
    let client = rack.client(0);
    client.run(|| assert_eq!(get(&mut pool_client(&rack), "first"), None));
    let node_mac = client.neighbour(VIP).unwrap();
    let server = &rack.server(0).host;
    let capture = Capture::open(server, &format!("udp and ether dst {}", server.mac)).unwrap();
    let sender = FrameSender::open(client).unwrap();
    for (destination, key) in [(Mac([2, 0, 0, 0, 0, 0x99]), "flooded"), (node_mac, "direct")] {
        let datagram = Datagram {
            from: SocketAddrV4::new(client.address, 4000),
            to: rack.vip(),
            id: 1,
            payload: [&[0, 7, 0, 0, 0, 1, 0, 0], format!("get {key}\r\n").as_bytes()].concat(),
        };
        let ethernet = Ethernet { to: destination, from: client.mac, vlan: None };
        sender.send(&ethernet.frame(ethertype::IPV4, &datagram.packet())).unwrap();
    }
    let find = |frames: &[Vec<u8>], line: &[u8]| {
        frames.iter().find(|frame| UdpView::parse(frame).is_some() && frame.ends_with(line)).cloned()
    };
    let direct = capture.wait_for("the get", IN_TIME, |frames| find(frames, b"direct\r\n")).unwrap();
    assert_eq!(direct[6..12], node_mac.0);
    assert_eq!(find(&capture.frames(), b"flooded\r\n"), None);
}

/// Returns a rack whose node waits for the device `upper`.
fn rack_for_upper_device() -> Rack {
    builder(Form::Interface)
        .caching()
        .configure(|config| config.dataplane.interface = Some("upper".to_owned()))
        .build()
        .unwrap()
}

/// Runs `commands`, which create the device `upper` on top of the host's link, and checks the pool and the filter there.
fn check_upper_device(rack: &Rack, commands: &[&str]) {
    let host = rack.switch_host();
    rack.stop_switch().unwrap();
    ip(host, &format!("address flush dev {RACK_LINK}"));
    commands.iter().for_each(|command| ip(host, command));
    ip(host, &format!("address add {NODE_ADDRESS}/24 dev upper"));
    rack.start_switch().unwrap();
    rack.client(0).run(|| {
        let mut udp = pool_client(rack);
        set(&mut udp, "hot", b"value");
        heat(rack, &mut udp, "hot");
        (0..100).for_each(|_| assert_eq!(get(&mut udp, "hot").as_deref(), Some(&b"value"[..])));
        let read = TcpClient::connect(rack.vip()).unwrap().execute(Encoding::Text, b"hot", &Command::Get);
        assert_eq!(read.unwrap(), Outcome::Value { item: Item::new(0, "value"), cas: None });
    });
    assert!(Flow::to_host(rack, SYSLOG).is_filtered());
}

#[test]
fn the_node_works_on_a_macvlan_device() {
    let rack = rack_for_upper_device();
    // Otherwise the link itself would answer ARP for the addresses of the device.
    rack.switch_host().exec("sysctl", &["-w", "net.ipv4.conf.all.arp_ignore=1"]).unwrap();
    check_upper_device(&rack, &[&format!("link add upper link {RACK_LINK} up type macvlan")]);
}

#[test]
#[ignore = "needs the module bonding; ops/linux-6.1 runs it"]
fn the_node_works_on_a_bond() {
    let commands = [
        "link add upper up type bond mode active-backup",
        &format!("link set {RACK_LINK} down"),
        &format!("link set {RACK_LINK} master upper"),
    ];
    check_upper_device(&rack_for_upper_device(), &commands);
}

#[test]
#[ignore = "needs the module 8021q; ops/linux-6.1 runs it"]
fn the_node_works_on_a_vlan_device() {
    let rack = rack_for_upper_device();
    for host in [rack.client(0), &rack.server(0).host, &rack.server(1).host] {
        ip(host, &format!("link add tagged link {LINK} up type vlan id 7"));
        ip(host, &format!("address add {}/24 dev tagged", host.address));
        ip(host, &format!("address delete {}/24 dev {LINK}", host.address));
    }
    check_upper_device(&rack, &[&format!("link add upper link {RACK_LINK} up type vlan id 7")]);
}
