//! Packets to a virtual machine and through a function, beside Open vSwitch with DPDK.
//!
//! Both switches poll on core 1, with ordinary pages and the same devices. Port `in` receives 256 flows of the shortest frames from memory.
//! The guest is `dpdk-testpmd` on core 0. Only packets that leave by port `out` count.

mod switches;

use std::error::Error;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::Path;
use std::thread;
use std::time::Duration;

use cluster_tests::bench::capacity::pcap;
use cluster_tests::bench::comparison::{Comparison, Sheet};
use cluster_tests::bench::cpu_time;
use cluster_tests::rack::{Rack, SwitchProgram, guest};
use cluster_tests::wait;
use cluster_tests::wire::{Datagram, Ethernet, Mac, ethertype};

use crate::Plan;
use switches::{Ports, Start};

const SENDER: Mac = Mac([2, 0, 0, 0, 0, 1]);
const RECEIVER: Mac = Mac([2, 0, 0, 0, 0, 2]);
const UDP_PORT: u16 = 5000;
const PATIENCE: Duration = Duration::from_secs(60);

/// The way of the packets.
#[derive(Clone, Copy)]
struct Way {
    ends_at_vm: bool,
    /// The UDP port whose packets visit a function.
    rule: Option<u16>,
}

const WAYS: [(&str, Way); 4] = [
    ("host to VM", Way { ends_at_vm: true, rule: None }),
    ("through one function and back", Way { ends_at_vm: false, rule: Some(UDP_PORT) }),
    ("port to port", Way { ends_at_vm: false, rule: None }),
    ("port to port, with a rule that matches nothing", Way { ends_at_vm: false, rule: Some(23) }),
];
const SHEET: Sheet<3> = Sheet {
    title: "Virtual machines and functions: million packets for each CPU second of the switch",
    arm: ("way", "way"),
    figures: [("smartswitch", "SmartSwitch", 2), ("open_vswitch", "Open vSwitch", 2), ("ratio", "ratio", 2)],
};

pub(crate) fn measure(plan: &Plan) -> Result<Comparison, Box<dyn Error>> {
    let length = Duration::from_secs_f64(plan.capacity_seconds);
    SHEET.measure(plan.rounds, &WAYS, |way, _| {
        let ours = sample(way, switches::smartswitch, length)?;
        let theirs = sample(way, switches::open_vswitch, length)?;
        Ok([ours, theirs, ours / theirs])
    })
}

fn sample(way: Way, start: Start, length: Duration) -> Result<f64, Box<dyn Error>> {
    // An empty rack gives the switch a namespace and a folder.
    let rack = Rack::builder("guests").clients(0).servers(0).switch(SwitchProgram::Bridge).build()?;
    let folder = rack.directory();
    // The receiver speaks first, so that a learning switch knows its port.
    let ports = Ports {
        input: capture(folder, 0, SENDER, RECEIVER)? + ",infinite_rx=1",
        output: capture(folder, 1, RECEIVER, SENDER)?,
        socket: folder.join("guest.sock"),
    };
    let mode = if way.ends_at_vm { "--forward-mode=rxonly --tx-first" } else { "--forward-mode=io" };
    let has_guest = way.ends_at_vm || way.rule.is_some();
    let _guest =
        has_guest.then(|| guest::testpmd(&ports.socket, &format!("mac={RECEIVER}"), mode)).transpose()?;
    let switch = start(&rack, way, &ports)?;
    wait::until_true("the first million packets", PATIENCE, || (switch.delivered)() > Some(1_000_000))?;
    let read = || (switch.delivered)().zip(cpu_time::of(switch.process.id())).ok_or("the switch has ended");
    let before = read()?;
    thread::sleep(length);
    let after = read()?;
    Ok((after.0 - before.0) as f64 / (after.1 - before.1).as_secs_f64() / 1e6)
}

/// Returns a device that receives the flows from a file, and swallows what it is to send.
fn capture(folder: &Path, index: u8, from: Mac, to: Mac) -> std::io::Result<String> {
    let address = |mac: Mac, port| SocketAddrV4::new(Ipv4Addr::new(10, 77, 0, mac.0[5]), port);
    let frame = |port| {
        let datagram =
            Datagram { from: address(from, port), to: address(to, UDP_PORT), id: 0, payload: vec![0; 18] };
        Ethernet { to, from, vlan: None }.frame(ethertype::IPV4, &datagram.packet())
    };
    let file = folder.join(format!("{index}.pcap"));
    pcap::write(File::create(&file)?, &(40_000..40_256).map(frame).collect::<Vec<_>>())?;
    Ok(format!("net_pcap{index},rx_pcap={}", file.display()))
}
