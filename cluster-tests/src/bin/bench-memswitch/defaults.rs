//! The time that a node with default settings takes for a packet, in nanoseconds above testpmd.
//!
//! The node's binary polls on one core. Port `in` receives the frames of a file without end, and port `out` swallows what it is to send.
//! That driver takes most of testpmd's time, so the difference to testpmd says more than the ratio.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs::{self, File};
use std::io::BufWriter;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, thread};

use cluster_tests::bench::capacity::{CORE, WARM_UP, macswap_mpps, pcap};
use cluster_tests::bench::comparison::{Comparison, Sheet};
use cluster_tests::bench::cpu_time;
use cluster_tests::bench::progress::Progress;
use cluster_tests::bench::spread::Spread;
use cluster_tests::rack::{Process, Rack, SwitchProgram, smartswitch_binary};
use cluster_tests::scratch::Scratch;
use cluster_tests::wait;
use serde::Serialize;

use crate::Plan;
use crate::subject::{self, Mode, NODE, NODE_MAC, Scenario, VIP, server_mac};

const SERVERS_PER_POOL: u16 = 4;
const PATIENCE: Duration = Duration::from_secs(60);

/// A configuration and its traffic.
#[derive(Clone, Copy)]
struct Case {
    name: &'static str,
    pools: u16,
    /// Whether the frames are gets for the first pool. Otherwise they are for a host that is no server.
    is_redirect: bool,
}

const CASES: [Case; 4] = [
    Case { name: "redirect, cache on, keys of 20 to 60 B", pools: 1, is_redirect: true },
    Case { name: "other traffic, no pool", pools: 0, is_redirect: false },
    Case { name: "other traffic, 1 pool", pools: 1, is_redirect: false },
    Case { name: "other traffic, 8 pools", pools: 8, is_redirect: false },
];
/// The index of the case that other traffic is compared with.
const ONE_POOL: usize = 2;

/// Times are for one packet, and figures that combine two times take them from the same round.
const SHEET: Sheet<6> = Sheet {
    title: "A node with default settings: nanoseconds of one core for a packet (net_pcap, 4096 frames)",
    arm: ("name", "traffic"),
    figures: [
        ("ns", "node", 0),
        ("testpmd_ns", "testpmd", 0),
        ("ns_above_testpmd", "above testpmd", 0),
        // `ns` of other traffic, divided by that beside one pool.
        ("of_one_pool", "of 1 pool", 2),
        // The figure of the binary in `SMARTSWITCH_OLD_BIN`.
        ("old_ns_above_testpmd", "old binary above testpmd", 0),
        // `ns_above_testpmd`, divided by that of the old binary.
        ("of_old", "of old binary", 2),
    ],
};

/// The results of the section.
#[derive(Debug, Serialize)]
pub(crate) struct Defaults {
    pub(crate) rows: Comparison,
}

/// The nanoseconds of one case, by round.
#[derive(Clone, Default)]
struct Samples {
    testpmd: Vec<f64>,
    node: Vec<f64>,
    old_node: Vec<f64>,
}

/// The capture files.
struct Captures {
    gets: PathBuf,
    other: PathBuf,
    /// One frame of the receiver of `other`, from which the switch learns its port.
    greeting: PathBuf,
}

impl Captures {
    fn write(folder: &Path) -> std::io::Result<Self> {
        let write = |name: &str, frames: &[Vec<u8>]| {
            let file = folder.join(name);
            pcap::write(BufWriter::new(File::create(&file)?), frames).map(|()| file)
        };
        let other = subject::frames(&Scenario::of(Mode::Pass));
        let mut greeting = other[0].clone();
        greeting[..12].rotate_left(6);
        Ok(Self {
            gets: write("gets.pcap", &subject::mixed_gets())?,
            other: write("other.pcap", &other)?,
            greeting: write("greeting.pcap", &[greeting])?,
        })
    }

    fn input(&self, case: Case) -> &Path {
        if case.is_redirect { &self.gets } else { &self.other }
    }
}

/// Measures each case in each round.
pub(crate) fn measure(plan: &Plan) -> Result<Defaults, Box<dyn Error>> {
    if plan.rounds == 0 {
        return Err("no rounds".into());
    }
    let scratch = Scratch::new("bench-defaults")?;
    let captures = Captures::write(scratch.path())?;
    let binary = smartswitch_binary()?;
    let old_binary = env::var_os("SMARTSWITCH_OLD_BIN").map(fs::canonicalize).transpose()?;
    let length = Duration::from_secs_f64(plan.capacity_seconds);
    let testpmd_ns =
        |file| macswap_mpps(file, plan.capacity_seconds.ceil() as usize).map(|mpps| 1000.0 / mpps);
    let bar = Progress.bar("defaults", (plan.rounds * CASES.len()) as u64);
    let mut samples = vec![Samples::default(); CASES.len()];
    for _ in 0..plan.rounds {
        let of_gets = testpmd_ns(&captures.gets)?;
        let of_other = testpmd_ns(&captures.other)?;
        for (case, samples) in CASES.into_iter().zip(&mut samples) {
            bar.set_message(case.name);
            samples.testpmd.push(if case.is_redirect { of_gets } else { of_other });
            samples.node.push(node_ns(&binary, case, &captures, length)?);
            if let Some(old_binary) = &old_binary {
                samples.old_node.push(node_ns(old_binary, case, &captures, length)?);
            }
            bar.inc(1);
        }
    }
    bar.finish_and_clear();
    let one_pool = &samples[ONE_POOL];
    let rows = CASES.into_iter().zip(&samples).map(|(case, own)| (case.name, figures(case, own, one_pool)));
    Ok(Defaults { rows: SHEET.fill(rows) })
}

