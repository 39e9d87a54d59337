//! The client of the name directory. Nodes, bridges and commands use it.
//!
//! The servers are in `naming-directory-server`. The client has no disk, and works the same with a local and
//! a remote server.
//!
//! | module | contents |
//! |---|---|
//! | [`client`] | [`Client`]: resolve, list, publish, withdraw, leases, records, snapshots, backups |
//! | [`watch`] | [`Watch`]: the names under a prefix and all their changes, without loss |
//! | [`cache`] | [`Cache`]: a local copy of the names under a prefix |
//! | [`members`] | [`Members`]: changes the members and the leader of a shard |
//! | [`balance`] | [`Balancer`]: spreads replicas and leaders over nodes |
//!
//! # Retries are safe
//! Each command has a number in a *session*, and a retry repeats the number. So the directory executes the
//! command once. A session expires after ten minutes without a command. If it expires between two tries, the
//! outcome is unknown, and the error says so.

pub mod balance;
pub mod cache;
pub mod client;
mod error;
pub mod members;
mod shards;
pub mod watch;

pub use balance::Balancer;
pub use cache::Cache;
pub use client::{Client, Settings};
pub use error::Error;
pub use members::Members;
pub use naming_directory::{DirectoryId, ShardId};
pub use watch::Watch;
