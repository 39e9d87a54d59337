//! Fetches blocks before they are read.
//!
//! Once a client has read one block to its end, and half of the next one, it probably reads the whole file. Then the block after these is
//! fetched.
//! Tasks of a job mostly read one block each, and only the first bytes of the next one, so nothing is fetched for them.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use fabric_content::{Object, OriginError};
use naming::{Digest, Name};
use node_budget::{ByteLimiter, limit};
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until, timeout};

use crate::HdfsPart;
use crate::blocks::Known;
use crate::login::Credentials;

/// Blocks that are fetched ahead at a time. Others are not fetched ahead.
const MAX_BLOCKS: usize = 16;
/// How long a block that nobody reads keeps others from being fetched ahead.
const UNREAD: Duration = Duration::from_secs(60);
/// Clients with a finished block, and blocks that nobody has read yet, that are remembered.
const MAX_REMEMBERED: usize = 10_000;

/// A client that reads blocks.
#[derive(Clone)]
pub(crate) struct Reader {
    /// The name that the client gives itself. Each JVM has one.
    pub(crate) name: String,
    pub(crate) credentials: Option<Arc<Credentials>>,
}

/// A block that is fetched ahead, and waits for its reader.
#[derive(Default)]
struct Waiting {
    fetched: AtomicU64,
    read: Notify,
}

pub(crate) struct ReadAhead {
    /// Bytes a second. 0: nothing is fetched ahead.
    per_second: u64,
    limiter: Mutex<ByteLimiter>,
    running: Semaphore,
    /// KiB for blocks that wait for their readers. More would be evicted before they are read, and fetched twice.
    room: Arc<Semaphore>,
    /// Readers and blocks that they read to the end.
    finished: Cache<Digest, ()>,
    /// Blocks that were fetched ahead, and not read since.
    waiting: Cache<Name, Arc<Waiting>>,
    /// Bytes that were fetched ahead.
    pub(crate) fetched: AtomicU64,
    /// Bytes of blocks that were read then.
    pub(crate) used: AtomicU64,
}

impl ReadAhead {
    /// `room`: the bytes that the store takes before it may evict a new chunk.
    pub(crate) fn new(per_second: u64, room: u64) -> Self {
        Self {
            per_second,
            limiter: Mutex::new(ByteLimiter::new(Duration::ZERO)),
            running: Semaphore::new(MAX_BLOCKS),
            // The other half is for the blocks that are read meanwhile.
            room: Arc::new(Semaphore::new((room / 2 / 1024) as usize)),
            finished: Cache::new(limit::scaled_len(MAX_REMEMBERED)),
            waiting: Cache::new(limit::scaled_len(MAX_REMEMBERED)),
            fetched: AtomicU64::new(0),
            used: AtomicU64::new(0),
        }
    }

    /// Takes room for bytes that will wait for their reader. `None` if too little is left.
    fn take_room(&self, bytes: u64) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.room).try_acquire_many_owned(bytes.div_ceil(1024).try_into().ok()?).ok()
    }

    /// Counts that a block is read, if it was fetched ahead.
    pub(crate) fn count_use(&self, block: &Object) {
        if let Some((_, waiting)) = self.waiting.remove(&block.name) {
            self.used.fetch_add(waiting.fetched.load(Ordering::Relaxed), Ordering::Relaxed);
            waiting.read.notify_one();
        }
    }

    /// Waits until `bytes` more are within the limit.
    async fn pace(&self, bytes: u64) {
        let until = self.limiter.lock().charge(Instant::now(), bytes, self.per_second);
        sleep_until(until).await;
    }
}

/// Notes that a client has read a range of a block, and fetches the next block if the client will probably read it.
pub(crate) fn follow(part: &Arc<HdfsPart>, known: &Known, reader: &Reader, read: Range<u64>) {
    let (ahead, length) = (&part.ahead, known.served().block.length());
    let finished = |block: u64| Digest::of(&[&block.to_be_bytes()[..], reader.name.as_bytes()].concat());
    if read.end == length {
        ahead.finished.insert(finished(known.served().block.id), ());
    }
    if ahead.per_second == 0 || !read.contains(&(length / 2)) {
        return;
    }
    let is_in_order =
        known.previous().is_some_and(|previous| ahead.finished.get(&finished(previous)).is_some());
    let Some(next) = known.next().filter(|_| is_in_order) else { return };
    let (part, reader) = (Arc::clone(part), reader.clone());
    tokio::spawn(async move {
        if let Err(error) = fetch_ahead(&part, next, &reader).await {
            tracing::debug!(%error, "a block is not fetched ahead");
        }
    });
}

async fn fetch_ahead(part: &Arc<HdfsPart>, known: Known, reader: &Reader) -> Result<(), OriginError> {
    let (ahead, length) = (&part.ahead, known.served().block.length());
    let (Some(_room), Ok(running)) = (ahead.take_room(length), ahead.running.try_acquire()) else {
        return Ok(());
    };
    let mut reading = part.open_on_behalf(known, reader, 0..length).await?;
    let (block, waiting) = (&reading.object().name.clone(), Arc::<Waiting>::default());
    // Other readers may have asked for it already.
    if ahead.waiting.get(block).is_some() {
        return Ok(());
    }
    ahead.waiting.insert(block.clone(), Arc::clone(&waiting));
    while !reading.rest().is_empty() {
        let fetched = reading.prefetch().await.inspect_err(|_| _ = ahead.waiting.remove(block))?;
        if fetched > 0 {
            ahead.fetched.fetch_add(fetched, Ordering::Relaxed);
            waiting.fetched.fetch_add(fetched, Ordering::Relaxed);
            ahead.pace(fetched).await;
        }
    }
    drop((running, reading));
    if waiting.fetched.load(Ordering::Relaxed) > 0 {
        _ = timeout(UNREAD, waiting.read.notified()).await;
    }
    Ok(())
}
