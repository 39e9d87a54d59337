//! Keeps chunks that the store may evict for a reader with credentials: borrowed ones, and those that a faster reader has passed.
//!
//! Its token may have expired by the time that it gets there. It could then not request an evicted chunk again.

use fabric_chunk::Keep;
use node_budget::Priority;

use super::Transfer;
use crate::FetchedFrom;
use crate::chunk::CHUNK_LEN;
use crate::pool::SLICE_LEN;
use crate::read::{Read, Retention};

/// Maximum distance from the start of a read up to which borrowed chunks are held. So many slices are requested at its start.
const MAX_BORROWED_BYTES: u64 = 3 * SLICE_LEN;

/// Holds the chunks of a new read that earlier readers have borrowed from their owners. Most of those are only in memory.
pub(in crate::read) fn hold_borrowed(read: &Read) {
    let Ok(upstream) = read.upstream() else { return };
    if upstream.retention() == Retention::All || !upstream.may_expire() {
        return;
    }
    let range = &read.resolved.range;
    let end = range.end.min(range.start.saturating_add(MAX_BORROWED_BYTES));
    // The first chunk is read at once.
    for index in range.start / CHUNK_LEN + 1..end.div_ceil(CHUNK_LEN) {
        let position = index * CHUNK_LEN;
        if upstream.sources(position).leads_to_peer(position) {
            hold_in_budget(read, index);
        }
    }
}

impl Transfer {
    /// Keeps the chunks up to `end`: on disk, or else in the budget. If that is short, waits for a disk that is behind.
    pub(super) async fn keep_for_slow_reader(&mut self, end: u64, from: FetchedFrom) {
        let Some(unread) = self.progress.left_behind(self.kept_until) else { return };
        let start = unread.start.max(self.kept_until);
        self.kept_until = unread.end.min(end);
        let store = self.read.content.store();
        let is_for_disk = self.read.keep_from(from) == Keep::Disk;
        for index in start / CHUNK_LEN..self.kept_until.div_ceil(CHUNK_LEN) {
            let Ok(name) = self.read.object().chunk(index) else { return };
            if is_for_disk && store.is_accepted(name.as_name()) {
                continue;
            }
            if hold_in_budget(&self.read, index).is_none() && is_for_disk {
                store.accepted(name.as_name()).await;
            }
        }
    }
}

/// Lets the plan hold a chunk. Returns `None` if the chunk is not in memory, or if the budget is short.
fn hold_in_budget(read: &Read, index: u64) -> Option<()> {
    let chunk = read.content.objects().peek_chunk(read.object(), index)?;
    let memory = read.content.budget().try_reserve(chunk.data.len() as u64, Priority::Speed)?;
    read.download.plan().keep(chunk, memory);
    Some(())
}
