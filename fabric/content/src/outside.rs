//! What is outside: the node's store, other nodes, the directory, and origins. [`Content`](crate::Content) knows them only by
//! these traits, so that tests can lose messages, stop nodes and slow disks down.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

pub use fabric_chunk::Store;
use fabric_chunk::Stored;
use futures_util::future::BoxFuture;
use naming::{Name, NodeId, Rack};
use node_budget::Budget;

use crate::chunk::CHUNK_LEN;
use crate::claim::{Assignment, Claim};
use crate::read::{Frames, Intent, Seek};
use crate::span::{Location, Query};
use crate::{Object, Stripe};

/// This node's connection to the others.
#[derive(Clone)]
pub struct Fabric {
    /// The id of this node.
    pub this: NodeId,
    /// The other nodes.
    pub peers: Arc<dyn Peers>,
    /// The name directory.
    pub directory: Arc<dyn Directory>,
}

/// Other nodes.
pub trait Peers: Send + Sync {
    /// Whether any other node is known.
    fn exist(&self) -> bool;
    /// Returns the other nodes that live, each with the number of its run.
    fn epochs(&self) -> Vec<(NodeId, u64)>;
    /// Returns the rack of a node that lives, which may be this one.
    fn rack(&self, node: NodeId) -> Option<Rack>;
    /// Returns the round-trip time to a node, or an estimate.
    fn round_trip(&self, node: NodeId) -> Duration;
    /// Whether a node answers at all.
    fn ping(&self, node: NodeId, within: Duration) -> BoxFuture<'_, bool>;
    /// Sends a claim to an arbiter, which passes it to [`Routes::answer`](crate::route::Routes::answer).
    fn claim<'a>(
        &'a self,
        node: NodeId,
        claim: &'a Claim,
        within: Duration,
    ) -> BoxFuture<'a, Result<Assignment, PeerError>>;
    /// Sends a query to an arbiter, which passes it to [`Routes::locate`](crate::route::Routes::locate).
    fn locate<'a>(
        &'a self,
        node: NodeId,
        query: &'a Query,
        within: Duration,
    ) -> BoxFuture<'a, Result<Location, PeerError>>;
    /// Reads a range at a node, which passes the request to [`Content::read_for_peer`](crate::Content::read_for_peer).
    fn read(self: Arc<Self>, node: NodeId, read: PeerRead, budget: &Budget) -> Box<dyn Frames>;
}

/// A request for a range by name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerRead {
    /// The version.
    pub object: Object,
    /// The wanted bytes.
    pub range: Range<u64>,
    /// The only stripe of them that is wanted.
    pub stripe: Option<Stripe>,
    /// The intent of the client.
    pub intent: Intent,
    /// Whether the receiving peer may fetch uncached bytes from its own source.
    pub may_fetch: bool,
    /// The [owner](crate::pool) of the range, and the reader's [ticket](Origin::ticket).
    pub pooled: Option<(NodeId, Vec<u8>)>,
}

/// Lets the owner of a slice reach its origin for the reader at another node.
pub trait Tickets: Send + Sync {
    /// Returns the origin that a [ticket](Origin::ticket) describes. `None` if the ticket is malformed.
    fn redeem(&self, object: &Object, ticket: &[u8]) -> Option<Arc<dyn Origin>>;
}

/// The reason why a node gave no answer.
#[derive(Clone, Debug, thiserror::Error)]
pub enum PeerError {
    /// The node has no `[content]`.
    #[error("the node does not serve this kind of request")]
    Unsupported,
    /// The node cannot be reached, or is too slow.
    #[error("{0}")]
    Unreachable(String),
}

/// The name directory.
pub trait Directory: Send + Sync {
    /// Returns the nodes that have published one of these objects. Fails soon if the directory does not answer.
    fn holders<'a>(&'a self, objects: &'a [Name]) -> BoxFuture<'a, Result<Vec<NodeId>, DirectoryError>>;
    /// Publishes copies of this node. Returns the names that have other content in the directory.
    fn publish<'a>(&'a self, copies: &'a [Stored]) -> BoxFuture<'a, Result<Vec<Name>, DirectoryError>>;
    /// Withdraws copies of this node.
    fn withdraw<'a>(&'a self, names: &'a [Name]) -> BoxFuture<'a, Result<(), DirectoryError>>;
    /// Withdraws everything that earlier runs of this node published.
    fn retire(&self) -> BoxFuture<'_, Result<(), DirectoryError>>;
}

/// The directory did not do what it was asked, with the reason.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct DirectoryError(pub String);

/// An object at its origin. Each reader brings its own, with its own address and credentials.
pub trait Origin: Send + Sync {
    /// Returns the object.
    fn object(&self) -> &Object;
    /// Returns where the origin is.
    fn at(&self) -> OriginAt;
    /// Returns the [page size](crate::read::Framing::page) in bytes. Ranges from this origin are aligned to it.
    fn page(&self) -> u64 {
        CHUNK_LEN
    }
    /// Encodes the address and the reader's credentials for the [`Tickets`] of another node.
    fn ticket(&self) -> Vec<u8>;
    /// Opens a range.
    fn open(self: Arc<Self>, read: OriginRead, budget: &Budget) -> Box<dyn Frames>;
}

/// A request to an [`Origin`].
#[derive(Clone, Debug)]
pub struct OriginRead {
    /// The wanted bytes, in whole pages.
    pub range: Range<u64>,
    /// The only stripe of them that is wanted. Only an origin at a node is asked for one.
    pub stripe: Option<Stripe>,
    /// Present if the client may want only the first bytes.
    pub seek: Option<Seek>,
}

/// The location of an origin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OriginAt {
    /// On this node. No peer is asked.
    ThisNode,
    /// The origin has a lower latency than any peer, so reads go directly to it.
    Near,
    /// At another node, which is then the root of the distribution tree.
    Node(NodeId),
    /// On a server outside the fabric, in this rack if that is known.
    Outside(Option<Rack>),
}

/// An origin does not give a chunk.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OriginError {
    /// The object has another version by now.
    #[error("the origin has changed this object")]
    Changed,
    /// The object is gone.
    #[error("the origin has no such file")]
    Gone,
    /// The reader may not read the object.
    #[error("the origin refuses: {0}")]
    Refused(String),
    /// The origin does not answer, or fails.
    #[error("{0}")]
    Unavailable(String),
}
