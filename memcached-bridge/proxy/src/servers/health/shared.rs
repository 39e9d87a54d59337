//! The health of a pool's servers, which all threads share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};

use fabric_dataplane::time::Nanos;
use parking_lot::Mutex;

use crate::pool::{Pool, Server};

/// Which servers of a pool are up, as all threads know it. A server counts as up until it fails.
#[derive(Debug)]
pub struct Health {
    servers: Box<[Arc<ServerHealth>]>,
    /// Whether a server that was down gets a `flush_all` before it is used again.
    flush_on_return: bool,
}

#[derive(Debug, Default)]
struct ServerHealth {
    /// Mirrors `down.is_some()`, so that routing a request needs no lock.
    is_down: AtomicBool,
    /// Whether the server's last probe timed out, either while connecting or while waiting for the reply.
    hangs: AtomicBool,
    /// Whether the server has missed writes, and must be flushed before it is used again.
    needs_flush: AtomicBool,
    /// The reason why the server is down, or `None` if it is up.
    down: Mutex<Option<Arc<str>>>,
    /// The time at which the server last answered a probe, in nanoseconds.
    answered_at: AtomicU64,
    /// The number of times that the server has come back after being down.
    returns: AtomicU32,
    /// The number of connections that may carry client requests to the server, for each [`ConnectionState`].
    connections: [AtomicUsize; 2],
}

/// The kinds of connections that are counted for each server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionState {
    /// The connection is in use.
    Open,
    /// The connection has timed out, but the server may still execute writes on it.
    GivenUp,
}

/// A guard that keeps one connection in its server's count of connections until the guard is dropped.
#[derive(Debug)]
pub(crate) struct InUse(Arc<ServerHealth>, ConnectionState);

impl Drop for InUse {
    fn drop(&mut self) {
        self.0.connections[self.1 as usize].fetch_sub(1, Ordering::AcqRel);
    }
}

impl Health {
    /// Returns the initial health of a pool, in which all servers count as up.
    pub(crate) fn new(pool: &Pool) -> Self {
        let servers = pool.servers.iter().map(|_| Arc::default()).collect();
        Self { servers, flush_on_return: pool.probing.flush_on_return }
    }

    /// Returns the health for `pool`, which replaces `old` in a reload. A server that is in both pools keeps one health state for both,
    /// because it may still be executing requests of the old pool.
    pub(crate) fn of_successor(&self, old: &Pool, pool: &Pool) -> Self {
        let health = |server: &Server| {
            let is_same = |old: &Server| (&old.name, &old.address) == (&server.name, &server.address);
            let known = old.servers.iter().position(is_same);
            known.map_or_else(Arc::default, |index| Arc::clone(&self.servers[index]))
        };
        let servers = pool.servers.iter().map(health).collect();
        Self { servers, flush_on_return: pool.probing.flush_on_return }
    }

    /// Whether server `index` is up.
    pub fn is_up(&self, index: usize) -> bool {
        !self.servers[index].is_down.load(Ordering::Relaxed)
    }

    /// Why server `index` is down, such as "connection refused". `None` if it is up.
    pub fn why_down(&self, index: usize) -> Option<Arc<str>> {
        self.servers[index].down.lock().clone()
    }

    /// Whether server `index` is down and must be flushed before it gets client requests again.
    #[inline]
    pub(crate) fn awaits_flush(&self, index: usize) -> bool {
        !self.is_up(index) && (self.flush_on_return || self.needs_flush(index))
    }

    /// Whether server `index` has missed writes, and must be flushed even without `flush_on_return`.
    #[inline]
    pub(crate) fn needs_flush(&self, index: usize) -> bool {
        self.servers[index].needs_flush.load(Ordering::Acquire)
    }

    /// Demands that server `index` is flushed before it is used again.
    pub(crate) fn demand_flush(&self, index: usize) {
        self.servers[index].needs_flush.store(true, Ordering::Release);
    }

    /// Notes that server `index` has answered the node's flush.
    pub(super) fn flushed(&self, index: usize) {
        self.servers[index].needs_flush.store(false, Ordering::Release);
    }

    /// Whether server `index` is down because it times out. Requests for it then fail at once, instead of waiting for the timeout.
    pub(crate) fn hangs(&self, index: usize) -> bool {
        !self.is_up(index) && self.servers[index].hangs.load(Ordering::Relaxed)
    }

    /// When server `index` last answered a probe.
    pub(crate) fn answered_at(&self, index: usize) -> Nanos {
        Nanos(self.servers[index].answered_at.load(Ordering::Relaxed))
    }

    /// Returns the number of times that server `index` has come back after being down.
    pub(super) fn returns(&self, index: usize) -> u32 {
        self.servers[index].returns.load(Ordering::Relaxed)
    }

    /// Adds one to the count of connections in `state` to server `index`, until the returned guard is dropped.
    pub(crate) fn count_connection(&self, index: usize, state: ConnectionState) -> InUse {
        let server = &self.servers[index];
        server.connections[state as usize].fetch_add(1, Ordering::AcqRel);
        InUse(Arc::clone(server), state)
    }

    /// Whether server `index` has connections of this kind, in any thread.
    pub(crate) fn has(&self, index: usize, kind: ConnectionState) -> bool {
        self.servers[index].connections[kind as usize].load(Ordering::Acquire) > 0
    }

    /// Notes that server `index` answered a probe at `now`.
    pub(super) fn probe_answered(&self, index: usize, now: Nanos) {
        self.servers[index].answered_at.store(now.0, Ordering::Relaxed);
    }

    /// Notes that a probe of server `index` has failed. `hangs` is `true` for a timeout, and `false` for a refused or closed connection.
    pub(crate) fn probe_lost(&self, index: usize, hangs: bool) {
        self.servers[index].hangs.store(hangs, Ordering::Relaxed);
    }

    /// Notes that server `index` is down. Returns why it was down before; `None` if it was up.
    pub(super) fn set_down(&self, index: usize, why: Arc<str>) -> Option<Arc<str>> {
        self.set(index, Some(why))
    }

    /// Notes that server `index` is up. Returns whether it was down.
    pub(super) fn set_up(&self, index: usize) -> bool {
        let is_back = !self.is_up(index) && self.set(index, None).is_some();
        self.servers[index].returns.fetch_add(is_back.into(), Ordering::Relaxed);
        is_back
    }

    fn set(&self, index: usize, down: Option<Arc<str>>) -> Option<Arc<str>> {
        let server = &self.servers[index];
        let mut before = server.down.lock();
        server.is_down.store(down.is_some(), Ordering::Relaxed);
        if down.is_none() {
            server.hangs.store(false, Ordering::Relaxed);
        }
        std::mem::replace(&mut *before, down)
    }
}
