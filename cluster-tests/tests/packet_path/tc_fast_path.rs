//! TCP from the node's host goes straight to the port, unless a worker has to see it.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener, TcpStream};
use std::thread;

use cluster_tests::config::NodeConfig;
use cluster_tests::rack::{Driver, Host, LINK, MEMCACHED_PORT, NODE_ADDRESS, Rack};
use cluster_tests::random::Random;
use cluster_tests::scratch::Scratch;
use cluster_tests::wait;
use serde_json::Value;

use crate::guests::{function, reload};
use crate::interfaces::wait_ping;
use crate::support::{IN_TIME, smart};

/// The length of one transfer.
const BYTES: u64 = 1_000_001;

fn rack_with(edit: impl FnOnce(&mut NodeConfig) + 'static) -> Rack {
    let rack = smart(Driver::AfXdp, 1).configure(|config| {
        config.dataplane.host_interface = Some("ss0".to_owned());
        config.dataplane.kernel_path = "auto";
    });
    rack.configure(edit).build().unwrap()
}

/// Returns a rack without a pool, and so without an XDP program.
fn rack() -> Rack {
    rack_with(|config| config.pool.clear())
}

fn run(host: &Host, line: &str) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    host.exec(words[0], &words[1..]).unwrap()
}

fn port_counter(rack: &Rack, port: &str, counter: &str) -> u64 {
    let series = format!("smartswitch_port_{counter}_total{{port=\"{port}\"}} ");
    let metrics = rack.admin().get("/metrics").unwrap();
    metrics.lines().find_map(|line| line.strip_prefix(&series)).unwrap().parse().unwrap()
}

/// Returns the `packets` or `bytes` that Linux has counted as sent by an interface of the switch.
fn sent_by_interface(rack: &Rack, interface: &str, unit: &str) -> u64 {
    let links = run(rack.switch_host(), &format!("ip -s -j link show {interface}"));
    serde_json::from_str::<Value>(&links).unwrap()[0]["stats64"]["tx"][unit].as_u64().unwrap()
}

/// Both ends of a connection from a client to the node's host.
struct Download {
    server: TcpStream,
    client: TcpStream,
}

impl Download {
    fn open(rack: &Rack) -> Self {
        Self::open_at(rack, NODE_ADDRESS, 0)
    }

    fn open_at(rack: &Rack, address: Ipv4Addr, port: u16) -> Self {
        let listener = rack.switch_host().run(|| TcpListener::bind((address, port))).unwrap();
        let client =
            rack.client(0).run(|| TcpStream::connect_timeout(&listener.local_addr()?, IN_TIME)).unwrap();
        let (server, _) = listener.accept().unwrap();
        server.set_write_timeout(Some(IN_TIME)).unwrap();
        client.set_read_timeout(Some(IN_TIME)).unwrap();
        Self { server, client }
    }

    /// Sends `len` bytes and compares them. Calls `interrupt` when the client has read the first [`BYTES`].
    fn transfer(&self, len: u64, interrupt: impl FnOnce()) {
        let sent = Random::new(1).bytes(len as usize);
        let mut received = vec![0; sent.len()];
        let (first, rest) = received.split_at_mut(BYTES as usize);
        thread::scope(|scope| {
            scope.spawn(|| (&self.server).write_all(&sent).unwrap());
            (&self.client).read_exact(first).unwrap();
            interrupt();
            (&self.client).read_exact(rest).unwrap();
        });
        assert!(received == sent);
    }

    /// Sends [`BYTES`], and returns the bytes that took the fast path meanwhile.
    fn fast_bytes(&self, rack: &Rack) -> u64 {
        let before = port_counter(rack, "sw1", "tx_tc_bytes");
        self.transfer(BYTES, || ());
        port_counter(rack, "sw1", "tx_tc_bytes") - before
    }
}

