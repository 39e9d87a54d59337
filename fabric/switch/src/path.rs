//! The running packet path: DPDK ports, and one worker for each core.
//!
//! ```text
//! start: DPDK ─► packet buffers ─► ports ─► pinned stations ─► workers ─► maintenance thread
//! ```

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use fabric_dataplane::counters::{CounterSet, Published};
use fabric_dataplane::function::WorkerId;
use fabric_dataplane::io::PortId;
use fabric_dataplane::packet::MacAddr;
use fabric_dataplane::stations::{NoRoomToPin, Stations, StationsConfig};
use fabric_dataplane::worker::{Idle, Mailboxes, Worker};
use fabric_dpdk::spec::SpecError;
use fabric_dpdk::{
    Doorbell, Eal, EalError, EalOptions, KernelError, LcoreError, LcoreThread, Mempool, PoolConfig,
    PoolError, PortError, PortSpec, Ports, PortsConfig, TrafficCounters, WorkerIo, lcore,
};

use crate::config::KernelPath;
use crate::host::{self, HostError};
use crate::worker::{self, Activity, Sleep, Wake};
use crate::{Clock, Config, Functions, kernel};

/// Packets that wait for another worker at most. A full mailbox drops packets and counts them.
const MAILBOX: usize = 1024;
/// Time between two calls of [`Functions::maintain`]. Well below the time between two probes of a server.
const MAINTENANCE: Duration = Duration::from_millis(10);

