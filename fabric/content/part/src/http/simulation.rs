//! Six nodes run the product's [`Web`](super::Web) in one thread, on a simulated clock. Only its [`Outside`](super::Outside) is replaced.
//!
//! A seed always gives the same run. `SEEDS=100 cargo test -p content-part simulation` runs more seeds, and `SEED=17` runs one.
//!
//! | module | contents |
//! |---|---|
//! | `crowds` | tests: racks that read one file at once take about one transfer, and a download is split only where that helps |
//! | `downloads` | tests: large downloads finish through trees, spans and owners |
//! | `folders` | tests: a permission for a folder stays with its reader, its connection and its folder, and gives only current versions |
//! | `further_requests` | tests: a fault of a request that direct access would not send harms no client |
//! | `node_names` | tests: a bucket in front of a name of the node shares the cache of path style |
//! | `origins` | tests: origins that are slow, limit their rate, or have unusual headers |
//! | `ranges` | tests: a range costs at most one request, dense reads cost few, and none mixes versions or leaks |
//! | `refusals` | tests: a refusal of one user or URL changes nothing for the others |
//! | `short_failures` | tests: a single error brings no old version back, and an outage costs few requests |
//! | `slow_drives` | tests: a drive that is slower than the origin loses no chunk of a download |
//! | `stalled_drives` | tests: a drive that was out of use brings back no outdated file |
//! | `fleet` | the nodes |
//! | `client` | sends requests, and compares the responses with those of direct access |
//! | `peers` | the network between the nodes |
//! | `web_server`, `file` | the origin with its faults, and its responses |
//! | `object_store` | an origin like S3, with users and rights |

pub(crate) mod client;
mod crowds;
mod downloads;
pub(crate) mod file;
pub(crate) mod fleet;
mod folders;
mod further_requests;
mod node_names;
mod object_store;
mod origins;
mod peers;
mod ranges;
mod refusals;
mod short_failures;
mod slow_drives;
mod stalled_drives;
mod web_server;

use std::cell::Cell;
use std::time::{Duration, UNIX_EPOCH};

use content_simulation::seeds;
use content_simulation::world::{Spec, racks_of_two};
use fastrand::Rng;
use test_kit::size::sized;
use tokio::time::Instant;

use super::clock::WallClock;
use fleet::Fleet;

pub(crate) const SECOND: Duration = Duration::from_secs(1);
/// The Unix time at which each run begins.
const START_TIME: Duration = Duration::from_secs(1_800_000_000);
/// The time of day, which follows the simulated clock.
const CLOCK: WallClock = WallClock(|| UNIX_EPOCH + START_TIME + START.get().elapsed());
/// The key of an origin with pooled disks.
pub(crate) const POOLED: &str = "pool_disks = 'origin'";
/// The keys of a package repository whose lifetimes count.
pub(crate) const PACKAGES: &str = "kind = 'packages'\nhonor_max_age = true";

thread_local! {
    /// The start of the present run.
    static START: Cell<Instant> = Cell::new(Instant::now());
}

/// Runs a story with one seed. `keys` are further lines for the `[[origin]]` of all nodes.
fn simulate<T>(seed: u64, keys: &str, story: impl AsyncFn(&Fleet, Rng) -> T) -> T {
    simulate_nodes(seed, keys, racks_of_two(), story)
}

/// Like [`simulate`], with other racks and links.
fn simulate_nodes<T>(seed: u64, keys: &str, nodes: Vec<Spec>, story: impl AsyncFn(&Fleet, Rng) -> T) -> T {
    println!("seed {seed}, keys {keys:?}");
    fastrand::seed(seed);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.unwrap().block_on(async {
        START.set(Instant::now());
        let mut random = Rng::with_seed(seed);
        story(&Fleet::new(&mut random, keys, nodes), random).await
    })
}

/// Like [`simulate`], for each seed.
pub(crate) fn with_keys(keys: &str, story: impl AsyncFn(&Fleet, Rng)) {
    for seed in seeds(sized(2, 8)) {
        simulate(seed, keys, &story);
    }
}

fn with_trees(story: impl AsyncFn(&Fleet, Rng)) {
    with_keys("", story);
}

pub(crate) fn with_trees_and_owners(story: impl AsyncFn(&Fleet, Rng)) {
    with_trees(&story);
    with_keys(POOLED, &story);
}