#[test]
fn a_whole_connection_skips_the_worker_and_is_counted_in_frames() {
    let rack = rack();
    let client = rack.client(0);
    rack.stop_switch().unwrap();
    // With GRO at its other end, a veth may leave the Ethernet headers out of its count.
    run(client, &format!("ethtool -K {LINK} gro off"));
    let sent_earlier = ["packets", "bytes"].map(|unit| (unit, sent_by_interface(&rack, "sw1", unit)));
    rack.start_switch().unwrap();
    // Without ARP requests, the host sends only the connection's packets.
    run(
        rack.switch_host(),
        &format!("ip neighbour replace {} lladdr {} dev ss0", client.address, client.mac),
    );
    run(client, &format!("ip ntable change name arp_cache dev {LINK} base_reachable 3600000"));
    wait_ping(client, NODE_ADDRESS);
    let to_worker = sent_by_interface(&rack, "ss0", "packets");
    assert!(Download::open(&rack).fast_bytes(&rack) > BYTES);
    assert_eq!(sent_by_interface(&rack, "ss0", "packets"), to_worker);
    assert!(port_counter(&rack, "ss0", "rx_bytes") > BYTES);
    for (unit, earlier) in sent_earlier {
        let counter = format!("tx_{unit}");
        let is_equal =
            || earlier + port_counter(&rack, "sw1", &counter) == sent_by_interface(&rack, "sw1", unit);
        wait::until_true(format!("equal counts of {unit}"), IN_TIME, is_equal).unwrap();
    }
}

#[test]
fn a_veth_with_default_offloads_gets_frames_within_the_mtu() {
    let rack = rack();
    rack.stop_switch().unwrap();
    run(rack.switch_host(), "ethtool -K sw1 tx on tso on gso on");
    rack.start_switch().unwrap();
    assert!(Download::open(&rack).fast_bytes(&rack) > BYTES);
    assert!(sent_by_interface(&rack, "sw1", "packets") > BYTES / 1500);
}

#[test]
fn a_download_follows_its_client_to_another_port() {
    let rack = rack();
    let client = rack.client(0);
    run(rack.client(1), &format!("ip link set {LINK} netns {} name spare", client.namespace));
    // Most of the download must still be unsent when the client moves.
    client.run(|| std::fs::write("/proc/sys/net/ipv4/tcp_rmem", "4096 131072 262144")).unwrap();
    Download::open(&rack).transfer(4 * BYTES, || {
        // The old port keeps its link, so the switch has only the client's frames to go by.
        run(client, &format!("ip address flush dev {LINK}"));
        run(client, &format!("ip link set {LINK} address 02:00:00:77:00:99 arp off"));
        run(client, &format!("ip link set spare address {} up", client.mac));
        run(client, &format!("ip address add {}/24 dev spare", client.address));
        wait_ping(client, NODE_ADDRESS);
    });
    assert!(port_counter(&rack, "sw1", "tx_tc_bytes") > BYTES);
    assert!(port_counter(&rack, "sw2", "tx_tc_bytes") > 2 * BYTES);
}

/// Has the switch forget the client by `forget`. The next segment must be flooded.
fn assert_flooded_after(rack: &Rack, forget: impl FnOnce()) {
    let mut download = Download::open(rack);
    assert!(download.fast_bytes(rack) > BYTES);
    forget();
    let before = port_counter(rack, "sw2", "tx_bytes");
    download.server.write_all(&[0; 1400]).unwrap();
    wait::until_true("a flooded segment", IN_TIME, || port_counter(rack, "sw2", "tx_bytes") > before + 1400)
        .unwrap();
}

#[test]
fn segments_for_a_station_behind_a_failed_link_are_flooded() {
    let rack = rack();
    assert_flooded_after(&rack, || rack.client(0).set_link(false).unwrap());
}

#[test]
fn segments_for_an_expired_station_are_flooded() {
    let rack = rack_with(|config| config.more = "dataplane.station_age_s = 2".parse().unwrap());
    let client = rack.client(0);
    run(
        rack.switch_host(),
        &format!("ip neighbour replace {} lladdr {} dev ss0", client.address, client.mac),
    );
    assert_flooded_after(&rack, || _ = run(client, &format!("ip address flush dev {LINK}")));
}

#[test]
fn the_fast_path_returns_with_new_interfaces_and_after_a_crash() {
    let rack = rack();
    let wait_fast = || {
        wait_ping(rack.client(0), NODE_ADDRESS);
        wait::until_true("the fast path", IN_TIME, || Download::open(&rack).fast_bytes(&rack) > BYTES)
            .unwrap();
    };
    rack.remove_link(rack.client(0)).unwrap();
    rack.add_link(rack.client(0)).unwrap();
    wait_fast();
    run(rack.switch_host(), "ip link delete ss0");
    wait_fast();
    rack.kill_switch();
    assert!(!run(rack.switch_host(), "ip link").contains("ss0"));
    // A persistent TAP keeps the filter of a killed node.
    run(rack.switch_host(), "ip tuntap add ss0 mode tap multi_queue");
    rack.start_switch().unwrap();
    rack.kill_switch();
    rack.start_switch().unwrap();
    wait_fast();
}

