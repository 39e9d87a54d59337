//! IP fragments in each form: replies that a router must cut, and the datagrams of other services at a VIP.

use std::net::SocketAddrV4;

use cluster_tests::rack::{Form, Host, LINK, Rack, RackBuilder, VIP};
use cluster_tests::wait;
use cluster_tests::wire::{Datagram, Ethernet, FrameSender, ethertype};

use super::{FORMS, Flow, PLAIN, builder, counter};
use crate::intercept::ip;
use crate::interfaces::wait_ping;
use crate::support::{IN_TIME, get, heat, holder, pool_client, set};

const ALL_FORMS: [Form; 4] = [Form::Interface, Form::BesideBridge, Form::OnePort, Form::Switch];
/// The network behind the link with the small MTU.
const FAR_NETWORK: &str = "10.78.0.0/24";

/// Describes a rack in which the node's host has the VIP.
fn with_vip_at_host(form: Form) -> RackBuilder {
    builder(form).configure(move |config| {
        if !FORMS.contains(&form) {
            config.dataplane.host_interface = Some("ss0".to_owned());
        }
    })
}

/// Moves the host `remote` behind the second client, which becomes a router. The link between them has an MTU of 1420, as WireGuard has.
fn move_behind_router(rack: &Rack) -> &Host {
    let router = rack.client(1);
    let remote = rack.host("remote");
    ip(remote, &format!("address flush dev {LINK}"));
    ip(
        router,
        &format!("link add far mtu 1420 up type veth peer name far mtu 1420 netns {}", remote.namespace),
    );
    ip(router, "address add 10.78.0.254/24 dev far");
    router.exec("sysctl", &["-w", "net.ipv4.ip_forward=1"]).unwrap();
    ip(remote, "link set far up");
    ip(remote, "address add 10.78.0.1/24 dev far");
    ip(remote, "route add default via 10.78.0.254");
    for server in rack.servers() {
        ip(&server.host, &format!("route add {FAR_NETWORK} via {}", router.address));
    }
    wait_ping(remote, "10.78.0.254");
    remote
}

#[test]
fn a_client_behind_a_smaller_mtu_gets_its_values() {
    for form in ALL_FORMS {
        let rack = with_vip_at_host(form).caching().host("remote");
        let rack = rack.configure(|config| config.pool[0].clients.push(FAR_NETWORK.to_owned()));
        let rack = rack.build().unwrap();
        let long = "l".repeat(3000);
        let hot = "h".repeat(1365);
        let mut near = rack.client(0).run(|| pool_client(&rack));
        let keys: Vec<String> = (0..20).map(|number| format!("{number}-key")).collect();
        keys.iter().for_each(|key| set(&mut near, key, long.as_bytes()));
        set(&mut near, "kk", hot.as_bytes());
        let mut far = move_behind_router(&rack).run(|| pool_client(&rack));

        // A server's reply, one that the worker merges, and hits of the worker and of the kernel.
        assert!(get(&mut far, &keys[0]).as_deref() == Some(long.as_bytes()), "{form:?}");
        let other = keys.iter().find(|key| holder(&rack, key) != holder(&rack, &keys[0])).unwrap();
        let request = format!("get {} {other}\r\n", keys[0]);
        let merged = far.ask(request.as_bytes(), |reply| reply.ends_with(b"END\r\n")).unwrap().unwrap();
        assert_eq!(String::from_utf8(merged).unwrap().matches(&long).count(), 2, "{form:?}");
        heat(&rack, &mut far, "kk");
        let hits = counter(&rack, "hits");
        wait::until_true("hits", IN_TIME, || {
            (0..20).for_each(|_| assert!(get(&mut far, "kk").as_deref() == Some(hot.as_bytes())));
            counter(&rack, "hits") > hits + 100.0
        })
        .unwrap();
    }
}

/// Sends a datagram to a port of the VIP, with its first fragment last.
fn send_backwards(from: &Host, port: u16, id: u16, payload: Vec<u8>) {
    let ethernet = Ethernet { to: from.neighbour(VIP).unwrap(), from: from.mac, vlan: None };
    let to = SocketAddrV4::new(VIP, port);
    let datagram = Datagram { from: SocketAddrV4::new(from.address, 4000), to, id, payload };
    let sender = FrameSender::open(from).unwrap();
    for fragment in datagram.fragments(1500).iter().rev() {
        sender.send(&ethernet.frame(ethertype::IPV4, fragment)).unwrap();
    }
}

#[test]
fn other_services_at_a_vip_keep_their_fragments() {
    for form in ALL_FORMS {
        // The second client may not use the pool.
        let rack = with_vip_at_host(form)
            .configure(|config| config.pool[0].clients = vec!["10.77.0.1/32".to_owned()]);
        let rack = rack.build().unwrap();
        let line = "x".repeat(4000);
        for client in rack.clients() {
            wait_ping(client, VIP);
            let flow = Flow::new(client, rack.switch_host(), SocketAddrV4::new(VIP, PLAIN));
            flow.send(&line);
            assert!(flow.receive() == line, "{form:?}");
            send_backwards(client, PLAIN, 1, line.clone().into_bytes());
            assert!(flow.receive() == line, "{form:?}");

            flow.receiver.send_to(line.as_bytes(), flow.sender.local_addr().unwrap()).unwrap();
            flow.sender.set_read_timeout(Some(IN_TIME)).unwrap();
            assert_eq!(flow.sender.recv(&mut [0; 5000]).unwrap(), line.len(), "{form:?}");
        }

        let mut udp = rack.client(0).run(|| pool_client(&rack));
        set(&mut udp, "forwards", line.as_bytes());
        let request = format!("\0\x07\0\0\0\x01\0\0set backwards 0 0 4000\r\n{line}\r\n");
        send_backwards(rack.client(0), rack.vip().port(), 2, request.into_bytes());
        wait::until_true("the write", IN_TIME, || get(&mut udp, "backwards").is_some()).unwrap();
    }
}
