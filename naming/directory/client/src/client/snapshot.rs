//! Fetches the whole state of a shard from one of its members, chunk by chunk.
//!
//! The client requests a chunk after it has received the last one, so a slow reader slows the member down. It
//! repeats the request for a lost chunk. It cannot continue with another member, because that member's
//! snapshot is from another log entry.

use std::time::Duration;

use naming::{NameRef, NodeId};
use naming_directory::Bytes;
use naming_directory::catalog::NameRange;
use naming_directory::catalog::snapshot::Sequence;
use naming_directory_transport::wire::{self, FailureKind, request, response};
use tokio::time::{Instant, sleep};

use super::{Client, Role, Target, bytes_of, unexpected};
use crate::{Error, ShardId};

/// The time after which a request for a chunk is repeated. Members limit the rate of snapshots.
const TRY: Duration = Duration::from_secs(1);
/// The time limit for a chunk with all its retries.
const PATIENCE: Duration = Duration::from_secs(10);
/// The pause between two tries.
const PAUSE: Duration = Duration::from_millis(50);

/// A snapshot of a shard. It contains everything that was acknowledged before it began.
pub struct Snapshot {
    transfer: Transfer,
    /// The first chunk until the caller takes it.
    first: Option<Bytes>,
    range: NameRange,
}

/// The transfer from a member. Dropping it releases the snapshot.
struct Transfer {
    client: Client,
    shard: ShardId,
    node: NodeId,
    /// The client chooses this number.
    id: u64,
    /// Checks the order and the content of the chunks.
    sequence: Sequence,
}

impl Client {
    /// Begins a snapshot of the shard that contains `name`. Uses this node's replica if there is one.
    ///
    /// # Errors
    /// If the directory does not answer, or if no member sends a snapshot.
    pub async fn snapshot(&self, name: NameRef<'_>) -> Result<Snapshot, Error> {
        let deadline = Instant::now() + self.0.settings.timeout;
        // A member keeps one snapshot per number, so a retry is harmless.
        let id = self.0.calls.number();
        let body = || request::Body::Snapshot(wire::Snapshot { name: bytes_of(name), snapshot: id });
        loop {
            let asked = self.ask(Target::Name(name), Role::Any, body).await?;
            let (shard, node) = (asked.shard, asked.node);
            let failure = match asked.body {
                response::Body::SnapshotBegun(_) => {
                    let (client, sequence) = (self.clone(), Sequence::default());
                    let transfer = Transfer { client, shard, node, id, sequence };
                    return Snapshot::open(transfer, name).await;
                }
                response::Body::Failure(failure) => failure,
                _ => return Err(unexpected()),
            };
            // After a split the name has a new shard.
            if failure.kind() != FailureKind::WrongShard || !self.pause_before_retry(deadline).await {
                return Err(Error::BrokenOff { shard, node, chunks: 0, why: failure.text });
            }
        }
    }
}

impl Snapshot {
    async fn open(mut transfer: Transfer, name: NameRef<'_>) -> Result<Self, Error> {
        let first = Some(transfer.fetch().await?);
        let range = transfer.sequence.range().filter(|range| range.contains(name)).cloned();
        let range = range.ok_or_else(|| transfer.broken_off(format_args!("it does not have {name}")))?;
        Ok(Self { transfer, first, range })
    }

    /// The shard.
    pub fn shard(&self) -> ShardId {
        self.transfer.shard
    }

    /// The member that sends the snapshot.
    pub fn node(&self) -> NodeId {
        self.transfer.node
    }

    /// The names that the shard contains.
    pub fn range(&self) -> &NameRange {
        &self.range
    }

    /// The next chunk, after its check. `None` after the last chunk: then the snapshot is complete.
    ///
    /// # Errors
    /// If the member stops to send. The snapshot cannot be continued then.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        match self.first.take() {
            Some(first) => Ok(Some(first)),
            None if self.transfer.sequence.is_complete() => Ok(None),
            None => self.transfer.fetch().await.map(Some),
        }
    }
}

impl Transfer {
    async fn fetch(&mut self) -> Result<Bytes, Error> {
        let deadline = Instant::now() + PATIENCE;
        let number = u32::try_from(self.sequence.chunks()).map_err(|_| self.broken_off("too many chunks"))?;
        let fetch = wire::Fetch { snapshot: self.id, number };
        let client = self.client.clone();
        let mut call = client.0.calls.open();
        loop {
            self.client.send(&call, self.node, self.shard, request::Body::Fetch(fetch), deadline);
            match call.next(Instant::now() + TRY).await.map(|(_, body)| body) {
                Some(response::Body::Chunk(chunk)) => {
                    let checked = self.sequence.push(&chunk.data);
                    return checked.map(|()| chunk.data).map_err(|error| self.broken_off(error));
                }
                Some(response::Body::Failure(failure)) if failure.kind() == FailureKind::Busy => {}
                Some(response::Body::Failure(failure)) => return Err(self.broken_off(failure.text)),
                Some(_) => return Err(self.broken_off(unexpected())),
                None => {}
            }
            if Instant::now() >= deadline {
                return Err(self.broken_off(format_args!("no chunk within {PATIENCE:?}")));
            }
            sleep(PAUSE).await;
        }
    }

    fn broken_off(&self, why: impl ToString) -> Error {
        let (shard, node, chunks) = (self.shard, self.node, self.sequence.chunks());
        Error::BrokenOff { shard, node, chunks, why: why.to_string() }
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        let body = request::Body::Release(wire::Release { snapshot: self.id });
        // There is no answer. A member drops a forgotten snapshot after a while.
        self.client.tell(self.node, self.shard, body);
    }
}