/// Returns the figures of one case, in the order of [`SHEET`].
fn figures(case: Case, samples: &Samples, one_pool: &Samples) -> [Option<Spread>; 6] {
    let above =
        |times: &[f64]| Vec::from_iter(times.iter().zip(&samples.testpmd).map(|(ns, base)| ns - base));
    let of_one_pool = if case.is_redirect { None } else { Spread::of_ratios(&samples.node, &one_pool.node) };
    [
        Spread::of(samples.node.clone()),
        Spread::of(samples.testpmd.clone()),
        Spread::of(above(&samples.node)),
        of_one_pool,
        Spread::of(above(&samples.old_node)),
        Spread::of_ratios(&above(&samples.node), &above(&samples.old_node)),
    ]
}

/// Runs a node, and returns its worker's CPU time for each packet that leaves by port `out`.
fn node_ns(binary: &Path, case: Case, captures: &Captures, length: Duration) -> Result<f64, Box<dyn Error>> {
    // An empty rack gives the node a namespace and a folder.
    let rack = Rack::builder("defaults").clients(0).servers(0).switch(SwitchProgram::Bridge).build()?;
    let file = rack.directory().join("node.toml");
    fs::write(&file, configuration(case, captures))?;
    let mut command = rack.switch_host().command(&binary.to_string_lossy())?;
    let mut node = Process::start("node", rack.directory(), command.arg("--config").arg(file))?;
    node.wait_line("ready:", PATIENCE)?;
    let delivered = || rack.admin().status().ok()?["ports"][1]["tx_packets"].as_u64();
    wait::until_true("the first packets", PATIENCE, || delivered() > Some(100_000))?;
    thread::sleep(WARM_UP);

    let read = || Some((delivered()?, cpu_time::of_threads(node.id())));
    let (packets_before, threads_before) = read().ok_or("the node has ended")?;
    thread::sleep(length);
    let (packets, threads) = read().ok_or("the node has ended")?;
    if case.is_redirect && rack.admin().metrics()?.sum("redirected") < 0.99 * packets as f64 {
        return Err("the gets were not redirected".into());
    }
    Ok(busiest(&threads_before, &threads).as_nanos() as f64 / (packets - packets_before) as f64)
}

/// Returns the CPU time of the thread that has used the most between two readings. That is the worker.
fn busiest(before: &BTreeMap<u32, Duration>, after: &BTreeMap<u32, Duration>) -> Duration {
    let used = before.iter().filter_map(|(thread, before)| after.get(thread)?.checked_sub(*before));
    used.max().unwrap_or_default()
}

/// Returns the node's configuration. The file repeats each key a thousand times a second, so `hot_threshold` has to keep them cold.
fn configuration(case: Case, captures: &Captures) -> String {
    let input = captures.input(case).display();
    let greeting = captures.greeting.display();
    let mut text = format!(
        "[node]\naddress = \"{NODE}/24\"\nmac = \"{NODE_MAC}\"\n\
         [dataplane]\ncores = [{CORE}]\nidle = \"poll\"\nmemory_mib = 512\n\
         [[dataplane.port]]\nname = \"in\"\ndevice = \"net_pcap0,rx_pcap={input},infinite_rx=1\"\n\
         [[dataplane.port]]\nname = \"out\"\ndevice = \"net_pcap1,rx_pcap={greeting}\"\n"
    );
    for pool in 0..case.pools {
        let vip = std::net::Ipv4Addr::from_bits(VIP.to_bits() + u32::from(pool));
        text += &format!(
            "[[pool]]\nname = \"pool{pool}\"\nvip = \"{vip}\"\nclients = [\"10.77.0.0/24\"]\nhot_threshold = 65535\n"
        );
        for server in (pool * SERVERS_PER_POOL..).take(SERVERS_PER_POOL.into()) {
            let mac = server_mac(server);
            text +=
                &format!("[[pool.server]]\nname = \"mc{server}:11211\"\nmac = \"{mac}\"\nport = \"out\"\n");
        }
    }
    text
}
