//! Meets all items one after another, some at a time, while others use the store.
//!
//! ```text
//! items on disk ─► items only in memory ─► items that went to disk meanwhile
//! ```
//! An item that is there all the time is met once. One that is written, or moves between memory and disk, may be met twice.

use super::disk::{LogWalk, Stretch};
use super::entry::lock;
use super::item::Metadata;
use super::{Busy, Now, Store};

/// Buckets of a shard's index that are looked at without letting the shard go.
const BUCKETS: usize = 16;

/// How far a walk over all items has come. Begins with the default.
#[derive(Debug, Default)]
pub struct Walk {
    stage: Stage,
    log: LogWalk,
}

#[derive(Clone, Copy, Debug, Default)]
enum Stage {
    #[default]
    Begin,
    /// The items on disk.
    Disk,
    /// The items that are only in memory: from this position in the index of a shard on.
    Memory {
        shard: usize,
        position: u32,
    },
    /// The items that went to disk meanwhile.
    DiskAgain,
    End,
}

/// What follows a step of a [`Walk`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Another step.
    Step,
    /// Another step, once the walk [has](Walk::has_read) these bytes of the disk.
    Read(Stretch),
    /// Nothing: all items were met.
    End,
}

impl Walk {
    /// Takes the bytes of the disk that the last step asked for.
    pub fn has_read(&mut self, records: Vec<u8>) {
        self.log.records = Some(records);
    }

    #[cfg(test)]
    pub(super) fn is_in_memory(&self) -> bool {
        matches!(self.stage, Stage::Memory { .. })
    }
}

impl Store {
    /// Hands the next items of `walk` to `each`, which must not call the store. Items that have ended are left out.
    ///
    /// # Errors
    /// [`Busy`] if the store is closed.
    pub fn walk(&self, walk: &mut Walk, now: Now, each: impl FnMut(Metadata<'_>)) -> Result<Next, Busy> {
        if self.is_closed() {
            return Err(Busy);
        }
        let log_ended = match walk.stage {
            Stage::Begin => {
                self.extend_log_walk(&mut walk.log);
                walk.stage = Stage::Disk;
                return Ok(Next::Step);
            }
            Stage::Disk => Stage::Memory { shard: 0, position: 0 },
            Stage::Memory { shard, position } => {
                walk.stage = match self.walk_shard(shard, position, now, each) {
                    Some(position) => Stage::Memory { shard, position },
                    None if shard + 1 < self.shards.len() => Stage::Memory { shard: shard + 1, position: 0 },
                    None => {
                        self.extend_log_walk(&mut walk.log);
                        Stage::DiskAgain
                    }
                };
                return Ok(Next::Step);
            }
            Stage::DiskAgain => Stage::End,
            Stage::End => return Ok(Next::End),
        };
        let next = self.walk_log(&mut walk.log, now, each);
        if next != Next::End {
            return Ok(next);
        }
        walk.stage = log_ended;
        Ok(Next::Step)
    }

    /// Hands over items that only memory has, from a position in a shard's index on. Returns where to go on.
    fn walk_shard(
        &self,
        shard: usize,
        position: u32,
        now: Now,
        mut each: impl FnMut(Metadata<'_>),
    ) -> Option<u32> {
        let flushed_below = self.flushed_below(now);
        let shard = lock(&self.shards[shard]);
        let mut next = position;
        for _ in 0..BUCKETS {
            next = shard.table.bucket_at(next, |item| {
                if !item.is_dead(flushed_below, now) && !self.is_on_disk(&shard, item.key()) {
                    each(item.metadata());
                }
            })?;
        }
        Some(next)
    }
}
