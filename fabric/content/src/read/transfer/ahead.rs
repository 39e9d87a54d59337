//! Transfers that run ahead of their readers, each over a further connection: the parts of a large download, and the next gaps of a
//! partly cached one. [`crate::parallel`] has the limits.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use node_budget::{Priority, Reservation};
use tokio::time::timeout;

use super::{Transfer, drive, follow};
use crate::parallel::Slot;
use crate::read::plan::MAX_AHEAD;
use crate::read::{Read, Run, TRANSFER_BYTES};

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
    /// The transfer fetches the last part of a download, to test whether a split helps.
    Probe { _slot: Slot },
}

/// Reserves the memory for a transfer that only makes its download faster.
pub(super) fn reserve(read: &Read, range: &Range<u64>) -> Option<Reservation> {
    read.content.budget().try_reserve(TRANSFER_BYTES.min(range.end - range.start), Priority::Speed)
}

pub(super) fn spawn(read: &Arc<Read>, range: &Range<u64>, run: Run, memory: Reservation, ahead: Ahead) {
    if run.stripe.is_some() {
        // The transfers of stripes always count readers that are far behind.
        follow(read, range.clone(), run, memory);
    } else {
        drive(transfer(read, range, memory, ahead), Some(run));
    }
}

/// Returns a group with the one transfer of `range`.
pub(super) fn transfer(
    read: &Arc<Read>,
    range: &Range<u64>,
    memory: Reservation,
    ahead: Ahead,
) -> Vec<Transfer> {
    let mut transfers = Transfer::group(read, range, &[None], &Some(Arc::new(memory)));
    transfers[0].progress.run_ahead();
    transfers[0].ahead = Some(ahead);
    transfers
}

impl Transfer {
    /// Holds back a transfer that is ahead, while the disk or the link is the limit. It becomes an ordinary one when a reader arrives.
    pub(super) async fn pace_ahead(&mut self, position: u64) {
        let Some(ahead) = &self.ahead else { return };
        let near = position.saturating_sub(MAX_AHEAD).max(self.range.start);
        if matches!(ahead.purpose, Purpose::Part { .. })
            && self.read.parallel().is_some_and(|(limit, _)| limit.was_link_full())
        {
            _ = timeout(TRICKLE, self.progress.reader_reaches(near)).await;
        }
        if self.progress.fastest() >= Some(near) {
            self.ahead = None;
        } else {
            self.read.content.store().writable().await;
        }
    }
}
