//! Keeps the chunks of a transfer for a reader with credentials that a faster one has left behind.
//!
//! Its token may have expired by the time that it gets there. It could then not request an evicted chunk again.

use fabric_chunk::Keep;
use node_budget::Priority;

use super::Transfer;
use crate::FetchedFrom;
use crate::chunk::CHUNK_LEN;
use crate::extents::chunk_around;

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
            if self.hold_in_budget(index).is_none() && is_for_disk {
                store.accepted(name.as_name()).await;
            }
        }
    }

    /// Lets the plan hold a chunk. Returns `None` if the chunk is not in memory, or if the budget is short.
    fn hold_in_budget(&self, index: u64) -> Option<()> {
        let content = &self.read.content;
        let object = self.read.object();
        let range = chunk_around(object, index * CHUNK_LEN);
        let memory = content.budget().try_reserve(range.end - range.start, Priority::Speed)?;
        let fragment = content.objects().in_memory(object, &range)?;
        self.read.download.plan().keep(fragment, memory);
        Some(())
    }
}
