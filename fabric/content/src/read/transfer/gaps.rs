//! Requests the gaps of a partly cached range before their reader arrives.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use fabric_chunk::Keep;
use node_budget::Reservation;
use tokio::sync::OwnedMutexGuard;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::ahead::{Ahead, Purpose, reserve, spawn};
use super::{OPEN_TIMEOUT, follow};
use crate::chunk::CHUNK_LEN;
use crate::read::plan::{MAX_AHEAD, reserve_transfer};
use crate::read::widen::MissedRange;
use crate::read::{Intent, Read, ReadError, Retention, Run, Upstream};

/// Maximum number of bytes ahead of a reader in which uncached ranges (gaps) are requested during its download.
const LOOKAHEAD: u64 = 64 * CHUNK_LEN;
/// Maximum number of gaps that are fetched ahead of a reader.
const MAX_GAPS: usize = 16;
/// Maximum bytes in the gaps that are requested during a download. A longer gap is requested when its reader arrives.
const MAX_GAP_BYTES: u64 = 32 * CHUNK_LEN;
/// Like [`MAX_GAP_BYTES`], for a client that may leave early.
const MAX_SEEK_GAP_BYTES: u64 = 4 * CHUNK_LEN;
/// One request fetches all the rest of a range if less than this fraction of it is cached.
const CACHED_DIVISOR: u64 = 16;
/// How long transient errors are retried for a gap whose reader has not arrived.
const EARLY_RETRY_TIMEOUT: Duration = Duration::from_secs(2);

/// The gaps that were requested ahead of one reader.
pub(in crate::read) struct Gaps {
    /// The end of the bytes that were searched for gaps.
    searched: u64,
    /// Whether the front end has requested the [`FirstGap`] itself.
    has_first: bool,
    requested: VecDeque<Range<u64>>,
    /// The requests that have no response yet. They are cancelled when their reader is dropped.
    opening: JoinSet<Result<(), ReadError>>,
}

impl Gaps {
    pub(in crate::read) fn after(position: u64) -> Self {
        Self { searched: position, has_first: false, requested: VecDeque::new(), opening: JoinSet::new() }
    }

    /// Begins the transfer of the first gap, with a run that the front end has opened.
    pub(in crate::read) fn begin_with(read: &Arc<Read>, gap: FirstGap, run: Run) -> Self {
        read.download.note_sender(run.from);
        Self { has_first: true, ..Self::after(gap.fill(read, run)) }
    }

    /// Searches anew from `position` on, because the reader has met a gap that was not requested.
    pub(in crate::read) fn restart(&mut self, position: u64) {
        self.searched = position;
        self.requested.clear();
    }

    /// Requests the gaps in the `rest` of a reader's range as far as the limits allow, and waits for the responses.
    pub(in crate::read) async fn secure(
        &mut self,
        read: &Arc<Read>,
        rest: &Range<u64>,
    ) -> Result<(), ReadError> {
        // The first response shows whether the origin serves ranges at all.
        if !self.has_first {
            self.searched = open_first_gap(read, read.first_slice(rest.clone())).await?;
        }
        if read.resolved.intent == Intent::Seek || read.retention() != Retention::All {
            self.request_next(read, rest).await;
        } else {
            self.request_until(read, rest, rest.end, u64::MAX).await;
        }
        let deadline = Instant::now() + OPEN_TIMEOUT;
        while let Ok(Some(Ok(opened))) = timeout_at(deadline, self.opening.join_next()).await {
            opened?;
        }
        Ok(())
    }

    /// Requests the gaps that the reader will reach soon. If such a request fails, the reader repeats it when it arrives.
    pub(in crate::read) async fn request_next(&mut self, read: &Arc<Read>, rest: &Range<u64>) {
        while self.opening.try_join_next().is_some() {}
        let mut lookahead = LOOKAHEAD;
        let mut max_bytes = MAX_GAP_BYTES;
        if !has_urgent_slices(read) {
            lookahead = lookahead.min(read.content.store().room_ahead());
            if read.resolved.intent == Intent::Seek {
                max_bytes = MAX_SEEK_GAP_BYTES;
            }
        }
        let horizon = rest.end.min(rest.start.saturating_add(lookahead));
        self.request_until(read, rest, horizon, max_bytes).await;
    }

