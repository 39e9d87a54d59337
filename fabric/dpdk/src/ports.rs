//! All ports of a node, and their queues dealt out to the workers.

use crate::device::Device;
use crate::eal::Eal;
use crate::interface::Interface;
use crate::mempool::Mempool;
use crate::port::{Member, PortError, PortInfo, PortProblem, PortStatistics};
use crate::probe::{self, kernel_interface};
use crate::spec::PortSpec;
use crate::tap::{Tap, TapQueue};
use crate::worker_io::{Drops, Lane, Queue, WorkerIo};
use fabric_dataplane::io::PortId;
use std::os::fd::RawFd;
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

/// Buffers that a queue of `net_af_xdp` can have in its receive and transmit rings.
const RING_BUFFERS: u32 = 2 * 2048;
/// Sent buffers that a queue of `net_af_xdp` has not freed yet, on average.
const SENT_BUFFERS: u32 = 512;

/// Which ports to open, and how.
#[derive(Clone, Debug)]
pub struct PortsConfig {
    /// The devices, in the order of their [`PortId`]s.
    pub specs: Vec<PortSpec>,
    /// How many workers there are: each port gets as many queues, to receive and to transmit.
    pub workers: u16,
    /// Where received packets go. All ports share it, so that a packet can leave by any of them without a copy.
    pub pool: Mempool,
    /// The longest payload of a frame, in bytes; `None` leaves it to the device, whose frames should then be of up to 1500.
    pub mtu: Option<u16>,
}

impl PortsConfig {
    /// These devices for so many workers, with queues of 1024 packets.
    pub fn new(specs: Vec<PortSpec>, workers: u16, pool: Mempool) -> Self {
        Self { specs, workers, pool, mtu: None }
    }

    /// Returns how many buffers must be free to open a port of `net_af_xdp` again without starving the others.
    fn buffers_to_reopen(&self) -> u32 {
        let ports = self.specs.iter().filter(|spec| spec.is_xdp()).count() as u32;
        u32::from(self.workers) * (RING_BUFFERS + ports * SENT_BUFFERS)
    }
}

/// Opened ports, as whoever watches them sees them. They close when this, its clones and all [`WorkerIo`]s are dropped.
#[derive(Clone, Debug)]
pub struct Ports(Arc<Opened>);

#[derive(Debug)]
struct Opened {
    config: PortsConfig,
    ports: Vec<Port>,
    /// By worker: takes the queues of ports that were closed or opened again.
    workers: Vec<Sender<(PortId, Queue)>>,
}

#[derive(Debug)]
struct Port {
    /// What each worker dropped.
    drops: Vec<Arc<Drops>>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// `None` while the port is closed.
    driver: Option<Driver>,
    /// What the port counted before it was last closed.
    earlier: PortStatistics,
    /// The index of the interface on which the port could not be opened again, and the reason.
    failure: Option<(u32, PortProblem)>,
}

/// An open device. It closes when all clones and all its queues are dropped.
#[derive(Clone, Debug)]
enum Driver {
    Dpdk(Arc<Device>),
    Host(Arc<Tap>),
}

impl Driver {
    fn open(spec: &PortSpec, config: &PortsConfig) -> Result<Self, PortProblem> {
        if config.workers == 0 {
            return Err(PortProblem::NoWorkers);
        }
        if spec.is_host() {
            return Ok(Self::Host(Arc::new(Tap::open(spec, config)?)));
        }
        Ok(Self::Dpdk(Arc::new(Device::open(spec, config)?)))
    }

    /// Called once for each number, so that a queue has one worker.
    fn queue(&self, number: u16) -> Queue {
        match self {
            Self::Dpdk(device) => Queue::Dpdk(Arc::clone(device)),
            Self::Host(tap) => Queue::Host(TapQueue::new(Arc::clone(tap), number)),
        }
    }

    fn is_shared(&self) -> bool {
        match self {
            Self::Dpdk(device) => Arc::strong_count(device) > 1,
            Self::Host(tap) => Arc::strong_count(tap) > 1,
        }
    }

    fn statistics(&self) -> PortStatistics {
        match self {
            Self::Dpdk(device) => device.statistics(),
            Self::Host(tap) => tap.statistics(),
        }
    }
}

