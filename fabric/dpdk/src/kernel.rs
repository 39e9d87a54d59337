//! A program that the kernel runs for each packet of a port, before a worker gets it.
//!
//! `net_af_xdp` attaches a program that hands every packet to the worker's socket. [`KernelProgram::attach`] puts another one in its place, which
//! handles some packets itself. All ports run one program with one set of maps. The kernel detaches it when the process ends, also after a crash.
//!
//! A node beside the kernel loads the object's TC program instead, and [calls it](crate::beside::DiversionPrograms::set_fast_path) from its own.
//!
//! The object has these maps; it may have others:
//!
//! | map | key | value |
//! |---|---|---|
//! | `sockets` | number | the socket of a port and worker |
//! | `ports` | interface | number of the port, its first socket, number of its sockets, whether it takes redirected frames |
//! | `pinned` | station: MAC address and VLAN | the only interface that it may be heard on |
//! | `stations` | station | where the program has heard of it |
//! | `rules` | number | a rule of an external function, whose packets the program leaves to the workers |
//! | `slow_path` | 0 | the program to which the TC program gives what it does not handle |
//! | `traffic` | processor and port | packets and bytes that the program has handled |
//!
//! The node reads and writes some arrays as memory, without system calls.

use std::num::NonZeroUsize;
use std::os::fd::AsFd as _;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{io, slice};

use aya::maps::{HashMap, Map, MapError, ProgramArray, XskMap};
use aya::programs::xdp::XdpLinkId;
use aya::programs::{Program, ProgramError, ProgramFd, SchedClassifier, Xdp, XdpMode};
use aya::{Ebpf, EbpfError, EbpfLoader};
use fabric_dataplane::io::PortId;
use fabric_dataplane::packet::MacAddr;
use fabric_tc::AttachError;
use nix::sys::mman::{MapFlags, ProtFlags, mmap};

use crate::interface::{Features, Interface};
use crate::ports::Ports;
use crate::spec::PortSpec;

