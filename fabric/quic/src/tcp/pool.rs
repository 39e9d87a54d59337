//! The TCP connections to one peer, and the fallback to QUIC.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{sleep, timeout};

use super::dial::{address, dial};
use super::socket::Tls;
use crate::connection::Connection;
use crate::counters::one;
use crate::shared::Shared;

/// Connections to one peer. Further concurrent requests use QUIC.
const MAX_CONNECTIONS: usize = 64;
/// How long a connection without requests is kept.
const IDLE: Duration = Duration::from_secs(60);
/// The pause after the first failed dial. A peer that starts or is upgraded opens its TCP port shortly after its UDP port.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
/// Maximum pause after a failed dial.
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// A request waits for a dial for half of QUIC's dial timeout, and for so many round trips more.
const ROUND_TRIPS: u32 = 8;

#[derive(Debug)]
pub(crate) struct Pool {
    state: Mutex<State>,
    slots: Arc<Semaphore>,
}

#[derive(Debug, Default)]
struct State {
    /// The connections without a request, with the time of their last one. The newest is used first, so that surplus ones expire.
    idle: Vec<(Pooled, Instant)>,
    fallback: Option<Fallback>,
    /// Whether the log has reported the fallback.
    is_logged: bool,
}

/// Requests use QUIC, until a dial in the background succeeds.
#[derive(Debug)]
struct Fallback {
    reason: String,
    /// The time of the first failure.
    since: Instant,
    dial_at: Instant,
    /// Whether an earlier connection has carried a reply since. Only further connections fail then.
    is_partial: bool,
}

/// A connection, with its slots among those to its peer and among those of the node.
#[derive(Debug)]
pub(super) struct Pooled {
    pub(super) tls: Tls,
    _slots: [OwnedSemaphorePermit; 2],
}

impl Pool {
    pub(crate) fn new() -> Self {
        Self { state: Mutex::default(), slots: Arc::new(Semaphore::new(MAX_CONNECTIONS)) }
    }

    /// Returns the reason why TCP does not reach the peer, if it does not.
    pub(crate) fn fallback(&self) -> Option<String> {
        self.state
            .lock()
            .fallback
            .as_ref()
            .filter(|fallback| !fallback.is_partial)
            .map(|fallback| fallback.reason.clone())
    }

    /// Closes the connections that have been idle for long.
    pub(crate) fn expire(&self, now: Instant) {
        self.state.lock().idle.retain(|(_, since)| now < *since + IDLE);
    }

    pub(super) fn put(&self, pooled: Pooled) {
        let mut state = self.state.lock();
        state.idle.push((pooled, Instant::now()));
        state.fallback.iter_mut().for_each(|fallback| fallback.is_partial = true);
    }

    /// Closes the idle connections. If one has failed, the others probably would too.
    pub(crate) fn clear(&self) {
        self.state.lock().idle.clear();
    }

    /// Pauses dials for as long as they have been failing. So the pause doubles, however many dials fail at once.
    fn fall_back(&self, reason: String) {
        let (mut state, now) = (self.state.lock(), Instant::now());
        let since = state.fallback.as_ref().map_or(now, |fallback| fallback.since);
        let dial_at = now + (now - since).clamp(MIN_BACKOFF, MAX_BACKOFF);
        state.fallback = Some(Fallback { reason, since, dial_at, is_partial: false });
    }
}

/// Returns an idle or a new connection to the peer. `None`: the request has to use QUIC.
pub(super) async fn take(shared: &Arc<Shared>, connection: &Arc<Connection>) -> Option<Pooled> {
    let pool = &connection.tcp;
    let waits = {
        let mut state = pool.state.lock();
        if let Some((pooled, _)) = state.idle.pop() {
            return Some(pooled);
        }
        match &mut state.fallback {
            Some(fallback) if Instant::now() < fallback.dial_at => return None,
            Some(fallback) => {
                fallback.dial_at = Instant::now() + MAX_BACKOFF;
                false
            }
            None => true,
        }
    };
    let [own, all] = [&pool.slots, &shared.tcp_slots].map(|slots| Arc::clone(slots).try_acquire_owned().ok());
    let (waiter, dialed) = oneshot::channel();
    tokio::spawn(add(Arc::clone(shared), Arc::clone(connection), [own?, all?], waiter));
    waits.then_some(())?;
    let within = Duration::from_millis(shared.config.dial_ms / 2) + ROUND_TRIPS * connection.quic.rtt();
    let Ok(dialed) = timeout(within, dialed).await else {
        pool.fall_back(format!("TCP to {}: no answer yet", address(connection)));
        return None;
    };
    dialed.ok()
}

/// Dials, and gives the connection to the request that waits for it, or else to the pool.
async fn add(
    shared: Arc<Shared>,
    connection: Arc<Connection>,
    slots: [OwnedSemaphorePermit; 2],
    waiter: oneshot::Sender<Pooled>,
) {
    let pool = &connection.tcp;
    match dial(&shared, &connection).await {
        Ok(tls) => {
            one(&shared.counters.tcp_connections_dialed);
            let mut state = pool.state.lock();
            state.fallback = None;
            if std::mem::take(&mut state.is_logged) {
                tracing::info!(node = %connection.peer, "bulk transfers use TCP again");
            }
            drop(state);
            waiter.send(Pooled { tls, _slots: slots }).unwrap_or_else(|unwanted| pool.put(unwanted));
        }
        Err(error) => {
            one(&shared.counters.tcp_dials_failed);
            pool.fall_back(format!("TCP to {}: {error}", address(&connection)));
            drop((waiter, slots));
            log_fallback(&shared, &connection).await;
        }
    }
}

/// Logs a fallback once. A peer that has just died refuses TCP too, so this first waits for a keep-alive.
async fn log_fallback(shared: &Shared, connection: &Connection) {
    let received = || connection.quic.stats().udp_rx.datagrams;
    let before = received();
    sleep(Duration::from_millis(2 * shared.config.keep_alive_ms)).await;
    let is_alive = received() > before && connection.quic.close_reason().is_none();
    if let Some(reason) = connection.tcp.fallback().filter(|_| is_alive)
        && !std::mem::replace(&mut connection.tcp.state.lock().is_logged, true)
    {
        tracing::warn!(node = %connection.peer, "bulk transfers use QUIC, which is slower: {reason}; upgrade that node, or open its TCP port");
    }
}
