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
use cluster_tests::bench::cpu_time;
use cluster_tests::bench::progress::Progress;
use cluster_tests::bench::spread::{Spread, show};
use cluster_tests::bench::table::Table;
use cluster_tests::rack::{Rack, SwitchProgram, guest};
use cluster_tests::wait;
use cluster_tests::wire::{Datagram, Ethernet, Mac, ethertype};
use serde::Serialize;

use crate::Plan;
use switches::{Ports, Start};

const SENDER: Mac = Mac([2, 0, 0, 0, 0, 1]);
const RECEIVER: Mac = Mac([2, 0, 0, 0, 0, 2]);
const UDP_PORT: u16 = 5000;
const PATIENCE: Duration = Duration::from_secs(60);

/// The way of the packets.
#[derive(Clone, Copy)]
struct Way {
    name: &'static str,
    ends_at_vm: bool,
    /// The UDP port whose packets visit a function.
    rule: Option<u16>,
}

const WAYS: [Way; 4] = [
    Way { name: "host to VM", ends_at_vm: true, rule: None },
    Way { name: "through one function and back", ends_at_vm: false, rule: Some(UDP_PORT) },
    Way { name: "port to port", ends_at_vm: false, rule: None },
    Way { name: "port to port, with a rule that matches nothing", ends_at_vm: false, rule: Some(23) },
];

/// The results of the section.
#[derive(Debug, Serialize)]
pub(crate) struct Guests(Vec<Row>);

/// Millions of packets for each second of the switch's processor time.
#[derive(Debug, Serialize)]
struct Row {
    way: &'static str,
    smartswitch: Option<Spread>,
    open_vswitch: Option<Spread>,
    ratio: Option<Spread>,
}

impl Guests {
    pub(crate) fn table(&self) -> Table {
        let title = "Virtual machines and functions: million packets for each CPU second of the switch";
        let mut table = Table::new(title, &["way", "SmartSwitch", "Open vSwitch", "ratio"]);
        for row in &self.0 {
            let figures =
                [&row.smartswitch, &row.open_vswitch, &row.ratio].map(|spread| show(spread.as_ref(), 2));
            table.row([row.way.to_owned()].into_iter().chain(figures));
        }
        table
    }
}

pub(crate) fn measure(plan: &Plan, progress: &Progress) -> Result<Guests, Box<dyn Error>> {
    let bar = progress.bar("guests", (plan.rounds * WAYS.len()) as u64);
    let length = Duration::from_secs_f64(plan.capacity_seconds);
    let mut samples = WAYS.map(|way| (way, Vec::new(), Vec::new()));
    for _ in 0..plan.rounds {
        for (way, ours, theirs) in &mut samples {
            ours.push(sample(*way, switches::smartswitch, length)?);
            theirs.push(sample(*way, switches::open_vswitch, length)?);
            bar.inc(1);
        }
    }
    bar.finish_and_clear();
    let rows = samples.map(|(way, ours, theirs)| Row {
        way: way.name,
        ratio: Spread::of_ratios(&ours, &theirs),
        smartswitch: Spread::of(ours),
        open_vswitch: Spread::of(theirs),
    });
    Ok(Guests(rows.into()))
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
