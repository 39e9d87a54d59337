//! What one core can do: a worker of the node, and DPDK's own test program, with packets of the same file.

pub mod pcap;
mod testpmd;

use std::error::Error;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use fabric_dataplane::function::{NetworkFunction, WorkerId};
use fabric_dataplane::io::PortId;
use fabric_dataplane::packet::MacAddr;
use fabric_dataplane::stations::{Stations, StationsConfig};
use fabric_dataplane::worker::{Mailboxes, Worker};
use fabric_dpdk::{
    Clock, Eal, EalOptions, Mbuf, Mempool, PoolConfig, PortSpec, Ports, PortsConfig, WorkerIo, lcore,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use testpmd::{macswap_mpps, macswap_periods};

/// The core that works. testpmd's `-l 0,1` puts its forwarding there, too.
pub const CORE: usize = 1;
/// As many packet buffers as testpmd gets.
const PACKET_BUFFERS: u32 = 65_536;
/// Rounds of a worker between two looks at the time limit.
const ROUNDS: usize = 1024;
/// How long a worker runs before it is measured.
const WARM_UP: Duration = Duration::from_millis(500);

fn pool() -> PoolConfig {
    PoolConfig { packets: PACKET_BUFFERS, ..PoolConfig::default() }
}

/// What the buffers and DPDK itself take, in MiB. testpmd needs the most, if it gets no huge pages.
fn memory_mib() -> u32 {
    pool().memory_mib(false) + 96
}

/// Starts DPDK in this process. Port 0 receives the packets of a file over and over, port 1 swallows what is sent.
fn open(file: &Path) -> Result<(Eal, WorkerIo), Box<dyn Error>> {
    let input = format!("net_pcap0,rx_pcap={},infinite_rx=1", file.display());
    let specs: Vec<PortSpec> = vec![input.parse()?, "net_null0,no-rx=1".parse()?];
    let eal = Eal::init(&EalOptions { memory_mib: memory_mib(), ..EalOptions::for_ports(&specs) })?;
    let pool = Mempool::create(eal, &pool())?;
    let (_, mut workers) = Ports::open(eal, &PortsConfig::new(specs, 1, pool))?;
    Ok((eal, workers.pop().ok_or("no worker")?))
}

/// Runs a worker with one function, and returns the millions of packets that it handles each second. `station` is behind port 1. A process
/// can do this once.
///
/// # Errors
/// Those of DPDK.
pub fn mpps_of(
    file: &Path,
    length: Duration,
    station: MacAddr,
    function: Box<dyn NetworkFunction<Mbuf>>,
) -> Result<f64, Box<dyn Error>> {
    let (eal, io) = open(file)?;
    let stations = Arc::new(Stations::new(StationsConfig::default()));
    stations.pin(0, station, PortId(1))?;
    let mut worker = Worker::new(WorkerId(0), io, stations, Mailboxes::new(1, 8), vec![function]);
    let clock = Clock::start();
    let thread = lcore::spawn(eal, "worker-0", Some(CORE), move || {
        let mut run = |length: Duration| {
            let (before, start) = (worker.counters().received, clock.now());
            loop {
                (0..ROUNDS).for_each(|_| _ = worker.step(clock.now()));
                let elapsed = clock.now().since(start);
                if elapsed >= length {
                    return (worker.counters().received - before) as f64 / elapsed.as_secs_f64() / 1e6;
                }
            }
        };
        run(WARM_UP);
        run(length)
    })?;
    thread.join().map_err(|_| "the worker panicked".into())
}

/// Prints the result of a process that this program has started for a measurement.
pub fn print(result: &impl Serialize) {
    println!("{}", serde_json::json!(result));
}

/// Runs this program with these arguments, and returns the result that it [prints](print()).
///
/// # Errors
/// What the process says if it fails.
pub fn run<T: DeserializeOwned>(arguments: &[&str]) -> Result<T, Box<dyn Error>> {
    let output = Command::new(std::env::current_exe()?).args(arguments).output()?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).trim().into());
    }
    let text = String::from_utf8(output.stdout)?;
    Ok(serde_json::from_str(text.lines().last().ok_or("no result was printed")?)?)
}
