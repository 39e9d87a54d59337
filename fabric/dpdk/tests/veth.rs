//! Ports on kernel interfaces: a veth pair, both ends of which are DPDK's. Needs root.

#![allow(clippy::unwrap_used)]

mod common;

use common::{Bench, bench, frame, receive};
use fabric_dataplane::io::{PacketBuf, PacketIo, Packets, PortId};
use fabric_dpdk::{HugePages, Layout, Mbuf, Mempool, PortInfo, Ports, PortsConfig, WorkerIo, probe};
use std::process::{self, Command};
use std::time::{Duration, Instant};

const NEAR: PortId = PortId(0);
const FAR: PortId = PortId(1);
const PATIENCE: Duration = Duration::from_secs(10);

/// A veth pair that is removed when dropped.
struct Pair {
    near: String,
    far: String,
}

impl Pair {
    fn new(name: &str) -> Self {
        assert!(nix::unistd::geteuid().is_root(), "making veth pairs needs root: run the tests with sudo");
        // DPDK derives the id of a fanout group from the process and the interface. Concurrent tests in one namespace could get the same.
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
        let (near, far) = (format!("fd{}{name}0", process::id()), format!("fd{}{name}1", process::id()));
        // Neighbour discovery would send frames at random times, which the ports count. A kernel without IPv6 lacks the file.
        _ = std::fs::write("/proc/sys/net/ipv6/conf/default/disable_ipv6", "1");
        ip(&["link", "add", &near, "type", "veth", "peer", "name", &far]);
        let pair = Self { near, far };
        for end in [&pair.near, &pair.far] {
            ip(&["link", "set", end, "up"]);
        }
        pair
    }

    fn devices(&self, driver: &str) -> [String; 2] {
        [format!("{driver}0,iface={}", self.near), format!("{driver}1,iface={}", self.far)]
    }
}

impl Drop for Pair {
    fn drop(&mut self) {
        let _ = Command::new("ip").args(["link", "del", &self.near]).status();
    }
}

fn ip(arguments: &[&str]) {
    assert!(
        Command::new("ip").args(arguments).status().expect("`ip`, of Debian's package iproute2").success(),
        "ip {arguments:?}"
    );
}

/// Receives until `count` of the test's frames came. Skips those that the kernel sends itself.
fn receive_frames(io: &mut WorkerIo, port: PortId, count: usize) -> Vec<Vec<u8>> {
    let mut frames = Vec::new();
    let start = Instant::now();
    while frames.len() < count && start.elapsed() < PATIENCE {
        let ours = |packet: &&Mbuf| packet.bytes()[12..14] == [0x88, 0xb5];
        frames.extend(receive(io, port).iter().filter(ours).map(|packet| packet.bytes().to_vec()));
    }
    frames
}

fn frames_cross_the_pair(bench: &Bench, io: &mut WorkerIo) {
    for (from, to) in [(NEAR, FAR), (FAR, NEAR)] {
        let frames: Vec<_> = (0..50).map(|number| frame(number, 60 + number * 29)).collect();
        let mut packets: Packets<Mbuf> = frames.iter().map(|frame| bench.packet(frame)).collect();
        assert_eq!(io.transmit(from, &mut packets), 0);
        assert_eq!(receive_frames(io, to, frames.len()), frames);
    }
}

fn check_info(info: &PortInfo, name: &str) {
    assert_eq!((info.name.as_str(), info.mtu, info.queues), (name, 1500, 1));
    assert!(info.promiscuous);
    assert_ne!(info.mac, [0; 6]);
}

#[test]
fn root_af_packet() {
    let bench = bench(HugePages::Auto);
    let pair = Pair::new("p");
    let devices = pair.devices("net_af_packet");
    let (ports, mut io) = bench.open_one(&devices.each_ref().map(String::as_str));
    check_info(&ports.info(NEAR).unwrap(), "net_af_packet0");
    check_info(&ports.info(FAR).unwrap(), "net_af_packet1");
    assert!(ports.is_up(NEAR));
    frames_cross_the_pair(&bench, &mut io);
    assert!(ports.statistics(FAR).unwrap().rx_packets >= 50);
    drop((ports, io));
    bench.assert_all_returned();
}

#[test]
fn root_af_packet_with_too_few_queues() {
    let bench = bench(HugePages::Auto);
    let pair = Pair::new("q");
    let [near, _] = pair.devices("net_af_packet");
    let message = bench.refusal(&[&near], 2).to_string();
    assert!(message.contains("set qpairs= to the number of workers"), "{message}");
    let (ports, _workers) = bench.open(&[&format!("{near},qpairs=2")], 2);
    assert_eq!(ports.info(NEAR).unwrap().queues, 2);
}

