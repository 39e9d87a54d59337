//! Which connections a server accepts.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ipnet::IpNet;
use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{Clients, PerClient, Share, is_allowed, refusals};
use crate::metrics::Metrics;

/// Limits for the connections of a server.
#[derive(Clone, Copy, Debug)]
pub struct Connections {
    /// Connections at a time.
    pub all: usize,
    /// Connections of one client at a time. Fewer than `all`, so that no client can take them all.
    pub per_client: usize,
    /// How long a client may take nothing of a reply, or be unreachable, in whole seconds.
    pub stall: Duration,
}

/// Decides which connections a server accepts, and counts the others.
pub struct Admission {
    allow: Vec<IpNet>,
    limits: Connections,
    free: Arc<Semaphore>,
    clients: Arc<Clients>,
    last_refused: Mutex<Option<(Instant, IpAddr)>>,
    /// Connections from addresses off the allowlist.
    pub refused_clients: AtomicU64,
    /// Connections rejected at the per-client limit.
    pub crowded_clients: AtomicU64,
    /// Connections beyond the limit of all.
    pub rejected_connections: AtomicU64,
}

/// The place of a connection among all, and among those of its client. Dropping it frees the place.
pub struct Place {
    _permit: OwnedSemaphorePermit,
    _share: Share,
}

impl Admission {
    /// Admits clients in the networks `allow`.
    pub fn new(allow: Vec<IpNet>, limits: Connections) -> Self {
        let per_client = PerClient { connections: Some(limits.per_client), rate: None };
        let (last_refused, refused_clients, crowded_clients, rejected_connections) = Default::default();
        let (free, clients) = (Arc::new(Semaphore::new(limits.all)), Clients::new(per_client));
        Self {
            allow,
            limits,
            free,
            clients,
            last_refused,
            refused_clients,
            crowded_clients,
            rejected_connections,
        }
    }

    /// Returns a place for a new connection, and has the kernel end the connection if it stalls. `None` if the connection must be
    /// closed.
    pub fn admit(&self, tcp: &TcpStream, client: IpAddr) -> Option<Place> {
        if !is_allowed(&self.allow, client) {
            self.refused_clients.fetch_add(1, Ordering::Relaxed);
            *self.last_refused.lock() = Some((Instant::now(), client.to_canonical()));
            super::log_refused(tcp, client);
            return None;
        }
        let place = self.take_place(client).inspect_err(|cause| refusals::log(tcp, client, cause)).ok()?;
        self.limit_stall(tcp);
        Some(place)
    }

    /// Returns a place for a stream of an admitted connection. `None` if the request must be refused.
    pub(crate) fn admit_stream(&self, client: IpAddr) -> Option<Place> {
        self.take_place(client).ok()
    }

    /// Returns a place for work that can also wait. Such work leaves half of each limit to connections, and `None` counts as no refusal.
    pub(crate) fn admit_optional(&self, client: IpAddr) -> Option<Place> {
        if self.open() >= self.limits.all / 2
            || self.clients.connections(client) >= self.limits.per_client / 2
        {
            return None;
        }
        let share = self.clients.admit(client, 0)?;
        let permit = Arc::clone(&self.free).try_acquire_owned().ok()?;
        Some(Place { _permit: permit, _share: share })
    }

    fn take_place(&self, client: IpAddr) -> Result<Place, &'static str> {
        // Without a limit of requests, the time makes no difference.
        let Some(share) = self.clients.admit(client, 0) else {
            self.crowded_clients.fetch_add(1, Ordering::Relaxed);
            return Err("it has too many connections");
        };
        let Ok(permit) = Arc::clone(&self.free).try_acquire_owned() else {
            self.rejected_connections.fetch_add(1, Ordering::Relaxed);
            return Err("the listener has too many connections");
        };
        Ok(Place { _permit: permit, _share: share })
    }

    /// Has the kernel end the connection if the client acknowledges nothing or reads nothing for `stall`.
    fn limit_stall(&self, tcp: &TcpStream) {
        let stall = self.limits.stall;
        let socket = SockRef::from(tcp);
        let keepalive = TcpKeepalive::new().with_time(stall).with_interval(stall);
        let limited =
            socket.set_tcp_keepalive(&keepalive).and_then(|()| socket.set_tcp_user_timeout(Some(stall)));
        if let Err(error) = limited {
            tracing::debug!(%error, "a connection has no stall timeout");
        }
    }

    /// Returns the time and the address of the last connection from off the allowlist.
    pub fn last_refused(&self) -> Option<(Instant, IpAddr)> {
        *self.last_refused.lock()
    }

    /// Returns the number of open connections.
    pub fn open(&self) -> usize {
        self.limits.all - self.free.available_permits()
    }

    /// Adds counters and gauges. Their names begin with `prefix`, such as `smartswitch_http`.
    pub fn metrics(&self, metrics: &mut Metrics, prefix: &str, labels: &[(&str, &str)]) {
        let open = self.open() as f64;
        metrics.gauge(&format!("{prefix}_connections"), "Open client connections.", labels, open);
        for (name, help, value) in [
            ("refused_clients", "Connections from addresses off the allowlist.", &self.refused_clients),
            ("crowded_clients", "Connections rejected at the per-client limit.", &self.crowded_clients),
            (
                "rejected_connections",
                "Connections rejected at the connection limit.",
                &self.rejected_connections,
            ),
        ] {
            let name = format!("{prefix}_{name}_total");
            metrics.counter(&name, help, labels, value.load(Ordering::Relaxed));
        }
    }
}
