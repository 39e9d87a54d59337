//! The state of a node, and the thread that loads, attaches and cleans up.
//!
//! The programs are loaded and attached when the first client on another machine asks for hot keys. Only XDP is attached at the start, because
//! that may reset the card.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, MutexGuard, Once, OnceLock, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use aya::programs::XdpMode;
use memcached_bridge::offers::Offers;
use serde::Serialize;
use socket2::Socket;

use crate::connections::{self, Closing, Connections, Ticket};
use crate::hooks::Hooks;
use crate::machine::{self, Interface};
use crate::program::{EVENTS, Memory, Programs};
use crate::{Error, socket};

/// Time between two looks at closed connections and at the interfaces.
const SWEEP: Duration = Duration::from_secs(1);
/// How long a node that stops waits until its clients have their last bytes.
const FAREWELL: Duration = Duration::from_millis(900);

/// `kernel_path` in `[proxy]`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// At the TC hook, where that is possible.
    #[default]
    Auto,
    /// In the driver, too.
    Xdp,
    /// The node answers everything.
    Never,
}

/// The part of a node's configuration that concerns the kernel.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The hooks that may be used.
    pub mode: Mode,
    /// The addresses of listeners at the start.
    pub listens: Vec<IpAddr>,
    /// The interfaces of the packet path, which are left alone.
    pub reserved: Vec<String>,
}

/// `memcached.kernel_path` in the status.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Status {
    /// Why the kernel answers on no interface.
    pub off: Option<String>,
    /// The interfaces that were tried, by name.
    pub interfaces: BTreeMap<String, InterfaceStatus>,
    /// Connections that the programs track.
    pub connections: usize,
    /// Requests that the programs have answered.
    pub answered: u64,
    /// The [`EVENTS`].
    pub counters: BTreeMap<&'static str, u64>,
}

/// The programs on one interface.
#[derive(Clone, Debug, Serialize)]
pub struct InterfaceStatus {
    /// `xdp` or `tc`, if they run there.
    pub hook: Option<&'static str>,
    /// Why they do not run there, or not in the driver.
    pub reason: Option<String>,
    #[serde(skip)]
    index: u32,
}

/// The kernel's part in serving TCP clients. Its thread runs until [`stop`](Self::stop).
pub struct KernelPath {
    state: Mutex<State>,
    memory: OnceLock<Memory>,
    first_refusal: Once,
}

#[derive(Default)]
struct State {
    status: Status,
    generation: u32,
    /// The addresses of the interfaces that were tried, with the interface's index if the programs run there.
    addresses: HashMap<Ipv4Addr, Option<u32>>,
    connections: Option<Connections>,
    /// The thread, which takes the addresses at which clients ask for hot keys.
    keeper: Option<(Sender<Ipv4Addr>, JoinHandle<()>)>,
}

/// Why a connection is not tracked.
pub(crate) enum Untracked {
    NotYet,
    Never,
}

impl Settings {
    /// Says for each interface of the listeners whether the kernel can answer there. Changes nothing.
    pub fn forecast(&self) -> Vec<String> {
        let line = |interface: Interface| match self.check_kernel().and_then(|()| self.check(&interface)) {
            Ok(()) => {
                let condition = machine::check_capabilities()
                    .err()
                    .map(|error| format!(", unless {error}, as this one does"));
                format!(
                    "{}: the kernel answers hot keys over TCP{}",
                    interface.name,
                    condition.unwrap_or_default()
                )
            }
            Err(error) => {
                format!("{}: the kernel does not answer hot keys over TCP: {error}", interface.name)
            }
        };
        self.interfaces().into_iter().map(line).collect()
    }

    fn interfaces(&self) -> Vec<Interface> {
        let is_heard = |address: &Ipv4Addr| {
            self.listens.iter().any(|listen| listen.is_unspecified() || listen == address)
        };
        machine::interfaces()
            .into_iter()
            .filter(|interface| interface.addresses.iter().any(is_heard))
            .collect()
    }

    fn check_kernel(&self) -> Result<(), Error> {
        if self.mode == Mode::Never { Err(Error::Off) } else { machine::check_kernel() }
    }

    fn check(&self, interface: &Interface) -> Result<(), Error> {
        if self.reserved.contains(&interface.name) {
            return Err(Error::PacketPath);
        }
        if interface.is_ethernet { Ok(()) } else { Err(Error::NotEthernet) }
    }
}

