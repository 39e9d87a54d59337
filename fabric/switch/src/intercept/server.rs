//! One intercepted server: finds its addresses, listens at each, and probes it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, SocketAddrV4};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use fabric_dataplane::intercept::Path;
use node_part::GRACE;
use node_part::listen::{self, Accepted, Backlog, InUse};
use parking_lot::Mutex;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream, lookup_host};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::status::Why;
use super::{Interceptor, Service, closing, queries, sockets};

/// Time between two lookups of a server's name.
const RESOLVE: Duration = Duration::from_secs(10);
/// Addresses of one name that are intercepted, at most. Clients reach the others directly.
const MAX_ADDRESSES: usize = 64;
/// Time between two probes.
const PROBE: Duration = Duration::from_secs(1);
/// Time between two polls of a part that probes the server itself.
const POLL: Duration = Duration::from_millis(50);
/// The pause after a failure. Each change resets connections, so the interception must not flap.
const HOLD_DOWN: Duration = Duration::from_secs(2);
/// How long a client may take for its first bytes. A silent connection is left to the part.
const FIRST_BYTES: Duration = Duration::from_secs(10);
/// Bytes of a connection that [`Service::understands`] sees, at most.
const PEEK_BYTES: usize = 4096;
/// Connections of one server that are relayed or wait for their first bytes. Further ones go to the part unseen.
const MAX_PENDING: usize = 4096;

pub(super) struct Server {
    service: Mutex<Arc<Service>>,
    queue: mpsc::Sender<Accepted>,
    backlog: Weak<Backlog>,
    /// Whether each address could be intercepted. The key `None` stands for a name without addresses.
    states: Mutex<BTreeMap<Option<SocketAddrV4>, Result<(), Why>>>,
    pending: Arc<Semaphore>,
    /// Whether this machine has translated the destination of the last probe.
    is_translated: AtomicBool,
    /// Connections that went to the part.
    pub(super) served: AtomicU64,
    /// Connections that went on to the server.
    pub(super) relayed: AtomicU64,
}

impl Server {
    pub(super) fn new(service: Service) -> (Arc<Self>, Arc<Backlog>) {
        let (queue, backlog) = Backlog::new();
        let server = Self {
            service: Mutex::new(Arc::new(service)),
            queue,
            backlog: Arc::downgrade(&backlog),
            states: Mutex::new([(None, Err(Why::Starting))].into()),
            pending: Arc::new(Semaphore::new(MAX_PENDING)),
            is_translated: false.into(),
            served: AtomicU64::new(0),
            relayed: AtomicU64::new(0),
        };
        (Arc::new(server), backlog)
    }

    pub(super) fn service(&self) -> Arc<Service> {
        Arc::clone(&self.service.lock())
    }

    pub(super) fn states(&self) -> BTreeMap<Option<SocketAddrV4>, Result<(), Why>> {
        self.states.lock().clone()
    }

    /// Whether DNAT on this machine takes all connections before the node sees them.
    pub(super) fn is_translated(&self) -> bool {
        self.is_translated.load(Ordering::Relaxed)
            && [&self.served, &self.relayed].iter().all(|count| count.load(Ordering::Relaxed) == 0)
    }

    /// Whether the part still accepts connections.
    pub(super) fn is_open(&self) -> bool {
        !self.queue.is_closed()
    }

    /// Applies new settings and returns the backlog, if they are for this server and it is still open.
    pub(super) fn update(&self, new: &Service) -> Option<Arc<Backlog>> {
        let mut service = self.service.lock();
        let backlog = self.backlog.upgrade().filter(|_| service.server == new.server)?;
        *service = Arc::new(new.clone());
        Some(backlog)
    }

    /// Runs until the part has dropped the backlog, and has had time to finish its requests.
    pub(super) async fn run(self: Arc<Self>, interceptor: Interceptor) {
        let is_node_draining = async {
            self.queue.closed().await;
            sleep(GRACE).await;
            interceptor.0.draining.get().is_some_and(|draining| *draining.borrow())
        };
        let mut has_ended = interceptor.0.has_ended.subscribe();
        tokio::select! {
            () = self.follow_name(&interceptor) => {}
            false = is_node_draining => {}
            _ = has_ended.wait_for(|has_ended| *has_ended) => {}
        }
        interceptor.0.servers.lock().retain(|other| !Arc::ptr_eq(other, &self));
        interceptor.0.changed.notify_one();
    }

    /// Keeps a task for each address of the server. The addresses stay while the name cannot be resolved.
    async fn follow_name(self: &Arc<Self>, interceptor: &Interceptor) {
        // Dropping a set ends its task.
        let mut tasks: BTreeMap<SocketAddrV4, JoinSet<()>> = BTreeMap::new();
        loop {
            match resolve(&self.service().server).await {
                Ok(addresses) => {
                    tasks.retain(|address, _| addresses.contains(address));
                    let mut states = self.states.lock();
                    states.retain(|address, _| address.is_some_and(|address| addresses.contains(&address)));
                    for address in addresses {
                        states.entry(Some(address)).or_insert(Err(Why::Starting));
                        let task = || Arc::clone(self).serve(address, interceptor.clone());
                        tasks.entry(address).or_insert_with(|| JoinSet::from_iter([task()]));
                    }
                    interceptor.0.changed.notify_one();
                }
                Err(error) if tasks.is_empty() => {
                    self.note(None, Err(Why::Unresolved(error.to_string())), interceptor)
                }
                Err(error) => tracing::debug!(%error, "the name of an intercepted server is not resolved"),
            }
            sleep(RESOLVE).await;
        }
    }

