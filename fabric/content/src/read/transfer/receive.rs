//! Receives one fragment, and replaces the run if it breaks off, if it stalls, or if its source is lost.

use std::ops::Range;

use fabric_chunk::Buffer;
use tokio::time::timeout;

use super::bytes::Partial;
use super::{MIN_CACHED_RUN, OPEN_TIMEOUT, Received, Stop, Transfer};
use crate::chunk::CHUNK_LEN;
use crate::read::{Body, Intent, ReadError, Run, RunError, SEEK_BYTES};
use crate::sources::{AttemptError, Hedge, Loss, OriginBudget, RETRY_TIMEOUT, Remedy, Retries};
use crate::{Fault, Stripe};

/// The shortest rest of a range for which a transfer splits into stripes.
const MIN_STRIPED: u64 = 2 * CHUNK_LEN;

/// The end of a wait for a fragment.
enum Event {
    Received(Received),
    /// A closed run has been replaced, or a chunk of unwanted bytes has passed. The wait begins anew.
    Progressed,
    Failed(RunError),
    Lost(Loss),
    /// A hedged request has brought the fragment first.
    Overtaken(Run, Buffer),
}

impl Transfer {
    /// Receives the fragment at the start of `range`.
    pub(super) async fn receive(
        &self,
        run: &mut Run,
        range: &Range<u64>,
        partial: &mut Option<Partial>,
        hedge: &mut Hedge,
    ) -> Result<Received, Stop> {
        if self.read.is_framed() && (run.skip > 0 || run.rest.is_empty()) {
            self.replace(run).await?;
        } else if run.can_seek && run.skip >= MIN_CACHED_RUN {
            timeout(OPEN_TIMEOUT, self.try_replace(run)).await.unwrap_or(Ok(false))?;
        }
        self.follow_tree(run, range.start).await?;
        let mut retries = self.read.retries(RETRY_TIMEOUT);
        loop {
            let before = run.rest.start;
            let attempt = run.attempt.clone();
            let stripes = self.followed_stripes(run, range.start);
            let is_origin_response = attempt.peer.is_none() && !self.read.is_framed();
            let is_open = !matches!(run.body, Body::Closed);
            let budget = self.hedge_budget(run);
            let first = self.take(run, range, partial, &mut retries);
            let second = || {
                let challenge = self.challenge(range)?;
                Some(async { challenge.await.map(|(faster, bytes)| Ok(Event::Overtaken(faster, bytes))) })
            };
            let event = tokio::select! {
                biased;
                event = hedge.race(budget, first, second) => event?,
                loss = attempt.lost(stripes), if is_open => Event::Lost(loss),
            };
            match event {
                Event::Received(received) => return Ok(received),
                Event::Progressed => {}
                Event::Failed(RunError::Origin(error)) => return Err(Stop::Failed(error.into())),
                Event::Failed(RunError::Broken(fault)) => {
                    attempt.report(fault);
                    let remedy =
                        if is_origin_response { Remedy::Retry(None) } else { Remedy::FailOver(fault) };
                    if run.rest.start > before {
                        retries = self.read.retries(RETRY_TIMEOUT);
                    } else {
                        retries.note_failure(AttemptError { error: ReadError::Broken, remedy });
                    }
                    run.body = Body::Closed;
                }
                Event::Lost(Loss::Silent) => run.body = Body::Closed,
                Event::Lost(Loss::Moved) => self.follow_move(run).await?,
                Event::Overtaken(faster, bytes) => {
                    *run = Run { attempt, ..faster };
                    self.note_received(run, range.start, (range.end - range.start) as usize);
                    return Ok(Received::Bytes(bytes));
                }
            }
        }
    }

    /// Returns the budget for hedges of a run. The run of a peer has none, because a peer is pinged instead.
    pub(super) fn hedge_budget(&self, run: &Run) -> Option<&OriginBudget> {
        if run.attempt.peer.is_some() { None } else { self.read.origin_budget() }
    }

    /// Applies the tree's changes since the last fragment: a split into stripes, or a move to another source.
    async fn follow_tree(&self, run: &mut Run, position: u64) -> Result<(), Stop> {
        let stripes = self.followed_stripes(run, position);
        if stripes.is_empty() {
            return Ok(());
        }
        let can_split = self.stripe.is_none()
            && run.can_seek
            && self.range.end - position > MIN_STRIPED
            && !self.may_be_left(position);
        // A split closes the run before its successors are open. The origin may not repeat a response, but a peer does.
        let is_repeatable = self.read.is_framed() || run.attempt.peer.is_some();
        if can_split && is_repeatable && run.attempt.is_split() {
            return Err(Stop::Regroup(&[Some(Stripe::Even), Some(Stripe::Odd)]));
        }
        if position > self.range.start && run.attempt.has_moved(stripes) {
            self.follow_move(run).await?;
        }
        Ok(())
    }

