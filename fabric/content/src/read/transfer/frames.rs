//! Receives a fragment from a run of frames, and checks it.
//!
//! Such a transfer holds memory only while a frame arrives. So it costs nothing while its readers stand still.

use std::ops::Range;

use fabric_chunk::Chunk;
use naming::NodeId;
use node_budget::Permit;
use tokio::time::timeout;

use super::Transfer;
use crate::counters::add;
use crate::extents::chunk_around;
use crate::read::plan::REACH;
use crate::read::{Body, FRAME_TIMEOUT, Fragment, Frame, MIN_PAGE, Run, RunError, Upstream, late};
use crate::{Fault, FetchedFrom, OriginError, chunk};

impl Transfer {
    /// Returns the next frame, which has the first byte of `range`.
    pub(super) async fn take_frame(
        &self,
        run: &mut Run,
        range: &Range<u64>,
    ) -> Result<(Fragment, Permit), RunError> {
        let (content, object) = (&self.read.content, self.read.object());
        let _waiting = self.waiting(run);
        let (frame, permit) = self.next_frame(run, range).await?;
        let len = frame.bytes.len();
        let fragment = self.checked(frame, run.from, range.start).map_err(RunError::Broken)?;
        run.rest.start = fragment.range().end;
        let is_origin_at_peer = self.read.upstream().is_ok_and(Upstream::is_origin_at_peer);
        content.counts().framed(object, &fragment, len, is_origin_at_peer);
        self.note_received(run, fragment.start, fragment.data.len());
        Ok((fragment, permit))
    }

    async fn next_frame(&self, run: &mut Run, range: &Range<u64>) -> Result<(Frame, Permit), RunError> {
        let (ahead, is_peer) = (self.max_ahead(range.start, run), run.from != FetchedFrom::Origin);
        if ahead >= REACH {
            self.progress.run_ahead();
        }
        let peer = run.attempt.node();
        let Body::Frames(frames) = &mut run.body else { return Err(RunError::Broken(Fault::BrokeOff)) };
        let too_late = |_| if is_peer { RunError::Broken(Fault::Late) } else { late().into() };
        let judge = |error| self.judge(peer, error);
        timeout(FRAME_TIMEOUT, frames.ready()).await.map_err(too_late).flatten().map_err(judge)?;
        // A full lane is no fault of the source.
        let lane = self.read.content.lane(self.read.object(), self.read.keep());
        let acquire = lane.acquire(range.end - range.start);
        // Only a read that has not begun is refused. The queue always moves, because each frame has a timeout.
        let permit = if range.start > self.read.resolved.range.start {
            acquire.await
        } else {
            timeout(FRAME_TIMEOUT, acquire).await.map_err(|_| late())?
        };
        let horizon = self.progress.fastest().unwrap_or_default().saturating_add(ahead);
        Ok((
            timeout(FRAME_TIMEOUT, frames.next(horizon)).await.map_err(too_late).flatten().map_err(judge)?,
            permit,
        ))
    }

    /// Counts the failure of a peer. If the node with a folder fails, other peers may still have copies.
    fn judge(&self, peer: Option<NodeId>, error: RunError) -> RunError {
        let (content, Some(node)) = (&self.read.content, peer) else { return error };
        match error {
            RunError::Origin(OriginError::Unavailable(_)) => return RunError::Broken(Fault::Lacking),
            RunError::Broken(Fault::Lacking) => add(&content.counts().totals.missing_copies, 1),
            RunError::Broken(Fault::Failed) => {
                _ = content.routes().inspect(|routes| routes.note_silent(node))
            }
            _ => {}
        }
        error
    }

    /// Returns the fragment of a frame that has its digest, and the byte at `position`.
    fn checked(
        &self,
        Frame { start, bytes, digest }: Frame,
        from: FetchedFrom,
        position: u64,
    ) -> Result<Fragment, Fault> {
        let object = self.read.object();
        let Some(data) = chunk::data(&bytes).filter(|_| digest.is_none_or(|digest| digest.matches(&bytes)))
        else {
            add(&self.read.content.counts().totals.damaged_copies, 1);
            tracing::warn!(?from, name = %object.name, "a node sent a damaged chunk; asking elsewhere");
            return Err(Fault::Failed);
        };
        let around = chunk_around(object, position);
        let range = start..start.saturating_add(data.len() as u64).min(around.end);
        // A peer may have read an HDFS block in a snapshot, and the block has grown since.
        if start < around.start
            || !range.contains(&position)
            || range.end < around.end && !range.end.is_multiple_of(MIN_PAGE)
        {
            return Err(Fault::Lacking);
        }
        let entry = match digest {
            Some(digest) => Chunk::checked(bytes, digest),
            None => Chunk::of(bytes),
        };
        Fragment::of(entry, from, &range).ok_or(Fault::Lacking)
    }
}
