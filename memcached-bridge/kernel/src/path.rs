//! The state that the threads of a node share: interfaces, tracked connections and the programs' memory.

mod keeper;

use std::collections::{BTreeMap, HashMap};
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Once, OnceLock};
use std::thread::{self, JoinHandle};

use fabric_tc::Removals;
use memcached_bridge::offers::Offers;
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use socket2::Socket;

use crate::connections::Connections;
use crate::journal::Journal;
use crate::prober::Prober;
use crate::program::{EVENTS, Memory};
use crate::socket::{Diagnostics, SocketId};
use crate::{Error, Mode, Settings, machine};
use keeper::Keeper;

/// `memcached.kernel_path` in the status.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Status {
    /// Why the kernel answers on no interface.
    pub off: Option<String>,
    /// The interfaces that were tried, by name.
    pub interfaces: BTreeMap<String, InterfaceStatus>,
    /// Connections that the programs track.
    pub connections: usize,
    /// Connections that the node has reset, because they had lost the programs or did not end in time.
    pub resets: u64,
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

/// The kernel's part in serving TCP clients. Its threads run until [`stop`](Self::stop).
pub struct KernelPath {
    state: Mutex<State>,
    memory: OnceLock<Memory>,
    /// Why the kernel answers on no interface. It is outside of `state`, because each new connection reads it.
    off: OnceLock<String>,
    first_refusal: Once,
}

#[derive(Default)]
struct State {
    status: Status,
    generation: u32,
    /// The addresses of the interfaces that were tried, with the interface's index if the programs run there.
    addresses: HashMap<Ipv4Addr, Option<u32>>,
    connections: Option<Connections>,
    removals: Removals,
    /// The thread, which takes the addresses at which clients ask for hot keys.
    keeper: Option<(Sender<Ipv4Addr>, JoinHandle<()>)>,
    /// The thread that repeats resets.
    prober: Option<(Prober, JoinHandle<()>)>,
}

/// Why a connection is not tracked.
pub(crate) enum Untracked {
    NotYet,
    Never,
}

