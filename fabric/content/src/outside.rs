//! What is outside: the node's store, other nodes, the directory, and origins. [`Content`](crate::Content) knows them only by
//! these traits, so that tests can lose messages, stop nodes and slow disks down.

use bytes::Bytes;
use fabric_store::{Chunk, Keep, Stored, Tier};
use futures_util::future::BoxFuture;
use naming::{Digest, Name, NameRef, NodeId};

/// Chunks of this node.
pub trait Store: Send + Sync {
    /// Returns a chunk from memory.
    fn in_memory(&self, name: NameRef<'_>) -> Option<Chunk>;
    /// Whether a chunk is in memory. A store that counts uses does not count this one.
    fn is_in_memory(&self, name: NameRef<'_>) -> bool {
        self.in_memory(name).is_some()
    }
    /// Returns a chunk from memory or disk. A damaged chunk is none.
    fn get<'a>(&'a self, name: NameRef<'a>) -> BoxFuture<'a, Option<(Chunk, Tier)>>;
    /// Whether the chunk is certainly not here. `false` if the disk does not answer.
    fn lacks<'a>(&'a self, name: NameRef<'a>) -> BoxFuture<'a, bool>;
    /// Stores a chunk if there is room. Does not wait for the disk.
    fn put(&self, name: Name, chunk: Chunk, keep: Keep);
    /// Removes a chunk.
    fn remove(&self, name: NameRef<'_>);
    /// Waits for chunks on disk that are not published yet, and returns at most `limit`.
    fn unpublished(&self, limit: usize) -> BoxFuture<'_, Vec<Stored>>;
    /// Notes that chunks are published.
    fn mark_published<'a>(&'a self, names: &'a [Name]) -> BoxFuture<'a, ()>;
    /// Waits for chunks that are about to leave the disk. They leave once the returned guard is dropped.
    fn leaving(&self) -> BoxFuture<'_, (Vec<Name>, Box<dyn Send>)>;
    /// Whether the disk was empty when the node started. Copies of earlier runs are gone then.
    fn is_new(&self) -> bool;
}

impl Store for fabric_store::Store {
    fn is_in_memory(&self, name: NameRef<'_>) -> bool {
        Self::is_in_memory(self, name)
    }

    fn in_memory(&self, name: NameRef<'_>) -> Option<Chunk> {
        self.in_memory(name)
    }

    fn get<'a>(&'a self, name: NameRef<'a>) -> BoxFuture<'a, Option<(Chunk, Tier)>> {
        Box::pin(self.get(name))
    }

    fn lacks<'a>(&'a self, name: NameRef<'a>) -> BoxFuture<'a, bool> {
        Box::pin(self.lacks(name))
    }

    fn put(&self, name: Name, chunk: Chunk, keep: Keep) {
        self.put(name, chunk, keep);
    }

    fn remove(&self, name: NameRef<'_>) {
        self.remove(name);
    }

    fn unpublished(&self, limit: usize) -> BoxFuture<'_, Vec<Stored>> {
        Box::pin(self.unpublished(limit))
    }

    fn mark_published<'a>(&'a self, names: &'a [Name]) -> BoxFuture<'a, ()> {
        Box::pin(self.mark_published(names))
    }

    fn leaving(&self) -> BoxFuture<'_, (Vec<Name>, Box<dyn Send>)> {
        Box::pin(async {
            let mut leaving = self.leaving().await;
            (std::mem::take(&mut leaving.names), Box::new(leaving) as Box<dyn Send>)
        })
    }

    fn is_new(&self) -> bool {
        self.is_new()
    }
}

/// Other nodes.
pub trait Peers: Send + Sync {
    /// Asks `node` for a chunk. `Ok(None)`: the node does not have it.
    fn fetch<'a>(
        &'a self,
        node: NodeId,
        name: NameRef<'a>,
    ) -> BoxFuture<'a, Result<Option<Bytes>, PeerError>>;
}

/// A node that did not answer, with the reason.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct PeerError(pub String);

/// The copies of a chunk, as the directory knows them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Copies {
    /// The digest of the chunk.
    pub digest: Digest,
    /// Other nodes that live and have a copy.
    pub holders: Vec<Holder>,
}

/// A node with a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The node.
    pub node: NodeId,
    /// Whether it is in the rack of this node.
    pub near: bool,
}

/// The name directory.
pub trait Directory: Send + Sync {
    /// Returns the copies of a chunk from the node's own table, without asking anybody. `None`: no copy is known.
    fn copies(&self, name: NameRef<'_>) -> Option<Copies>;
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
pub trait OriginObject: Send + Sync {
    /// Whether all readers have the same origin, so that a failure is everybody's. Otherwise each reader tries for itself.
    fn is_shared(&self) -> bool {
        true
    }

    /// Reads chunk `index` in the form of [`chunk`](crate::chunk).
    fn read(&self, index: u64) -> BoxFuture<'_, Result<Bytes, OriginError>>;
    /// Where chunks of this object are kept. Objects that are on a disk of this node need no second copy there.
    fn keep(&self) -> Keep;
    /// How far away the origin is. Copies that are farther away are asked after it.
    fn distance(&self) -> Distance {
        Distance::Far
    }
}

/// How far away an origin is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Distance {
    /// On this node.
    Here,
    /// In the rack of this node.
    Near,
    /// Elsewhere.
    Far,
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
