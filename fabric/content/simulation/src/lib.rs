//! A simulated data centre, in which each node runs the product's read engine. It needs a tokio runtime with one thread and a paused clock.
//!
//! It has no tests itself. Those of the engine are in `fabric/content/tests/simulation`. Those of the HTTP cache and of purges are in
//! `fabric/content/part/src`, in `http/simulation` and `jobs/simulation.rs`.
//!
//! | module | contents |
//! |---|---|
//! | [`world`] | the nodes, an origin of chunks, and the faults |
//! | [`network`] | links with a limited bandwidth, calls between nodes, and the directory |
//! | [`disk`] | the store of a node |

#![allow(clippy::unwrap_used, reason = "a test that cannot go on ends here")]
#![allow(missing_docs, reason = "only tests use this crate")]

pub mod disk;
pub mod network;
pub mod world;

/// Returns the first `count` seeds. The variable `SEEDS` sets another count, and `SEED` chooses a single seed.
pub fn seeds(count: u64) -> Vec<u64> {
    let number = |name: &str| std::env::var(name).ok()?.parse::<u64>().ok();
    match number("SEED") {
        Some(seed) => vec![seed],
        None => (0..number("SEEDS").unwrap_or(count)).collect(),
    }
}
