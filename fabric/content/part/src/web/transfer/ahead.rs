//! Transfers that run ahead of their readers, each over a further connection: the parts of a large download, and the next gaps of a
//! partly cached one. [`fabric_content::parallel`] has the limits.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use fabric_content::chunk::CHUNK_LEN;
use fabric_content::parallel::{Finding, Slot};
use futures_util::future::join_all;
use node_budget::{Priority, Reservation};
use tokio::time::{Instant, timeout};

use super::{Transfer, drive};
use crate::web::cache::LOOKAHEAD;
use crate::web::download::{MAX_AHEAD, TRANSFER_BYTES};
use crate::web::source::{Incoming, ReadError, Source};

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

fn reserve(source: &Source, range: &Range<u64>) -> Option<Reservation> {
    source.cache.content.budget().try_reserve(TRANSFER_BYTES.min(range.end - range.start), Priority::Speed)
}

fn spawn(source: &Arc<Source>, range: &Range<u64>, incoming: Incoming, memory: Reservation, ahead: Ahead) {
    let mut transfers = Transfer::group(source, range, &[None], &Arc::new(memory));
    transfers[0].progress.run_ahead();
    transfers[0].ahead = Some(ahead);
    drive(transfers, incoming);
}

impl Transfer {
    /// Holds back a transfer that is ahead, while the disk or the link is the limit. It becomes an ordinary one when a reader arrives.
    pub(super) async fn pace_ahead(&mut self, position: u64) {
        let Some(ahead) = &self.ahead else { return };
        let near = position.saturating_sub(MAX_AHEAD).max(self.range.start);
        if ahead.is_part && self.source.parallel().is_some_and(|limit| limit.is_suspended(Instant::now())) {
            _ = timeout(TRICKLE, self.progress.reader_reaches(near)).await;
        }
        if self.progress.has_reader_at(near) {
            self.ahead = None;
        } else {
            self.source.cache.store.caught_up().await;
        }
    }

    /// Acts on a measurement of the connection to the origin.
    pub(super) async fn adapt(&mut self, finding: Finding, position: u64) -> Option<()> {
        let source = Arc::clone(&self.source);
        let (limit, now, store) = (source.parallel()?, Instant::now(), &source.cache.store);
        let Finding::Waits(throughput) = finding else {
            limit.suspend(now);
            return None;
        };
        // The client of a range may leave at any byte. But a blob is of use only as a whole, even if it is requested as a range.
        let may_leave = source.selection.is_range && source.request.http.digest().is_none();
        let has_waiting_reader =
            self.ahead.is_none() && self.progress.has_reader_at(position.saturating_sub(MAX_AHEAD));
        if may_leave || !has_waiting_reader || store.status().disk.is_some_and(|disk| disk.bypassed.is_some())
        {
            return None;
        }

        let parts = limit.parts(now, &(position..self.range.end), throughput, store.room_ahead());
        let (end, count) = (parts.first()?.0.start, parts.len());
        let max_bytes = (end - position) * (count as u64 + 1);
        let memories = parts.iter().map(|(range, _)| reserve(&source, range)).collect::<Option<Vec<_>>>()?;
        // All parts are open before this response gives up its rest. So a token that expires meanwhile breaks nothing.
        let opening =
            timeout(OPEN_TIMEOUT, join_all(parts.iter().map(|(range, _)| source.request_part(range))));
        let responses: Vec<Incoming> = match opening.await.map(Result::from_iter) {
            Ok(Ok(responses)) => responses,
            // The limit has backed off, and the next sample tries fewer parts.
            Ok(Err(ReadError::Other(status))) if matches!(status.as_u16(), 429 | 503) => return None,
            // The token has expired, the file has changed, or the origin serves no parts.
            _ => {
                self.meter.stop();
                return None;
            }
        };
        for (((range, slot), memory), incoming) in parts.into_iter().zip(memories).zip(responses) {
            spawn(&source, &range, incoming, memory, Ahead { max_bytes, is_part: true, _slot: slot });
        }
        self.range.end = end;
        self.progress.truncate(end);
        self.meter.split(throughput, count + 1);
        Some(())
    }
}

/// The gaps that were requested ahead of one reader.
pub(in crate::web) struct Gaps {
    /// The end of the bytes that were searched for gaps.
    searched: u64,
    requested: VecDeque<Range<u64>>,
}

impl Gaps {
    pub(super) fn after(position: u64) -> Self {
        Self { searched: position, requested: VecDeque::new() }
    }

    /// Requests the next gaps in the `rest` of a reader's range, as far as the limits allow.
    pub(in crate::web) async fn request(&mut self, source: &Arc<Source>, rest: &Range<u64>) -> Option<()> {
        let (objects, object) = (&source.cache.objects, source.verified.as_ref().unwrap_or(source.object()));
        let horizon = rest.end.min(rest.start.saturating_add(LOOKAHEAD.min(source.cache.store.room_ahead())));
        let max_bytes = if source.selection.may_be_seek() { MAX_SEEK_GAP_BYTES } else { MAX_GAP_BYTES };
        self.requested.retain(|gap| gap.end > rest.start);
        self.searched = self.searched.max(rest.start);
        while self.requested.len() < MAX_GAPS && self.searched < horizon {
            self.searched = objects.cached_until(object, self.searched..horizon).await;
            if self.searched == horizon {
                break;
            }
            if let Some(end) = source.download.brings(self.searched, self.searched) {
                self.searched = end;
                continue;
            }
            let gap = self.searched..objects.gap_end(object, self.searched..rest.end).await;
            if self.requested.iter().chain([&gap]).map(|gap| gap.end - gap.start).sum::<u64>() > max_bytes {
                break;
            }
            request_gap(source, gap.clone())?;
            self.searched = gap.end;
            self.requested.push_back(gap);
        }
        Some(())
    }
}

/// Requests a gap in the background. If that fails, its reader requests it again.
fn request_gap(source: &Arc<Source>, gap: Range<u64>) -> Option<()> {
    let slot = source.parallel()?.try_acquire(Instant::now())?;
    let (memory, source) = (reserve(source, &gap)?, Arc::clone(source));
    let alone = source.download.request_lock(gap.start).try_lock_owned().ok()?;
    tokio::spawn(async move {
        if let Ok(incoming) = source.request_range(gap.clone(), None).await
            && incoming.can_seek
        {
            spawn(
                &source,
                &gap,
                incoming,
                memory,
                Ahead { max_bytes: u64::MAX, is_part: false, _slot: slot },
            );
        }
        drop(alone);
    });
    Some(())
}
