//! Replays frames from memory to the node's binary, to the floor and to testpmd. Each polls on one core, and has huge pages.
//!
//! Port `in` receives the frames of a file without end, and port `out` discards what it is to send. Other work on a virtual machine's
//! host can slow a core for seconds. So the programs alternate, and each measurement is the best of several periods.

mod floor;
mod huge_pages;
mod node;
mod traffic;

use std::error::Error;
use std::fs::{self, File};
use std::io::{self, BufWriter};
use std::path::PathBuf;
use std::time::Duration;

use cluster_tests::bench::capacity::{macswap_periods, pcap};
use cluster_tests::rack::{LINK, NODE_ADDRESS, Rack, SwitchProgram, smartswitch_binary};

use floor::Floor;
use huge_pages::HugePages;
use node::Period;
pub(crate) use traffic::{KeyLength, Traffic};

const PERIOD: Duration = Duration::from_millis(250);
const PERIODS: usize = 3;
/// The number of testpmd's periods, which last a second.
const TESTPMD_PERIODS: usize = 2;
/// Enough pages of 2 MiB for each of the programs.
const HUGE_PAGES: u32 = 320;

/// The setting with which a pool caches hot keys.
pub(crate) const CACHE: &str = "coherence = \"node\"";
/// The setting with which the cache counts gets, but no key becomes hot. The file repeats each key hundreds of times a second.
pub(crate) const NEVER_HOT: &str = "coherence = \"node\"\nhot_threshold = 65535";
/// Release 0.8.0 caches by default. With this setting, it does the work of today's default.
const OLD_DEFAULT: &str = "cache = 0";

/// A configuration and its traffic.
pub(crate) struct Case {
    pub(crate) label: &'static str,
    pub(crate) traffic: Traffic,
    pub(crate) pools: u8,
    /// Lines for each `[[pool]]` that replace defaults.
    pub(crate) setting: Option<&'static str>,
}

impl Case {
    /// Returns a case with one pool that has the default settings.
    pub(crate) const fn new(label: &'static str, traffic: Traffic) -> Self {
        Self { label, traffic, pools: 1, setting: None }
    }

    pub(crate) const fn with_pools(self, pools: u8) -> Self {
        Self { pools, ..self }
    }

    pub(crate) const fn with_setting(self, setting: &'static str) -> Self {
        Self { setting: Some(setting), ..self }
    }

    /// Returns the name of the case's row, which includes its setting.
    pub(crate) fn name(&self) -> String {
        match self.setting {
            Some(setting) => format!("{}, `{}`", self.label, setting.replace('\n', "`, `")),
            None => self.label.to_owned(),
        }
    }
}

/// The best periods of one case, by round.
#[derive(Default)]
pub(crate) struct Samples {
    pub(crate) node: Vec<Period>,
    pub(crate) floor_ns: Vec<f64>,
    /// The times of the binary in `SMARTSWITCH_OLD_BIN`, if there is one.
    pub(crate) old_ns: Vec<f64>,
}

impl Samples {
    pub(crate) fn node_ns(&self) -> Vec<f64> {
        self.node.iter().map(|period| period.ns).collect()
    }
}

/// The programs, and a rack that gives the node a namespace, a folder and one memcached server.
pub(crate) struct Replay {
    binary: PathBuf,
    old_binary: Option<PathBuf>,
    floor: Floor,
    rack: Rack,
    _huge_pages: HugePages,
}

impl Replay {
    pub(crate) fn new() -> Result<Self, Box<dyn Error>> {
        let binary = smartswitch_binary()?;
        let old_binary = std::env::var_os("SMARTSWITCH_OLD_BIN").map(fs::canonicalize).transpose()?;
        let rack = Rack::builder("replay").clients(0).servers(1).switch(SwitchProgram::Bridge).build()?;
        // Until the cache is warm, the redirected gets would overrun the server, and it would lose the node's fills.
        let only_fills = format!(
            "table netdev replay {{ chain fills {{ type filter hook ingress device {LINK} priority 0; \
             ip saddr != {NODE_ADDRESS} drop; }}; }}"
        );
        rack.server(0).host.exec("nft", &[&only_fills])?;
        let floor = Floor::build(rack.directory())?;
        Ok(Self { binary, old_binary, floor, rack, _huge_pages: HugePages::reserve(HUGE_PAGES)? })
    }

    /// Adds one round of the floor, the node and the old node to `samples`.
    pub(crate) fn measure(&self, case: &Case, samples: &mut Samples) -> Result<(), Box<dyn Error>> {
        let frames = self.write_capture("in.pcap", &case.traffic.frames())?;
        let greeting = self.write_capture("out.pcap", &[traffic::greeting()])?;
        let source = format!("net_pcap0,rx_pcap={},infinite_rx=1", frames.display());
        let sink = format!("net_pcap1,rx_pcap={}", greeting.display());
        if let Traffic::Hits { keys, value_bytes } = case.traffic {
            self.store_values(keys, value_bytes)?;
        }
        let measure_node = |binary, default_setting| {
            let setting = case.setting.unwrap_or(default_setting);
            let configuration =
                node::configuration(case, setting, [&source, &sink], &self.rack.server(0).host);
            node::measure(&self.rack, binary, &configuration, case.traffic.counter())
                .map_err(|error| format!("{}: {error}", case.label))
        };
        samples.floor_ns.push(self.floor.measure(case.traffic, [&source, &sink])?);
        samples.node.push(measure_node(&self.binary, "")?);
        if let Some(old_binary) = &self.old_binary {
            samples.old_ns.push(measure_node(old_binary, OLD_DEFAULT)?.ns);
        }
        Ok(())
    }

    /// Returns the nanoseconds that testpmd's `macswap` takes for a frame in its best period.
    pub(crate) fn testpmd_ns(&self, traffic: Traffic) -> Result<f64, Box<dyn Error>> {
        let file = self.write_capture("in.pcap", &traffic.frames())?;
        let best_mpps = macswap_periods(&file, TESTPMD_PERIODS)?.into_iter().fold(0.0, f64::max);
        Ok(1000.0 / best_mpps)
    }

    fn write_capture(&self, name: &str, frames: &[Vec<u8>]) -> io::Result<PathBuf> {
        let file = self.rack.directory().join(name);
        pcap::write(BufWriter::new(File::create(&file)?), frames)?;
        Ok(file)
    }

    /// Stores the hot keys in the server.
    fn store_values(&self, keys: KeyLength, value_bytes: usize) -> Result<(), Box<dyn Error>> {
        let value = "v".repeat(value_bytes);
        let mut commands = String::new();
        for number in 0..traffic::HOT_KEYS {
            commands += &format!("set {} 0 0 {value_bytes} noreply\r\n{value}\r\n", keys.key(number));
        }
        // The reply to this get shows that all sets are done.
        commands += "get done\r\n";
        self.rack.server(0).ask(&commands)?;
        Ok(())
    }
}
