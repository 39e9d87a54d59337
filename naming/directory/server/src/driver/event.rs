//! Events for the driver.

use std::collections::BTreeMap;
use std::sync::mpsc::Sender;
use std::time::Instant;

use naming::NodeId;
use naming_directory::catalog::Catalog;
use naming_directory::group::{Incoming, Unsynced};
use naming_directory::replica::SplitOff;
use naming_directory::{Bytes, Position, ShardId};
use naming_directory_transport::{Stream, wire};

use super::writer::Asker;
use crate::beginning::Waiting;
use crate::snapshots::FetchId;
use crate::store::{StoreError, Written};

/// An event for the driver.
pub(crate) enum Event {
    /// Raft messages from a peer.
    Messages(Vec<(ShardId, Incoming)>),
    /// A stream with a snapshot from a peer.
    Snapshot { from: NodeId, opening: Bytes, stream: Stream },
    /// A request from a client.
    Request { from: NodeId, request: wire::Request, received: Instant },
    /// The nodes with a valid lease, with their epochs.
    LiveNodes(BTreeMap<NodeId, u64>),
    /// Asks for the status of all shards.
    Status(Sender<Vec<wire::Shard>>),
    /// Answers of other nodes about the beginning of this one. The reply says what the node still waits for.
    Answers { answers: Vec<(NodeId, wire::Description)>, reply: Sender<Option<Waiting>> },
    /// Transfers the leadership of all shards.
    Drain,
    /// Ends the driver.
    Stop,
    /// Completed work of another thread. It may come from an earlier life.
    Done { life: u64, done: Done },
}

/// Completed work of another thread.
pub(crate) enum Done {
    Written {
        result: Result<Written, StoreError>,
        batch: Vec<(ShardId, Unsynced)>,
        forgotten: Vec<Option<Asker>>,
    },
    /// A requested snapshot is durable.
    Taken { shard: ShardId, position: Position },
    /// A snapshot or a new shard could not be written.
    Failed(StoreError),
    /// A shard that was split off is durable.
    Created { shard: ShardId, begin: Box<SplitOff> },
    /// The transfer of a snapshot to a peer has ended.
    Sent { shard: ShardId, to: NodeId, delivered: bool },
    /// A client has finished or abandoned the fetch of a snapshot.
    Released(FetchId),
    /// A snapshot from a peer is durable.
    Received { shard: ShardId, announcement: Box<Incoming>, state: Box<Catalog> },
}