impl Ports {
    /// Opens the ports. Gives each worker its queues of all of them, in the order of workers. A port whose NIC or interface is missing
    /// stays closed, until it is [opened again](Self::reopen).
    ///
    /// # Errors
    /// [`PortError`] of the first port that cannot be opened for another reason; the others are closed again.
    pub fn open(_eal: Eal, config: &PortsConfig) -> Result<(Self, Vec<WorkerIo>), PortError> {
        let open = |spec: &PortSpec| match Driver::open(spec, config) {
            Ok(driver) => Ok(Some(driver)),
            Err(problem) if problem.is_absence() => Ok(None),
            Err(problem) => Err(PortError { device: spec.to_string(), problem }),
        };
        let drivers: Vec<Option<Driver>> = config.specs.iter().map(open).collect::<Result<_, _>>()?;
        let port = |driver: &Option<Driver>| Port {
            drops: (0..config.workers).map(|_| Arc::default()).collect(),
            state: Mutex::new(State { driver: driver.clone(), ..State::default() }),
        };
        let ports: Vec<Port> = drivers.iter().map(port).collect();
        let worker = |number: u16| {
            let lane = |((driver, port), spec): ((&Option<Driver>, &Port), &PortSpec)| Lane {
                queue: driver.as_ref().map_or(Queue::Closed, |driver| driver.queue(number)),
                is_kernel_interface: kernel_interface(spec).is_some(),
                drops: Arc::clone(&port.drops[usize::from(number)]),
                has_backlog: false,
            };
            let (sender, changes) = mpsc::channel();
            let lanes = drivers.iter().zip(&ports).zip(&config.specs).map(lane).collect();
            (sender, WorkerIo::new(lanes, changes, number, config.pool))
        };
        let (workers, ios) = (0..config.workers).map(worker).unzip();
        Ok((Self(Arc::new(Opened { config: config.clone(), ports, workers })), ios))
    }

    /// The ids of all ports.
    pub fn ids(&self) -> impl Iterator<Item = PortId> + use<> {
        // DPDK has far fewer ports than 65536.
        (0..self.0.ports.len() as u16).map(PortId)
    }

    /// What a port is and can do; `None` if there is no such port, or it is closed.
    pub fn info(&self, port: PortId) -> Option<PortInfo> {
        Some(match self.driver(port)? {
            Driver::Dpdk(device) => device.info().clone(),
            Driver::Host(tap) => tap.info.clone(),
        })
    }

    /// Returns whether there is such a port, and its link is up.
    pub fn is_up(&self, port: PortId) -> bool {
        self.driver(port).is_some_and(|driver| match driver {
            Driver::Dpdk(device) => device.is_up(),
            Driver::Host(tap) => tap.is_up(),
        })
    }

    /// Returns the NICs of a bond. Other ports have none.
    pub fn members(&self, port: PortId) -> Vec<Member> {
        if let Some(Driver::Dpdk(device)) = self.driver(port) { device.members() } else { Vec::new() }
    }

    /// Checks a port again, because the queues of its interface may have changed.
    ///
    /// # Errors
    /// As for [`probe::device`].
    pub fn probe(&self, port: PortId) -> Result<(), PortProblem> {
        probe::device(&self.0.config.specs[usize::from(port.0)], self.0.config.workers)
    }

    /// Returns whether a port of `net_af_xdp` gets its frames without their VLAN tags, because its interface has `rxvlan on`.
    pub fn strips_vlan_tags(&self, port: PortId) -> bool {
        let spec = &self.0.config.specs[usize::from(port.0)];
        let interface =
            spec.interface().filter(|_| spec.is_xdp()).and_then(|name| Interface::find(name).ok());
        interface.is_some_and(|interface| interface.strips_vlan_tags())
    }

    /// Returns whether Linux answers ARP on a port of `net_af_packet` for all addresses of the host, because `arp_ignore` is 0.
    pub fn answers_all_arp(&self, port: PortId) -> bool {
        let spec = &self.0.config.specs[usize::from(port.0)];
        if spec.vdev_driver() != Some("net_af_packet") {
            return false;
        }
        let interface = spec.interface().and_then(|name| Interface::find(name).ok());
        interface.is_some_and(|interface| interface.answers_all_arp())
    }

