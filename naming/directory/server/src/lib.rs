//! Runs a node's replicas of the name directory. `naming-directory` makes all decisions; this crate adds
//! disk, clock, network and threads.
//!
//! | module | contents |
//! |---|---|
//! | [`server`] | [`Server`]: start, stop, drain, status |
//! | [`settings`] | settings of a server |
//! | [`beginning`] | decides when a node with a new store may take part |
//! | `refusal` | keeps a refused node out until the other nodes let it begin |
//! | [`backup`] | checks and restores backups |
//! | [`recovery`] | starts over from the replicas of one node |
//! | [`store`] | the disk: one RocksDB for all groups of the node |
//! | `driver` | the task that drives all groups, and the writer thread |
//! | `snapshots` | the thread that writes, sends and receives snapshots |
//! | `threads` | starts threads and reports their panics |
//! | `counters`, `memory` | counters and the tables' memory, for metrics |
//!
//! # Tasks and threads
//!
//! ```text
//!  messages, requests ─► driver ─► records of all groups ─► writer: one batch, one sync ─┐
//!                        ▲    │                                                          │
//!                        │    ├─► messages without promises: at once                     │
//!                        │    └─► snapshots to write or to send ─► snapshots             │
//!                        └──────────── done: send promises, apply entries ◄──────────────┘
//! ```
//! The driver is a task. It should use the runtime of the network: then one thread receives, handles and
//! answers a message. The writer and the snapshots have their own threads.
//!
//! The driver never waits for the disk. While one batch is synced, it collects the next one. So all groups
//! and clients share the cost of a sync (group commit), followers write at the same time as their leader, and
//! reads do not wait for writes.
//!
//! # Failures
//! After a failed write the memory may be ahead of the disk. Then the server drops its state and opens the
//! store again, every second until it works. Other nodes continue. A run between two openings is a *life*.
//!
//! A panic in any thread ends the server for good. [`Server::ended`] reports it.

pub mod backup;
mod counters;
mod driver;
mod memory;
mod random;
pub mod recovery;
mod refusal;
pub mod server;
pub mod settings;
mod snapshots;
pub mod store;
mod threads;

pub use beginning::{Refused, Waiting};
pub use counters::Counters;
pub use driver::Hints;
pub use memory::Fill;
pub use naming_directory_transport::beginning;
pub use server::Server;
pub use settings::{Begin, Settings};
pub use threads::{Ended, Panicked};
