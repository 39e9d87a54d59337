//! Pools of memcached servers over TCP, and routes over them: clients connect here as they would to a memcached or a proxy
//! of their own.
//!
//! What is asked and answered is [`memcached_proxy`]'s; this is its shell. One thread for each of `threads` in
//! `[proxy]`, each with a runtime, a proxy, and a listener of its own for each frontend (`SO_REUSEPORT`): threads share only
//! what `SharedPool` holds.
//!
//! ```text
//!  ready clients ─► read, hand to the proxy ─┐
//!  ready servers ─► read, hand to the proxy ─┴─► flush: one write for each connection with something to send
//! ```
//! The flush is a task like the connections' and woken by the first of them, so it runs when all that were ready together
//! have been read. Sockets are written there and then; only one that takes no more waits until it does. A busy thread
//! pauses before it asks the system what is ready, so that more is (`coalescing`). At its end the flush takes what the proxy
//! has to say of requests that are traced (`spans`).

mod backend;
mod client;
mod coalescing;
mod generation;
mod listeners;
mod sockets;
mod spans;
mod status;
mod thread;
mod user_timeout;

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock, mpsc};
use std::thread::JoinHandle;

use fabric_switch::Clock;
use fabric_switch::intercept::Interceptor;
use ipnet::IpNet;
use memcached_bridge::coherence::Tracking;
use memcached_bridge::hashing::RingError;
use memcached_bridge::login::Login;
use memcached_bridge::members::Members;
use memcached_kernel::KernelPath;
use memcached_proxy::{FrontendId, SharedPool, SharedRoute};
use node_part::barrier::Barrier;
use node_part::limits::{Clients, is_allowed};
use node_part::listen::{Address, ListenError};
use node_part::tls::{Acceptor, Connector, TlsError};
use parking_lot::{Mutex, RwLock};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::watch;

use crate::config::{self, Config};
use crate::passwords::PasswordError;
use crate::path::SharedState;
use crate::status::PoolStatus;
pub(crate) use generation::APART;
use generation::Generation;
use listeners::Place;
pub use spans::Spans;
use status::Counters;

/// Why pools cannot be served.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum StartError {
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error("pool {pool}: {source}")]
    Ring { pool: String, source: RingError },
    #[error(
        "a thread for pools cannot be started: {0}; see `ulimit -n` and `ulimit -u`, or lower `threads` in [proxy]"
    )]
    Thread(#[source] io::Error),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Passwords(#[from] PasswordError),
}

/// What is served until the next reload.
struct Serving {
    /// Grows with each reload.
    generation: u32,
    kernel: Arc<KernelPath>,
    interceptor: Interceptor,
    /// As a proxy's pools: in this order.
    pools: Vec<Arc<OpenPool>>,
    /// As a proxy's routes: in this order.
    routes: Vec<Arc<OpenRoute>>,
    /// Where clients come in.
    frontends: Vec<Arc<OpenFrontend>>,
    /// The error of a thread that could not listen for this generation, and still serves the previous one.
    listen_error: OnceLock<String>,
}

/// A pool that is served.
struct OpenPool {
    config: config::Pool,
    shared: Arc<SharedPool>,
    /// TLS to servers.
    connector: Option<Connector>,
    /// The node's login at servers.
    login: Option<Login>,
    /// TLS handshakes with servers that failed.
    server_handshakes_failed: AtomicU64,
    /// The status before the last reload, if the pool is on the packet path too. The sums over both paths must not fall.
    earlier: Option<PoolStatus>,
}

/// A route that is served.
struct OpenRoute {
    config: config::Route,
    shared: Arc<SharedRoute>,
}

/// Where clients come in: a pool's frontend, or a route's.
struct OpenFrontend {
    id: FrontendId,
    /// The pool's name or the route's.
    name: String,
    config: config::Frontend,
    /// Who is served.
    allowed: Vec<IpNet>,
    place: Place,
    /// Clients that are connected, in all threads.
    connections: AtomicUsize,
    /// What each client has of it.
    clients: Arc<Clients>,
    /// TLS to clients.
    acceptor: Option<Acceptor>,
    counters: Counters,
}

impl OpenFrontend {
    /// Whether clients at `address` are served. The permissions of a Unix socket's file say who may use it.
    fn admits(&self, address: IpAddr) -> bool {
        self.place.file.is_some() || is_allowed(&self.allowed, address)
    }
}

/// What is served now.
struct Served(RwLock<Arc<Serving>>);

impl Serving {
    fn nothing(generation: u32, kernel: &Arc<KernelPath>, interceptor: &Interceptor) -> Self {
        Self {
            generation,
            kernel: Arc::clone(kernel),
            interceptor: interceptor.clone(),
            pools: Vec::new(),
            routes: Vec::new(),
            frontends: Vec::new(),
            listen_error: OnceLock::new(),
        }
    }

    /// The index of a frontend.
    fn frontend(&self, id: FrontendId) -> Option<u16> {
        let index = self.frontends.iter().position(|frontend| frontend.id == id)?;
        u16::try_from(index).ok()
    }
}

impl Served {
    fn now(&self) -> Arc<Serving> {
        Arc::clone(&self.0.read())
    }

    fn replace(&self, serving: Arc<Serving>) {
        *self.0.write() = serving;
    }
}

