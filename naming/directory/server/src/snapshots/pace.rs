//! The rate limit for snapshots.

use std::time::Duration;

use node_budget::ByteLimiter;
use tokio::sync::Mutex;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

/// Maximum unused time that senders may make up for.
const BURST: Duration = Duration::from_millis(50);

/// Limits all snapshots together. Senders take turns, chunk by chunk: the lock is fair.
pub(super) struct Pace {
    bytes_per_second: u64,
    limiter: Mutex<ByteLimiter>,
}

impl Pace {
    pub(super) fn new(bytes_per_second: u64) -> Self {
        let mut limiter = ByteLimiter::new(BURST);
        // Start the limiter's clock now, so that the first snapshot may use the burst too.
        limiter.charge(Instant::now(), 0, bytes_per_second);
        Self { bytes_per_second, limiter: Mutex::new(limiter) }
    }

    /// Waits until a chunk of this length may be sent.
    pub(super) async fn wait(&self, bytes: usize) {
        // Lets other tasks run even if there is nothing to wait for.
        yield_now().await;
        let mut limiter = self.limiter.lock().await;
        let now = Instant::now();
        sleep(limiter.delay(now)).await;
        limiter.charge(now, bytes as u64, self.bytes_per_second);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn senders_take_turns() {
        let (pace, sent) = (Pace::new(1 << 20), [(); 3].map(|()| std::cell::Cell::new(0)));
        let send = async |sender: usize, bytes: usize| {
            while sent.iter().map(std::cell::Cell::get).sum::<u32>() < 300 {
                pace.wait(bytes).await;
                sent[sender].set(sent[sender].get() + 1);
            }
        };
        tokio::join!(send(0, 1 << 18), send(1, 1 << 10), send(2, 1 << 18));
        assert!(sent.iter().all(|sent| (99..=101).contains(&sent.get())), "{sent:?}");
    }
}
