//! Hot keys on a worker: which keys are hot ([`Sketch`]), and the table their values are answered from
//! ([`HotTable`]). Neither decides whether a value is current: that is [`coherence`](crate::coherence)'s.

mod filling;
mod ghost;
mod hasher;
mod hottest;
mod index;
pub mod kernel;
mod recent;
mod record;
mod ring;
mod sampler;
mod sketch;
mod status;
mod table;

#[cfg(test)]
mod tests;

use std::time::Duration;

pub use filling::{Attempts, Fill, Filled, KeyBytes, refresh_window};
pub use hasher::KeyHasher;
pub use hottest::{HotKey, Hottest};
pub use recent::Recent;
pub use record::{Hit, Item};
pub use sampler::Sampler;
pub use sketch::Sketch;
pub use status::{SHOWN_HOT_KEYS, WorkerStatus};
pub use table::{Guess, HotTable, Inserted, ItemPlace, TableStatistics};

/// The time in which requests for a key are counted to tell whether it is hot.
pub const HOT_WINDOW: Duration = Duration::from_secs(1);

/// The hot-key cache of a pool.
#[derive(Clone, Copy, Debug)]
pub struct CacheLimits {
    /// Bytes of each worker's hot table, index included.
    pub capacity_bytes: usize,
    /// How long a value is answered after the request that fetched it was sent.
    pub lease: Duration,
    /// Requests for one key within [`HOT_WINDOW`] that make it hot.
    pub hot_threshold: u16,
}
