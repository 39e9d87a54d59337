//! Hot keys: which keys are hot on a node ([`Counts`]), the values that its threads share ([`NodeCache`]), and the table that each thread
//! answers from ([`HotTable`]). None of them decides whether a value is current: that is [`coherence`](crate::coherence)'s.
//! [`TopKeys`] counts all reads, to show operators the keys that are hot now.

mod counts;
mod filling;
mod ghost;
mod hasher;
mod index;
pub mod kernel;
mod node;
mod recent;
mod record;
mod ring;
mod sampler;
mod status;
mod table;
mod top;

#[cfg(test)]
mod tests;

use std::time::Duration;

pub use counts::Counts;
pub use filling::{Fill, Filled, KeyBytes, Source, Wanted, refresh_window};
pub use hasher::KeyHasher;
pub use node::NodeCache;
pub use recent::Recent;
pub use record::{Hit, Item};
pub use sampler::Sampler;
pub use status::WorkerStatus;
pub use table::{Guess, HotTable, Inserted, ItemPlace, TableStatistics};
pub use top::{AnsweredBy, HotKey, TopKeys};

/// The time in which requests for a key are counted to tell whether it is hot.
pub const HOT_WINDOW: Duration = Duration::from_secs(1);

/// The hot-key cache of a pool.
#[derive(Clone, Copy, Debug)]
pub struct CacheLimits {
    /// Bytes of each worker's hot table and of the node's, index included. With 0 nothing is cached, but writes are tracked for other nodes.
    pub capacity_bytes: usize,
    /// How long a value is answered after the request that fetched it was sent.
    pub lease: Duration,
    /// Misses of one key on the whole node that make it hot. Each [`HOT_WINDOW`] halves their number.
    pub hot_threshold: u16,
}