impl KernelPath {
    /// Returns a path that answers nothing before its [`start`](Self::start).
    pub fn new() -> Arc<Self> {
        Arc::new(Self { state: Mutex::default(), memory: OnceLock::new(), first_refusal: Once::new() })
    }

    /// Starts the thread. If the kernel cannot answer, log and status say why.
    pub fn start(self: &Arc<Self>, settings: Settings) {
        let heard = settings.interfaces();
        let names = heard.iter().map(|interface| interface.name.as_str()).collect::<Vec<_>>().join(", ");
        let at_once = heard
            .iter()
            .filter(|_| settings.mode == Mode::Xdp)
            .map(|interface| interface.addresses[0])
            .collect();
        let spawn = || -> Result<_, Error> {
            settings.check_kernel()?;
            machine::check_capabilities()?;
            let (sender, wanted) = mpsc::channel();
            let path = Arc::clone(self);
            let run = move || {
                if let Err(reason) = Keeper::run(&path, settings, at_once, &wanted) {
                    tracing::warn!(%reason, "the kernel does not answer hot keys over TCP");
                    path.state().status.off = Some(reason.to_string());
                }
            };
            Ok((sender, thread::Builder::new().name("kernel-path".to_owned()).spawn(run)?))
        };
        let spawned = spawn();
        match &spawned {
            _ if heard.is_empty() => {}
            Ok(_) => tracing::info!(
                interfaces = names,
                "hot keys over TCP move into the kernel when clients ask for them"
            ),
            Err(reason) => tracing::info!(%reason, "the kernel does not answer hot keys over TCP"),
        }
        match spawned {
            Ok(keeper) => self.state().keeper = Some(keeper),
            Err(reason) => self.state().status.off = Some(reason.to_string()),
        }
    }

    /// Detaches the programs. To be called when all connections are closed. Blocks for less than a second.
    pub fn stop(&self) {
        let Some((sender, thread)) = self.state().keeper.take() else { return };
        drop(sender);
        // A panic of the thread is in the log already.
        _ = thread.join();
    }

    /// Ends the answers for pools and routes of earlier generations. To be called before the new generation serves.
    pub fn begin_generation(&self, generation: u32) {
        self.state().generation = generation;
        self.memory().inspect(|memory| memory.offers.begin_generation(generation));
    }

    /// Returns where the programs run, and what they have done.
    pub fn status(&self) -> Status {
        let state = self.state();
        let events = self.memory().map(Memory::events).unwrap_or_default();
        let [in_driver, at_hook, ..] = events;
        Status {
            connections: state.connections.as_ref().map_or(0, Connections::len),
            answered: in_driver + at_hook,
            counters: EVENTS.iter().map(|(name, _)| *name).zip(events).collect(),
            ..state.status.clone()
        }
    }

    /// Returns the node's offers, once the programs are loaded.
    pub fn offers(&self) -> Option<&Offers> {
        self.memory().map(|memory| &*memory.offers)
    }

    pub(crate) fn memory(&self) -> Option<&Memory> {
        self.memory.get()
    }

    /// Has the programs follow the segments of a socket.
    pub(crate) fn track(&self, socket: &Socket) -> Result<Ticket, Untracked> {
        // Under the lock, so that a socket that was reset cannot replace the entry of a newer one with its addresses.
        let mut state = self.state();
        let (client, server) =
            socket::addresses(socket).filter(|_| state.status.off.is_none()).ok_or(Untracked::Never)?;
        let Some(interface) = state.addresses.get(server.ip()) else {
            state.keeper.iter().for_each(|(wanted, _)| _ = wanted.send(*server.ip()));
            return Err(Untracked::NotYet);
        };
        let interface = interface.ok_or(Untracked::Never)?;
        let table = state.connections.as_mut().filter(|table| table.has_room()).ok_or(Untracked::NotYet)?;
        let facts = socket::facts(socket, client, server).map_err(|reason| {
            self.first_refusal.call_once(|| tracing::info!(%client, %reason, "the kernel does not answer a connection; further ones are not logged"));
            Untracked::Never
        })?;
        table.add(connections::flow(client, server), interface, facts).ok_or(Untracked::NotYet)
    }

    pub(crate) fn close(&self, ticket: Ticket) {
        if let Some((memory, connections)) = self.memory().zip(self.state().connections.as_mut()) {
            memory.clear(ticket.seat);
            connections.close(ticket, machine::now());
        }
    }

