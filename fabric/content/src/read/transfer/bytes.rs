//! Receives a fragment from a run of plain bytes. Readers get its start early if the source is slow, or if they may be seeking.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fabric_chunk::Buffer;
use node_budget::Priority;
use tokio::time::{Instant, timeout, timeout_at};

use super::Transfer;
use crate::chunk::{self, CHUNK_LEN};
use crate::read::plan::AHEAD_DIVISOR;
use crate::read::{Fragment, Intent, Run, SEEK_BYTES, STALL, Upstream};
use crate::sources::{Attempt, RETRY_TIMEOUT};

/// How long readers wait for a whole fragment before they get its start.
const PARTIAL: Duration = Duration::from_millis(100);
/// The first such wait for a range, whose reader may want only a few bytes. It doubles.
const FIRST_PARTIAL: Duration = Duration::from_millis(2);
/// The shortest piece that a seeking reader gets, unless the source pauses.
const SEEK_PIECE: u64 = 32 << 10;
/// Maximum number of waiting readers whose credentials a hedged request tries.
const MAX_HEDGE_CREDENTIALS: usize = 8;

/// The start of a fragment. It outlasts a run that breaks off.
pub(super) struct Partial {
    pub(super) buffer: Buffer,
    /// The end of the bytes that readers have got.
    shown: u64,
}

impl Partial {
    pub(super) fn new(range: &Range<u64>) -> Self {
        Self { buffer: chunk::empty((range.end - range.start) as usize), shown: range.start }
    }
}

impl Transfer {
    /// Reads the run up to the end of `range`. Returns `false` if it breaks off.
    pub(super) async fn copy(
        &self,
        run: &mut Run,
        range: &Range<u64>,
        Partial { buffer, shown }: &mut Partial,
    ) -> bool {
        let resolved = &self.read.resolved;
        // A short range is probably wanted whole.
        let is_probing = resolved.intent != Intent::Whole
            && range.start - self.range.start < CHUNK_LEN
            && range.end < self.range.end;
        let mut pause = if is_probing { FIRST_PARTIAL } else { PARTIAL };
        let mut show_at = Instant::now() + pause;
        let may_seek = resolved.intent == Intent::Seek
            && self.ahead.is_none()
            && range.start - resolved.range.start < SEEK_BYTES;
        let mut demand = self.waiting(run);
        while run.rest.start < range.end {
            let news = run.rest.start - *shown;
            if !may_seek || news < SEEK_PIECE {
                let deadline = if news > 0 { show_at } else { Instant::now() + STALL };
                match timeout_at(deadline, self.append(run, buffer)).await {
                    Ok(Some(())) => continue,
                    Err(_) if news > 0 => pause = PARTIAL.min(2 * pause),
                    _ => return false,
                }
            }
            let data = Bytes::copy_from_slice(&chunk::filled(buffer)[(*shown - range.start) as usize..]);
            self.progress.show(Fragment { from: run.from, start: *shown, data, entry: None });
            (*shown, show_at) = (run.rest.start, Instant::now() + pause);
            if may_seek {
                // A source is not slow because a reader is.
                drop(demand);
                let ahead = (run.rest.start - resolved.range.start) / AHEAD_DIVISOR;
                // Without readers, the caller ends this wait.
                while !self.progress.reader_reaches(run.rest.start - ahead).await {
                    self.progress.reader_arrives().await;
                }
                demand = self.waiting(run);
            }
        }
        true
    }

    /// Discards at least a chunk of the bytes that the run is to skip. `None` if the body breaks off.
    pub(super) async fn skip_chunk(&self, run: &mut Run) -> Option<()> {
        let _waiting = self.waiting(run);
        let left = run.skip.saturating_sub(CHUNK_LEN);
        let mut unused = chunk::empty(0);
        while run.skip > left {
            timeout(STALL, self.append(run, &mut unused)).await.ok()??;
        }
        Some(())
    }

    /// Returns a second request to the origin, which fetches the fragment `range` anew. `None` if no reader would gain from it.
    pub(super) fn challenge(
        &self,
        range: &Range<u64>,
    ) -> Option<impl Future<Output = Option<(Run, Buffer)>>> {
        // The token of the transfer's first reader may have expired, so the waiters' tokens come first.
        let mut upstreams = self.progress.newest_waiters(MAX_HEDGE_CREDENTIALS);
        if upstreams.first()?.is_throttled() {
            return None;
        }
        upstreams.extend(self.read.resolved.upstream.clone());
        upstreams.dedup_by(|one, other| Arc::ptr_eq(one, other));
        upstreams.retain(|upstream| !upstream.is_paused());
        if upstreams.is_empty() {
            return None;
        }
        let memory = self.read.content.budget().try_reserve(range.end - range.start, Priority::Transfer)?;
        Some(async move {
            let _memory = memory;
            for upstream in upstreams {
                if let Some(fetched) = self.fetch_fragment(&*upstream, range).await {
                    return Some(fetched);
                }
            }
            None
        })
    }

    /// Opens a run at the origin for the rest of the transfer, and reads its first fragment `range`.
    async fn fetch_fragment(&self, upstream: &dyn Upstream, range: &Range<u64>) -> Option<(Run, Buffer)> {
        let rest = range.start..self.range.end;
        let send = || upstream.open(rest.clone(), Attempt::default());
        let mut run = self.read.retries(RETRY_TIMEOUT).run(send).await.ok()?;
        // The tree hears only of the run that wins.
        run.attempt = Attempt::default();
        let mut buffer = chunk::empty((range.end - range.start) as usize);
        while run.rest.start < range.end {
            self.append(&mut run, &mut buffer).await?;
        }
        Some((run, buffer))
    }

    /// Skips the body's next bytes, or appends them to `buffer`. `None` if the body breaks off. Cancel safe.
    async fn append(&self, run: &mut Run, buffer: &mut Buffer) -> Option<()> {
        let position = run.rest.start;
        let len = run.read(buffer.spare()).await?;
        if run.rest.start > position {
            buffer.advance(len);
        } else {
            self.read.content.counts().streamed(run.from, len);
        }
        self.note_received(run, position, len);
        Some(())
    }
}
