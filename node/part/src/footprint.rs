//! The most memory that a part can take with its configuration. `smartswitch check` prints the sum.

use std::iter::Sum;

use serde::Serialize;

/// The buffers of a connection's TLS: 64 KiB to send, a record each way, and the state.
pub const TLS_BYTES: u64 = 128 << 10;

/// Resident memory in bytes, with all caches and tables full and all connections stalled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Footprint {
    /// Cached data: the sum of the keys `memory` and `cache`.
    pub caches: u64,
    /// The part's share of the node's [budget](node_budget::Budget). The sum is the default of `buffers` in `[node]`.
    pub buffers: u64,
    /// The small buffers that each connection has of its own.
    pub connections: u64,
    /// Indexes, tables, queues and code.
    pub other: u64,
}

impl Footprint {
    /// Returns the sum of all four.
    pub fn total(self) -> u64 {
        [self.caches, self.buffers, self.connections, self.other].into_iter().fold(0, u64::saturating_add)
    }
}

impl Sum for Footprint {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, one| Self {
            caches: sum.caches.saturating_add(one.caches),
            buffers: sum.buffers.saturating_add(one.buffers),
            connections: sum.connections.saturating_add(one.connections),
            other: sum.other.saturating_add(one.other),
        })
    }
}
