//! Serves new clients while a stopping node finishes its downloads.
//!
//! systemd keeps the sockets until the process has ended, because a restart may follow. So new clients are not refused, and would wait for
//! all of `drain_s`. The node accepts them until a moment without transfers. Only in its last [`GRACE`] does it let them wait.

use std::time::Duration;

use node_part::GRACE;
use node_part::listen::handover;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use crate::ContentPart;

/// The time for which new clients wait, while the node finds out whether all its connections end.
const PAUSE: Duration = Duration::from_millis(100);

impl ContentPart {
    /// Closes the addresses of clients. The returned tasks end when their requests are answered.
    pub(crate) async fn close_listeners(&self) -> Vec<JoinSet<()>> {
        let deadline = Instant::now() + self.drain.saturating_sub(GRACE);
        let would_clients_wait = std::env::var_os("NOTIFY_SOCKET").is_some() && !handover::has_begun();
        let mut earlier = JoinSet::new();
        while would_clients_wait && Instant::now() < deadline {
            earlier = self.listeners().pause();
            if timeout(PAUSE, finish(&mut earlier)).await.is_ok() {
                break;
            }
            self.listeners().resume(self.versions(), &self.server, &self.frontend);
            if timeout_at(deadline, finish(&mut earlier)).await.is_err() {
                break;
            }
        }
        vec![earlier, self.listeners().close()]
    }
}

async fn finish(tasks: &mut JoinSet<()>) {
    while tasks.join_next().await.is_some() {}
}