impl KernelPath {
    /// Returns a path that answers nothing before its [`start`](Self::start).
    pub fn new() -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::default(),
            memory: OnceLock::new(),
            off: OnceLock::new(),
            first_refusal: Once::new(),
        })
    }

    /// Starts the threads. `data` is the node's data folder. If the kernel cannot answer, log and status say why.
    pub fn start(self: &Arc<Self>, settings: Settings, data: Option<&Path>) {
        let heard = settings.interfaces();
        let names = heard.iter().map(|interface| interface.name.as_str()).collect::<Vec<_>>().join(", ");
        let at_once = heard
            .iter()
            .filter(|_| settings.mode == Mode::Xdp)
            .map(|interface| interface.addresses[0])
            .collect();
        let spawn = || -> Result<_, Error> {
            if let Err(reason) = settings.check_kernel().and_then(|()| machine::check_capabilities()) {
                self.finish_earlier_resets(data)?;
                return Err(reason);
            }
            let (journal, inherited) = Journal::open(data);
            let prober = self.state().prober.insert(Prober::start(journal, inherited)?).0.clone();
            let (sender, wanted) = mpsc::channel();
            let path = Arc::clone(self);
            let run = move || {
                if let Err(reason) = Keeper::run(&path, settings, prober, at_once, &wanted) {
                    tracing::warn!(%reason, "the kernel does not answer hot keys over TCP");
                    _ = path.off.set(reason.to_string());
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
            Err(reason) => _ = self.off.set(reason.to_string()),
        }
    }

    /// Probes the clients that an earlier process has left, although this one does not use the programs.
    fn finish_earlier_resets(&self, data: Option<&Path>) -> Result<(), Error> {
        if data.is_some_and(Journal::exists) {
            let (journal, inherited) = Journal::open(data);
            if !inherited.is_empty() {
                self.state().prober = Some(Prober::start(journal, inherited)?);
            }
        }
        Ok(())
    }

    /// Detaches the programs. To be called when all connections are closed. Waits up to 2.5 seconds until their clients have the last bytes,
    /// or have confirmed a reset.
    pub fn stop(&self) {
        let keeper = self.state().keeper.take();
        join(keeper);
        // After a panic of the keeper, the connections still hold a handle of the prober.
        self.state().connections = None;
        let prober = self.state().prober.take();
        join(prober);
    }

    /// Describes why resets would not outlast a restart, and the remedy.
    pub fn fault(&self) -> Option<String> {
        self.state().prober.as_ref()?.0.journal().fault()
    }

    /// Returns the note about TC programs that somebody has removed lately.
    pub fn note(&self) -> Option<String> {
        self.state().removals.note()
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
            off: self.off.get().cloned(),
            connections: state.connections.as_ref().map_or(0, Connections::len),
            resets: state.connections.as_ref().map_or(0, Connections::resets),
            answered: in_driver + at_hook,
            counters: EVENTS.iter().map(|(name, _)| *name).zip(events).collect(),
            ..state.status.clone()
        }
    }

    /// Returns the node's offers, once the programs are loaded.
    pub fn offers(&self) -> Option<&Offers> {
        self.memory().map(|memory| &*memory.offers)
    }

    pub(crate) fn is_off(&self) -> bool {
        self.off.get().is_some()
    }

    pub(crate) fn memory(&self) -> Option<&Memory> {
        self.memory.get()
    }

    /// Has the programs follow the segments of a socket. Returns its seat.
    pub(crate) fn track(&self, socket: &Socket) -> Result<usize, Untracked> {
        // Under the lock, so that a socket that was reset cannot replace the entry of a newer one with its addresses.
        let mut state = self.state();
        let id = SocketId::of(socket).filter(|_| !self.is_off()).ok_or(Untracked::Never)?;
        let SocketId { client, server, .. } = id;
        let Some(interface) = state.addresses.get(server.ip()) else {
            state.keeper.iter().for_each(|(wanted, _)| _ = wanted.send(*server.ip()));
            return Err(Untracked::NotYet);
        };
        let interface = interface.ok_or(Untracked::Never)?;
        let table = state.connections.as_mut().filter(|table| table.has_room()).ok_or(Untracked::NotYet)?;
        let facts = Diagnostics::open().and_then(|mut diagnostics| diagnostics.facts(id)).map_err(|reason| {
            self.first_refusal.call_once(|| tracing::info!(%client, %reason, "the kernel does not answer a connection; further ones are not logged"));
            Untracked::Never
        })?;
        table.add(socket, id, interface, facts).ok_or(Untracked::NotYet)
    }

    pub(crate) fn close(&self, seat: usize) {
        if let Some((memory, connections)) = self.memory().zip(self.state().connections.as_mut()) {
            memory.clear(seat);
            connections.close(seat, machine::now());
        }
    }

    /// Aborts the connections whose segments bypass the programs.
    fn check(&self, diagnostics: &mut Diagnostics) {
        let Some(memory) = self.memory() else { return };
        for (seat, id) in self.list() {
            if let Some(segments) = diagnostics.segments(id)
                && let Some(connections) = &mut self.state().connections
            {
                connections.check(seat, segments, memory.segments(seat));
            }
        }
    }

    /// Removes closed connections that are done. Returns whether some still have bytes to send.
    fn sweep(&self) -> bool {
        // The lock is released after each connection, because threads that serve clients wait for it.
        let sweep = |(seat, _)| Some(self.state().connections.as_mut()?.sweep(seat, machine::now()));
        self.list().into_iter().filter_map(sweep).filter(|is_sending| *is_sending).count() > 0
    }

    fn list(&self) -> Vec<(usize, SocketId)> {
        self.state().connections.as_ref().map(Connections::list).unwrap_or_default()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

/// Drops the handle that keeps a thread running, and waits for the thread.
fn join<T>(running: Option<(T, JoinHandle<()>)>) {
    let Some((handle, thread)) = running else { return };
    drop(handle);
    // A panic of the thread is in the log already.
    _ = thread.join();
}
