//! Keeps the XDP program's ring and servers equal to those of the workers, and collects its counters.

use std::time::Duration;

use fabric_dataplane::time::Nanos;

use super::{KernelPool, MAX_SERVERS};
use crate::servers::ServerList;

/// How long the program leaves requests to the workers after a reload. A run of the program that has read an index from the old ring must
/// have ended before that index means another server.
pub(crate) const RELOAD_PAUSE: Duration = Duration::from_millis(50);

/// The state of a pool's tables in the kernel.
#[derive(Debug, Default)]
pub(crate) struct Upkeep {
    /// Whether the program has the current ring and servers.
    is_open: bool,
    /// The tables are not written before this time.
    paused_until: Nanos,
    /// By index of the server: the requests that were already added to a list.
    collected: Vec<u64>,
}

impl Upkeep {
    /// Leaves all requests to the workers, until an [`update`](Self::update) at `until` or later.
    pub(crate) fn pause(&mut self, kernel: &KernelPool, until: Nanos) {
        kernel.close();
        self.is_open = false;
        self.paused_until = self.paused_until.max(until);
    }

    /// Has the program redirect to `servers`, if it may.
    pub(crate) fn update(&mut self, kernel: &KernelPool, servers: &ServerList, now: Nanos) {
        // The program would send requests to the dead servers of its ring.
        let is_spared = |server| {
            servers.is_identified(server)
                && !servers.may_ask(server)
                && !servers.members().is_ejected(server.0.into())
        };
        if servers.indexes().any(is_spared) {
            self.pause(kernel, now);
        } else if !self.is_open && now >= self.paused_until {
            kernel.open(servers.configured(), &servers.members().ring());
            self.is_open = true;
        }
    }

    /// Adds the requests that the program has redirected since the last call to the counters of `worker`.
    pub(crate) fn collect(&mut self, kernel: &KernelPool, servers: &ServerList, worker: u16) {
        self.collected.resize(MAX_SERVERS, 0);
        for (server, collected) in servers.indexes().zip(&mut self.collected) {
            let total = kernel.requests(server);
            servers.count_requests(server, worker, total.saturating_sub(*collected));
            *collected = total;
        }
    }
}
