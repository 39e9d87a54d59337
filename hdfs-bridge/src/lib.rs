//! The protocols of HDFS, as far as a cache for blocks needs them. Nothing here does I/O.
//!
//! A client asks the NameNode for the locations of a file's blocks, and reads the blocks from DataNodes. The bridge stands
//! between: it adds itself to the locations in the NameNode's replies, and then serves the blocks like a DataNode.
//!
//! | module | contents |
//! |---|---|
//! | [`rpc`] | calls to the NameNode: which ones have locations in their reply |
//! | [`locations`] | adds the bridge to the locations of blocks |
//! | [`bypass`] | the reasons why a read is not cached |
//! | `striping` | the lengths of the blocks in an erasure-coded group |
//! | [`group_checksum`] | passes a request for the checksum of such a group on to a DataNode |
//! | [`placement`] | keeps the first replica of a new block on the writer's host |
//! | [`web`] | WebHDFS: which reads the bridge can serve |
//! | [`transfer`] | requests for blocks, replies and packets |
//! | [`login`] | logins for block transfers |
//! | [`protection`] | signs and encrypts what follows a login |
//! | [`checksums`] | checksums of a block's data |
//! | [`ticket`] | a client's right to read a block, for the node that owns it |
//! | [`token`] | when a token ends |
//! | [`message`] | changes encoded messages without losing unknown fields |
//! | [`proto`] | the messages in `proto/hdfs.proto` |

pub mod bypass;
pub mod checksums;
pub mod group_checksum;
pub mod locations;
pub mod login;
pub mod message;
pub mod placement;
pub mod protection;
pub mod proto;
pub mod rpc;
mod striping;
pub mod ticket;
pub mod token;
pub mod transfer;
pub mod web;
