//! Tests of the [`Fetcher`](super::Fetcher) between models of brokers and clients, with a fake clock.
//!
//! | module | contents |
//! |---|---|
//! | `partition`, `cluster` | the logs, and the brokers that serve them |
//! | `client`, `oracle` | a consumer, and the checks of each response that it gets |
//! | `world`, `shell` | the clock and the network, and the code that calls the fetchers of two nodes |
//! | `simulation` | random clients and faults |
//! | `reader`, `histories` | an application that validates its position; logs that are truncated, recreated and compacted |
//! | `backlogs`, `ends`, `long_polls`, `memory`, `sessions`, `rights` | single scenarios, which count requests and bytes |

mod backlogs;
mod client;
mod cluster;
mod ends;
mod histories;
mod long_polls;
mod memory;
mod oracle;
mod partition;
mod reader;
mod rights;
mod sessions;
mod shell;
mod simulation;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use fastrand::Rng;

fn is_full_size() -> bool {
    std::env::var_os("FULL_SIZE").is_some()
}

/// Runs a simulation with `count` seeds, or with 500 at full size, or with `SEED`.
fn run_seeds(count: u64, simulate: impl Fn(u64)) {
    let count = if is_full_size() { 500 } else { count };
    let seeds =
        std::env::var("SEED").map_or(0..count, |seed| seed.parse().map(|seed| seed..seed + 1).unwrap());
    let fails = |seed: &u64| catch_unwind(AssertUnwindSafe(|| simulate(*seed))).is_err();
    let failed =
        Vec::from_iter(seeds.filter(fails).inspect(|seed| eprintln!("SEED={seed} has failed")).take(10));
    assert!(failed.is_empty(), "these seeds have failed: {failed:?}");
}

fn pick<T: Copy>(rng: &mut Rng, values: &[T]) -> T {
    values[rng.usize(..values.len())]
}

fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}
