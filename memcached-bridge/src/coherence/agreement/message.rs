//! The messages between the nodes of a pool. Any of them may be lost, repeated or late. So each has a number, and an answer repeats it.

use std::sync::Arc;
use std::time::Duration;

use naming::NodeId;

use crate::hot::KeyBytes;

/// Messages on their way out, with their receivers.
pub type Outbox = Vec<(NodeId, Message)>;

/// A message between two nodes that serve a pool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Makes the sender a member of the pool.
    Hello {
        /// Repeated in the answer.
        number: u64,
        /// Hash of a fixed key. It shows whether both nodes put keys into the same buckets.
        hash: u64,
        /// The epoch of the sender's registration.
        epoch: u64,
        /// Whether the sender takes over the leases that the answer lists. If not, the receiver drops its cache before it answers.
        adopts: bool,
    },
    /// Answers a `Hello`. From now on the sender asks the new node for its promise.
    Welcome {
        /// Number of the `Hello`.
        number: u64,
        /// Whether the new node has to ask again, because the sender's previous run may still have readers.
        is_provisional: bool,
        /// Time until the leases of `buckets` have ended.
        lease: Duration,
        /// The buckets that the sender holds, as a home or as a reader.
        buckets: Vec<u32>,
    },
    /// Asks for the promise to write these buckets only after a `Recall`. If it names one bucket, the answer may wait for the end of a write.
    Ask {
        /// The number of the round. Repeated in the answer.
        number: u64,
        /// Duration of the promise.
        lease: Duration,
        /// The buckets.
        buckets: Vec<u32>,
    },
    /// Grants a read lease on key buckets, in reply to an `Ask`. The sender sends a `Recall` before it writes to them.
    Grant {
        /// Number of the `Ask`.
        number: u64,
        /// The buckets.
        buckets: Vec<u32>,
    },
    /// Takes a promise back. An empty list stands for the whole pool.
    Recall {
        /// Repeated in the answer.
        number: u64,
        /// The buckets.
        buckets: Vec<u32>,
    },
    /// Confirms that the sender and its readers have dropped the buckets.
    Return {
        /// Number of the `Recall`.
        number: u64,
    },
    /// Asks a key's home for a lease and the value.
    Request {
        /// Repeated in the answer.
        number: u64,
        /// The key.
        name: Name,
    },
    /// Answers a `Request`.
    Lease {
        /// Number of the `Request`.
        number: u64,
        /// Duration of the lease, from the arrival of the `Request`.
        lease: Duration,
        /// Where the value is.
        content: Content,
    },
    /// Brings the home a value that the sender was told to fetch.
    Fetched {
        /// The ticket of [`Content::Fetch`].
        ticket: u64,
        /// The key.
        name: Name,
        /// The value, and how long it may be used from the time of its fetch. `None` if it cannot be cached.
        value: Option<(Value, Duration)>,
    },
    /// Asks a reader to drop these buckets. An empty list stands for all that it has from the sender.
    Revoke {
        /// Repeated in the answer.
        number: u64,
        /// The buckets.
        buckets: Vec<u32>,
    },
    /// Confirms that the reader has dropped the buckets.
    Revoked {
        /// Number of the `Revoke`.
        number: u64,
    },
}

/// A key on one server.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    /// The key.
    pub key: Box<KeyBytes>,
    /// A hash of the server's address.
    pub source: u64,
}

/// The part of a [`Message::Lease`] that is about the value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// The reader fetches the value from its server. With a ticket, it then sends the value to the home.
    Fetch {
        /// Identifies the fetch at the home.
        ticket: Option<u64>,
    },
    /// The fetch has brought nothing that can be cached. The key may exist all the same: only [`Value::Absent`] says that it does not.
    Missing,
    /// The value.
    Value {
        /// The fetch that it comes from.
        version: Version,
        /// The value.
        value: Value,
    },
}

/// Identifies a value that a home has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version {
    /// The round in which the receiver gave its promise. The value was fetched afterwards.
    pub round: u64,
    /// The ticket of the fetch.
    pub ticket: u64,
    /// How long the value may be used, from the arrival of the `Request`.
    pub life: Duration,
}

/// The state of a key on its server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// An item.
    Stored {
        /// The flags that a client has stored with it.
        flags: u32,
        /// Its CAS unique.
        cas: u64,
        /// Its bytes.
        bytes: Arc<[u8]>,
    },
    /// The server has answered that it has no item. Readers cache that miss like a value.
    Absent,
}

impl Value {
    /// Returns the length of the item's bytes, which is 0 without an item.
    pub(super) fn byte_count(&self) -> usize {
        match self {
            Self::Stored { bytes, .. } => bytes.len(),
            Self::Absent => 0,
        }
    }
}

impl Message {
    /// Returns the answer to a `Hello` from a node that holds no bucket.
    pub fn empty_welcome(number: u64) -> Self {
        Self::Welcome { number, is_provisional: false, lease: Duration::ZERO, buckets: Vec::new() }
    }

    /// Whether the message carries a value.
    #[cfg(test)]
    pub(super) fn has_value(&self) -> bool {
        matches!(
            self,
            Self::Lease { content: Content::Value { .. }, .. } | Self::Fetched { value: Some(_), .. }
        )
    }
}
