//! Transfers that run ahead of their readers, each over a further connection: the parts of a large download, and the next gaps of a
//! partly cached one. [`crate::parallel`] has the limits.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use node_budget::{Priority, Reservation};
use tokio::time::{Instant, timeout};

use super::{OPEN_TIMEOUT, Transfer, drive};
use crate::parallel::{Finding, Slot};
use crate::read::plan::MAX_AHEAD;
use crate::read::{PartError, Read, Run, TRANSFER_BYTES};

/// The pause between two chunks of a part whose split was useless. The origin would close a silent connection.
const TRICKLE: Duration = Duration::from_secs(15);

/// The state of a transfer that no reader has reached.
pub(super) struct Ahead {
    /// Maximum distance to the readers.
    pub(super) max_bytes: u64,
    pub(super) purpose: Purpose,
}

/// The reason why a transfer is ahead. A slot counts its connection as a further one.
pub(super) enum Purpose {
    /// The transfer fetches the first uncached bytes of a range, while the reader is still in the cached bytes before them.
    FirstGap,
    /// The transfer fetches a further uncached part of that range.
    LaterGap { _slot: Option<Slot> },
    /// The transfer fetches one part of a download that is split over several connections.
    Part { _slot: Slot },
}

/// Reserves the memory for a transfer that only makes its download faster.
pub(super) fn reserve(read: &Read, range: &Range<u64>) -> Option<Reservation> {
    read.content.budget().try_reserve(TRANSFER_BYTES.min(range.end - range.start), Priority::Speed)
}

pub(super) fn spawn(read: &Arc<Read>, range: &Range<u64>, run: Run, memory: Reservation, ahead: Ahead) {
    let mut transfers = Transfer::group(read, range, &[None], &Some(Arc::new(memory)));
    transfers[0].progress.run_ahead();
    transfers[0].ahead = Some(ahead);
    drive(transfers, Some(run));
}

impl Transfer {
    /// Holds back a transfer that is ahead, while the disk or the link is the limit. It becomes an ordinary one when a reader arrives.
    pub(super) async fn pace_ahead(&mut self, position: u64) {
        let Some(ahead) = &self.ahead else { return };
        let near = position.saturating_sub(MAX_AHEAD).max(self.range.start);
        if matches!(ahead.purpose, Purpose::Part { .. })
            && self.read.parallel().is_some_and(|(limit, _)| limit.is_suspended(Instant::now()))
        {
            _ = timeout(TRICKLE, self.progress.reader_reaches(near)).await;
        }
        if self.progress.fastest() >= Some(near) {
            self.ahead = None;
        } else {
            self.read.content.store().writable().await;
        }
    }

    /// Acts on a measurement of the connection to the origin.
    pub(super) async fn adapt(&mut self, finding: Finding, position: u64) -> Option<()> {
        let read = Arc::clone(&self.read);
        let (limit, origin) = read.parallel()?;
        let now = Instant::now();
        let store = read.content.store();
        let Finding::Waits(throughput) = finding else {
            limit.suspend(now);
            return None;
        };
        let has_waiting_reader =
            self.ahead.is_none() && self.progress.fastest() >= Some(position.saturating_sub(MAX_AHEAD));
        if !has_waiting_reader || !origin.are_useful() {
            return None;
        }

        let parts = limit.parts(now, &(position..self.range.end), throughput, store.room_ahead());
        let end = parts.first()?.0.start;
        let count = parts.len();
        let max_bytes = (end - position) * (count as u64 + 1);
        let memories = parts.iter().map(|(range, _)| reserve(&read, range)).collect::<Option<Vec<_>>>()?;
        // All parts are open before this response gives up its rest. So a token that expires meanwhile breaks nothing.
        let opening =
            timeout(OPEN_TIMEOUT, join_all(parts.iter().map(|(range, _)| origin.open_part(range.clone()))));
        let runs: Vec<Run> = match opening.await.map(Result::from_iter) {
            Ok(Ok(runs)) => runs,
            // The limit has backed off, and the next sample tries fewer parts.
            Ok(Err(PartError::Throttled)) => return None,
            _ => {
                self.meter.stop();
                return None;
            }
        };
        for (((range, slot), memory), run) in parts.into_iter().zip(memories).zip(runs) {
            spawn(&read, &range, run, memory, Ahead { max_bytes, purpose: Purpose::Part { _slot: slot } });
        }
        self.range.end = end;
        self.progress.truncate(end);
        self.meter.split(throughput, count + 1);
        Some(())
    }
}