    /// Requests gaps that begin before `horizon`, while all requested gaps have at most `max_bytes`.
    async fn request_until(&mut self, read: &Arc<Read>, rest: &Range<u64>, horizon: u64, max_bytes: u64) {
        self.requested.retain(|gap| gap.end > rest.start);
        self.searched = self.searched.max(rest.start);
        while self.requested.len() < MAX_GAPS {
            self.searched = first_missing(read, self.searched..horizon).await;
            if self.searched >= horizon {
                return;
            }
            let gap = read.gap(self.searched..rest.end).await;
            let bytes: u64 = self.requested.iter().chain([&gap]).map(|gap| gap.end - gap.start).sum();
            if bytes > max_bytes || self.request_later_gap(read, gap.clone()).is_none() {
                return;
            }
            self.searched = gap.end;
            self.requested.push_back(gap);
        }
    }

    /// Requests a gap in the background. Returns `None` without a free connection or without memory.
    fn request_later_gap(&mut self, read: &Arc<Read>, gap: Range<u64>) -> Option<()> {
        let slot = read.parallel().and_then(|(limit, _)| limit.try_acquire(Instant::now()));
        if slot.is_none() && !has_urgent_slices(read) {
            return None;
        }
        let memory = match reserve(read, &gap) {
            None if has_urgent_slices(read) => reserve_transfer(read.content.budget(), &gap),
            memory => memory,
        }?;
        let alone = read.download.request_lock(gap.start).try_lock_owned().ok()?;
        let read = Arc::clone(read);
        self.opening.spawn(async move {
            let run = read.open_gap(gap.clone(), &mut read.retries(EARLY_RETRY_TIMEOUT)).await?;
            // Without range requests, the run must first discard all earlier bytes. Only a token that may expire is worth that.
            if run.can_seek || has_urgent_slices(&read) {
                fill_ahead(&read, gap, run, memory, Purpose::LaterGap { _slot: slot });
            }
            drop(alone);
            Ok(())
        });
        Some(())
    }
}

/// Whether the next slices of a pooled download are requested even if connections or room in the cache are short. That includes
/// ranges up to the end of the file, because the node cannot tell a seek from a resumed download.
///
/// Other downloads can then fetch all their rest with one request. Each slice needs a request of its own, before the token expires.
fn has_urgent_slices(read: &Read) -> bool {
    read.retention() != Retention::All && read.upstream().is_ok_and(Upstream::may_expire)
}

/// Begins a transfer for the first gap of a reader's `range`. Returns the byte from which later gaps are to be searched.
async fn open_first_gap(read: &Arc<Read>, range: Range<u64>) -> Result<u64, ReadError> {
    let began = Instant::now();
    let Some(gap) = FirstGap::find(read, range.clone(), GapRequest::Authorized).await else {
        return Ok(horizon(read, &range));
    };
    let mut retries = read.retries(EARLY_RETRY_TIMEOUT.saturating_sub(began.elapsed()));
    let run = read.open_gap(gap.range(), &mut retries).await?;
    Ok(gap.fill(read, run))
}

/// Returns the end of the bytes of a reader's `range` in which its first gap is searched.
fn horizon(read: &Read, range: &Range<u64>) -> u64 {
    match read.resolved.intent {
        Intent::Seek => range.end.min(range.start.saturating_add(LOOKAHEAD)),
        Intent::Range | Intent::Whole => range.end,
    }
}

/// The kind of request that fetches a [`FirstGap`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::read) enum GapRequest {
    /// The reader has its permission. If another reader's request brings nothing, the next reader in the queue sends one.
    Authorized,
    /// The request is also the reader's revalidation. If another reader's request brings nothing, there is no gap to request:
    /// in a queue, each reader would wait for the revalidations of all earlier ones.
    Probe,
    /// Like [`Self::Probe`], and it fetches ahead if the object is read densely.
    WidenedProbe,
}

/// The first missing bytes of a reader's range, with the memory for their transfer. Other readers of this gap wait while it exists.
pub struct FirstGap {
    range: Range<u64>,
    /// The reader's range, up to the end of its first slice.
    wanted: Range<u64>,
    memory: Reservation,
    /// Makes the readers of all bytes of a widened range wait too.
    widened: Option<Arc<Range<u64>>>,
    _alone: OwnedMutexGuard<()>,
}

impl FirstGap {
    /// Returns the bytes to request.
    pub fn range(&self) -> Range<u64> {
        self.range.clone()
    }

    /// Whether they extend beyond the reader's range.
    pub fn is_widened(&self) -> bool {
        self.widened.is_some()
    }

