//! Keeps different directories apart. Each message names its sender's directory, and foreign messages are refused.
//!
//! | module | contents |
//! |---|---|
//! | `stamp` | [`Stamp`]: the sender's directory in a message |
//! | `affiliation` | decides which directory a node follows: no I/O, no clock |

use std::sync::Arc;

use naming::NodeId;
use naming_directory::Bytes;
pub use naming_directory::DirectoryId;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::{Broken, Channel, Opening, Transport};

mod affiliation;
mod stamp;

use affiliation::Affiliation;
pub use affiliation::{Conflict, Membership};
pub use stamp::Stamp;

/// Stamps a node's outgoing messages and checks its incoming ones. The node's server and client share one fence.
/// It is the client's [`Transport`].
pub struct Fence {
    transport: Arc<dyn Transport>,
    affiliation: Mutex<Affiliation>,
    followed: watch::Sender<Option<DirectoryId>>,
}

impl Fence {
    /// Creates the fence of a node that knows no directory yet.
    pub fn new(transport: Arc<dyn Transport>) -> Arc<Self> {
        Arc::new(Self { transport, affiliation: Mutex::default(), followed: watch::Sender::default() })
    }

    /// Returns the server's transport. It sends nothing between a change of directory and the next [`Self::open_store`].
    pub fn server_transport(self: &Arc<Self>) -> Arc<dyn Transport> {
        Arc::new(ServerTransport(Arc::clone(self)))
    }

    /// The directory that the node follows. `None` until it has heard of one.
    pub fn followed(&self) -> Option<DirectoryId> {
        *self.followed.borrow()
    }

    /// Watches [`Self::followed`].
    pub fn watch(&self) -> watch::Receiver<Option<DirectoryId>> {
        self.followed.subscribe()
    }

    /// The node that told this one of the directory that it follows.
    pub fn introducer(&self) -> Option<NodeId> {
        self.affiliation().introducer
    }

    /// Returns a conflict between directories that an operator must resolve.
    pub fn conflict(&self) -> Option<Conflict> {
        self.affiliation().conflict(Instant::now())
    }

    /// Returns whether to handle a message. The message may make the node follow another directory.
    pub fn admits(&self, from: NodeId, channel: Channel, message: &[u8]) -> bool {
        self.admits_stamp(from, channel, Stamp::of_message(channel, message))
    }

    /// Like [`Self::admits`], but for the first chunk of a snapshot's stream.
    pub fn admits_stream(&self, from: NodeId, opening: &[u8]) -> bool {
        self.admits_stamp(from, Channel::Raft, Stamp::read(opening))
    }

    fn admits_stamp(&self, from: NodeId, channel: Channel, stamp: Option<Stamp>) -> bool {
        let Some(stamp) = stamp else { return false };
        let is_admitted =
            self.update(|affiliation| affiliation.receive(from, channel, stamp, Instant::now()));
        if !is_admitted && channel != Channel::Response {
            // The stamp of an empty response tells the sender of this node's directory.
            self.send(from, Channel::Response, Bytes::new());
        }
        is_admitted
    }

    /// Notes that the followed directory has executed a command in a shard with these members.
    pub fn confirm(&self, members: &[NodeId]) {
        self.affiliation().confirm(members, Instant::now());
    }

    /// Notes that the server has opened its store, and has no message of an earlier directory left. Returns the membership to store.
    pub fn open_store(&self, stored: Membership) -> Membership {
        self.update(|affiliation| affiliation.open_store(stored))
    }

    /// Notes that the server has founded a directory.
    pub fn found(&self, directory: DirectoryId) {
        self.update(|affiliation| affiliation.found(directory));
    }

    /// Notes whether the server runs replicas. Returns the membership to store, or `None` if the node has changed its directory and
    /// the server must open its store again.
    pub fn report(&self, has_replicas: bool) -> Option<Membership> {
        self.update(|affiliation| affiliation.report(has_replicas))
    }

    fn update<T>(&self, change: impl FnOnce(&mut Affiliation) -> T) -> T {
        let mut affiliation = self.affiliation();
        let before = affiliation.followed();
        let result = change(&mut affiliation);
        if affiliation.followed() != before {
            self.followed.send_replace(affiliation.followed());
        }
        result
    }

    fn affiliation(&self) -> MutexGuard<'_, Affiliation> {
        self.affiliation.lock()
    }
}

impl Transport for Fence {
    fn send(&self, to: NodeId, channel: Channel, message: Bytes) -> bool {
        let stamp = self.affiliation().stamp();
        self.transport.send(to, channel, stamp.add_to_message(channel, &message))
    }
}

struct ServerTransport(Arc<Fence>);

impl Transport for ServerTransport {
    fn send(&self, to: NodeId, channel: Channel, message: Bytes) -> bool {
        let stamp = self.0.affiliation().server_stamp();
        stamp.is_some_and(|stamp| self.0.transport.send(to, channel, stamp.add_to_message(channel, &message)))
    }

    fn open(&self, to: NodeId, opening: Bytes) -> Opening {
        let stamp = self.0.affiliation().server_stamp();
        match stamp {
            Some(stamp) => self.0.transport.open(to, stamp.add_to(&opening)),
            None => Box::pin(async { Err(Broken("this node follows another directory now".to_owned())) }),
        }
    }
}
