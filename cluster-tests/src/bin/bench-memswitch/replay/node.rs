//! Configures and runs a node, and measures the CPU time of its worker.

use std::collections::BTreeMap;
use std::error::Error;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, thread};

use cluster_tests::admin::Metrics;
use cluster_tests::bench::capacity::CORE;
use cluster_tests::bench::cpu_time;
use cluster_tests::rack::{Host, NODE_ADDRESS, Process, Rack, VIP};
use cluster_tests::wait::DEADLINE;

use super::traffic::{NODE_MAC, SERVERS_PER_POOL, SYSLOG_PORT, server_mac};
use super::{Case, PERIOD, PERIODS, Traffic};

/// A period counts only if at least this share of its frames took the intended path. That also excludes the warm-up of the cache.
const MIN_SHARE: f64 = 0.98;

/// The figures of one period.
pub(crate) struct Period {
    /// The worker's CPU time for a frame.
    pub(crate) ns: f64,
    /// The share of the frames that the cache answered.
    pub(crate) hit_share: f64,
    /// The share of the time in which the worker had its core.
    pub(crate) core_share: f64,
    /// The growth of the counters of the worker, the pools and the filter.
    pub(crate) counters: BTreeMap<String, u64>,
}

/// Returns the node's configuration, with `setting` in each pool. Hits need the real `server`, whose link then replaces the device `sink`.
pub(super) fn configuration(case: &Case, setting: &str, [source, sink]: [&str; 2], server: &Host) -> String {
    let has_server = matches!(case.traffic, Traffic::Hits { .. });
    let out = if has_server { format!("net_af_packet0,iface={}", server.port) } else { sink.to_owned() };
    let server_port = if matches!(case.traffic, Traffic::Replies) { "in" } else { "out" };
    let mut text = format!(
        "[node]\naddress = '{NODE_ADDRESS}/24'\nmac = '{NODE_MAC}'\n\
         [dataplane]\ncores = [{CORE}]\nidle = 'poll'\nhuge_pages = 'require'\n\
         [[dataplane.port]]\nname = 'in'\ndevice = '{source}'\n\
         [[dataplane.port]]\nname = 'out'\ndevice = '{out}'\n"
    );
    for pool in 0..case.pools {
        let vip = Ipv4Addr::from_bits(VIP.to_bits() + u32::from(pool));
        text +=
            &format!("[[pool]]\nname = 'pool{pool}'\nvip = '{vip}'\nclients = ['10.77.0.0/24']\n{setting}\n");
        let numbers = pool * SERVERS_PER_POOL..(pool + 1) * SERVERS_PER_POOL;
        let macs = if has_server { vec![server.mac] } else { numbers.map(server_mac).collect() };
        for (index, mac) in macs.iter().enumerate() {
            text += &format!(
                "[[pool.server]]\nname = 'mc{index}:11211'\nmac = '{mac}'\nport = '{server_port}'\n"
            );
        }
    }
    if matches!(case.traffic, Traffic::Syslog) {
        text += &format!(
            "[[filter]]\nname = 'errors'\nport = {SYSLOG_PORT}\nwhere = 'payload.hasText(\"error\")'\n"
        );
    }
    text
}

/// Runs a node, and returns the best of [`PERIODS`] periods in which `counter` has counted nearly all frames.
pub(super) fn measure(
    rack: &Rack,
    binary: &Path,
    configuration: &str,
    counter: &str,
) -> Result<Period, Box<dyn Error>> {
    let file = rack.directory().join("node.toml");
    fs::write(&file, configuration)?;
    let mut command = rack.switch_host().command(&binary.to_string_lossy())?;
    let mut node = Process::start("node", rack.directory(), command.arg("--config").arg(file))?;
    node.wait_line("ready:", DEADLINE)?;
    let began = Instant::now();
    let mut periods = Vec::new();
    while periods.len() < PERIODS {
        let period = measure_period(rack, node.id())?;
        if share(&period.counters, counter) >= MIN_SHARE {
            periods.push(period);
        } else if began.elapsed() > DEADLINE {
            return Err(format!("too few frames count as `{counter}`: {:?}", period.counters).into());
        }
    }
    Ok(periods.into_iter().min_by(|one, other| one.ns.total_cmp(&other.ns)).ok_or("no periods")?)
}

fn measure_period(rack: &Rack, process: u32) -> Result<Period, Box<dyn Error>> {
    // The CPU time encloses both scrapes, so a slow scrape cannot make a period the best one.
    let began = Instant::now();
    let threads_before = cpu_time::of_threads(process);
    let before = rack.admin().get("/metrics")?;
    thread::sleep(PERIOD);
    let after = rack.admin().get("/metrics")?;
    let worker_time = busiest(&threads_before, &cpu_time::of_threads(process));
    let core_share = worker_time.div_duration_f64(began.elapsed());

    let before = Metrics::parse(&before);
    let after = Metrics::parse(&after);
    let mut counters = BTreeMap::new();
    for (series, growth) in after.grown_since(&before) {
        if let Some(name) = counter_name(&series) {
            *counters.entry(name.to_owned()).or_default() += growth as u64;
        }
    }
    // The ports' counters are current, whereas the worker publishes its own only every 10 ms.
    let frames = after.sum("port_rx_packets") - before.sum("port_rx_packets");
    let ns = worker_time.as_nanos() as f64 / frames;
    Ok(Period { ns, hit_share: share(&counters, "hits"), core_share, counters })
}

/// Returns `hits` for the series `smartswitch_pool_hits_total{...}`, and `None` for those outside the packet path.
fn counter_name(series: &str) -> Option<&str> {
    let (name, _) = series.split_once("_total{")?;
    let prefixes = ["smartswitch_worker_", "smartswitch_pool_", "smartswitch_filter_"];
    prefixes.into_iter().find_map(|prefix| name.strip_prefix(prefix))
}

/// Returns the share of the received frames that `counter` has counted.
fn share(counters: &BTreeMap<String, u64>, counter: &str) -> f64 {
    let count = |name: &str| counters.get(name).copied().unwrap_or(0) as f64;
    count(counter) / count("received").max(1.0)
}

/// Returns the CPU time of the thread that has used the most between two readings. That is the worker.
fn busiest(before: &BTreeMap<u32, Duration>, after: &BTreeMap<u32, Duration>) -> Duration {
    let used = before.iter().filter_map(|(thread, before)| after.get(thread)?.checked_sub(*before));
    used.max().unwrap_or_default()
}
