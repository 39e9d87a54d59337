//! What is outside: the node's store, other nodes, the directory, and origins. [`Content`](crate::Content) knows them only by
//! these traits, so that tests can lose messages, stop nodes and slow disks down.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
pub use fabric_chunk::Store;
use fabric_chunk::{Keep, Stored};
use futures_util::future::BoxFuture;
use naming::{Digest, Name, NameRef, NodeId, Rack};

use crate::claim::{Claim, Sources};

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
    ) -> BoxFuture<'a, Result<Sources, PeerError>>;
    /// Asks a node for a chunk, which passes the request to [`Content::give`](crate::Content::give). `Ok(None)`: it lacks the chunk.
    fn fetch<'a>(
        &'a self,
        node: NodeId,
        name: NameRef<'a>,
        on_miss: OnMiss,
    ) -> BoxFuture<'a, Result<Option<PeerChunk>, PeerError>>;
}

/// What a node does if a peer wants a chunk that it lacks. The numbers are part of the protocol between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum OnMiss {
    /// It says so.
    Refuse = 0,
    /// It fetches the chunk, if it is reading the object.
    Fetch = 1,
    /// The same, and it also fetches the next chunks of that stripe.
    FetchStripe = 2,
}

/// A chunk from a peer.
#[derive(Clone, Debug)]
pub struct PeerChunk {
    /// The chunk, in the form of [`chunk`](crate::chunk).
    pub bytes: Bytes,
    /// The digest that the peer has for it. Earlier releases send none.
    pub digest: Option<Digest>,
}

/// The reason why a node gave no answer.
#[derive(Clone, Debug, thiserror::Error)]
pub enum PeerError {
    /// The node runs an earlier release, or has no `[content]`.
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
    /// Returns the names that this node has published below these objects.
    fn own_below<'a>(&'a self, objects: &'a [Name]) -> BoxFuture<'a, Result<Vec<Name>, DirectoryError>>;
    /// Withdraws everything that earlier runs of this node published.
    fn retire(&self) -> BoxFuture<'_, Result<(), DirectoryError>>;
}

/// The directory did not do what it was asked, with the reason.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct DirectoryError(pub String);

/// An object at its origin. Each reader brings its own, with its own address and credentials.
pub trait OriginObject: Send + Sync {
    /// Whether all readers have the same origin, so that a failure is everybody's. Otherwise each reader tries for itself.
    fn is_shared(&self) -> bool {
        true
    }

    /// Reads chunk `index` in the form of [`chunk`](crate::chunk).
    fn read(&self, index: u64) -> BoxFuture<'_, Result<Bytes, OriginError>>;
    /// Where chunks of this object are kept. Objects that are on a disk of this node need no second copy there.
    fn keep(&self) -> Keep;
    /// Returns the length of the object in bytes.
    fn length(&self) -> u64;
    /// Returns where the origin is.
    fn at(&self) -> OriginAt {
        OriginAt::Outside
    }
}

/// The location of an origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OriginAt {
    /// On this node. No peer is asked.
    ThisNode,
    /// At another node, which is then the root of the distribution tree.
    Node(NodeId),
    /// On a server outside the fabric.
    Outside,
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