    async fn serve(self: Arc<Self>, address: SocketAddrV4, interceptor: Interceptor) {
        let listener = loop {
            match open(address) {
                Ok(listener) => break listener,
                Err(why) => self.note(Some(address), Err(why), &interceptor),
            }
            sleep(HOLD_DOWN).await;
        };
        tokio::join!(
            self.accept(listener, address, &interceptor),
            self.probe(address, &interceptor),
            interceptor.probe_return_paths(address)
        );
    }

    async fn probe(&self, address: SocketAddrV4, interceptor: &Interceptor) {
        let mut is_up = false;
        loop {
            let why_down = self.service().why_down.clone();
            let failure = match why_down.as_ref().and_then(|why_down| why_down()) {
                None if is_up && why_down.is_some() => None,
                // A part takes its servers for up until its first probes have failed.
                None => self.connect(address).await.err().map(|error| error.to_string()),
                failure => failure,
            };
            is_up = failure.is_none();
            self.note(Some(address), failure.map_or(Ok(()), |failure| Err(Why::Down(failure))), interceptor);
            sleep(if is_up { why_down.map_or(PROBE, |_| POLL) } else { HOLD_DOWN }).await;
        }
    }

    async fn connect(&self, address: SocketAddrV4) -> io::Result<()> {
        if let SocketAddr::V4(own) = sockets::probe(address).await?.local_addr()? {
            self.is_translated.store(queries::is_translated(own, address) == Some(true), Ordering::Relaxed);
        }
        Ok(())
    }

    fn note(&self, address: Option<SocketAddrV4>, state: Result<(), Why>, interceptor: &Interceptor) {
        if let Some(known) = self.states.lock().get_mut(&address).filter(|known| **known != state) {
            *known = state;
            interceptor.0.changed.notify_one();
        }
    }

    async fn accept(
        self: &Arc<Self>,
        listener: TcpListener,
        address: SocketAddrV4,
        interceptor: &Interceptor,
    ) {
        loop {
            let (stream, client) = listen::accept(&listener).await;
            let SocketAddr::V4(source) = client else { continue };
            let path = Path { client: *source.ip(), server: address };
            let Ok(in_use) = closing::guard(&stream, path, interceptor.0.diverted.subscribe()) else {
                continue;
            };
            if interceptor.0.health.lock().accept(path) {
                interceptor.0.changed.notify_one();
            }
            let Ok(permit) = Arc::clone(&self.pending).try_acquire_owned() else {
                _ = self.hand_over(stream, client, in_use).await;
                continue;
            };
            let (server, interceptor) = (Arc::clone(self), interceptor.clone());
            tokio::spawn(async move {
                if let Err(error) = server.dispatch(stream, client, in_use, &interceptor).await {
                    tracing::debug!(%client, %error, "an intercepted connection ends");
                }
                drop(permit);
            });
        }
    }

    /// Gives a connection to the part. Relays it to the server if the part does not understand it, or drains.
    async fn dispatch(
        &self,
        mut stream: TcpStream,
        client: SocketAddr,
        in_use: InUse,
        interceptor: &Interceptor,
    ) -> io::Result<()> {
        let mut is_understood = true;
        if let Some(understands) = self.service().understands {
            let mut first = vec![0; PEEK_BYTES];
            let len = timeout(FIRST_BYTES, stream.peek(&mut first)).await.unwrap_or(Ok(0))?;
            is_understood = len == 0 || understands(&first[..len]);
        }
        if is_understood && self.is_open() {
            return self.hand_over(stream, client, in_use).await;
        }
        self.relayed.fetch_add(1, Ordering::Relaxed);
        let mut server = interceptor.connect(client, stream.local_addr()?).await?;
        copy_bidirectional(&mut stream, &mut server).await.map(drop)
    }

    async fn hand_over(&self, stream: TcpStream, client: SocketAddr, in_use: InUse) -> io::Result<()> {
        self.served.fetch_add(1, Ordering::Relaxed);
        self.queue
            .send((stream.into_std()?, client, in_use))
            .await
            .map_err(|_| ErrorKind::ConnectionAborted.into())
    }
}

async fn resolve(server: &str) -> io::Result<BTreeSet<SocketAddrV4>> {
    let ipv4 = |address| if let SocketAddr::V4(address) = address { Some(address) } else { None };
    let addresses: BTreeSet<_> = lookup_host(server).await?.filter_map(ipv4).collect();
    if addresses.is_empty() {
        return Err(io::Error::other("it has no IPv4 address"));
    }
    Ok(addresses.into_iter().take(MAX_ADDRESSES).collect())
}

fn open(address: SocketAddrV4) -> Result<TcpListener, Why> {
    // The listener would take the port from the server, and answer the probes.
    if listen::is_own_address((*address.ip()).into()) {
        return Err(Why::Local);
    }
    sockets::listen(address).map_err(|error| match error.kind() {
        ErrorKind::PermissionDenied => Why::Rights,
        _ => Why::Port(error.to_string()),
    })
}
