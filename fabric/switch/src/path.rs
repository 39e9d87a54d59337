//! The running packet path: DPDK ports, and one worker for each core.
//!
//! ```text
//! start: veth ─► DPDK ─► packet buffers ─► ports ─► pinned stations ─► eBPF programs ─► workers ─► maintenance thread ─► supervisor
//! ```
//!
//! At an upgrade, the old process serves until the new one is about to start its workers. The two never serve at the same time, because
//! neither would learn of the other's writes.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use fabric_dataplane::announce::Announcer;
use fabric_dataplane::counters::{CounterSet, Published};
use fabric_dataplane::function::WorkerId;
use fabric_dataplane::io::PortId;
use fabric_dataplane::stations::{NoRoomToPin, Stations, StationsConfig};
use fabric_dataplane::visit::{Chain, Function};
use fabric_dataplane::worker::{Idle, Mailboxes, Worker};
use fabric_dpdk::beside::{DiversionState, WORKER_END_PREFIX};
use fabric_dpdk::spec::SpecError;
use fabric_dpdk::{
    Doorbell, Eal, EalError, KernelError, KernelProgram, LcoreError, LcoreThread, Mempool, PoolConfig,
    PoolError, PortError, PortSpec, Ports, PortsConfig, TrafficCounters, WorkerIo, lcore, probe,
};
use nix::net::if_::if_nametoindex;
use node_part::BoxError;
use node_part::kind::Wiring;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::beside::inspection::Inspector;
use crate::beside::{Diversion, Handback, VethError};
use crate::egress::{self, Egress};
use crate::external::kernel::RuleMap;
use crate::host::Host;
use crate::kind::Offer;
use crate::pins::Pins;
use crate::programs::IpError;
use crate::supervisor::Supervisor;
use crate::worker::{self, Activity, Sleep, Wake};
use crate::{Clock, Config, Functions, Packet, external, kernel, socket};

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
    #[error(transparent)]
    Pin(#[from] NoRoomToPin),
    #[error(transparent)]
    Host(#[from] IpError),
    #[error("`interface` and `bridge` need a TC program: {0}")]
    Diversion(#[source] KernelError),
    #[error(transparent)]
    TakeOver(BoxError),
    #[error(transparent)]
    Veth(#[from] VethError),
    #[error("`kernel_path`: {0}")]
    Kernel(#[from] KernelError),
    #[error(
        "`kernel_path = \"require\"`: port {0} cannot run an XDP program; use a device of `net_af_xdp` \
         without `xdp_prog` or `start_queue`"
    )]
    NotInKernel(String),
}

/// The packet path. Dropping it stops the workers.
pub struct Switch {
    pub(crate) clock: fabric_dpdk::Clock,
    pub(crate) ports: Ports,
    /// What the kernel handles itself.
    pub(crate) traffic: Option<TrafficCounters>,
    /// The frames that the TC program of the host interface has sent.
    pub(crate) egress_traffic: Option<TrafficCounters>,
    /// The state of the TC programs, if the node is beside the kernel.
    pub(crate) diversion: Option<DiversionState>,
    /// The frames that were lost before the worker's port, if the node is beside the kernel.
    pub(crate) veth_drops: Option<Arc<AtomicU64>>,
    /// Name and device of each port, by id.
    pub(crate) names: Vec<(String, PortSpec)>,
    /// The weaknesses of the NICs and the kernel, for the status.
    pub(crate) notes: Vec<String>,
    pub(crate) stations: Arc<Stations>,
    /// Set to have the first worker announce the node's addresses.
    pub(crate) is_announcement_due: Arc<AtomicBool>,
    /// Empty once the workers have stopped.
    pub(crate) workers: Mutex<Vec<RunningWorker>>,
    /// Notified when the workers have stopped for an upgrade.
    pub(crate) handed_over: Notify,
    pub(crate) functions: Vec<Arc<dyn Functions>>,
    chain: Option<Arc<Chain<Packet>>>,
    kernel_rules: Vec<RuleMap>,
    pool: Mempool,
    /// Wakes the first worker, if it sleeps until a packet comes.
    doorbell: Option<Doorbell>,
    stop: Arc<AtomicBool>,
    maintenance: Option<JoinHandle<()>>,
    /// Inspects the host of a node beside the kernel, while the workers run.
    pub(crate) inspector: Option<Inspector>,
    /// Dropped after the workers have stopped: it owns the XDP program, without which they get no packets.
    pub(crate) supervisor: Mutex<Option<Supervisor>>,
}

pub(crate) struct RunningWorker {
    pub(crate) core: usize,
    pub(crate) published: Arc<Published>,
    pub(crate) activity: Arc<Activity>,
    thread: LcoreThread<()>,
}

impl Switch {
    /// Starts the packet path with the functions of other parts, in their order. Packets flow when this returns.
    ///
    /// # Errors
    /// [`StartError`]. What was started by then is stopped.
    pub fn start(
        mut config: Config,
        functions: Vec<Arc<dyn Functions>>,
        wiring: &mut Wiring,
    ) -> Result<Self, StartError> {
        let predecessor = wiring.shared.slot::<Offer>().predecessor.take();
        let clock = fabric_dpdk::Clock::start();
        let diversion = Diversion::open(&config, &functions, clock, predecessor.as_deref())?;
        if let Some(diversion) = &diversion {
            config.ports[0].device = diversion.lock().device();
        }
        let names = port_names(&config)?;
        let sleeps = matches!(config.idle, Idle::Backoff { .. });
        let specs: Vec<PortSpec> = names.iter().map(|(_, device)| device_for(device, sleeps)).collect();
        let held_packets = functions.iter().map(|functions| functions.held_packets()).sum();
        let (options, buffers) = config.memory(held_packets)?;
        let eal = Eal::init(&options)?;
        let pool = create_pool(eal, &buffers, &specs)?;
        let mut opening = PortsConfig::new(specs, config.cores.len() as u16, pool);
        opening.mtu = Some(config.port_mtu());
        let (ports, ios) = Ports::open(eal, &opening)?;
        let mut notes = nic_notes(&ports, &names, &config.cores);
        let table = stations_config(&config);
        let egress = Egress::start(&config, &names, &functions, table, clock).unwrap_or_else(|error| {
            notes.push(egress::report_refusal(&error));
            None
        });
        let stations = match &egress {
            Some(egress) => Arc::clone(&egress.program.stations),
            None => Arc::new(Stations::new(table)),
        };
        let mut pins = Pins::new(&config, &functions);
        pins.apply(&stations)?;
        let program = functions.iter().find_map(|functions| functions.kernel_program());
        let traffic = program.as_ref().map(KernelProgram::traffic).transpose()?;
        let mut kernel = None;
        match (program, &diversion) {
            (Some(program), Some(diversion)) => kernel::chain(program, &mut diversion.lock(), &config)?,
            (Some(program), None) => {
                kernel = kernel::attach(program, &ports, &names, &pins.current, &config)?
            }
            (None, _) => {}
        }
        let host =
            Host::new(&config, functions.iter().flat_map(|functions| functions.host_addresses()).collect());
        host.iter().try_for_each(Host::configure)?;
        let chain = chain(&config);
        let mut switch = Self {
            notes,
            clock,
            ports,
            traffic,
            egress_traffic: egress.as_ref().map(|egress| egress.program.traffic),
            diversion: diversion.as_ref().map(|diversion| diversion.lock().state()),
            veth_drops: diversion.as_ref().map(|diversion| diversion.lock().veth_drops()),
            names,
            stations,
            is_announcement_due: Arc::default(),
            workers: Mutex::default(),
            handed_over: Notify::new(),
            functions: functions.clone(),
            chain,
            kernel_rules: kernel.iter().map(|kernel| kernel.rules.clone()).collect(),
            pool,
            doorbell: None,
            stop: Arc::default(),
            maintenance: None,
            inspector: None,
            supervisor: Mutex::default(),
        };
        switch.kernel_rules.extend(egress.iter().map(|egress| egress.rules.clone()));
        if let Some(mut diversion) = diversion.as_ref().map(|diversion| diversion.lock()) {
            // The workers' first probes must reach the servers. The supervisor reports the troubles.
            diversion.maintain();
            diversion.set_port_up(true);
        }
        wiring.take_over().map_err(StartError::TakeOver)?;
        if predecessor.is_some() {
            functions.iter().for_each(|functions| functions.take_over(clock.now()));
        }
        switch.serve(eal, ios, &config)?;
        *switch.supervisor.get_mut() =
            Some(Supervisor::start(&switch, pins, kernel, egress, host, diversion));
        Ok(switch)
    }

    /// Lets packets flow: starts the diversion, the workers, the maintenance thread and the inspector.
    fn serve(&mut self, eal: Eal, ios: Vec<WorkerIo>, config: &Config) -> Result<(), StartError> {
        let functions = self.functions.clone();
        let clock = self.clock;
        functions.iter().for_each(|functions| functions.maintain(clock.now()));
        if let Some(diversion) = self.diversion {
            diversion.start();
        }
        self.start_workers(eal, ios, config, &functions)?;
        let stop = Arc::clone(&self.stop);
        self.maintenance = Some(thread::spawn(move || {
            while !stop.load(Ordering::Acquire) {
                functions.iter().for_each(|functions| functions.maintain(clock.now()));
                thread::sleep(MAINTENANCE);
            }
        }));
        let vips = self.functions.iter().flat_map(|functions| functions.virtual_addresses());
        self.inspector =
            config.beside.clone().map(|beside| Inspector::start(beside, vips.map(|(_, vip)| vip).collect()));
        Ok(())
    }

    /// Stops the workers between two rounds. Packets that they have received are sent.
    pub(crate) fn stop_workers(&self) {
        if let Some(diversion) = self.diversion {
            diversion.stop();
        }
        self.inspector.iter().for_each(Inspector::stop);
        self.stop.store(true, Ordering::Release);
        for worker in self.workers.lock().drain(..) {
            if worker.thread.join().is_err() {
                tracing::error!(core = worker.core, "a worker panicked");
            }
        }
    }

    /// Frees the programs, the `veth` and the port of stopped workers. After an upgrade this process may live for an hour, and the next
    /// upgrade needs their names.
    pub(crate) fn release(&self) {
        let supervisor = self.supervisor.lock().take();
        drop(supervisor);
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
        if let Some(Sleep::UntilPacket(events)) = sleeps.first() {
            self.doorbell = Some(events.doorbell());
        }
        let doorbell = |sleep: &Sleep| match sleep {
            Sleep::UntilPacket(events) if ios.len() > 1 => Some(events.doorbell()),
            _ => None,
        };
        let doorbells: Arc<[Doorbell]> = sleeps.iter().filter_map(doorbell).collect();
        for (index, ((io, core), sleep)) in
            ios.into_iter().zip(config.cores.iter().copied()).zip(sleeps).enumerate()
        {
            let id = WorkerId(index as u16);
            let mut own: Vec<_> = functions.iter().flat_map(|functions| functions.of_worker(id)).collect();
            if index == 0 {
                own.push(Box::new(announcer(config, functions, Arc::clone(&self.is_announcement_due))));
            }
            if let Some(diversion) = self.diversion {
                own.push(Box::new(Handback(diversion)));
            }
            let mut worker = Worker::new(id, io, Arc::clone(&self.stations), mailboxes.clone(), own);
            worker.forward_bpdus(config.forward_bpdus);
            if let Some(chain) = &self.chain {
                worker.visit(Arc::clone(chain));
            }
            let published = worker.published();
            let activity = Arc::new(Activity::new());
            let wake = Wake { own: id, mailboxes: mailboxes.clone(), doorbells: Arc::clone(&doorbells) };
            let (clock, stop) = (self.clock, Arc::clone(&self.stop));
            let seen = Arc::clone(&activity);
            let diversion = self.diversion;
            let thread = lcore::spawn(eal, &format!("worker-{index}"), Some(core), move || {
                worker::run(worker, diversion, clock, sleep, &wake, &stop, &seen);
            })?;
            self.workers.get_mut().push(RunningWorker { core, published, activity, thread });
        }
        Ok(())
    }

    /// Returns the counters of all functions, including the external ones.
    pub(crate) fn counters(&self) -> impl Iterator<Item = CounterSet> {
        let external =
            self.chain.iter().flat_map(|chain| &chain.functions).map(|function| function.counters.clone());
        self.functions.iter().flat_map(|functions| functions.counters()).chain(external)
    }

    /// Returns the handle by which external functions exchange packets and rules with the workers; `None` without such functions.
    pub fn external(&self) -> Option<external::Workers> {
        let (pool, doorbell) = (self.pool, self.doorbell.clone());
        Some(external::Workers {
            chain: self.chain.clone()?,
            kernel_rules: self.kernel_rules.clone(),
            allocate: Box::new(move || pool.allocate()),
            wake: Box::new(move || doorbell.iter().for_each(Doorbell::ring)),
        })
    }

    /// Returns the clock of the workers.
    pub fn clock(&self) -> Clock {
        Clock::Dpdk(self.clock)
    }
}

impl Drop for Switch {
    fn drop(&mut self) {
        self.stop_workers();
        if let Some(maintenance) = self.maintenance.take() {
            _ = maintenance.join();
        }
    }
}

/// Returns the device of a port as it is opened. On virtual interfaces `net_af_xdp` would ask the kernel for packets in each round. Workers
/// that sleep are told of packets, so this is switched off. On network cards it stays on, because the driver could block without it.
fn device_for(device: &PortSpec, sleeps: bool) -> PortSpec {
    let is_configured = device.argument("busy_budget").is_some();
    if !sleeps || is_configured || !device.is_xdp() || !device.interface().is_some_and(is_virtual) {
        return device.clone();
    }
    format!("{device},busy_budget=0").parse().unwrap_or_else(|_| device.clone())
}

/// Returns whether an interface is known to be virtual. A missing one may turn out to be a NIC, unless the node creates it itself.
fn is_virtual(interface: &str) -> bool {
    let is_card = Path::new("/sys/class/net").join(interface).join("device").exists();
    interface.starts_with(WORKER_END_PREFIX) || (if_nametoindex(interface).is_ok() && !is_card)
}

/// Returns the function that announces the virtual addresses, and the node's own address on each of its VLANs. Beside the kernel, the
/// node's address belongs to the host, which may not even have it. A VIP that the node does not manage may be at another host.
fn announcer(config: &Config, functions: &[Arc<dyn Functions>], is_due: Arc<AtomicBool>) -> Announcer {
    let mut addresses: BTreeSet<_> =
        functions.iter().flat_map(|functions| functions.virtual_addresses()).collect();
    if config.beside.as_ref().is_some_and(|beside| !beside.manages_vips) {
        addresses.clear();
    }
    if let Some(own) = config.address
        && config.beside.is_none()
    {
        let vlans: Vec<u16> =
            addresses.iter().map(|(vlan, _)| *vlan).chain([config.vlan.unwrap_or(0)]).collect();
        addresses.extend(vlans.into_iter().map(|vlan| (vlan, own.addr())));
    }
    Announcer::new(config.mac, addresses, config.host_port(), is_due)
}

/// Returns the settings of the MAC table, with a random seed.
fn stations_config(config: &Config) -> StationsConfig {
    StationsConfig {
        aging: config.station_age,
        seed: RandomState::new().hash_one(0),
        ..StationsConfig::default()
    }
}

fn how_to_sleep(io: &WorkerIo, idle: Idle) -> io::Result<Sleep> {
    let events = if idle == Idle::Poll { None } else { io.events()? };
    Ok(events.map_or(Sleep::Timed(idle), Sleep::UntilPacket))
}

/// Returns name and device of each port: the configured ones, the TAP interface to the host's kernel, and those of external functions.
fn port_names(config: &Config) -> Result<Vec<(String, PortSpec)>, SpecError> {
    let ports = config.ports.iter().map(|port| (port.name.clone(), port.device.clone()));
    let host = config.host_interface.as_ref().filter(|_| config.address.is_some());
    let vlan = config.vlan.map(|vlan| format!(",vlan={vlan}")).unwrap_or_default();
    let host = host.map(|name| (name.clone(), format!("net_host0,iface={name},mac={}{vlan}", config.mac)));
    let functions = config.functions.iter().enumerate().filter_map(|(index, function)| {
        let device = socket::device("function", index, function.socket.as_ref()?, config.cores.len());
        Some((format!("function/{}", function.name), device))
    });
    ports.chain(host).chain(functions).map(|(name, device)| Ok((name, device.parse()?))).collect()
}

/// Returns the external functions, with the ports that [`port_names`] gives them.
fn chain(config: &Config) -> Option<Arc<Chain<Packet>>> {
    let mut ports = (config.ports.len() as u16 + u16::from(config.host_interface.is_some())..).map(PortId);
    let functions = config.functions.iter().map(|function| {
        let port = function.socket.as_ref().and_then(|_| ports.next());
        (Function::new(&function.name, port, config.cores.len()), function.policy.clone())
    });
    let (address, issuer) = (config.address.map(|address| address.addr()), RandomState::new().hash_one(0));
    (!config.functions.is_empty()).then(|| {
        Arc::new(
            Chain::new(functions.collect(), config.mac, address, issuer).on_vlan(config.vlan.unwrap_or(0)),
        )
    })
}

/// Makes the pool on the NUMA node of the first NIC, if that node has the memory.
fn create_pool(eal: Eal, buffers: &PoolConfig, specs: &[PortSpec]) -> Result<Mempool, PoolError> {
    if let Some(node) = specs.iter().find_map(probe::numa_node) {
        match Mempool::create_on(eal, buffers, Some(node)) {
            Ok(pool) => return Ok(pool),
            Err(error) => {
                tracing::warn!(%error, node, "the packet buffers are not on the NIC's NUMA node; reserve huge pages there")
            }
        }
    }
    Mempool::create(eal, buffers)
}

/// Logs and returns the weaknesses of the NICs, each with its remedy.
fn nic_notes(ports: &Ports, names: &[(String, PortSpec)], cores: &[usize]) -> Vec<String> {
    let mut notes = Vec::new();
    for (id, (name, device)) in ports.ids().zip(names) {
        if !device.nics().is_empty() && ports.info(id).is_some_and(|info| !info.promiscuous) {
            notes.push(format!("port `{name}` has no promiscuous mode, and may get only frames to its own MAC address; for a virtual function run `ip link set PF vf N trust on spoofchk off`, or use another NIC"));
        }
        let Some(node) = probe::numa_node(device) else { continue };
        if let Some(core) = cores
            .iter()
            .find(|core| !Path::new(&format!("/sys/devices/system/node/node{node}/cpu{core}")).exists())
        {
            notes.push(format!(
                "port `{name}` is on NUMA node {node}, and core {core} is not; choose `cores` of that node"
            ));
        }
    }
    notes.iter().for_each(|note| tracing::warn!("{note}"));
    notes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_virtual_interface_loses_busy_polling() {
        for (interface, budget) in [("lo", Some("0")), ("ssw-br0", Some("0")), ("missing0", None)] {
            let device = format!("net_af_xdp0,iface={interface}").parse().unwrap();
            assert_eq!(device_for(&device, true).argument("busy_budget"), budget, "{interface}");
        }
    }
}
