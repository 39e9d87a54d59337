//! memcached over kernel sockets, with the embedded store.
//!
//! The protocol is [`memcached_server::session`]; this is its shell on tokio. One task for each connection, one for the
//! UDP socket, one that sweeps the store. Where a pool on the packet path is answered from the same store, the workers are
//! its other shell, and all go by one clock.

mod counters;
mod disk;
mod memory;
mod tcp;
mod turn;
mod udp;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use fabric_switch::Clock;
use memcached_kernel::KernelPath;
use memcached_server::session::Server;
use memcached_server::session::stats::{Listen, ServerFacts};
use memcached_server::store::disk::{Stretch, Wanted};
use memcached_server::store::{Limits, Now, Store};
use node_budget::Budget;
use node_budget::unix_time;
use node_part::GRACE;
use node_part::limits::{Clients, PerClient};
use node_part::listen::{self, ListenError};
use node_part::sampling::Sampling;
use node_part::tls::{Acceptor, TlsError};
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::config::Embedded;
use crate::passwords::{self, PasswordError};
use counters::Counters;
pub(crate) use disk::check_space;
use disk::{Disk, DiskError, Health};
use memory::ReplyMemory;

/// How often a part of the store is swept.
const SWEEP_PERIOD: Duration = Duration::from_millis(100);

/// The longest time to write items to disk when the node stops.
const WRITE_OUT: Duration = Duration::from_secs(45);
/// Additional time for the disk to sync what was written.
const SYNC: Duration = Duration::from_secs(20);