    /// Returns `None` if no byte is missing, if a probe has waited in vain, or if there is no memory.
    /// Without memory, the reader relays the rest when it arrives.
    pub(in crate::read) async fn find(read: &Read, wanted: Range<u64>, request: GapRequest) -> Option<Self> {
        let horizon = horizon(read, &wanted);
        let mut start = first_missing(read, wanted.start..horizon).await;
        let alone = loop {
            if start >= horizon {
                return None;
            }
            let alone = if request == GapRequest::Authorized {
                Some(read.download.lock_request(start).await)
            } else {
                read.download.lock_request_or_wait(start).await
            };
            // Another reader may have requested the gap meanwhile.
            match first_missing(read, start..horizon).await {
                missing if missing == start => break alone?,
                missing => start = missing,
            }
        };
        let widened = if request == GapRequest::WidenedProbe
            && let Some(end) = widened_end(read, start).await
        {
            read.download.add_widened(start..end, wanted.end)
        } else {
            None
        };
        let range = match &widened {
            Some(range) => Range::clone(range),
            None => first_request(read, start..wanted.end).await,
        };
        let memory = reserve_transfer(read.content.budget(), &(start..range.end.max(wanted.end)))?;
        Some(Self { range, wanted, memory, widened, _alone: alone })
    }

    /// Begins the gap's transfer. Returns the byte from which later gaps are to be searched.
    fn fill(self, read: &Arc<Read>, run: Run) -> u64 {
        let Self { mut range, wanted, memory, widened: _pending, _alone } = self;
        if !run.can_seek {
            // Without range requests, each later gap would download all earlier bytes again. So this response fills all gaps.
            range.end = range.end.max(wanted.end);
        }
        let searched = if run.can_seek { range.end.min(run.rest.end) } else { u64::MAX };
        if range.start - wanted.start <= MAX_AHEAD {
            follow(read, range, run, memory);
        } else {
            fill_ahead(read, range, run, memory, Purpose::FirstGap);
        }
        searched
    }
}

/// Returns the end of a widened request for the gap at `start`. It stays within the slice, the store's room, and the next transfer's start.
async fn widened_end(read: &Read, start: u64) -> Option<u64> {
    let end = start.saturating_add(read.content.store().room_ahead()).min(read.object().length);
    let slice = read.first_slice(start..end);
    let limit = read.download.plan().before_next_transfer(slice, None).end;
    let missed = MissedRange { wanted: read.resolved.range.clone(), first_missing: start, limit };
    read.content.objects().widened_end(read.preferred_object(), &missed).await
}

/// Returns the bytes to request for the gap at the start of `rest`: only that gap, or all the rest.
async fn first_request(read: &Read, rest: Range<u64>) -> Range<u64> {
    let cached = read.content.objects().cached_len(read.preferred_object(), &rest).await;
    if cached <= (rest.end - rest.start) / CACHED_DIVISOR {
        return rest;
    }
    let gap = read.gap(rest.clone()).await;
    let may_expire = read.upstream().is_ok_and(Upstream::may_expire);
    if may_expire && !can_request_all_gaps(read, gap.end..rest.end).await { rest } else { gap }
}

/// Whether each gap of a range can get a further connection now.
async fn can_request_all_gaps(read: &Read, mut range: Range<u64>) -> bool {
    if read.resolved.intent == Intent::Seek {
        return false;
    }
    let connections = read.parallel().map_or(0, |(limit, _)| limit.available(Instant::now()));
    for _ in 0..=connections.min(MAX_GAPS as u64) {
        range.start = first_missing(read, range.clone()).await;
        if range.is_empty() {
            return true;
        }
        range.start = read.gap(range.clone()).await.end;
    }
    false
}

/// Returns the first byte of `range` that is neither cached nor about to arrive. Without one, the result is at least its end.
async fn first_missing(read: &Read, range: Range<u64>) -> u64 {
    let mut position = range.start;
    while position < range.end {
        // A transfer stores its bytes before it ends. In this order, the two checks cannot both miss them.
        let mut end = read.download.plan().brings(position, position).unwrap_or(position);
        for object in read.resolved.verified.iter().chain([read.object()]) {
            if end == position {
                end = read.content.objects().cached_until(object, position..range.end).await;
            }
        }
        if end == position {
            break;
        }
        position = end;
    }
    position
}

fn fill_ahead(read: &Arc<Read>, gap: Range<u64>, run: Run, memory: Reservation, purpose: Purpose) {
    // Borrowed bytes would be evicted before their reader arrives, and a reader that seeks may never arrive.
    let may_be_long = matches!(purpose, Purpose::FirstGap) || has_urgent_slices(read);
    let may_be_wasted =
        read.keep_from(run.from) != Keep::Disk || read.resolved.intent == Intent::Seek && may_be_long;
    let max_bytes = if may_be_wasted { MAX_AHEAD } else { read.content.store().room_ahead().max(MAX_AHEAD) };
    let range = gap.start..gap.end.min(run.rest.end);
    spawn(read, &range, run, memory, Ahead { max_bytes, purpose });
}
