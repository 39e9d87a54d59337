//! Transfers that run ahead of their readers, each over a further connection: the parts of a large download, and the next gaps of a
//! partly cached one. [`crate::parallel`] has the limits.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use fabric_chunk::Keep;
use futures_util::future::join_all;
use node_budget::{Priority, Reservation};
use tokio::time::{Instant, timeout};

use super::{Transfer, drive};
use crate::chunk::CHUNK_LEN;
use crate::parallel::{Finding, Slot};
use crate::read::plan::MAX_AHEAD;
use crate::read::{Intent, PartError, Read, Run, TRANSFER_BYTES};
use crate::sources::RETRY_TIMEOUT;

/// Maximum distance of a gap from the reader for which it is requested.
const LOOKAHEAD: u64 = 64 * CHUNK_LEN;
/// Maximum time for which a download pauses while its parts are requested. Some servers answer one request at a time.
const OPEN_TIMEOUT: Duration = Duration::from_secs(4);
/// The pause between two chunks of a part whose split was useless. The origin would close a silent connection.
const TRICKLE: Duration = Duration::from_secs(15);
/// Maximum number of gaps that are fetched ahead of a reader.
const MAX_GAPS: usize = 16;
/// Maximum bytes in these gaps. A longer gap is requested when its reader arrives.
const MAX_GAP_BYTES: u64 = 32 * CHUNK_LEN;
/// Maximum bytes in these gaps for a client that may leave early.
const MAX_SEEK_GAP_BYTES: u64 = 4 * CHUNK_LEN;

/// The state of a transfer that no reader has reached.
pub(super) struct Ahead {
    /// Maximum distance to the readers.
    pub(super) max_bytes: u64,
    /// Whether it is a part of a split download, and not a gap.
    is_part: bool,
    _slot: Slot,
}

fn reserve(read: &Read, range: &Range<u64>) -> Option<Reservation> {
    read.content.budget().try_reserve(TRANSFER_BYTES.min(range.end - range.start), Priority::Speed)
}

fn spawn(read: &Arc<Read>, range: &Range<u64>, run: Run, memory: Reservation, ahead: Ahead) {
    let mut transfers = Transfer::group(read, range, &[None], &Some(Arc::new(memory)));
    transfers[0].progress.run_ahead();
    transfers[0].ahead = Some(ahead);
    drive(transfers, Some(run));
}

impl Transfer {
    /// Holds back a transfer that is ahead, while the disk or the link is the limit. It becomes an ordinary one when a reader arrives.
    pub(super) async fn pace_ahead(&mut self, position: u64) {
        let Some(ahead) = &self.ahead else { return };
        let near = position.saturating_sub(MAX_AHEAD).max(self.range.start);
        if ahead.is_part && self.read.parallel().is_some_and(|(limit, _)| limit.is_suspended(Instant::now()))
        {
            _ = timeout(TRICKLE, self.progress.reader_reaches(near)).await;
        }
        if self.progress.fastest() >= Some(near) {
            self.ahead = None;
        } else {
            self.read.content.store().caught_up().await;
        }
    }

    /// Acts on a measurement of the connection to the origin.
    pub(super) async fn adapt(&mut self, finding: Finding, position: u64) -> Option<()> {
        let read = Arc::clone(&self.read);
        let ((limit, origin), now, store) = (read.parallel()?, Instant::now(), read.content.store());
        let Finding::Waits(throughput) = finding else {
            limit.suspend(now);
            return None;
        };
        let has_waiting_reader =
            self.ahead.is_none() && self.progress.fastest() >= Some(position.saturating_sub(MAX_AHEAD));
        if !has_waiting_reader || !origin.are_useful() {
            return None;
        }

        let parts = limit.parts(now, &(position..self.range.end), throughput, store.room_ahead());
        let (end, count) = (parts.first()?.0.start, parts.len());
        let max_bytes = (end - position) * (count as u64 + 1);
        let memories = parts.iter().map(|(range, _)| reserve(&read, range)).collect::<Option<Vec<_>>>()?;
        // All parts are open before this response gives up its rest. So a token that expires meanwhile breaks nothing.
        let opening =
            timeout(OPEN_TIMEOUT, join_all(parts.iter().map(|(range, _)| origin.open_part(range.clone()))));
        let runs: Vec<Run> = match opening.await.map(Result::from_iter) {
            Ok(Ok(runs)) => runs,
            // The limit has backed off, and the next sample tries fewer parts.
            Ok(Err(PartError::Throttled)) => return None,
            _ => {
                self.meter.stop();
                return None;
            }
        };
        for (((range, slot), memory), run) in parts.into_iter().zip(memories).zip(runs) {
            spawn(&read, &range, run, memory, Ahead { max_bytes, is_part: true, _slot: slot });
        }
        self.range.end = end;
        self.progress.truncate(end);
        self.meter.split(throughput, count + 1);
        Some(())
    }
}

/// The gaps that were requested ahead of one reader.
pub(in crate::read) struct Gaps {
    /// The end of the bytes that were searched for gaps.
    searched: u64,
    requested: VecDeque<Range<u64>>,
}

impl Gaps {
    pub(in crate::read) fn after(position: u64) -> Self {
        Self { searched: position, requested: VecDeque::new() }
    }

    /// Requests the next gaps in the `rest` of a reader's range, as far as the limits allow.
    pub(in crate::read) async fn request(&mut self, read: &Arc<Read>, rest: &Range<u64>) -> Option<()> {
        let (objects, object) =
            (read.content.objects(), read.resolved.verified.as_ref().unwrap_or(read.object()));
        let horizon =
            rest.end.min(rest.start.saturating_add(LOOKAHEAD.min(read.content.store().room_ahead())));
        let max_bytes = if read.resolved.intent == Intent::Seek { MAX_SEEK_GAP_BYTES } else { MAX_GAP_BYTES };
        self.requested.retain(|gap| gap.end > rest.start);
        self.searched = self.searched.max(rest.start);
        while self.requested.len() < MAX_GAPS && self.searched < horizon {
            self.searched = objects.cached_until(object, self.searched..horizon).await;
            if self.searched == horizon {
                break;
            }
            if let Some(end) = read.download.plan().brings(self.searched, self.searched) {
                self.searched = end;
                continue;
            }
            let gap = read.gap(self.searched..rest.end).await;
            if self.requested.iter().chain([&gap]).map(|gap| gap.end - gap.start).sum::<u64>() > max_bytes {
                break;
            }
            request_gap(read, gap.clone())?;
            self.searched = gap.end;
            self.requested.push_back(gap);
        }
        Some(())
    }
}

/// Requests a gap in the background. If that fails, its reader requests it again.
fn request_gap(read: &Arc<Read>, gap: Range<u64>) -> Option<()> {
    let slot = read.parallel()?.0.try_acquire(Instant::now())?;
    let (memory, read) = (reserve(read, &gap)?, Arc::clone(read));
    let alone = read.download.request_lock(gap.start).try_lock_owned().ok()?;
    tokio::spawn(async move {
        if let Ok(run) = read.open(gap.clone(), None, RETRY_TIMEOUT).await
            && run.can_seek
        {
            // Without a disk behind it, a long gap would be evicted before its reader arrives.
            let max_bytes = if read.keep_from(run.from) == Keep::Disk { u64::MAX } else { MAX_AHEAD };
            spawn(&read, &gap, run, memory, Ahead { max_bytes, is_part: false, _slot: slot });
        }
        drop(alone);
    });
    Some(())
}
