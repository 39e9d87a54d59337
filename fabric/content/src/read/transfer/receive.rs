//! Receives one segment, and replaces the run if it breaks off or its source is lost.

use std::ops::Range;
use std::time::Duration;

use super::bytes::Partial;
use super::{Received, Stop, Transfer};
use crate::chunk::CHUNK_LEN;
use crate::read::{Body, ReadError, Run, RunError};
use crate::sources::{Loss, RETRY_TIMEOUT, Remedy, Retries};
use crate::{Fault, Stripe};

/// The shortest rest of a range for which a transfer splits into stripes.
const MIN_STRIPED: u64 = 2 * CHUNK_LEN;

/// The end of a wait for a segment.
enum Event {
    Taken(Result<Received, RunError>),
    Lost(Loss),
}

impl Transfer {
    /// Receives the segment at the start of `range`.
    pub(super) async fn receive(
        &self,
        run: &mut Run,
        range: &Range<u64>,
        partial: &mut Option<Partial>,
    ) -> Result<Received, Stop> {
        if self.read.is_framed() && (run.skip > 0 || run.rest.is_empty()) {
            self.replace(run).await?;
        }
        self.follow_tree(run, range.start).await?;
        let mut retries = Retries::new(RETRY_TIMEOUT);
        loop {
            let before = run.rest.start;
            let attempt = run.attempt.clone();
            let stripes = self.followed_stripes(run, range.start);
            let event = tokio::select! {
                biased;
                taken = self.take(run, range, partial) => Event::Taken(taken),
                loss = attempt.lost(stripes) => Event::Lost(loss),
            };
            match event {
                Event::Taken(Ok(received)) => return Ok(received),
                Event::Taken(Err(RunError::Origin(error))) => return Err(Stop::Failed(error.into())),
                Event::Taken(Err(RunError::Broken(fault))) => {
                    attempt.report(fault);
                    if run.rest.start > before {
                        retries = Retries::new(RETRY_TIMEOUT);
                    } else if !retries.wait(Remedy::FailOver(fault)).await {
                        return Err(ReadError::Broken.into());
                    }
                    self.replace(run).await?;
                }
                Event::Lost(Loss::Silent | Loss::Moved) => self.replace(run).await?,
            }
        }
    }

    /// Applies the tree's changes since the last segment: a split into stripes, or a move to another source.
    async fn follow_tree(&self, run: &mut Run, position: u64) -> Result<(), Stop> {
        let stripes = self.followed_stripes(run, position);
        if stripes.is_empty() {
            return Ok(());
        }
        let can_split = self.stripe.is_none() && run.can_seek && self.range.end - position > MIN_STRIPED;
        if can_split && run.attempt.is_split() {
            return Err(Stop::Regroup(&[Some(Stripe::Even), Some(Stripe::Odd)]));
        }
        if position > self.range.start && run.attempt.has_moved(stripes) {
            self.replace(run).await?;
        }
        Ok(())
    }

    /// Returns the stripes whose moves a run follows at `position`.
    fn followed_stripes(&self, run: &Run, position: u64) -> &'static [Stripe] {
        // A run without ranges stays at the origin, because a peer would have to send all earlier bytes too.
        if !self.is_in_tree() || !run.can_seek && run.attempt.peer.is_none() {
            return &[];
        }
        // For the same reason it stays at a peer as long as that is the source of any stripe.
        if !run.can_seek && self.stripe.is_none() {
            return &Stripe::BOTH;
        }
        match Stripe::at(position) {
            Stripe::Even => &[Stripe::Even],
            Stripe::Odd => &[Stripe::Odd],
        }
    }

    /// Closes a run, and requests the bytes that it has not brought.
    async fn replace(&self, run: &mut Run) -> Result<(), Stop> {
        run.body = Body::Closed;
        *run = self.request(run.rest.start, RETRY_TIMEOUT).await?;
        Ok(())
    }

    /// Opens a run for the bytes from `position` on. Transient errors are retried for `timeout`.
    pub(super) async fn request(&self, position: u64, timeout: Duration) -> Result<Run, Stop> {
        if let Some(stripe) = self.stripe
            && self.read.upstream()?.sources(position).leads_to_origin(stripe).await
        {
            return Err(Stop::Regroup(&[None]));
        }
        let mut range = position..self.range.end;
        if self.read.is_framed() && self.stripe.is_none() {
            range = self.read.gap(range).await;
        }
        let run = self.read.open(self.read.align(range), self.stripe, timeout).await?;
        if self.stripe.is_some() && run.attempt.peer.is_none() {
            return Err(Stop::Regroup(&[None]));
        }
        Ok(run)
    }

    async fn take(
        &self,
        run: &mut Run,
        range: &Range<u64>,
        partial: &mut Option<Partial>,
    ) -> Result<Received, RunError> {
        if self.read.is_framed() {
            return self.take_frame(run, range).await.map(Received::Frame);
        }
        let is_complete = self.copy(run, range, partial.get_or_insert_with(|| Partial::new(range))).await;
        let complete = partial.take_if(|_| is_complete).ok_or(RunError::Broken(Fault::BrokeOff))?;
        Ok(Received::Bytes(complete.buffer))
    }
}