    /// Returns whether a port needs a reset, or its kernel interface was deleted or replaced. The port then has to be
    /// [closed](Self::close): a second call may not say so again.
    pub fn is_lost(&self, port: PortId) -> bool {
        self.driver(port).is_some_and(|driver| match driver {
            Driver::Dpdk(device) => device.is_lost(),
            Driver::Host(tap) => tap.is_lost(),
        })
    }

    /// Closes one port, while the others go on. Blocks until each worker has [given up its queue](WorkerIo::follow_ports) or has ended.
    pub fn close(&self, port: PortId) {
        let Some(driver) = self.driver(port) else { return };
        self.0.workers.iter().for_each(|worker| _ = worker.send((port, Queue::Closed)));
        if let Some(mut state) = self.state(port) {
            (state.driver, state.earlier) = (None, state.earlier + driver.statistics());
        }
        while driver.is_shared() {
            thread::sleep(Duration::from_millis(1));
        }
    }

    /// Opens a port that was [closed](Self::close), and hands its queues to the workers.
    ///
    /// # Errors
    /// If the port's interface is missing or down, or the driver fails. A driver that fails may lose buffers, so it gets one attempt
    /// each time the interface comes up. So does a port of `net_af_xdp` that is closed while its interface exists. Such ports open only
    /// while enough buffers are free.
    pub fn reopen(&self, port: PortId) -> Result<(), PortProblem> {
        let (config, mut state) = (&self.0.config, self.state(port).ok_or(PortProblem::NoCard)?);
        let (spec, failure) = (&config.specs[usize::from(port.0)], state.failure.take());
        if spec.is_xdp() && config.pool.available() < config.buffers_to_reopen() {
            state.failure = failure;
            return Err(PortProblem::NoBuffers);
        }
        let interface = kernel_interface(spec).map(find_if_up).transpose()?;
        self.probe(port)?;
        let driver = match (interface, failure) {
            (None, _) => Driver::open(spec, config)?,
            (Some(interface), Some((index, problem))) if index == interface.index => {
                state.failure = Some((index, problem.clone()));
                return Err(problem);
            }
            (Some(Interface { name, index }), _) => Driver::open(spec, config)
                .map_err(|problem| PortProblem::NotReopened { interface: name, problem: Box::new(problem) })
                .inspect_err(|problem| state.failure = Some((index, problem.clone())))?,
        };
        (0..).zip(&self.0.workers).for_each(|(number, worker)| _ = worker.send((port, driver.queue(number))));
        state.driver = Some(driver);
        Ok(())
    }

    /// The open files that tell of packets at a port, by worker. Empty if it has none, or several for a worker.
    pub(crate) fn sockets(&self, port: PortId) -> Vec<RawFd> {
        let Some(Driver::Dpdk(device)) = self.driver(port) else { return Vec::new() };
        let sockets = (0..device.info().queues).map(|queue| match device.files(queue) {
            [socket] => Some(*socket),
            _ => None,
        });
        sockets.collect::<Option<_>>().unwrap_or_default()
    }

    /// What a port and its workers counted; `None` if there is no such port.
    pub fn statistics(&self, port: PortId) -> Option<PortStatistics> {
        let state = self.state(port)?;
        let mut statistics =
            state.earlier + state.driver.as_ref().map(Driver::statistics).unwrap_or_default();
        for drops in &self.0.ports[usize::from(port.0)].drops {
            statistics.rx_too_long += drops.too_long.read();
            statistics.tx_refused += drops.refused.read();
            statistics.tx_foreign += drops.foreign.read();
        }
        Some(statistics)
    }

    fn state(&self, port: PortId) -> Option<MutexGuard<'_, State>> {
        Some(self.0.ports.get(usize::from(port.0))?.state.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn driver(&self, port: PortId) -> Option<Driver> {
        self.state(port)?.driver.clone()
    }
}

fn find_if_up(name: &str) -> Result<Interface, PortProblem> {
    let interface = Interface::find(name).map_err(|_| PortProblem::InterfaceGone(name.to_owned()))?;
    if interface.is_up() { Ok(interface) } else { Err(PortProblem::InterfaceDown(interface.name)) }
}
