//! A simulation of the directory. Several nodes with the real core run in one thread, on fake clocks, a fake
//! network and fake disks. A seed determines the whole run.
//!
//! The consensus, the log, the state machine, the snapshots and the encoded messages are real: they are
//! inside [`Replica`](naming_directory::replica::Replica). The simulation replaces the shell.
//!
//! | module | contents |
//! |---|---|
//! | [`world`] | one run: the queue of events |
//! | `host` | a node with its replicas, its clock and its disks |
//! | `disk` | a disk that loses records without a sync |
//! | `network` | a network that loses, repeats, delays and reorders messages |
//! | `faults` | injects faults |
//! | `start` | runs the product's rules for a node with a new store |
//! | `balancer` | runs the product's balancer on outdated observations |
//! | `clients` | clients that retry |
//! | `invariants` | checks at every step |
//! | [`broken`] | rules that can be broken on purpose |
//! | [`overload`] | a run of its own: a fleet of real clients overloads a member |
//! | [`partition`] | a run of its own: real clients reach only some of the members |
//! | [`restore`] | a run of its own: real clients follow restored and new directories |
//! | `member` | the server of the last two runs |

mod balancer;
pub mod broken;
mod clients;
mod disk;
mod faults;
mod host;
mod invariants;
mod many;
mod member;
mod network;
pub mod overload;
pub mod partition;
pub mod restore;
mod start;
pub mod world;

pub use broken::Broken;
pub use many::many;
pub use world::{Failure, Report, run, run_traced};
