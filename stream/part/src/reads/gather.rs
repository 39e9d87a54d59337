//! Gathers the records for one answer, from memory and from reads.
//!
//! Each partition is read, also if another one fills the answer from memory. Records that come too late are in memory for the client's
//! next request. So no partition starves.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use stream::polls::Demand;
use tokio::time::{Instant, sleep_until};

use super::Reads;
use super::part::{Part, Room};
use crate::fetches::{Fetch, PATIENCE};

/// How long an answer waits for facts that a broker would have at once, even if the client wants to wait less.
const MAX_DELAY: Duration = Duration::from_secs(5);
/// Ranges of a partition that are taken from memory before other tasks get their turn.
const TURN: usize = 1024;
/// Partitions with records in memory that had no room in the answer. With more, reading further ones would only evict these.
const MAX_LEFT_OUT: usize = 16;

/// The client's wishes for an answer.
pub(super) struct Limits {
    pub(super) wait: Duration,
    pub(super) min_bytes: u64,
    pub(super) max_bytes: u64,
}

/// The reads of a partition for one answer.
#[derive(Clone, Copy, Default)]
struct Progress {
    is_reading: bool,
    /// Whether an answer without this read could have wrong watermarks, or lack an error.
    is_needed: bool,
    /// Whether the server may hold the records of this read back until the client's wait is over.
    is_held: bool,
    has_read_ahead: bool,
    finished: u32,
}

impl Reads {
    /// Fills the parts until there are enough records, or the time is over.
    pub(super) async fn gather(&self, parts: &mut [Part], limits: Limits) {
        let begun = Instant::now();
        let end = begun + limits.wait;
        let mut room = Room { bytes: limits.max_bytes.min(self.free_bytes()), has_records: false };
        let least = limits.min_bytes.min(room.bytes);
        let (mut progress, mut reads) = (vec![Progress::default(); parts.len()], FuturesUnordered::new());
        let mut demand = Demand::new(least, limits.wait, begun.into_std());
        loop {
            for (part, _) in parts.iter_mut().zip(&progress).filter(|(_, progress)| !progress.is_reading) {
                self.take_known(part, &mut room);
            }
            demand.gathered_bytes = parts.iter().map(Part::available).sum();
            let is_enough = room.has_records && demand.gathered_bytes >= least;
            // A client may ask for no partition, only to wait.
            let is_closed = !parts.is_empty() && !parts.iter().any(Part::is_open);
            let is_complete = is_enough || is_closed || parts.iter().any(|part| part.error != 0);
            let is_due = is_complete || Instant::now() >= end;
            if is_due {
                // Further reads are for the client's next request.
                demand = Demand::new(least, limits.wait, Instant::now().into_std());
            }
            let (new, has_more) = self.begin(parts, &mut progress, &mut demand, is_due);
            for (index, fetch) in new {
                reads.push(fetch.map(move |outcome| (index, outcome)));
            }
            if !is_due && has_more {
                tokio::task::yield_now().await;
                continue;
            }
            // Records that a server has held back arrive a round trip after the end of the wait, as they would without the node.
            let is_held = !is_complete
                && parts.iter().zip(&progress).any(|(part, progress)| {
                    progress.is_reading && progress.is_held && self.fetches.throttle(&part.wanted).is_zero()
                })
                && Instant::now() < end + PATIENCE;
            let latest = if is_held { end + PATIENCE } else { begun + MAX_DELAY };
            let is_awaited = || {
                parts.iter().zip(&progress).any(|(part, progress)| self.is_awaited(part, *progress, &room))
            };
            if is_due && !is_held && (Instant::now() >= latest || !is_awaited()) {
                return;
            }
            let mut found = tokio::select! {
                Some(found) = reads.next() => Some(found),
                () = sleep_until(if is_due { latest } else { end }) => None,
            };
            // Other answers may have taken the room meanwhile.
            room.bytes = room.bytes.min(self.free_bytes());
            while let Some((index, outcome)) = found {
                progress[index].is_reading = false;
                progress[index].finished += 1;
                if parts[index].is_open() {
                    parts[index].take(outcome, &mut room);
                }
                found = reads.next().now_or_never().flatten();
            }
        }
    }

    /// Takes records from memory.
    fn take_known(&self, part: &mut Part, room: &mut Room) {
        for _ in 0..TURN {
            let Some(chunk) = part.is_open().then(|| self.fetches.known(&part.wanted)).flatten() else {
                return;
            };
            part.take(Ok(chunk), room);
        }
    }

    /// Begins the reads that this answer or the next one needs. Returns them with the indexes of their parts, and whether memory has more
    /// for this answer.
    fn begin(
        &self,
        parts: &[Part],
        progress: &mut [Progress],
        demand: &mut Demand,
        is_due: bool,
    ) -> (Vec<(usize, Fetch)>, bool) {
        let fetches = &self.fetches;
        let idle = (0..parts.len()).filter(|index| !progress[*index].is_reading && parts[*index].error == 0);
        let (known, mut missing): (Vec<_>, Vec<_>) =
            idle.partition(|index| fetches.known(&parts[*index].wanted).is_some());
        let is_stocked = known.iter().filter(|index| parts[**index].is_empty()).count() > MAX_LEFT_OUT;
        missing.retain(|index| {
            let (part, progress) = (&parts[*index], &mut progress[*index]);
            let is_first = progress.finished == 0;
            progress.is_needed = part.is_open()
                && (fetches.ends(&part.wanted.log).is_none()
                    || is_first && part.is_empty() && fetches.is_in_doubt(&part.wanted, demand));
            let is_for_this = part.is_open() && !is_due;
            // A full part is read ahead once, when the answer leaves.
            let is_for_next = is_due
                && !is_stocked
                && !progress.has_read_ahead
                && (is_first || fetches.is_behind(&part.wanted));
            progress.has_read_ahead |= is_for_next && !part.is_open();
            progress.is_reading = progress.is_needed || is_for_this || is_for_next;
            progress.is_reading
        });
        let has_more = known.iter().any(|index| parts[*index].is_open());
        demand.is_split |= has_more;
        let wanted: Vec<_> = missing.iter().map(|index| parts[*index].wanted.clone()).collect();
        let begun = fetches.begin(&wanted, demand);
        missing.iter().for_each(|index| progress[*index].is_held = begun.is_held && !is_due);
        (missing.into_iter().zip(begun.fetches).collect(), has_more)
    }

    /// Returns whether an answer that is due still waits for the read of a part.
    fn is_awaited(&self, part: &Part, progress: Progress, room: &Room) -> bool {
        // A broker sends no empty answer while it has records. The first read may only have named a replica.
        let has_backlog = || {
            !room.has_records
                && part.is_empty()
                && progress.finished < 2
                && self.fetches.is_behind(&part.wanted)
        };
        progress.is_reading
            && (progress.is_needed || has_backlog())
            && self.fetches.throttle(&part.wanted).is_zero()
    }
}
