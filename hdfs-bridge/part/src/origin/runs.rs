//! Joins fetches of neighbouring chunks into one request to a DataNode, which checks a token and opens two files for each request.
//!
//! Only chunks that the fabric asks for are joined, so no byte is read that this node or another one has.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use fabric_content::chunk::CHUNK_LEN;
use fabric_content::{OriginError, OriginObject};
use fabric_store::Keep;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::yield_now;

use super::BlockOrigin;

/// Requests of one reader at a time. The second one keeps the link busy while the first one waits for its reply.
const REQUESTS: usize = 2;

/// The fetches that wait for one chunk.
type Waiters = Vec<oneshot::Sender<Result<Bytes, OriginError>>>;

/// A block as an origin of the fabric.
pub(crate) struct Runs(Arc<Queue>);

struct Queue {
    block: Arc<BlockOrigin>,
    /// Chunks that no request covers yet, by their index.
    wanted: Mutex<BTreeMap<u64, Waiters>>,
    requests: Semaphore,
}

impl Runs {
    pub(crate) fn new(block: Arc<BlockOrigin>) -> Self {
        Self(Arc::new(Queue { block, wanted: Mutex::default(), requests: Semaphore::new(REQUESTS) }))
    }
}

impl OriginObject for Runs {
    /// Each reader has a token of its own.
    fn is_shared(&self) -> bool {
        false
    }

    fn read(&self, index: u64) -> BoxFuture<'_, Result<Bytes, OriginError>> {
        let (waiter, chunk) = oneshot::channel();
        self.0.wanted().entry(index).or_default().push(waiter);
        tokio::spawn(Arc::clone(&self.0).read_run());
        let ended = |_| Err(OriginError::Unavailable("the read of a block ended early".to_owned()));
        chunk.map(move |chunk| chunk.unwrap_or_else(ended)).boxed()
    }

    fn keep(&self) -> Keep {
        Keep::Disk
    }

    fn length(&self) -> u64 {
        self.0.block.length()
    }
}

impl Queue {
    /// Reads the next run, if one is left. An error also fails the chunks behind it.
    async fn read_run(self: Arc<Self>) {
        let _request = self.requests.acquire().await;
        // Fetches that began together get their turn to join.
        yield_now().await;
        let Some((first, run)) = self.take_run() else { return };
        let offset = |index: u64| self.block.length().min(index * CHUNK_LEN);
        let end = offset(first + run.len() as u64);
        let (mut transfer, mut chunk) = (None, Ok(Bytes::new()));
        let mut run = run.into_iter();
        for index in first.. {
            let is_wanted = !run.as_slice().iter().flatten().all(oneshot::Sender::is_closed);
            let Some(waiters) = run.next().filter(|_| is_wanted) else { return };
            if chunk.is_ok() {
                chunk = self.block.read_chunk(offset(index)..offset(index + 1), end, &mut transfer).await;
            }
            waiters.into_iter().for_each(|waiter| _ = waiter.send(chunk.clone()));
            // The chunk goes on to its reader while it is in the processor's cache.
            yield_now().await;
        }
    }

    /// Takes the first wanted chunk and those that follow it without a gap. Also returns its index.
    fn take_run(&self) -> Option<(u64, Vec<Waiters>)> {
        let mut wanted = self.wanted();
        wanted.retain(|_, waiters| !waiters.iter().all(oneshot::Sender::is_closed));
        let first = *wanted.keys().next()?;
        Some((first, (first..).map_while(|index| wanted.remove(&index)).collect()))
    }

    fn wanted(&self) -> MutexGuard<'_, BTreeMap<u64, Waiters>> {
        self.wanted.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
