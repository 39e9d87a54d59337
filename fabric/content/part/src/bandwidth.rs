//! Bandwidth limits toward an origin and toward peers.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use fabric_quic::IncomingCall;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use hyper::body::{Frame, SizeHint};
use node_budget::ByteLimiter;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

/// The unused time that transfers may make up for. Timers fire late, and would otherwise lower the rate.
const BURST: Duration = Duration::from_millis(50);
/// Replies up to this length bypass the rate limit. A peer revalidates each hit of a folder's file, and must not wait behind transfers.
const SHORT_REPLY: usize = 256;

/// A rate that transfers share. They take turns.
pub(crate) struct Limiter {
    /// Bytes a second. 0: no limit.
    rate: AtomicU64,
    /// The lock is fair, and a waiter that gives up has taken nothing.
    bucket: Mutex<ByteLimiter>,
}

impl Default for Limiter {
    fn default() -> Self {
        Self { rate: AtomicU64::new(0), bucket: Mutex::new(ByteLimiter::new(BURST)) }
    }
}

impl Limiter {
    /// Sets the bytes a second.
    pub(crate) fn set(&self, rate: Option<u64>) {
        self.rate.store(rate.unwrap_or(0), Ordering::Relaxed);
    }

    fn rate(&self) -> Option<u64> {
        Some(self.rate.load(Ordering::Relaxed)).filter(|rate| *rate > 0)
    }

    /// Whether the next bytes would have to wait.
    pub(crate) fn is_saturated(&self) -> bool {
        match self.bucket.try_lock() {
            Ok(bucket) => !bucket.delay(Instant::now()).is_zero(),
            Err(_) => true,
        }
    }

    /// Waits until `bytes` may pass.
    pub(crate) async fn acquire(&self, bytes: usize) {
        let Some(rate) = self.rate().filter(|_| bytes > 0) else { return };
        let mut bucket = self.bucket.lock().await;
        let now = Instant::now();
        let delay = bucket.delay(now);
        if !delay.is_zero() {
            sleep_until(now + delay).await;
        }
        bucket.charge(now, bytes as u64, rate);
    }

    /// Replies to a peer when its turn has come, unless it gives up before.
    pub(crate) async fn reply(&self, call: IncomingCall, reply: Bytes) {
        let length = if reply.len() > SHORT_REPLY { reply.len() } else { 0 };
        tokio::select! {
            biased;
            () = self.acquire(length) => drop(call.reply(reply)),
            () = call.cancelled() => {}
        }
    }

    /// Returns a body that keeps to the rate. A body that begins without a limit stays without one.
    pub(crate) fn limit(self: &Arc<Self>, body: Body) -> Body {
        match self.rate() {
            Some(_) => Body::new(Limited { body, limiter: Arc::clone(self), waiting: None }),
            None => body,
        }
    }
}

struct Limited {
    body: Body,
    limiter: Arc<Limiter>,
    /// The frame that waits for its turn, and the length of its data.
    waiting: Option<(BoxFuture<'static, Frame<Bytes>>, u64)>,
}

impl HttpBody for Limited {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        loop {
            if let Some((turn, _)) = &mut self.waiting {
                let frame = ready!(turn.poll_unpin(context));
                self.waiting = None;
                return Poll::Ready(Some(Ok(frame)));
            }
            let frame = match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => frame,
                end => return Poll::Ready(end),
            };
            let (limiter, length) = (Arc::clone(&self.limiter), frame.data_ref().map_or(0, Bytes::len));
            // The turn is a task of its own. A reader that pauses in the queue would otherwise hold up all others.
            let turn = Turn(tokio::spawn(async move { limiter.acquire(length).await }));
            self.waiting = Some((turn.wait().map(|()| frame).boxed(), length as u64));
        }
    }

    fn is_end_stream(&self) -> bool {
        self.waiting.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let waiting = self.waiting.as_ref().map_or(0, |(_, length)| *length);
        self.body.size_hint().exact().map(|rest| SizeHint::with_exact(rest + waiting)).unwrap_or_default()
    }
}

/// A place in the queue of a limiter. Dropping it leaves the queue.
struct Turn(tokio::task::JoinHandle<()>);

impl Turn {
    async fn wait(mut self) {
        _ = (&mut self.0).await;
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[cfg(test)]
mod tests {

    use axum::body::to_bytes;
    use futures_util::{StreamExt as _, stream};

    use super::*;

    /// Returns a body of 100 frames with 1,000 bytes each.
    fn body() -> Body {
        Body::from_stream(stream::repeat(Ok::<_, !>(Bytes::from(vec![0; 1000]))).take(100))
    }

    #[tokio::test(start_paused = true)]
    async fn bodies_share_the_rate_and_a_paused_reader_holds_up_nobody() {
        let limiter = Arc::<Limiter>::default();
        let read = async || to_bytes(limiter.limit(body()), usize::MAX).await.unwrap().len();
        for (rate, expected_ms) in [(None, 0..1), (Some(10_000), 19_900..20_200)] {
            limiter.set(rate);
            let (start, mut paused) = (Instant::now(), limiter.limit(body()).into_data_stream());
            paused.next().await;
            paused.next().now_or_never();
            assert_eq!(tokio::join!(read(), read()), (100_000, 100_000));
            assert!(expected_ms.contains(&start.elapsed().as_millis()), "{:?}", start.elapsed());
        }
        assert_eq!(limiter.limit(Body::from("abc")).size_hint().exact(), Some(3));
    }
}
