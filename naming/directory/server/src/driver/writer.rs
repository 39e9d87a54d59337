//! The writer thread. It writes the records of all groups in batches, with one sync per batch.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use naming::NodeId;
use naming_directory::ShardId;
use naming_directory::group::{Retired, Unsynced};

use super::Shared;
use super::event::Done;
use crate::store::{Store, StoreError, Written};

/// A sync is slow from this duration on. A vote needs two syncs in a row, which then outlast the first election timeout.
const SLOW_SYNC: Duration = Duration::from_millis(150);
/// The number of slow syncs in a row from which the disk counts as slow.
const SLOW_SYNCS: u32 = 3;

/// A node and the id of its request.
pub(crate) type Asker = (NodeId, u64);

/// Changes that are written together.
#[derive(Default)]
struct Batch {
    records: Vec<(ShardId, Unsynced)>,
    /// Shards to delete, with the state of the former replica to keep, and the request to answer.
    forget: Vec<(ShardId, Option<Retired>, Option<Asker>)>,
}

/// Collects the records of all groups for the writer thread.
pub(crate) struct Writer {
    waiting: Batch,
    /// Whether the thread is writing a batch.
    busy: bool,
    batches: Option<SyncSender<Batch>>,
    thread: Option<JoinHandle<()>>,
}

impl Writer {
    pub(crate) fn spawn(shared: &Arc<Shared>, store: Arc<Store>, life: u64) -> std::io::Result<Self> {
        // One batch is written while the next one is collected.
        let (batches, receiver) = sync_channel(1);
        let own = Arc::clone(shared);
        let thread = shared.spawn("directory-write", move || run(&store, life, &receiver, &own))?;
        Ok(Self { waiting: Batch::default(), busy: false, batches: Some(batches), thread: Some(thread) })
    }

    pub(crate) fn push(&mut self, shard: ShardId, unsynced: Unsynced) {
        self.waiting.records.push((shard, unsynced));
    }

    /// Deletes a shard from the disk, after its earlier records. Keeps the state of the former replica.
    pub(crate) fn forget(&mut self, shard: ShardId, retired: Option<Retired>, asker: Option<Asker>) {
        self.waiting.records.retain(|(other, _)| *other != shard);
        self.waiting.forget.push((shard, retired, asker));
    }

    /// Starts to write the collected records, unless a batch is in progress. Returns groups that wait without
    /// new records: they can continue at once.
    #[must_use]
    pub(crate) fn begin(&mut self) -> Vec<(ShardId, Unsynced)> {
        if self.busy {
            return Vec::new();
        }
        let empty = |(_, unsynced): &(ShardId, Unsynced)| unsynced.records().is_empty();
        if self.waiting.forget.is_empty() && self.waiting.records.iter().all(empty) {
            return std::mem::take(&mut self.waiting.records);
        }
        let batch = std::mem::take(&mut self.waiting);
        self.busy = self.batches.as_ref().is_some_and(|batches| batches.send(batch).is_ok());
        Vec::new()
    }

    /// Notes that the batch is written.
    pub(crate) fn done(&mut self) {
        self.busy = false;
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.batches = None;
        if let Some(thread) = self.thread.take() {
            // A panic is reported by the thread itself.
            let _ = thread.join();
        }
    }
}

fn run(store: &Store, life: u64, batches: &Receiver<Batch>, shared: &Shared) {
    let mut slow_syncs = 0_u32;
    while let Ok(batch) = batches.recv() {
        let began = Instant::now();
        let result = write(store, &batch);
        if result.as_ref().is_ok_and(|written| written.synced) {
            let duration = began.elapsed();
            slow_syncs = if duration < SLOW_SYNC { 0 } else { slow_syncs.saturating_add(1) };
            shared.slow_sync.send_replace((slow_syncs >= SLOW_SYNCS).then_some(duration));
        }
        let forgotten = batch.forget.into_iter().map(|(_, _, asker)| asker).collect();
        shared.queue.done(life, Done::Written { result, batch: batch.records, forgotten });
    }
}

fn write(store: &Store, batch: &Batch) -> Result<Written, StoreError> {
    let records = batch.records.iter().map(|(shard, unsynced)| (*shard, unsynced.records()));
    let sync = batch.records.iter().any(|(_, unsynced)| unsynced.must_sync());
    let written = store.write(records, sync)?;
    batch.forget.iter().try_for_each(|(shard, retired, _)| store.forget(*shard, *retired))?;
    Ok(written)
}
