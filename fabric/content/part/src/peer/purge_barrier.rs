//! Keeps a node from serving files whose purge it has missed.
//!
//! After a start, requests wait until the node has replayed the [log of purges](fabric_content::job_log), or has given up on the
//! directory. Besides, each request of a peer names the last purge that the peer has executed or is replaying. A node that is behind does
//! not answer it from its cache. So a node that was cut off cannot spread a purged file again.
//!
//! A purge needs all drives, so a missed one is *deferred* while a drive loads its index. Requests then go on only for as long as no drive
//! is in use.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{SetOnce, watch};
use tokio::time::timeout;

/// Maximum time for which a peer's request waits for a purge that is on its way to this node.
const PEER_WAIT: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct PurgeBarrier {
    is_open: SetOnce<()>,
    /// The number of the last purge that this node has executed.
    executed: watch::Sender<u64>,
    /// The number of the last purge that a peer must have executed to answer this node.
    required: AtomicU64,
    /// Each [`Deferral`] has a clone.
    deferrals: Arc<()>,
}

/// Stands for a missed purge that has to wait for a drive. It is dropped after the purge.
#[must_use]
pub(crate) struct Deferral {
    _count: Arc<()>,
}

impl PurgeBarrier {
    /// Lets requests pass from now on.
    pub(crate) fn open(&self) {
        _ = self.is_open.set(());
    }

    /// Waits until requests may pass.
    pub(crate) async fn opened(&self) {
        if !self.is_open.initialized() {
            Box::pin(self.is_open.wait()).await;
        }
    }

    pub(crate) fn defer(&self) -> Deferral {
        Deferral { _count: Arc::clone(&self.deferrals) }
    }

    pub(crate) fn has_deferrals(&self) -> bool {
        Arc::strong_count(&self.deferrals) > 1
    }

    pub(crate) fn required(&self) -> u64 {
        self.required.load(Ordering::SeqCst)
    }

    /// Lets only the peers answer that have executed the purges up to `number`.
    pub(crate) fn require(&self, number: u64) {
        self.required.store(number, Ordering::SeqCst);
    }

    pub(crate) fn set_executed(&self, number: u64) {
        self.require(number);
        self.executed.send_replace(number);
    }

    /// Returns whether the cache may answer a peer that requires the purges up to `number`.
    pub(crate) async fn admits_peer(&self, number: u64) -> bool {
        self.opened().await;
        let mut executed = self.executed.subscribe();
        timeout(PEER_WAIT, executed.wait_for(|executed| *executed >= number)).await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_peer_that_is_ahead_is_refused() {
        let barrier = PurgeBarrier::default();
        assert!(timeout(PEER_WAIT * 10, barrier.admits_peer(0)).await.is_err());
        barrier.open();
        barrier.set_executed(3);
        assert!(barrier.admits_peer(3).await && !barrier.admits_peer(4).await);
        assert!(tokio::join!(barrier.admits_peer(4), async { barrier.set_executed(4) }).0);
    }
}
