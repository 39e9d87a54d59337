//! NDN Interests on the packet path: a worker cuts the segments of files from chunks in memory, and asks the host for what it lacks.
//!
//! | module | contents |
//! |---|---|
//! | [`function`] | the network function of a worker. Start here |
//! | [`request`] | the names of files, versions and segments |
//! | `table` | the packets and chunks that a worker has |
//! | `pending` | Interests that wait for the host |
//! | `reply` | makes the reply to an Interest |
//! | [`host`] | the messages between workers and the host |
//! | [`segment`] | divides a file into segments |
//! | `signatures` | caches the signatures of a chunk's segments |
//! | [`packet`] | NDN packets: reads Interests, makes Data and Nacks |

pub mod function;
pub mod host;
pub mod packet;
mod pending;
mod reply;
pub mod request;
pub mod segment;
mod signatures;
mod table;

pub use function::{Interests, Node};
pub use host::{Answer, Answers, AskHost, Known, Question};
pub use packet::{Data, Interest};
pub use request::{Lookup, Subject, Wanted};
pub use segment::Chunk;

/// The UDP port of NDN.
pub const PORT: u16 = 6363;
