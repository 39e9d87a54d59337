//! A fake disk with a log and snapshots. A crash loses the newest batches of records that were not synced.

use std::collections::{BTreeMap, VecDeque};

use naming_directory::Position;
use naming_directory::log::{Log, OutOfOrder, Record};
use test_kit::random::Random;

#[derive(Clone, Debug, Default)]
pub(crate) struct Disk {
    /// The log of all synced batches.
    log: Log,
    /// Batches that are not synced, oldest first.
    unsynced: VecDeque<Vec<Record>>,
    /// The number of batches that were written.
    written: usize,
    /// Chunks of the snapshots. All of them are durable.
    snapshots: BTreeMap<u64, (Position, Vec<Vec<u8>>)>,
}

impl Disk {
    /// Holds this log from now on, and all of it is durable.
    pub(crate) fn begin(&mut self, log: Log) {
        self.log = log;
    }

    /// Writes a batch of records. Returns the number of batches so far.
    pub(crate) fn write(&mut self, records: Vec<Record>) -> usize {
        if !records.is_empty() {
            self.unsynced.push_back(records);
            self.written += 1;
        }
        self.written
    }

    /// Makes the first `batches` batches durable.
    pub(crate) fn sync(&mut self, batches: usize) -> Result<(), OutOfOrder> {
        while self.written - self.unsynced.len() < batches
            && let Some(batch) = self.unsynced.pop_front()
        {
            batch.into_iter().try_for_each(|record| self.log.take(record))?;
        }
        Ok(())
    }

    pub(crate) fn keep_snapshot(&mut self, position: Position, chunks: Vec<Vec<u8>>) {
        self.snapshots.insert(position.index, (position, chunks));
    }

    /// Drops the snapshots before this one.
    pub(crate) fn drop_snapshots_before(&mut self, index: u64) {
        self.snapshots.retain(|at, _| *at >= index);
    }

    pub(crate) fn snapshot(&self, position: Position) -> Option<&Vec<Vec<u8>>> {
        self.snapshots.get(&position.index).filter(|(at, _)| *at == position).map(|(_, chunks)| chunks)
    }

    /// Loses some of the batches that are not synced. Returns whether there were any to lose.
    pub(crate) fn crash(&mut self, random: &mut Random) -> bool {
        let kept = random.below(self.unsynced.len() + 1);
        let lost = self.unsynced.drain(kept..).len();
        self.written -= lost;
        lost > 0
    }

    /// Makes everything durable that a crash left, and returns the log.
    pub(crate) fn recover(&mut self) -> Result<Log, OutOfOrder> {
        self.sync(self.written)?;
        Ok(self.log.clone())
    }

    /// The newest snapshot that a log continues from.
    pub(crate) fn snapshot_for(&self, log: &Log) -> Option<&Vec<Vec<u8>>> {
        let usable =
            |(position, _): &&(Position, Vec<Vec<u8>>)| log.term(position.index) == Some(position.term);
        self.snapshots.values().rev().find(usable).map(|(_, chunks)| chunks)
    }
}