#[test]
fn a_removed_program_returns_and_the_status_says_so() {
    let rack = rack();
    let is_noted =
        || rack.admin().status().unwrap().to_string().contains("removed the node's TC program from ss0");
    assert!(!is_noted());
    run(rack.switch_host(), "tc qdisc delete dev ss0 clsact");
    wait::until_true("the note", IN_TIME, is_noted).unwrap();
    wait::until_true("the fast path", IN_TIME, || Download::open(&rack).fast_bytes(&rack) > BYTES).unwrap();
}

#[test]
fn a_pool_sees_a_write_from_the_host_to_its_server() {
    let rack = rack_with(|config| config.pool[0].coherence = Some("node"));
    let server = &rack.server(0).host;
    let address = SocketAddrV4::new(server.address, MEMCACHED_PORT);
    let mut stream = rack.switch_host().run(|| TcpStream::connect(address)).unwrap();
    let before = rack.admin().metrics().unwrap().sum("direct_frames");
    stream.write_all(b"set key 0 0 1 noreply\r\nx\r\n").unwrap();
    rack.admin().wait_metrics("the write", IN_TIME, |metrics| metrics.sum("direct_frames") > before).unwrap();
    assert_eq!(port_counter(&rack, &server.port, "tx_tc_bytes"), 0);
    assert!(Download::open(&rack).fast_bytes(&rack) > BYTES);
}

#[test]
fn the_rules_of_a_function_keep_connections_on_the_worker_also_after_a_reload() {
    let scratch = Scratch::new("tc-rules").unwrap();
    let more = function(&scratch.path().join("wall.sock"))
        + "if_gone = \"pass\"\n[[function.match]]\nprotocol = \"tcp\"\nport = 8001\n";
    let rack = rack_with(move |config| config.more = more.parse().unwrap());
    let first = Download::open_at(&rack, NODE_ADDRESS, 8001);
    let second = Download::open_at(&rack, NODE_ADDRESS, 8002);
    assert_eq!(first.fast_bytes(&rack), 0);
    assert!(second.fast_bytes(&rack) > BYTES);
    reload(&rack, "port = 8001", "port = 8002");
    assert_eq!(second.fast_bytes(&rack), 0);
    assert!(first.fast_bytes(&rack) > BYTES);
}

#[test]
fn other_sources_than_the_node_stay_on_the_worker() {
    let rack = rack();
    let other = Ipv4Addr::new(10, 77, 0, 253);
    run(rack.switch_host(), &format!("ip address add {other}/32 dev ss0"));
    assert_eq!(Download::open_at(&rack, other, 0).fast_bytes(&rack), 0);
    run(rack.switch_host(), "ip link set ss0 address 02:00:00:77:00:99");
    let entry = format!("ip neighbour replace {NODE_ADDRESS} lladdr 02:00:00:77:00:99 dev {LINK}");
    run(rack.client(0), &entry);
    assert_eq!(Download::open(&rack).fast_bytes(&rack), 0);
}

#[test]
fn a_port_of_af_packet_stays_on_the_worker() {
    let rack = rack_with(|config| {
        config.dataplane.port[0].device = Driver::AfPacket.device(0, "sw1", 1500);
    });
    assert_eq!(Download::open(&rack).fast_bytes(&rack), 0);
}

#[test]
fn there_is_no_program_on_a_vlan_or_with_kernel_path_never() {
    for key in ["node.vlan = 5", "dataplane.kernel_path = \"never\""] {
        let rack = rack_with(move |config| config.more = key.parse().unwrap());
        assert!(!run(rack.switch_host(), "tc qdisc show dev ss0").contains("clsact"), "{key}");
    }
}

#[test]
fn the_worker_carries_the_traffic_if_the_kernel_refuses_the_program() {
    let rack = rack();
    rack.stop_switch().unwrap();
    // Filters of one priority must be of one kind.
    run(rack.switch_host(), "ip tuntap add ss0 mode tap multi_queue");
    run(rack.switch_host(), "tc qdisc add dev ss0 clsact");
    run(rack.switch_host(), "tc filter add dev ss0 egress priority 65535 u32 match u32 0 0");
    rack.start_switch().unwrap();
    assert_eq!(Download::open(&rack).fast_bytes(&rack), 0);
    let is_noted = || rack.admin().status().unwrap().to_string().contains("its TC program does not run");
    wait::until_true("the note", IN_TIME, is_noted).unwrap();
}