#[test]
fn root_af_xdp() {
    let bench = bench(HugePages::Auto);
    let pair = Pair::new("x");
    let devices = pair.devices("net_af_xdp");
    let config = bench.config(&devices.each_ref().map(String::as_str), 1);
    let opened = Ports::open(bench.eal, &config);
    let (ports, mut workers) = opened.expect("AF_XDP sockets: the kernel needs CONFIG_XDP_SOCKETS");
    check_info(&ports.info(NEAR).unwrap(), "net_af_xdp0");
    frames_cross_the_pair(&bench, &mut workers[0]);
}

#[test]
fn root_af_xdp_returns_all_buffers_when_its_interface_is_deleted() {
    let bench = bench(HugePages::Auto);
    let burst = || (0..50).map(|number| bench.packet(&frame(number, 60))).collect::<Packets<Mbuf>>();
    // Without a carrier, the kernel takes one packet of a burst and then fails.
    for is_down_first in [false, true] {
        let pair = Pair::new("d");
        let devices =
            [format!("net_af_xdp0,iface={}", pair.near), format!("net_af_packet0,iface={}", pair.far)];
        let (ports, mut io) = bench.open_one(&devices.each_ref().map(String::as_str));
        // The indexes pass the end of each ring, and packets stay in all four.
        (0..90).for_each(|_| frames_cross_the_pair(&bench, &mut io));
        assert_eq!(io.transmit(FAR, &mut burst()), 0);
        if is_down_first {
            ip(&["link", "set", &pair.far, "down"]);
            io.transmit(NEAR, &mut burst());
        }
        drop(pair);
        io.transmit(NEAR, &mut burst());
        drop((ports, io));
        bench.assert_all_returned();
    }
}

#[test]
fn root_frames_that_find_the_receive_ring_full_are_counted() {
    const SENT: u64 = 5000;
    let bench = bench(HugePages::Auto);
    for driver in ["net_af_packet", "net_af_xdp"] {
        let pair = Pair::new("f");
        let devices =
            [format!("{driver}0,iface={}", pair.near), format!("net_af_packet1,iface={}", pair.far)];
        let (ports, mut io) = bench.open_one(&devices.each_ref().map(String::as_str));
        for _ in 0..SENT / 50 {
            let mut burst: Packets<Mbuf> = (0..50).map(|number| bench.packet(&frame(number, 60))).collect();
            assert_eq!(io.transmit(FAR, &mut burst), 0);
        }
        let counted = || {
            let statistics = ports.statistics(NEAR).unwrap();
            statistics.rx_packets + statistics.rx_missed
        };
        let start = Instant::now();
        while counted() < SENT {
            assert!(start.elapsed() < PATIENCE, "{driver}: {:?}", ports.statistics(NEAR));
            receive(&mut io, NEAR);
        }
        assert!(ports.statistics(NEAR).unwrap().rx_missed > 0, "{driver}");
        assert_eq!([counted(), sent_frames(&pair.far)], [SENT; 2], "{driver}");
        drop(pair);
    }
}

/// The link sends one more frame a minute, and holds the others as the ring of a NIC does.
#[test]
fn root_a_congested_port_refuses_frames_and_later_sends_those_that_it_took() {
    let bench = bench(HugePages::Auto);
    for driver in ["net_af_packet", "net_af_xdp"] {
        let pair = Pair::new("c");
        // The drivers bypass the queue of their own interface. So the slow link is behind the pair, where frames still belong to the socket.
        ip(&["link", "add", "slow", "up", "type", "veth", "peer", "name", "end"]);
        ip(&["link", "set", "end", "up"]);
        tc("qdisc add dev slow root tbf rate 200bit burst 3000 limit 4000000");
        ip(&["link", "add", "br0", "up", "type", "bridge"]);
        ip(&["link", "set", &pair.far, "master", "br0"]);
        ip(&["link", "set", "slow", "master", "br0"]);
        let (ports, mut io) = bench.open_one(&[&format!("{driver}0,iface={}", pair.near)]);

        let burst = || (0..50).map(|number| bench.packet(&frame(number, 1400))).collect::<Packets<Mbuf>>();
        let refused: usize = (0..60).map(|_| io.transmit(NEAR, &mut burst())).sum();
        let statistics = ports.statistics(NEAR).unwrap();
        assert!(refused > 0, "{driver}");
        assert_eq!((statistics.tx_refused, statistics.tx_errors), (refused as u64, 0), "{driver}");

        tc("qdisc del dev slow root");
        let start = Instant::now();
        while received_frames(&pair.far) < statistics.tx_packets {
            assert!(start.elapsed() < PATIENCE, "{driver} keeps frames back");
            receive(&mut io, NEAR);
        }
        drop(pair);
    }
}

