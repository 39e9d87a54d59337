//! Meets the items on disk in the order of the log, from its oldest segment on.

use super::log::Position;
use super::places::{Place, UNIT};
use super::{KeyId, record};
use crate::store::entry::lock;
use crate::store::item::Metadata;
use crate::store::walk::Next;
use crate::store::{Now, Shard, Store};

/// Bytes of the log that are read at a time.
const STRETCH_BYTES: usize = 64 * 1024;

/// Bytes of the disk that a walk needs next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stretch {
    /// Where they begin.
    pub offset: u64,
    /// How many they are.
    pub length: usize,
}

/// How far a walk over the log has come.
#[derive(Debug, Default)]
pub(in crate::store) struct LogWalk {
    next: Position,
    /// Where the log ended when the walk began.
    end: Position,
    /// What the shell has read from `next` on.
    pub(in crate::store) records: Option<Vec<u8>>,
}

impl Store {
    /// Whether an item that is in memory is on disk, too.
    pub(in crate::store) fn is_on_disk(&self, shard: &Shard, key: &[u8]) -> bool {
        self.disk.is_some() && shard.places.find(KeyId::of(self.hasher.hash(0, key))).is_some()
    }

    /// Has `walk` go on to the present end of the log.
    pub(in crate::store) fn extend_log_walk(&self, walk: &mut LogWalk) {
        if let Some(disk) = &self.disk {
            walk.end = disk.log().end();
        }
    }

    /// Hands the items of the next stretch of the log to `each`.
    pub(in crate::store) fn walk_log(
        &self,
        walk: &mut LogWalk,
        now: Now,
        mut each: impl FnMut(Metadata<'_>),
    ) -> Next {
        let Some(disk) = &self.disk else { return Next::End };
        let log = disk.log();
        let found = log.records_from(walk.next, STRETCH_BYTES).filter(|found| found.position < walk.end);
        let Some(found) = found else {
            walk.next = walk.end;
            return Next::End;
        };
        // If the segment was emptied meanwhile, what was read of it is void.
        let read = walk.records.take().filter(|_| found.position == walk.next);
        walk.next = found.position;
        let Some(records) = found.in_memory.map(<[u8]>::to_vec).or(read) else {
            return Next::Read(Stretch { offset: found.offset, length: found.length });
        };
        let (position, offset) = (found.position, found.offset);
        drop(log);

        let mut done = 0;
        while let Some(rest) = records.get(done..)
            && let Some(length) = record::length(rest)
            // A record that is longer than a stretch is never whole.
            && (length <= rest.len() || done == 0)
            && let Some(item) = record::metadata(rest, disk.unix_at_zero())
        {
            self.meet(item, Place::at(offset + done as u64), now, &mut each);
            done += length.next_multiple_of(UNIT as usize);
        }
        // Bytes that begin with no record are damaged, and so the rest of their segment is lost.
        walk.next = if done > 0 { position.plus(done) } else { position.next_segment() };
        Next::Step
    }

    /// Hands over the item of a record, unless its key has another one by now.
    fn meet(&self, item: Metadata<'_>, place: Place, now: Now, each: &mut impl FnMut(Metadata<'_>)) {
        let flushed_below = self.flushed_below(now);
        let key_hash = self.hasher.hash(0, item.key);
        let shard = lock(self.shard_of(key_hash));
        if shard.places.find(KeyId::of(key_hash)) != Some(place) {
            return;
        }
        // The copy in memory knows when it was read.
        let in_memory =
            shard.table.find(key_hash as u32, item.key).map(|slot| shard.table.item(slot).metadata());
        let item = in_memory.unwrap_or(item);
        if item.version >= flushed_below && !item.expiry.is_past(now) {
            each(item);
        }
    }
}