    /// Removes closed connections that are done. Returns whether some still have bytes to send.
    fn sweep(&self) -> bool {
        let closed = self.state().connections.as_mut().map(Connections::take_closed).unwrap_or_default();
        // The lock is released after each connection, because threads that serve clients wait for it.
        let sweep = |ticket| Some(self.state().connections.as_mut()?.sweep(ticket, machine::now()));
        closed.into_iter().filter_map(sweep).filter(|closing| *closing == Closing::Sending).count() > 0
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The thread that owns the programs.
struct Keeper<'a> {
    path: &'a KernelPath,
    settings: Settings,
    /// The programs are dropped before the hooks, which hold the number of their filters.
    loaded: Option<(Programs, Hooks)>,
}

impl<'a> Keeper<'a> {
    fn run(
        path: &'a KernelPath,
        settings: Settings,
        mut addresses: HashSet<Ipv4Addr>,
        wanted: &Receiver<Ipv4Addr>,
    ) -> Result<(), Error> {
        let mut keeper = Self { path, settings, loaded: None };
        // Removes the filters that a crash has left.
        drop(Hooks::of_this_kernel());
        loop {
            if !addresses.is_empty() {
                keeper.serve(&addresses)?;
                path.sweep();
            }
            let next = if addresses.is_empty() {
                wanted.recv().map_err(Into::into)
            } else {
                wanted.recv_timeout(SWEEP)
            };
            match next {
                Err(RecvTimeoutError::Disconnected) => break,
                next => addresses.extend(next.into_iter().chain(wanted.try_iter())),
            }
        }
        let deadline = Instant::now() + FAREWELL;
        while path.sweep() && Instant::now() < deadline {
            thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    /// Attaches the programs to the interfaces that have these addresses now.
    fn serve(&mut self, addresses: &HashSet<Ipv4Addr>) -> Result<(), Error> {
        let interfaces = machine::interfaces();
        for address in addresses {
            let interface = interfaces.iter().find(|interface| interface.addresses.contains(address));
            let status = interface.map(|interface| self.try_once(interface)).transpose()?;
            let index = status.and_then(|status| status.hook.and(Some(status.index)));
            self.path.state().addresses.insert(*address, index);
        }
        Ok(())
    }

    fn try_once(&mut self, interface: &Interface) -> Result<InterfaceStatus, Error> {
        let Interface { name, index, .. } = interface;
        if let Some(tried) = self.path.state().status.interfaces.values().find(|tried| tried.index == *index)
        {
            return Ok(tried.clone());
        }
        let (hook, error) = match self.settings.check(interface) {
            Ok(()) => self.attach(name)?,
            Err(error) => (None, Some(error)),
        };
        let reason = error.map(|error| error.to_string());
        match hook {
            Some(hook) => tracing::info!(
                interface = name,
                hook,
                no_xdp = reason,
                "the kernel answers hot keys over TCP"
            ),
            None => tracing::info!(interface = name, reason, "the kernel does not answer hot keys over TCP"),
        }
        let status = InterfaceStatus { hook, reason, index: *index };
        self.path.state().status.interfaces.insert(name.clone(), status.clone());
        Ok(status)
    }

    /// Returns the best hook that the interface gave, and why it gave no better one. An error concerns all interfaces.
    fn attach(&mut self, interface: &str) -> Result<(Option<&'static str>, Option<Error>), Error> {
        let loaded = self.loaded.take().map_or_else(|| self.load(), Ok)?;
        let (programs, hooks) = self.loaded.insert(loaded);
        Ok(match hooks.attach(programs, interface) {
            Err(error) => (None, Some(error)),
            Ok(()) if self.settings.mode != Mode::Xdp => (Some("tc"), None),
            Ok(()) => match programs.xdp()?.attach(interface, XdpMode::Driver) {
                Ok(_) => (Some("xdp"), None),
                Err(error) => (Some("tc"), Some(error.into())),
            },
        })
    }

    fn load(&self) -> Result<(Programs, Hooks), Error> {
        let hooks = Hooks::of_this_kernel()?;
        let (programs, memory, table) = Programs::load()?;
        let mut state = self.path.state();
        state.connections = Some(Connections::new(table));
        memory.offers.begin_generation(state.generation);
        self.path.memory.get_or_init(|| memory);
        Ok((programs, hooks))
    }
}
