//! Streams without I/O: what a node needs to answer Kafka's reads in place of the brokers, and to filter datagrams.
//!
//! | module | contents |
//! |---|---|
//! | [`fetch`] | how the fetch requests of consumers are answered |
//! | [`codes`] | error codes |
//! | [`batch`] | record batches: their offsets, and copies with fewer records |
//! | [`allowance`] | the memory that one run of a view may take |
//! | [`predicate`] | which records a view shows, and which datagrams a filter keeps, in the Common Expression Language |
//! | [`schema`] | values in Avro and Protobuf |
//! | [`tails`] | the offsets behind the last match of a view |
//! | [`view_topics`] | the life of a source to which the topic of a view belongs |
//! | [`shares`] | the share of its source's bytes that a view keeps |
//! | [`committed`] | offsets of views, in a form for which brokers see no lag |
//! | [`hosts`] | Kafka's access rules for hosts |
//! | [`metadata`] | which broker is asked, and whose metadata is believed |
//! | [`ranges`] | ranges of logs in memory |
//! | [`datagram`] | filters of datagrams on the packet path |
//! | [`syslog`] | the header of a syslog message |
//! | [`capture`] | captures and lines of text, on which a filter is tried |
//! | [`login`] | how a node proves to brokers who it is |
//!
//! Messages are those of the crate `kafka-protocol`. Sockets are in `stream-part`.

pub mod allowance;
pub mod batch;
pub mod capture;
pub mod codes;
pub mod committed;
mod compression;
pub mod datagram;
pub mod fetch;
pub mod hosts;
mod json;
pub mod login;
pub mod metadata;
pub mod predicate;
pub mod ranges;
pub mod schema;
pub mod shares;
pub mod syslog;
pub mod tails;
pub mod view_topics;

pub use batch::{Batch, Record, batches};
pub use predicate::Predicate;