/// Why the packet path does not start.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum StartError {
    #[error(transparent)]
    Device(#[from] SpecError),
    #[error(transparent)]
    Eal(#[from] EalError),
    #[error(transparent)]
    Pool(#[from] PoolError),
    #[error(transparent)]
    Port(#[from] PortError),
    #[error(transparent)]
    Lcore(#[from] LcoreError),
    #[error("workers cannot wait for packets: {0}")]
    Events(#[source] io::Error),
    #[error("station {mac} cannot be pinned to its port: {reason}")]
    Pin { mac: String, reason: String },
    #[error(transparent)]
    Host(#[from] HostError),
    #[error("`kernel_path`: {0}")]
    Kernel(#[from] KernelError),
    #[error(
        "`kernel_path = \"require\"`: port {0} cannot run a program in the kernel; use a device of `net_af_xdp` without `xdp_prog` or `start_queue`"
    )]
    NotInKernel(String),
}

/// The packet path. Dropping it stops the workers.
pub struct Switch {
    pub(crate) clock: fabric_dpdk::Clock,
    pub(crate) ports: Ports,
    /// What the kernel handles itself.
    pub(crate) traffic: Option<TrafficCounters>,
    /// Name and device of each port, by id. The host's port is the last.
    pub(crate) names: Vec<(String, PortSpec)>,
    pub(crate) stations: Arc<Stations>,
    pub(crate) workers: Vec<RunningWorker>,
    pub(crate) counters: Vec<CounterSet>,
    stop: Arc<AtomicBool>,
    maintenance: Option<JoinHandle<()>>,
}

pub(crate) struct RunningWorker {
    pub(crate) core: usize,
    pub(crate) published: Arc<Published>,
    pub(crate) activity: Arc<Activity>,
    thread: Option<LcoreThread<()>>,
}

impl Switch {
    /// Starts the packet path with the functions of other parts, in their order. Packets flow when this returns.
    ///
    /// # Errors
    /// [`StartError`]. What was started by then is stopped.
    pub fn start(config: Config, functions: Vec<Arc<dyn Functions>>) -> Result<Self, StartError> {
        let names = port_names(&config)?;
        let sleeps = matches!(config.idle, Idle::Backoff { .. });
        let specs: Vec<PortSpec> = names.iter().map(|(_, device)| device_for(device, sleeps)).collect();
        let held_packets = functions.iter().map(|functions| functions.held_packets()).sum();
        let buffers = PoolConfig {
            packets: config.packet_buffers(held_packets),
            // An Ethernet header, two tags, and what drivers add. Never less than a frame of 1500 bytes and its reply in place.
            data_room_bytes: config.mtu.saturating_add(256).max(2048),
        };
        let eal = Eal::init(&EalOptions {
            huge_pages: config.huge_pages,
            memory_mib: config.memory_mib.max(buffers.memory_mib() + 64),
            ..EalOptions::for_ports(&specs)
        })?;
        let pool = Mempool::create(eal, &buffers)?;
        let clock = fabric_dpdk::Clock::start();
        let mut opening = PortsConfig::new(specs, config.cores.len() as u16, pool);
        opening.mtu = Some(config.mtu);
        let (mut ports, mut ios) = Ports::open(eal, &opening)?;
        let pins = pins(&config, &functions);
        let program = functions.iter().find_map(|functions| functions.kernel_program());
        let kernel =
            program.map(|program| kernel::attach(program, &ports, &names, &pins, config.kernel_path));
        let kernel = match kernel.transpose() {
            Err(error) if config.kernel_path != KernelPath::Require => {
                tracing::warn!(%error, "workers handle all packets: the kernel does not run the program for them");
                // A port without any program gets no packets. Opening it attaches that of DPDK.
                drop((ios, ports));
                (ports, ios) = Ports::open(eal, &opening)?;
                None
            }
            kernel => kernel?,
        };
        if let Some((interface, address)) = config.host_interface.as_ref().zip(config.address) {
            let virtual_addresses = functions.iter().flat_map(|functions| functions.host_addresses());
            host::configure(interface, address, virtual_addresses, config.mtu)?;
        }
        let stations = Arc::new(Stations::new(StationsConfig {
            capacity: config.stations,
            aging: config.station_age,
            seed: RandomState::new().hash_one(0),
        }));
        for (vlan, mac, port) in &pins {
            let failed =
                |reason: NoRoomToPin| StartError::Pin { mac: mac.to_string(), reason: reason.to_string() };
            stations.pin(*vlan, *mac, *port).map_err(failed)?;
        }
        functions.iter().for_each(|functions| functions.maintain(clock.now()));
        let stop = Arc::new(AtomicBool::new(false));
        let traffic = kernel.as_ref().map(|kernel| kernel.traffic);
        let workers = Vec::new();
        let counters = functions.iter().flat_map(|functions| functions.counters()).collect();
        let mut switch =
            Self { clock, ports, traffic, names, stations, workers, counters, stop, maintenance: None };
        switch.start_workers(eal, ios, &config, &functions)?;
        let stop = Arc::clone(&switch.stop);
        switch.maintenance = Some(thread::spawn(move || {
            let mut kernel = kernel;
            while !stop.load(Ordering::Acquire) {
                functions.iter().for_each(|functions| functions.maintain(clock.now()));
                kernel.iter_mut().for_each(|kernel| kernel.maintain());
                thread::sleep(MAINTENANCE);
            }
        }));
        Ok(switch)
    }

    fn start_workers(
        &mut self,
        eal: Eal,
        ios: Vec<WorkerIo>,
        config: &Config,
        functions: &[Arc<dyn Functions>],
    ) -> Result<(), StartError> {
        let mailboxes = Mailboxes::new(ios.len() as u16, MAILBOX);
        let sleeps = ios.iter().map(|io| how_to_sleep(io, config.idle)).collect::<io::Result<Vec<Sleep>>>();
        let sleeps = sleeps.map_err(StartError::Events)?;
        let doorbell = |sleep: &Sleep| match sleep {
            Sleep::UntilPacket(events) if ios.len() > 1 => Some(events.doorbell()),
            _ => None,
        };
        let doorbells: Arc<[Doorbell]> = sleeps.iter().filter_map(doorbell).collect();
        for (index, ((io, core), sleep)) in
            ios.into_iter().zip(config.cores.iter().copied()).zip(sleeps).enumerate()
        {
            let id = WorkerId(index as u16);
            let functions = functions.iter().flat_map(|functions| functions.of_worker(id)).collect();
            let worker = Worker::new(id, io, Arc::clone(&self.stations), mailboxes.clone(), functions);
            let published = worker.published();
            let activity = Arc::new(Activity::default());
            let wake = Wake { mailboxes: mailboxes.clone(), doorbells: Arc::clone(&doorbells) };
            let (clock, stop) = (self.clock, Arc::clone(&self.stop));
            let seen = Arc::clone(&activity);
            let thread = lcore::spawn(eal, &format!("worker-{index}"), Some(core), move || {
                worker::run(worker, id, clock, sleep, &wake, &stop, &seen);
            })?;
            self.workers.push(RunningWorker { core, published, activity, thread: Some(thread) });
        }
        Ok(())
    }

    /// Returns the clock of the workers.
    pub fn clock(&self) -> Clock {
        Clock::Dpdk(self.clock)
    }
}

impl Drop for Switch {
    /// Stops the workers between two rounds. Packets that they have received are sent.
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Release);
        for worker in &mut self.workers {
            if worker.thread.take().is_some_and(|thread| thread.join().is_err()) {
                tracing::error!(core = worker.core, "a worker ended in a panic");
            }
        }
        if let Some(maintenance) = self.maintenance.take() {
            _ = maintenance.join();
        }
    }
}

/// Returns the device of a port as it is opened. On virtual interfaces `net_af_xdp` would ask the kernel for packets in each round. Workers
/// that sleep are told of packets, so this is switched off. On network cards it stays on, because the driver could block without it.
fn device_for(device: &PortSpec, sleeps: bool) -> PortSpec {
    let is_configured = device.argument("busy_budget").is_some();
    let is_card =
        device.interface().is_some_and(|name| Path::new("/sys/class/net").join(name).join("device").exists());
    if !sleeps || is_configured || is_card || device.vdev_driver() != Some("net_af_xdp") {
        return device.clone();
    }
    format!("{device},busy_budget=0").parse().unwrap_or_else(|_| device.clone())
}

fn how_to_sleep(io: &WorkerIo, idle: Idle) -> io::Result<Sleep> {
    let events = if idle == Idle::Poll { None } else { io.events()? };
    Ok(events.map_or(Sleep::Timed(idle), Sleep::UntilPacket))
}

/// Returns name and device of each port. The TAP interface to the host's kernel is the last port.
fn port_names(config: &Config) -> Result<Vec<(String, PortSpec)>, SpecError> {
    let ports = config.ports.iter().map(|port| (port.name.clone(), port.device.clone()));
    let host = config.host_interface.as_ref().filter(|_| config.address.is_some());
    let host = host.map(|name| (name.clone(), format!("net_tap0,iface={name},mac={}", config.mac)));
    ports.chain(host).map(|(name, device)| Ok((name, device.parse()?))).collect()
}

/// Returns the stations that are always at one port: the node itself, and the servers whose port is configured.
fn pins(config: &Config, functions: &[Arc<dyn Functions>]) -> Vec<(u16, MacAddr, PortId)> {
    let has_host_port = config.host_interface.is_some() && config.address.is_some();
    let node_port = if has_host_port { PortId(config.ports.len() as u16) } else { PortId::NONE };
    let mut vlans: Vec<u16> = functions.iter().flat_map(|functions| functions.vlans()).chain([0]).collect();
    vlans.sort_unstable();
    vlans.dedup();
    let servers = functions.iter().flat_map(|functions| functions.stations());
    let servers = servers.map(|station| (station.vlan, station.mac, PortId(station.port as u16)));
    vlans.into_iter().map(|vlan| (vlan, config.mac, node_port)).chain(servers).collect()
}
