//! The core of the name directory: nodes and copies of names, replicated with Raft, linearizable,
//! sharded by prefix. No I/O.
//!
//! | module | contents |
//! |---|---|
//! | [`replica`] | a replica of a shard: a group member with its state |
//! | [`catalog`] | the state machine of a shard |
//! | [`balance`] | decides where replicas and leaders should be |
//! | [`proto`] | commands, replies and events |
//! | [`group`] | a member of a Raft group |
//! | [`log`] | the log of a group member, and its encoding |
//! | [`mirror`] | a node's copy of the records |
//! | [`DirectoryId`] | the id and the generation of a directory |
//! | [`backup`] | the format of backups |
//! | [`frame`] | the encoding of log records and chunks of snapshots |

pub mod backup;
pub mod balance;
pub mod catalog;
pub mod frame;
pub mod group;
mod identity;
pub mod log;
pub mod mirror;
mod position;
pub mod proto;
pub mod replica;
mod shard;

pub use identity::DirectoryId;
/// The id of a group member.
pub use naming::NodeId;
pub use position::Position;
/// The type of byte strings in messages.
pub use prost::bytes::Bytes;
pub use shard::ShardId;