/// A TAP has no queue toward the kernel, so only one that is down refuses frames.
#[test]
fn root_frames_that_the_host_does_not_take_are_freed_and_counted() {
    let bench = bench(HugePages::Auto);
    let _pair = Pair::new("h");
    let (ports, mut io) = bench.open_one(&["net_host0,iface=host0,mac=02:00:00:00:00:02"]);
    let burst = || (0..50).map(|number| bench.packet(&frame(number, 60))).collect::<Packets<Mbuf>>();
    assert_eq!(io.transmit(NEAR, &mut burst()), 50);
    ip(&["link", "set", "host0", "up"]);
    assert_eq!(io.transmit(NEAR, &mut burst()), 0);
    let statistics = ports.statistics(NEAR).unwrap();
    assert_eq!((statistics.tx_errors, statistics.tx_packets), (50, 50));
    bench.assert_all_returned();
}

fn tc(line: &str) {
    assert!(Command::new("tc").args(line.split(' ')).status().unwrap().success(), "tc {line}");
}

/// Returns the number of frames that an interface of this thread's namespace has received.
fn received_frames(interface: &str) -> u64 {
    interface_counter(interface, 1)
}

/// Returns the number of frames that an interface of this thread's namespace has sent.
fn sent_frames(interface: &str) -> u64 {
    interface_counter(interface, 9)
}

fn interface_counter(interface: &str, column: usize) -> u64 {
    let table = std::fs::read_to_string("/proc/thread-self/net/dev").unwrap();
    let row = table.lines().find_map(|line| line.trim_start().strip_prefix(&format!("{interface}:")));
    row.unwrap().split_whitespace().nth(column).unwrap().parse().unwrap()
}

#[test]
fn root_af_xdp_turns_rxvlan_off_and_notices_its_return() {
    let bench = bench(HugePages::Auto);
    let pair = Pair::new("v");
    let [near, _] = pair.devices("net_af_xdp");
    let (ports, _io) = bench.open_one(&[&near]);
    assert!(!ports.strips_vlan_tags(NEAR));
    assert!(Command::new("ethtool").args(["-K", &pair.near, "rxvlan", "on"]).status().unwrap().success());
    assert!(ports.strips_vlan_tags(NEAR));
    drop(pair);
}

#[test]
fn root_the_probe_refuses_queues_that_af_xdp_would_not_open() {
    let _pair = Pair::new("n");
    ip(&["link", "add", "two", "numrxqueues", "2", "numtxqueues", "2", "type", "veth"]);
    for (arguments, workers, is_accepted) in
        [("queue_count=2", 2, false), ("start_queue=1", 1, true), ("start_queue=2", 1, false)]
    {
        let spec = format!("net_af_xdp0,iface=two,{arguments}").parse().unwrap();
        assert_eq!(probe::device(&spec, workers).is_ok(), is_accepted, "{arguments}");
    }
}

#[test]
fn root_af_xdp_carries_a_full_frame_of_the_largest_mtu() {
    let bench = bench(HugePages::Auto);
    let pair = Pair::new("m");
    let specs = pair.devices("net_af_xdp").map(|device| device.parse().unwrap());
    let layout = |mtu| Layout { specs: &specs, workers: 1, mtu, trailer_bytes: 0, packets: 4500 };
    let mtu = (1500..=3500).rfind(|mtu| layout(*mtu).pool().is_ok()).unwrap();
    let pool = Mempool::create(bench.eal, &layout(mtu).pool().unwrap()).unwrap();
    let config = PortsConfig { mtu: Some(mtu), ..PortsConfig::new(specs.to_vec(), 1, pool) };
    let (_ports, mut workers) = Ports::open(bench.eal, &config).unwrap();
    let full = frame(0, usize::from(mtu) + 14);
    let mut packets = Packets::from_iter(pool.allocate().unwrap().filled(&full));
    assert_eq!(workers[0].transmit(NEAR, &mut packets), 0);
    assert_eq!(receive_frames(&mut workers[0], FAR, 1), [full]);
}
