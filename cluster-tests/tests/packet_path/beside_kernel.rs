//! The node works at a Linux bridge or at its host's interface, and its worker gets only named and filtered datagrams.

mod bursts;
mod changes;
mod failover;
mod filters;
mod fragments;
mod inspection;
mod interface;
mod link;
mod outages;
mod upgrades;

use std::assert_matches;
use std::net::{SocketAddrV4, UdpSocket};
use std::time::Duration;

use cluster_tests::memcached::{Command, Encoding, Outcome, TcpClient};
use cluster_tests::rack::{
    Driver, Form, Host, LINK, MEMCACHED_PORT, NODE_ADDRESS, RACK_LINK, Rack, RackBuilder, VIP,
};
use cluster_tests::wait;

use crate::intercept::ip;
use crate::interfaces::{connect, exchange};
use crate::support::{IN_TIME, get, heat, holder, pool_client, set, smart};

/// The port of the filter, which lets datagrams with the word `error` pass.
const SYSLOG: u16 = 514;
/// A port without a filter.
const PLAIN: u16 = 7000;
/// Time after which a request is sent again while the node recovers.
const RESEND_INTERVAL: Duration = Duration::from_millis(200);

const FORMS: [Form; 2] = [Form::BesideBridge, Form::Interface];

/// Returns the rack of [`builder`] with a bridge.
fn rack() -> Rack {
    builder(Form::BesideBridge).build().unwrap()
}

/// Describes a rack with two clients, a pool of two servers over UDP and TCP, and a filter.
fn builder(form: Form) -> RackBuilder {
    smart(Driver::AfXdp, 2).form(form).configure(|config| {
        config.pool[0].listen = Some(format!("{VIP}:{MEMCACHED_PORT}"));
        config.more =
            format!("[[filter]]\nname = 'errors'\nport = {SYSLOG}\nwhere = 'payload.hasText(\"error\")'")
                .parse()
                .unwrap();
    })
}

fn counter(rack: &Rack, name: &str) -> f64 {
    rack.admin().metrics().unwrap().sum(name)
}

fn has_vip(rack: &Rack) -> bool {
    rack.switch_host().exec("ip", &["address"]).unwrap().contains(&VIP.to_string())
}

/// Replaces text in the node's configuration file.
fn edit_config(rack: &Rack, old: &str, new: &str) {
    let file = rack.directory().join("smartswitch.toml");
    let text = std::fs::read_to_string(&file).unwrap();
    assert!(text.contains(old), "{text}");
    std::fs::write(&file, text.replace(old, new)).unwrap();
}

/// Datagrams from one host to a port of another.
struct Flow {
    sender: UdpSocket,
    receiver: UdpSocket,
}

impl Flow {
    fn new(from: &Host, to: &Host, address: SocketAddrV4) -> Self {
        let receiver = to.run(|| UdpSocket::bind(address)).unwrap();
        receiver.set_read_timeout(Some(IN_TIME)).unwrap();
        let sender = from.run(|| UdpSocket::bind("0.0.0.0:0")).unwrap();
        sender.connect(address).unwrap();
        Self { sender, receiver }
    }

    /// Returns the flow from the rack's first client to its second.
    fn across(rack: &Rack, port: u16) -> Self {
        Self::new(rack.client(0), rack.client(1), SocketAddrV4::new(rack.client(1).address, port))
    }

    /// Returns the flow from the rack's first client to the node's host.
    fn to_host(rack: &Rack, port: u16) -> Self {
        Self::new(rack.client(0), rack.switch_host(), SocketAddrV4::new(NODE_ADDRESS, port))
    }

    fn send(&self, line: &str) {
        self.sender.send(line.as_bytes()).unwrap();
    }

    fn receive(&self) -> String {
        let mut buffer = [0; 10_000];
        let len = self.receiver.recv(&mut buffer).unwrap();
        String::from_utf8(buffer[..len].to_vec()).unwrap()
    }

    /// Sends a line that the filter wants behind one that it does not. Returns whether only the wanted one arrives.
    fn is_filtered(&self) -> bool {
        self.send("fine");
        self.send("error");
        let is_filtered = self.receive() == "error";
        if !is_filtered {
            assert_eq!(self.receive(), "error");
        }
        is_filtered
    }
}

/// Waits until the filter and the pool work for the first client.
#[track_caller]
fn wait_functions(rack: &Rack) {
    let mut udp = rack.client(0).run(|| pool_client(rack));
    udp.set_deadline(RESEND_INTERVAL);
    // Only the worker can forward a write.
    let answers = || udp.ask(b"delete key\r\n", |_| true).is_ok_and(|reply| reply.is_some());
    wait::until_true("the pool", IN_TIME, answers).unwrap();
    let flow = Flow::across(rack, SYSLOG);
    wait::until_true("the filter", IN_TIME, || flow.is_filtered()).unwrap();
}

