//! Tests of the [`Fetcher`](super::Fetcher) between models of brokers and clients, with a fake clock.
//!
//! | module | contents |
//! |---|---|
//! | `partition`, `cluster` | the logs, and the brokers that serve them |
//! | `client`, `oracle` | a consumer, and the checks of each response that it gets |
//! | `world`, `shell` | the clock and the network, and the code that calls the fetchers of two nodes |
//! | `simulation` | random clients and faults |
//! | `backlogs`, `long_polls`, `memory`, `sessions`, `rights` | single scenarios, which count requests and bytes |

mod backlogs;
mod client;
mod cluster;
mod long_polls;
mod memory;
mod oracle;
mod partition;
mod rights;
mod sessions;
mod shell;
mod simulation;
mod world;

use std::time::Duration;

fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}