    /// Whether the reader of plain bytes may be seeking, and leave soon after `position`. Stripes and parts would be fetched in vain.
    pub(super) fn may_be_left(&self, position: u64) -> bool {
        let resolved = &self.read.resolved;
        resolved.intent == Intent::Seek
            && !self.read.is_framed()
            && position < resolved.range.start.saturating_add(SEEK_BYTES)
    }

    /// Returns the stripes to watch at `position`. The run changes its source once the tree names another one for all of them.
    /// With an empty result, the run keeps its source.
    fn followed_stripes(&self, run: &Run, position: u64) -> &'static [Stripe] {
        // A run without ranges stays at the origin, because a peer would have to send all earlier bytes too.
        if !self.is_in_tree() || !run.can_seek && run.attempt.peer.is_none() {
            return &[];
        }
        // A response with both stripes stays at a peer as long as that is the source of any stripe, or it would move with each chunk.
        if self.stripe.is_none() && !self.read.is_framed() {
            return &Stripe::BOTH;
        }
        match Stripe::at(position) {
            Stripe::Even => &[Stripe::Even],
            Stripe::Odd => &[Stripe::Odd],
        }
    }

    /// Goes on at the source that the tree names now. If that refuses, as it does for an expired token, the old response goes on.
    async fn follow_move(&self, run: &mut Run) -> Result<(), Stop> {
        if self.read.is_framed() {
            return self.replace(run).await;
        }
        if !self.try_replace(run).await? {
            run.attempt.leave_tree();
        }
        Ok(())
    }

    /// Replaces a run that still works. Returns `false` if the new request fails, and the run stays.
    async fn try_replace(&self, run: &mut Run) -> Result<bool, Stop> {
        match self.request(run.rest.start, &mut Retries::only_failover()).await {
            Ok(new) => *run = new,
            Err(Stop::Failed(_)) => return Ok(false),
            Err(stop) => return Err(stop),
        }
        Ok(true)
    }

    /// Closes a run, and requests the bytes that it has not brought.
    async fn replace(&self, run: &mut Run) -> Result<(), Stop> {
        run.body = Body::Closed;
        *run = self.request(run.rest.start, &mut self.read.retries(RETRY_TIMEOUT)).await?;
        Ok(())
    }

    /// Opens a run for the bytes from `position` on.
    pub(super) async fn request(
        &self,
        position: u64,
        retries: &mut Retries<'_, ReadError>,
    ) -> Result<Run, Stop> {
        if let Some(stripe) = self.stripe
            && self.read.upstream()?.sources(position).leads_to_origin(stripe).await
        {
            return Err(Stop::Regroup(&[None]));
        }
        let mut range = position..self.range.end;
        if self.read.is_framed() && self.stripe.is_none() {
            range = self.read.gap(range).await;
        }
        let run = self.read.open(self.read.align(range), self.stripe, retries).await?;
        if self.stripe.is_some() && run.attempt.peer.is_none() {
            return Err(Stop::Regroup(&[None]));
        }
        Ok(run)
    }

    /// Whether the transfer is widened, and no reader wants its bytes from `position` on. They are not worth a further request.
    fn has_only_extra_bytes(&self, position: u64) -> bool {
        self.read.is_widened(&self.range)
            && position >= self.read.resolved.range.end
            && self.progress.fastest().is_none()
    }

    /// Reopens a closed run, discards a chunk of unwanted bytes, or receives the fragment `range`.
    async fn take(
        &self,
        run: &mut Run,
        range: &Range<u64>,
        partial: &mut Option<Partial>,
        retries: &mut Retries<'_, ReadError>,
    ) -> Result<Event, Stop> {
        let broken = Event::Failed(RunError::Broken(Fault::BrokeOff));
        let event = match run.body {
            Body::Closed if self.has_only_extra_bytes(run.rest.start) => return Err(Stop::Unwanted),
            Body::Closed => {
                *run = self.request(run.rest.start, retries).await?;
                Event::Progressed
            }
            Body::Frames(_) => match self.take_frame(run, range).await {
                Ok(frame) => Event::Received(Received::Frame(frame)),
                Err(error) => Event::Failed(error),
            },
            Body::Bytes(_) if run.skip >= CHUNK_LEN => {
                self.skip_chunk(run).await.map_or(broken, |()| Event::Progressed)
            }
            Body::Bytes(_) => {
                let is_complete =
                    self.copy(run, range, partial.get_or_insert_with(|| Partial::new(range))).await;
                match partial.take_if(|_| is_complete) {
                    Some(complete) => Event::Received(Received::Bytes(complete.buffer)),
                    None => broken,
                }
            }
        };
        Ok(event)
    }
}