#[test]
fn the_pool_serves_udp_and_tcp_at_its_vip() {
    FORMS.into_iter().for_each(serve_udp_and_tcp);
}

fn serve_udp_and_tcp(form: Form) {
    let rack = builder(form).build().unwrap();
    rack.client(0).run(|| {
        let mut udp = pool_client(&rack);
        let keys: Vec<String> = (0..20).map(|number| format!("{number}-key")).collect();
        for key in &keys {
            set(&mut udp, key, key.as_bytes());
            assert_eq!(get(&mut udp, key).as_deref(), Some(key.as_bytes()));
        }
        assert!(keys.iter().any(|key| holder(&rack, key) != holder(&rack, &keys[0])));

        let in_fragments = vec![b'f'; 20_000];
        set(&mut udp, "large", &in_fragments);
        let mut tcp = TcpClient::connect(rack.vip()).unwrap();
        let read = tcp.execute(Encoding::Text, b"large", &Command::Get).unwrap();
        assert_matches!(read, Outcome::Value { item, .. } if item.value == in_fragments);
    });
    assert_eq!(counter(&rack, "bridge_dropped") + counter(&rack, "bridge_unserved"), 0.0);
}

#[test]
fn the_kernel_answers_a_hot_key() {
    FORMS.into_iter().for_each(answer_hot_keys);
}

/// The client's kernel checks each checksum, unless the client has left that of its request to the NIC.
fn answer_hot_keys(form: Form) {
    let rack = smart(Driver::AfXdp, 1).form(form).caching();
    let rack = rack.configure(|config| config.dataplane.kernel_path = "require").build().unwrap();
    let hits_in_kernel = || {
        let metrics = rack.admin().get("/metrics").unwrap();
        let series = r#"smartswitch_pool_hits_total{pool="web",worker="kernel"} "#;
        metrics.lines().find_map(|line| line.strip_prefix(series)).unwrap().parse::<u64>().unwrap()
    };
    rack.client(0).run(|| {
        let mut udp = pool_client(&rack);
        for (client_offload, port_offload) in [("off", "on"), ("on", "on"), ("on", "off")] {
            rack.client(0).exec("ethtool", &["-K", LINK, "tx", client_offload, "rx", "off"]).unwrap();
            // The last of these settings has the kernel finish the checksum of a reply.
            let port = if form == Form::Interface { RACK_LINK } else { "sw1" };
            rack.switch_host().exec("ethtool", &["-K", port, "tx", port_offload]).unwrap();
            for value in [vec![b's'; 5], vec![b'l'; 1300]] {
                let key = format!("{client_offload}-{port_offload}-{}", value.len());
                set(&mut udp, &key, &value);
                heat(&rack, &mut udp, &key);
                let before = hits_in_kernel();
                wait::until_true("hits in the kernel", IN_TIME, || {
                    (0..20).for_each(|_| assert_eq!(get(&mut udp, &key).as_ref(), Some(&value)));
                    hits_in_kernel() > before
                })
                .unwrap();
            }
        }
    });
}

#[test]
fn other_traffic_never_reaches_the_worker() {
    let rack = smart(Driver::AfXdp, 1).form(Form::BesideBridge);
    let rack = rack.configure(|config| {
        config.more =
            "[[filter]]\nname = 'a'\nport = 514\nreceiver = '10.77.0.99'\nwhere = 'payload.hasText(\"a\")'"
                .parse()
                .unwrap();
    });
    let rack = rack.build().unwrap();
    // The server's replies to probes would count as frames for the worker.
    rack.server(0).pause().unwrap();
    let host = rack.switch_host();
    // The bridge now hands all frames to its own interface too, as under tcpdump.
    ip(host, "link set br0 promisc on");
    let first = rack.client(0);
    let second = rack.client(1);
    let frames = || host.exec("cat", &["/sys/class/net/ssk-br0/statistics/tx_packets"]).unwrap();
    let before = frames();

    exchange(connect(first, second, second.address));
    exchange(connect(first, second, second.address6));
    exchange(connect(first, host, NODE_ADDRESS));
    exchange(connect(first, host, VIP));
    let to_host = |address, port| Flow::new(first, host, SocketAddrV4::new(address, port));
    // 20000 is the source port of the node's own requests.
    for flow in [
        Flow::across(&rack, SYSLOG),
        Flow::across(&rack, MEMCACHED_PORT),
        to_host(VIP, PLAIN),
        to_host(NODE_ADDRESS, 20_000),
    ] {
        flow.send("line");
        assert_eq!(flow.receive(), "line");
    }
    assert_eq!(frames(), before);
}