/// The store of the embedded server cannot be had.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The password file cannot be used.
    #[error(transparent)]
    Password(#[from] PasswordError),
    /// The disk cannot be used.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// The embedded server with its store, before it has sockets: the packet path may answer from it, too.
#[derive(Clone)]
pub struct Backing {
    /// The server.
    pub server: Arc<Server>,
    disk: Option<Arc<Disk>>,
    /// `None` if no disk is configured.
    disk_health: Option<Arc<Health>>,
}

/// memcached cannot be served.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// A socket cannot be opened.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// A certificate or key cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// The sockets are open; nothing is served yet.
pub struct Opened {
    shared: Arc<Shared>,
    tcp: TcpListener,
    udp: Option<UdpSocket>,
}

/// State that all tasks share.
pub(crate) struct Shared {
    config: Embedded,
    listen: SocketAddr,
    server: Arc<Server>,
    disk: Option<Arc<Disk>>,
    /// `None` if no disk is configured.
    disk_health: Option<Arc<Health>>,
    counters: Counters,
    clients: Arc<Clients>,
    acceptor: Option<Acceptor>,
    clock: StoreClock,
    sampling: Sampling,
    kernel: Arc<KernelPath>,
    budget: Budget,
    reply_memory: ReplyMemory,
}

/// The time that the store goes by: the node's, and the calendar's.
#[derive(Clone, Copy)]
struct StoreClock(Clock);

impl Shared {
    /// Brings an item from disk back to memory. `false` if the disk takes too long.
    async fn load(&self, wanted: Wanted) -> bool {
        match &self.disk {
            Some(disk) => disk.load(wanted, &self.server, self.clock).await,
            None => true,
        }
    }

    /// Reads bytes of the disk. `None` if it fails or takes too long.
    async fn read(&self, stretch: Stretch) -> Option<Vec<u8>> {
        self.disk.as_ref()?.read_stretch(stretch).await
    }

    /// Lets the store answer requests, with the items of its disk.
    pub(crate) fn begin(&self) -> Result<(), DiskError> {
        self.disk.iter().try_for_each(|disk| disk.begin(&self.server, self.clock))
    }

    /// Reads the password file again, unless `new` names another one: that waits for a restart.
    pub(crate) fn reload(&self, new: &Embedded) -> Result<(), PasswordError> {
        if let (Some(credentials), Some(path)) = (&self.server.credentials, &new.password_file)
            && new.password_file == self.config.password_file
        {
            credentials.replace(passwords::read(path, "[embedded]")?);
        }
        Ok(())
    }

    /// Returns how long the server may take to stop.
    pub(crate) fn grace(&self) -> Duration {
        if self.disk.is_some() { GRACE + WRITE_OUT + SYNC } else { GRACE }
    }

    /// Names the server's address and protocols.
    pub(crate) fn serves(&self) -> String {
        let protocols = if self.config.udp { "tcp, udp" } else { "tcp" };
        format!("memcached {} ({protocols})", self.listen)
    }
}

impl StoreClock {
    fn now(self) -> Now {
        let unix = unix_time(SystemTime::now()).as_secs();
        Now { at: self.0.now(), unix }
    }
}

/// The server that `config` describes. Its store has the items that the last run left on disk, or none.
///
/// # Errors
/// [`StoreError`] if the password file or the disk cannot be used.
pub fn server(config: &Embedded, threads: usize) -> Result<Backing, StoreError> {
    let passwords = config.password_file.as_deref();
    let credentials = passwords.map(|path| passwords::read(path, "[embedded]")).transpose()?;
    let limits = Limits {
        memory_bytes: usize::try_from(config.memory.0).unwrap_or(usize::MAX),
        item_bytes: usize::try_from(config.max_item.0).unwrap_or(usize::MAX),
    };
    // The node's clock begins with it: that it started at 0 is the default.
    let facts = ServerFacts {
        pid: std::process::id(),
        threads,
        max_connections: config.max_connections,
        ..ServerFacts::default()
    };
    let (mut store, mut disk, mut disk_health) = (Store::new(limits), None, None);
    if let Some(place) = &config.disk {
        let health;
        (disk, health, store) = Disk::open(place, store)?;
        disk_health = Some(health);
    }
    Ok(Backing {
        server: Arc::new(Server { store, facts, credentials }),
        disk: disk.map(Arc::new),
        disk_health,
    })
}

impl Opened {
    /// Reads the certificates, if there are any, and opens the sockets of the server in `backing`.
    ///
    /// # Errors
    /// [`OpenError`] if an address or one of the files cannot be had.
    pub async fn open(
        config: Embedded,
        Backing { server, disk, disk_health }: Backing,
        clock: Clock,
        sampling: Sampling,
        kernel: Arc<KernelPath>,
        budget: Budget,
    ) -> Result<Self, OpenError> {
        let tls = config.tls.as_ref();
        let acceptor = tls.map(|tls| Acceptor::open(tls, "[embedded.tls]")).transpose()?;
        let failed = |protocol, address| {
            move |source| ListenError::new("memcached", address, protocol, "--listen", source)
        };
        let tcp = listen::open(config.listen).map_err(failed("tcp", config.listen))?;
        let listen = tcp.local_addr().map_err(failed("tcp", config.listen))?;
        let udp = match config.udp {
            true => Some(listen::open_udp(listen).map_err(failed("udp", listen))?),
            false => None,
        };
        server.facts.listen.get_or_init(|| Listen { address: listen, udp: udp.is_some() });
        let clients = Clients::new(PerClient { connections: config.max_connections_per_client, rate: None });
        let (counters, clock) = (Counters::default(), StoreClock(clock));
        let shared = Arc::new(Shared {
            config,
            listen,
            server,
            disk,
            disk_health,
            counters,
            clients,
            acceptor,
            clock,
            sampling,
            kernel,
            reply_memory: ReplyMemory::new(&budget),
            budget,
        });
        Ok(Self { shared, tcp, udp })
    }

    /// Returns the state that outlives serving.
    pub(crate) fn shared(&self) -> Arc<Shared> {
        Arc::clone(&self.shared)
    }

    /// Serves until `draining` turns true, and then until every request in flight is answered or `grace` is over.
    pub async fn serve(self, draining: watch::Receiver<bool>, grace: Duration) {
        let Opened { shared, tcp, udp } = self;
        let mut background = JoinSet::new();
        if let Some(udp) = udp {
            background.spawn(udp::serve(udp, Arc::clone(&shared), draining.clone()));
        }
        background.spawn(sweep(Arc::clone(&shared)));
        let connections = tcp::accept(tcp, &shared, draining).await;
        if tokio::time::timeout(grace, connections.join_all()).await.is_err() {
            tracing::warn!(?grace, "some connections did not finish in time and were disconnected");
        }
        background.abort_all();
        if let Some(disk) = shared.disk.clone() {
            let deadline = Instant::now() + WRITE_OUT;
            let close = move || disk.close(&shared.server.store, shared.clock, deadline);
            // A panic has said why.
            _ = tokio::task::spawn_blocking(close).await;
        }
    }
}

async fn sweep(shared: Arc<Shared>) {
    let mut ticks = tokio::time::interval(SWEEP_PERIOD);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    loop {
        ticks.tick().await;
        shared.server.store.sweep(shared.clock.now());
    }
}