/// The kernel does not run the program.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum KernelError {
    #[error("the kernel does not load it: {0}")]
    Load(#[from] EbpfError),
    #[error("the kernel does not accept it: {0}")]
    Program(ProgramError),
    #[error("the kernel does not accept it: {reason}; it says: {log}")]
    Refused { reason: io::Error, log: String },
    #[error(transparent)]
    Hook(#[from] AttachError),
    #[error("one of its maps cannot be written: {0}")]
    Map(#[from] MapError),
    #[error("its memory cannot be used: {0}")]
    Memory(#[from] io::Error),
    #[error("it has no map or program called `{0}`")]
    Missing(&'static str),
    #[error("interface {interface} keeps its program: {reason}")]
    Attached { interface: String, reason: String },
    #[error(
        "interface {interface} gets no packets, because the program cannot be attached: {reason}; set \
         `kernel_path = \"never\"`, and restart the node"
    )]
    NoProgram { interface: String, reason: String },
}

impl From<ProgramError> for KernelError {
    fn from(error: ProgramError) -> Self {
        match error {
            // The verifier's log can have megabytes. Its last lines have the reason.
            ProgramError::LoadError { io_error, verifier_log } => {
                let log = verifier_log.to_string();
                let last: Vec<&str> = log.lines().rev().take(8).collect();
                Self::Refused {
                    reason: io_error,
                    log: last.into_iter().rev().collect::<Vec<_>>().join(" / "),
                }
            }
            other => Self::Program(other),
        }
    }
}

/// Ports that a program can count for.
const MAX_PORTS: usize = 64;

/// What a program has handled at a port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names say it")]
pub struct Traffic {
    pub rx_packets: u64,
    pub rx_bytes: u64,
    pub tx_packets: u64,
    pub tx_bytes: u64,
}

/// The counters of a program.
#[derive(Clone, Copy, Debug)]
pub struct TrafficCounters(pub(crate) &'static [AtomicU64]);

impl TrafficCounters {
    /// Returns what the program has handled at a port since it was loaded.
    pub fn of(&self, port: PortId) -> Traffic {
        let of_port = self.0.as_chunks::<4>().0.iter().skip(port.0.into()).step_by(MAX_PORTS);
        let sum = |index: usize| of_port.clone().map(|words| words[index].load(Ordering::Relaxed)).sum();
        let [rx_packets, rx_bytes, tx_packets, tx_bytes] = [0, 1, 2, 3].map(sum);
        Traffic { rx_packets, rx_bytes, tx_packets, tx_bytes }
    }
}

/// The place in the kernel for which a program is loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hook {
    /// The XDP hook of ports of `net_af_xdp`.
    Xdp,
    /// The TC hook of an interface of the host.
    Tc,
}

/// A program that is loaded. It runs until this is dropped.
pub struct KernelProgram {
    ebpf: Ebpf,
    ports: Vec<RunsOn>,
    features: Option<Features>,
}

/// A port that the program runs on.
struct RunsOn {
    id: PortId,
    interface: Interface,
    first_socket: u32,
    sockets: u32,
    takes_frames: bool,
    link: Option<XdpLinkId>,
}

impl KernelProgram {
    /// Loads an object's program for `hook`, with so many entries in the maps of these names.
    ///
    /// # Errors
    /// If the process may not load programs, or the kernel is too old.
    pub fn load(object: &[u8], sizes: &[(&str, usize)], hook: Hook) -> Result<Self, KernelError> {
        let mut ebpf = load_object(object, sizes)?;
        match hook {
            Hook::Xdp => program::<Xdp>(&mut ebpf)?.load()?,
            Hook::Tc => program::<SchedClassifier>(&mut ebpf)?.load()?,
        }
        Ok(Self { ebpf, ports: Vec::new(), features: Features::ask() })
    }

    /// Has the TC program give the packets that it does not handle to `slow_path`. Returns the TC program.
    pub(crate) fn chain(&mut self, slow_path: &ProgramFd) -> Result<ProgramFd, KernelError> {
        set_tail_call(&mut self.ebpf, "slow_path", slow_path)?;
        Ok(program::<SchedClassifier>(&mut self.ebpf)?.fd()?.try_clone()?)
    }

    /// Returns an array of the program as memory. It stays for the life of the process.
    ///
    /// # Errors
    /// If there is no such array, or it is not made to be memory.
    pub fn memory(&self, map: &'static str) -> Result<&'static [AtomicU64], KernelError> {
        map_memory(&self.ebpf, map)
    }

    /// Writes an entry of a hash map.
    fn insert<const K: usize, const V: usize>(
        &mut self,
        map: &'static str,
        key: [u8; K],
        value: [u8; V],
    ) -> Result<(), KernelError> {
        let map = self.ebpf.map_mut(map).ok_or(KernelError::Missing(map))?;
        Ok(HashMap::<_, [u8; K], [u8; V]>::try_from(map)?.insert(&key, &value, 0)?)
    }

    /// Returns the counters of packets that the program handles.
    ///
    /// # Errors
    /// If the program has none.
    pub fn traffic(&self) -> Result<TrafficCounters, KernelError> {
        self.memory("traffic").map(TrafficCounters)
    }

    /// Runs the program on a port, in place of the one that hands all packets to the workers. Returns whether the port can run it: it must be one
    /// of `net_af_xdp`, without a program of its own.
    ///
    /// # Errors
    /// If the kernel refuses. Workers still get the port's packets then, except after [`KernelError::NoProgram`].
    pub fn attach(&mut self, ports: &Ports, port: PortId, device: &PortSpec) -> Result<bool, KernelError> {
        let sockets = ports.sockets(port);
        let interface = device.interface().filter(|_| device.vdev_driver() == Some("net_af_xdp"));
        // The program takes the number of a queue for that of its worker.
        let is_plain = ["xdp_prog", "start_queue"].iter().all(|argument| device.argument(argument).is_none());
        let Some(name) =
            interface.filter(|_| is_plain && !sockets.is_empty() && usize::from(port.0) < MAX_PORTS)
        else {
            return Ok(false);
        };
        let failed = |error: io::Error| KernelError::Attached {
            interface: name.to_owned(),
            reason: error.to_string(),
        };
        let interface = Interface::find(name).map_err(failed)?;
        // All ports have as many sockets, so a port that is attached again gets the entries of one that was detached.
        let is_free = |first: &u32| self.ports.iter().all(|port| port.first_socket != *first);
        let (index, first_socket) =
            (interface.index, (0..).step_by(sockets.len()).find(is_free).unwrap_or(0));
        let map = self.ebpf.map_mut("sockets").ok_or(KernelError::Missing("sockets"))?;
        let mut map = XskMap::try_from(map)?;
        for (number, socket) in (first_socket..).zip(&sockets) {
            map.set(number, *socket, 0)?;
        }
        let (takes_frames, sockets) =
            (interface.takes_redirected_frames(self.features.as_mut()), sockets.len() as u32);
        self.ports.push(RunsOn {
            id: port,
            interface: interface.clone(),
            first_socket,
            sockets,
            takes_frames,
            link: None,
        });
        self.describe(self.ports.len() - 1)?;
        // The kernel refuses to put a program that ends with its process in the place of another one.
        interface.remove_xdp_program().map_err(failed)?;
        let link = program::<Xdp>(&mut self.ebpf)?.attach(index, XdpMode::default());
        let link = link.map_err(|error| KernelError::NoProgram {
            interface: name.to_owned(),
            reason: error.to_string(),
        })?;
        if let Some(port) = self.ports.last_mut() {
            port.link = Some(link);
        }
        Ok(true)
    }

    /// Takes the program from a port, if it runs there, and has it forget the stations behind the port.
    ///
    /// # Errors
    /// If the program cannot be told.
    pub fn detach(&mut self, port: PortId) -> Result<(), KernelError> {
        let Some(index) = self.ports.iter().position(|known| known.id == port) else { return Ok(()) };
        let RunsOn { interface, link, .. } = self.ports.remove(index);
        if let Some(link) = link {
            program::<Xdp>(&mut self.ebpf)?.detach(link)?;
        }
        let map = self.ebpf.map_mut("ports").ok_or(KernelError::Missing("ports"))?;
        HashMap::<_, [u8; 4], [u8; 16]>::try_from(map)?.remove(&interface.index.to_ne_bytes())?;
        self.forget_stations()
    }

    /// Tells the program that a station is behind one port only. The node itself is behind none.
    ///
    /// # Errors
    /// If there are too many such stations.
    pub fn pin(&mut self, vlan: u16, mac: MacAddr, device: Option<&PortSpec>) -> Result<(), KernelError> {
        let name = device.and_then(PortSpec::interface);
        let port = self.ports.iter().find(|port| Some(port.interface.name.as_str()) == name);
        let interface = port.map_or(u32::MAX, |port| port.interface.index);
        self.insert("pinned", station_key(vlan, mac), interface.to_ne_bytes())
    }

    /// Lets a pinned station be heard on any port again.
    ///
    /// # Errors
    /// If it is not pinned.
    pub fn unpin(&mut self, vlan: u16, mac: MacAddr) -> Result<(), KernelError> {
        let map = self.ebpf.map_mut("pinned").ok_or(KernelError::Missing("pinned"))?;
        Ok(HashMap::<_, [u8; 8], [u8; 4]>::try_from(map)?.remove(&station_key(vlan, mac))?)
    }

    /// Returns the interfaces that the program runs on, and whether each takes frames that the kernel redirects. The other end of a virtual
    /// interface may change that at any time, so this asks again.
    ///
    /// # Errors
    /// If the program cannot be told.
    pub fn interfaces(&mut self) -> Result<Vec<(&str, bool)>, KernelError> {
        for index in 0..self.ports.len() {
            let port = &mut self.ports[index];
            let takes_frames = port.interface.takes_redirected_frames(self.features.as_mut());
            if takes_frames != port.takes_frames {
                port.takes_frames = takes_frames;
                self.describe(index)?;
                // Otherwise the program would send frames to stations behind the port for another second.
                self.forget_stations()?;
            }
        }
        Ok(self.ports.iter().map(|port| (port.interface.name.as_str(), port.takes_frames)).collect())
    }

    /// Has the program learn anew where stations are.
    fn forget_stations(&mut self) -> Result<(), KernelError> {
        let map = self.ebpf.map_mut("stations").ok_or(KernelError::Missing("stations"))?;
        let mut stations = HashMap::<_, [u8; 8], [u8; 24]>::try_from(map)?;
        let known: Vec<[u8; 8]> = stations.keys().flatten().collect();
        // The program itself may have removed one since.
        known.iter().for_each(|station| _ = stations.remove(station));
        Ok(())
    }

    /// Tells the program of a port.
    fn describe(&mut self, index: usize) -> Result<(), KernelError> {
        let port = &self.ports[index];
        let described = [port.id.0.into(), port.first_socket, port.sockets, port.takes_frames.into()];
        let described: Vec<u8> = described.into_iter().flat_map(u32::to_ne_bytes).collect();
        let described: [u8; 16] = described.try_into().unwrap_or_default();
        self.insert("ports", port.interface.index.to_ne_bytes(), described)
    }
}

/// Reads a compiled program and creates its maps, with so many entries in the maps of these names.
pub(crate) fn load_object(object: &[u8], sizes: &[(&str, usize)]) -> Result<Ebpf, KernelError> {
    // The loader wants the object at an address that is a multiple of eight, where a vector begins.
    let object = object.to_vec();
    let mut loader = EbpfLoader::new();
    for (map, entries) in sizes {
        loader.map_max_entries(map, u32::try_from(*entries).unwrap_or(u32::MAX));
    }
    loader.map_max_entries("traffic", (processors() * MAX_PORTS) as u32);
    Ok(loader.load(&object)?)
}

/// Maps an array of a program into memory, for the life of the process.
pub(crate) fn map_memory(ebpf: &Ebpf, map: &'static str) -> Result<&'static [AtomicU64], KernelError> {
    let Some(Map::Array(array)) = ebpf.map(map) else { return Err(KernelError::Missing(map)) };
    let described = array.info()?;
    let words = described.max_entries() as usize * described.value_size().div_ceil(8) as usize;
    let length = NonZeroUsize::new(words * size_of::<AtomicU64>()).ok_or(KernelError::Missing(map))?;
    let access = ProtFlags::PROT_READ | ProtFlags::PROT_WRITE;
    // SAFETY: a new mapping, at an address that the kernel chooses.
    let mapped = unsafe { mmap(None, length, access, MapFlags::MAP_SHARED, array.fd().as_fd(), 0) };
    let mapped = mapped.map_err(io::Error::from)?;
    // SAFETY: the mapping is never undone. It has so many words, all of which are valid; the kernel writes them, too, as it may with atomics.
    Ok(unsafe { slice::from_raw_parts(mapped.cast().as_ptr(), words) })
}

/// Returns the largest number of processors that the machine can have. A program has counters for each of them.
pub fn processors() -> usize {
    aya::util::nr_cpus().map_or(1, |count| count.get() as usize)
}

fn station_key(vlan: u16, mac: MacAddr) -> [u8; 8] {
    let mut key = [0; 8];
    key[..6].copy_from_slice(&mac.0);
    key[6..].copy_from_slice(&vlan.to_ne_bytes());
    key
}

/// Returns the TC program of this name.
pub(crate) fn classifier<'a>(
    ebpf: &'a mut Ebpf,
    name: &'static str,
) -> Result<&'a mut SchedClassifier, KernelError> {
    Ok(ebpf.program_mut(name).ok_or(KernelError::Missing(name))?.try_into()?)
}

/// Writes the only entry of a map of programs.
pub(crate) fn set_tail_call(ebpf: &mut Ebpf, map: &'static str, next: &ProgramFd) -> Result<(), KernelError> {
    let map = ebpf.map_mut(map).ok_or(KernelError::Missing(map))?;
    Ok(ProgramArray::try_from(map)?.set(0, next, 0)?)
}

/// Returns an object's only program of the type `P`.
fn program<'a, P>(ebpf: &'a mut Ebpf) -> Result<&'a mut P, KernelError>
where
    &'a mut P: TryFrom<&'a mut Program>,
{
    let found = ebpf.programs_mut().find_map(|(_, program)| program.try_into().ok());
    found.ok_or(KernelError::Missing(std::any::type_name::<P>()))
}
