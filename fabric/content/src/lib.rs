//! Fetches immutable content from the nearest copy: this node's memory, its disk, another node, or the origin.
//!
//! Content is cut into [chunks](chunk). The readers of an object form distribution trees, so that the origin sends it once:
//!
//! ```text
//!  reader ──► memory ──► disk ──► the source that the object's arbiter names: a holder, a parent, or the origin
//!                ▲                                  │
//!                └────── store, and publish the object in the directory
//! ```
//!
//! | module | contents |
//! |---|---|
//! | [`content`], `counters` | [`Content`]: the state that all reads share |
//! | [`read`] | the engine that reads byte ranges for HTTP origins, folders and HDFS |
//! | [`extents`], [`tracked`] | the cached ranges of an object, and the use of such a list |
//! | [`sources`] | chooses the source of each request, pings it, retries and fails over |
//! | [`route`] | [`Route`]: this node's place in the tree of one object |
//! | `follower`, `experience` | the progress of one read, and the failures and throughput of peers |
//! | [`arbiter`], [`tree`] | names the sources of all readers of an object |
//! | [`claim`], [`span`] | the messages between a reader and an arbiter |
//! | [`chunk`], `stripe`, [`topology`] | how objects are cut, and how near racks are |
//! | [`pool`] | the owners of slices, for origins whose zone pools its disks |
//! | [`parallel`] | when a download uses several connections to its origin |
//! | [`publish`] | tells the directory which objects this node has and which are gone |
//! | [`job_log`] | the fleet's log of purges, and the pins that absent nodes have missed |
//! | [`outside`] | traits for everything outside: store, other nodes, directory, origin |
//!
//! Nothing here opens a socket or a file. Tests run up to 1,000 nodes in one thread, on a clock of their own.

pub mod arbiter;
pub mod chunk;
pub mod claim;
pub mod content;
mod counters;
mod experience;
pub mod extents;
mod follower;
pub mod job_log;
pub mod outside;
pub mod parallel;
pub mod pool;
pub mod publish;
pub mod read;
pub mod route;
pub mod sources;
pub mod span;
mod stripe;
pub mod topology;
pub mod tracked;
pub mod tree;

pub use chunk::Object;
pub use content::Content;
pub use counters::{Counters, FetchedBytes, FetchedFrom};
pub use follower::Fault;
pub use outside::{Directory, Fabric, Origin, OriginAt, OriginError, Peers, Store};
pub use route::Route;
pub use stripe::Stripe;