/// The resources that pools over TCP share with the rest of the node.
pub struct Shared {
    /// The time.
    pub clock: Clock,
    /// The kernel's part in serving clients.
    pub kernel: Arc<KernelPath>,
    /// The source of the connections to intercepted servers.
    pub interceptor: Interceptor,
    /// The state of the pools that the packet path serves too, by their names.
    pub on_path: HashMap<String, SharedState>,
    /// Changes when other nodes have given keys up.
    pub returned: watch::Receiver<u64>,
    /// Makes the spans of a sample of requests.
    pub spans: Option<Spans>,
    /// Opens when the pools and routes are those of the fleet. Clients wait in the listeners' backlogs until then.
    pub barrier: Barrier,
    /// Turns true when the node is told to stop.
    pub draining: watch::Receiver<bool>,
}

/// The pools that are served, until told to stop.
pub struct Proxies {
    served: Arc<Served>,
    clock: Clock,
    reloads: Vec<UnboundedSender<Generation>>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl Proxies {
    /// Serves the pools and routes of `config` that have a `listen`, until `draining` turns true and what clients had begun is
    /// done. `None` if there are none.
    ///
    /// # Errors
    /// [`StartError`]; nothing is served then.
    pub fn start(config: &Config, shared: &Shared) -> Result<Option<Self>, StartError> {
        let config::Proxy { threads, polls, .. } = config.proxy;
        let Shared { kernel, interceptor, on_path, returned, spans, draining, .. } = shared;
        let clock = shared.clock;
        let (serving, generations) = generation::next(
            config,
            &Serving::nothing(0, kernel, interceptor),
            on_path,
            threads,
            clock.now(),
        )?;
        if serving.frontends.is_empty() {
            return Ok(None);
        }
        let (started, starting) = mpsc::channel();
        let (mut reloads, mut running) = (Vec::new(), Vec::new());
        for (index, first) in (0u16..).zip(generations) {
            let (reload, next) = unbounded_channel();
            let (draining, started) = (draining.clone(), started.clone());
            let fixed = thread::Fixed {
                index,
                polls,
                clock,
                spans: spans.clone(),
                returned: returned.clone(),
                barrier: shared.barrier.clone(),
            };
            let run = move || thread::run(fixed, first, next, draining, &started);
            let thread = std::thread::Builder::new().name(format!("proxy-{index}")).spawn(run);
            running.push(thread.map_err(StartError::Thread)?);
            reloads.push(reload);
        }
        for _ in 0..threads {
            // A thread that ends without a word has panicked, which is reported where it happened.
            starting.recv().unwrap_or(Ok(())).map_err(StartError::Thread)?;
        }
        let served = Arc::new(Served(RwLock::new(serving)));
        Ok(Some(Self { served, clock, reloads, threads: Mutex::new(running) }))
    }

    /// Serves the pools and routes of `config` in place of those served now. Clients stay connected, and move between two requests; those
    /// of a pool that is gone are closed then.
    ///
    /// # Errors
    /// [`StartError`]; everything stays as it is then.
    pub fn reload(&self, config: &Config) -> Result<(), StartError> {
        // Only a restart adds a pool to the packet path. A pool that is on it already passes its state on to its successor.
        let before = self.served.now();
        let (serving, generations) =
            generation::next(config, &before, &HashMap::new(), self.reloads.len(), self.clock.now())?;
        serving.kernel.begin_generation(serving.generation);
        for (reload, next) in self.reloads.iter().zip(generations) {
            // A thread that is gone has panicked, or the node drains.
            _ = reload.send(next);
        }
        self.served.replace(serving);
        Ok(())
    }

    /// Returns a line with the remedy if a thread has not applied the last reload.
    pub fn fault(&self) -> Option<String> {
        let serving = self.served.now();
        let error = serving.listen_error.get()?;
        Some(format!("a thread still serves the pools from before the last reload: {error}; reload again"))
    }

    /// Name and coherence state of each pool.
    pub fn tracking(&self) -> Vec<(String, Tracking)> {
        let tracking = |pool: &Arc<OpenPool>| (pool.config.name.clone(), pool.shared.tracking().clone());
        self.served.now().pools.iter().map(tracking).collect()
    }

    /// Returns the servers' health and the ring of each pool, by the pool's name.
    pub(crate) fn members(&self) -> HashMap<String, Arc<Members>> {
        let members = |pool: &Arc<OpenPool>| (pool.config.name.clone(), Arc::clone(pool.shared.members()));
        self.served.now().pools.iter().map(members).collect()
    }

    /// Name and address of each pool and route that clients come in by.
    pub fn listens(&self) -> Vec<(String, Address)> {
        let what = |frontend: &OpenFrontend| match frontend.id {
            FrontendId::Pool(_) => "pool",
            FrontendId::Route(_) => "route",
        };
        let frontends = &self.served.now().frontends;
        frontends
            .iter()
            .map(|frontend| (format!("{} {}", what(frontend), frontend.name), frontend.place.address.clone()))
            .collect()
    }

    /// Waits until all threads have ended.
    pub fn join(&self) {
        let threads = std::mem::take(&mut *self.threads.lock());
        for thread in threads {
            if thread.join().is_err() {
                tracing::error!("a thread for pools ended in a panic");
            }
        }
        self.served
            .now()
            .frontends
            .iter()
            .filter_map(|frontend| frontend.place.file.as_ref())
            .for_each(|file| file.remove());
    }
}
