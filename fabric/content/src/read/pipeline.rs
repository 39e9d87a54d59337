//! Makes a run of requests for single chunks, for sources that stream no ranges: files, and some peers.
//!
//! Concurrent chunks share a link. So a slow link gets one at a time, or a later chunk would delay the one that a whole subtree waits for.

use std::collections::VecDeque;
use std::iter::{Peekable, StepBy};
use std::ops::Range;
use std::time::Duration;

use futures_util::future::BoxFuture;
use node_budget::{Budget, Priority, Reservation};
use opentelemetry::trace::FutureExt as _;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::run::{Frame, Frames, RunError};
use crate::chunk::CHUNK_LEN;
use crate::{Fault, Stripe};

/// Maximum number of chunks that are requested at once.
const MAX_CHUNKS: u32 = 32;
/// The time that the requested chunks should take, in addition to two round trips.
const WINDOW_TIME: Duration = Duration::from_millis(100);

struct Pipeline<F> {
    fetch: F,
    budget: Budget,
    round_trip: Duration,
    /// The indices of the chunks that are not requested yet.
    rest: Peekable<StepBy<Range<u64>>>,
    /// The distance between two of these indices.
    step: u64,
    requested: VecDeque<ChunkTask>,
    /// The number of recent chunks, and the time that was spent waiting for them.
    sample: (u32, Duration),
}

/// A request that is cancelled when it is dropped.
struct ChunkTask {
    task: JoinHandle<Result<Frame, RunError>>,
    /// `None` for the chunk whose memory the transfer has reserved.
    _memory: Option<Reservation>,
}

impl Drop for ChunkTask {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Returns the chunks that overlap `range`, or those of one `stripe`. `fetch` gets the index of a chunk.
pub fn pipeline<R: Future<Output = Result<Frame, RunError>> + Send + 'static>(
    budget: &Budget,
    range: Range<u64>,
    stripe: Option<Stripe>,
    round_trip: Duration,
    fetch: impl Fn(u64) -> R + Send + 'static,
) -> Box<dyn Frames> {
    let (start, step) = stripe.map_or((range.start, 1), |stripe| (stripe.next(range.start), 2));
    let rest = (start / CHUNK_LEN..range.end.div_ceil(CHUNK_LEN)).step_by(step as usize).peekable();
    let (requested, sample) = Default::default();
    Box::new(Pipeline { fetch, budget: budget.clone(), round_trip, rest, step, requested, sample })
}

impl<F> Pipeline<F> {
    /// Returns how many chunks arrive in `time`.
    fn chunks_in(&self, time: Duration) -> u32 {
        let (chunks, waited) = self.sample;
        ((time * chunks).div_duration_f64(waited) as u32).min(MAX_CHUNKS)
    }
}

impl<F: Fn(u64) -> R + Send, R: Future<Output = Result<Frame, RunError>> + Send + 'static> Frames
    for Pipeline<F>
{
    fn next(&mut self, horizon: u64) -> BoxFuture<'_, Result<Frame, RunError>> {
        let window = self.chunks_in(WINDOW_TIME + 2 * self.round_trip) as usize;
        while let Some(&index) = self.rest.peek() {
            let is_further = (1..window).contains(&self.requested.len()) && index <= horizon / CHUNK_LEN;
            let memory = is_further.then(|| self.budget.try_reserve(CHUNK_LEN, Priority::Speed)).flatten();
            if memory.is_none() && !self.requested.is_empty() {
                break;
            }
            self.rest.next();
            let task = tokio::spawn((self.fetch)(index).with_current_context());
            self.requested.push_back(ChunkTask { task, _memory: memory });
        }
        Box::pin(async move {
            let (began, broken) = (Instant::now(), || RunError::Broken(Fault::BrokeOff));
            let mut request = self.requested.pop_front().ok_or_else(broken)?;
            let frame = (&mut request.task).await.map_err(|_| broken())?;
            let (chunks, waited) = (self.sample.0 + 1, self.sample.1 + began.elapsed());
            self.sample = if chunks == 2 * MAX_CHUNKS { (chunks / 2, waited / 2) } else { (chunks, waited) };
            frame
        })
    }

    /// Twice the bandwidth-delay product. A window that is too small so doubles until it is not.
    fn in_flight(&self) -> u64 {
        u64::from(self.chunks_in(2 * self.round_trip)) * self.step * CHUNK_LEN
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn further_chunks_need_a_fast_source_a_near_reader_and_memory() {
        for (millis, horizon, memory, expected) in
            [(1, 7, 100, 7), (500, 7, 100, 3), (1, 0, 100, 3), (1, 7, 0, 3)]
        {
            let last = Arc::new(AtomicU64::new(0));
            let requested = Arc::clone(&last);
            let fetch = move |index| {
                requested.store(index, Relaxed);
                async move {
                    tokio::time::sleep(Duration::from_millis(millis)).await;
                    Ok(Frame { start: index * CHUNK_LEN, bytes: Default::default(), digest: None })
                }
            };
            let mut frames = pipeline(
                &Budget::new(memory * CHUNK_LEN),
                0..u64::MAX,
                Some(Stripe::Odd),
                Duration::ZERO,
                fetch,
            );
            for index in [1, 3] {
                assert_eq!(frames.next(horizon * CHUNK_LEN).await.unwrap().start, index * CHUNK_LEN);
            }
            assert_eq!(last.load(Relaxed), expected);
        }
    }
}
