//! The decisions for one object: which transfer a reader waits for, when a transfer pauses or ends, and which bytes stay in memory.
//!
//! It has no I/O, no lock and no clock. `download` wakes the readers and the transfers when the plan changes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use node_budget::{Budget, Permit, Priority, Reservation};

use super::fragment::Fragment;
use crate::chunk::CHUNK_LEN;
use crate::{FetchedFrom, Stripe};

/// Bytes of a sequential download that a reader waits for, rather than to request a range of its own.
pub(super) const REACH: u64 = 8 * CHUNK_LEN;
/// Bytes by which a transfer may be ahead of its fastest reader.
pub(super) const MAX_AHEAD: u64 = 3 * CHUNK_LEN;
/// The memory that a transfer of plain bytes with read-ahead holds for a reader that stands still.
pub const TRANSFER_BYTES: u64 = MAX_AHEAD + CHUNK_LEN;
/// A new transfer gets read-ahead only within this fraction of the budget. The rest is for many transfers without it.
const READ_AHEAD_BUDGET_DIVISOR: u64 = 4;
/// So many plain bytes of a [seek](Intent::Seek) pass piece by piece, at the reader's pace. Whole chunks follow.
pub const SEEK_BYTES: u64 = 8 * CHUNK_LEN;
/// The transfer of a range reads ahead by this fraction of what it has brought.
pub(super) const AHEAD_DIVISOR: u64 = 16;
/// A stripe of a whole object reads ahead by this fraction of the store's room for unread chunks.
const STRIPE_ROOM_DIVISOR: u64 = 4;
/// Maximum distance of a reader to a stored frame whose source is remembered for it.
const MAX_LAG: u64 = 64 * CHUNK_LEN;

/// Reserves the memory for a transfer of the plain bytes in `range`: one chunk, and the read-ahead if the budget has much room.
///
/// Returns `None` if the budget is used up.
pub fn reserve_transfer(budget: &Budget, range: &Range<u64>) -> Option<Reservation> {
    let has_room =
        budget.used().saturating_add(TRANSFER_BYTES) <= budget.capacity() / READ_AHEAD_BUDGET_DIVISOR;
    let bytes = if has_room { TRANSFER_BYTES } else { CHUNK_LEN };
    budget.try_reserve(bytes.min(range.end - range.start), Priority::Transfer)
}

/// How much of its range a client probably reads. The numbers are part of the protocol between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum Intent {
    /// All of the range, but it may leave at any time.
    Range = 0,
    /// The whole object.
    Whole = 1,
    /// Perhaps only the first bytes. Many clients seek by requesting all the rest of a file.
    Seek = 2,
}

/// The facts that set the pace of a transfer.
#[derive(Clone, Copy)]
pub(super) struct Pace {
    pub(super) intent: Intent,
    pub(super) is_striped: bool,
    /// Whether frames arrive. Unlike a response, their source need not have a socket buffer that reads ahead.
    pub(super) is_framed: bool,
    /// Whether its reservation is too small for read-ahead.
    pub(super) lacks_memory: bool,
}

impl Pace {
    /// Whether the reader may leave soon. Bytes ahead of it would then be fetched for nobody.
    fn is_cautious(self) -> bool {
        !self.is_striped && (self.intent == Intent::Seek || self.intent == Intent::Range && !self.is_framed)
    }

    /// Returns how far beyond the transfer's position a reader may wait for it.
    pub(super) fn reach(self) -> u64 {
        if self.is_cautious() { CHUNK_LEN } else { REACH }
    }

    /// Returns how far the transfer may be ahead of its fastest reader, once it has `brought` so many bytes. The store has this `room`
    /// for unread chunks, and the source needs `in_flight` bytes to fill its path.
    pub(super) fn max_ahead(self, brought: u64, room: u64, in_flight: u64) -> u64 {
        // The other half is for other readers.
        let usual = MAX_AHEAD + if self.is_framed { CHUNK_LEN + in_flight.min(room / 2) } else { 0 };
        match self.intent {
            _ if self.lacks_memory => 0,
            _ if self.is_cautious() => usual.min(brought / AHEAD_DIVISOR),
            // A slow stripe does not hold up the other one. Only so can the arbiter see that it is slow.
            Intent::Whole if self.is_striped => usual.max(room / STRIPE_ROOM_DIVISOR),
            _ => usual,
        }
    }
}

/// The memory of a new fragment, which tells how long the plan holds it. A full store may evict a new fragment at once.
pub(super) enum Memory {
    /// The reservation of its transfer. The fragment stays until the readers close behind it have passed.
    Transfer(Arc<Reservation>),
    /// A permit that other transfers may be waiting for. The fragment stays only for readers that wait for it now.
    Frame { _permit: Permit },
}

/// Bytes that a transfer has brought.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Arrival {
    /// The plan holds them.
    Held(Fragment),
    /// They wait in the store, unless it has evicted them.
    Stored(Range<u64>, FetchedFrom),
}

impl Arrival {
    pub(super) fn range(&self) -> Range<u64> {
        match self {
            Self::Held(fragment) => fragment.range(),
            Self::Stored(range, _) => range.clone(),
        }
    }
}

#[derive(Default)]
pub(super) struct Plan {
    /// The number of the last transfer or reader.
    last: u64,
    transfers: BTreeMap<u64, Coming>,
    /// Each reader's range, by the reader's position and number.
    readers: BTreeMap<(u64, u64), Range<u64>>,
    /// The keys of the readers that wait for a transfer.
    waiting: BTreeSet<(u64, u64)>,
    /// The numbers of the readers whose credentials may expire.
    pub(super) expiring: BTreeSet<u64>,
    /// The bytes that have come, until their readers have passed.
    recent: Vec<(Arrival, Option<Memory>)>,
    /// The chunks that slow readers still need and that the store may evict, by their first byte.
    kept: BTreeMap<u64, (Fragment, Reservation)>,
}

/// The bytes that a transfer still brings.
pub(super) struct Coming {
    pub(super) range: Range<u64>,
    /// The only stripe of that range that it brings.
    stripe: Option<Stripe>,
    /// The end of the last bytes that it has brought. Cached bytes may lie between there and `range`.
    brought: u64,
    /// How far beyond the start of `range` a reader may wait.
    reach: u64,
    /// Whether its readers may be far behind: they wait for the other stripe, or for an earlier range.
    pub(super) is_ahead: bool,
    /// Whether it is receiving the frame at the start of `range`.
    is_receiving: bool,
    /// The pieces of the next fragment that have arrived, in order. They are not stored yet.
    pub(super) partial: Vec<Fragment>,
}

impl Coming {
    /// Whether a reader that began at `start` may use it. Otherwise the transfer would first discard many cached bytes that the
    /// reader's own request does not ask for.
    fn suits(&self, start: u64) -> bool {
        start <= self.brought.saturating_add(REACH)
    }

    fn is_about_to_bring(&self, position: u64) -> bool {
        self.range.contains(&position)
            && position <= self.range.start + self.reach
            && self.stripe.is_none_or(|stripe| stripe == Stripe::at(position))
    }
}

impl Plan {
    pub(super) fn number(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// Adds a transfer, and returns its number.
    pub(super) fn add_transfer(&mut self, range: Range<u64>, stripe: Option<Stripe>, reach: u64) -> u64 {
        let number = self.number();
        let is_ahead = stripe.is_some();
        self.transfers.insert(
            number,
            Coming {
                brought: range.start,
                range,
                stripe,
                reach,
                is_ahead,
                is_receiving: false,
                partial: Vec::new(),
            },
        );
        number
    }

    pub(super) fn transfer(&mut self, number: u64) -> Option<&mut Coming> {
        self.transfers.get_mut(&number)
    }

    pub(super) fn remove_transfer(&mut self, number: u64) {
        self.transfers.remove(&number);
    }

    /// Moves the reader of `range` with this key to a byte. `None`: the reader leaves.
    pub(super) fn move_reader(&mut self, key: (u64, u64), position: Option<u64>, range: &Range<u64>) {
        self.readers.remove(&key);
        self.waiting.remove(&key);
        self.readers.extend(position.map(|position| ((position, key.1), range.clone())));
        self.drop_passed();
    }

    pub(super) fn set_waiting(&mut self, reader: (u64, u64), is_waiting: bool) {
        if is_waiting {
            self.waiting.insert(reader);
        } else if self.waiting.remove(&reader) {
            self.drop_passed();
        }
    }

    /// Lets a transfer receive the frame at `position`. Returns `false` if another one does already.
    pub(super) fn claim(&mut self, transfer: u64, position: u64) -> bool {
        let is_free =
            !self.transfers.values().any(|other| other.is_receiving && other.range.start == position);
        if let Some(coming) = self.transfer(transfer).filter(|_| is_free) {
            (coming.brought, coming.is_receiving) = (position, true);
        }
        is_free
    }

    /// Ends a transfer if another one is about to bring the byte at `position`, and also covers its further bytes. Returns `true` then.
    ///
    /// The other one must [suit](Coming::suits) the transfer's readers, or they would have none to wait for.
    pub(super) fn hand_over(&mut self, transfer: u64, position: u64) -> bool {
        let Some(own) = self.transfers.get(&transfer) else { return false };
        let end = own.range.end;
        let is_covered = self.transfers.iter().any(|(number, other)| {
            *number != transfer
                && other.suits(own.brought)
                && other.is_about_to_bring(position)
                && other.range.end >= end
        });
        if is_covered && let Some(coming) = self.transfer(transfer) {
            coming.range.start = end;
        }
        is_covered
    }

    /// Notes a stored fragment. Its transfer goes on at `next`.
    pub(super) fn advance(&mut self, transfer: u64, fragment: Fragment, next: u64, memory: Memory) {
        if let Some(coming) = self.transfer(transfer) {
            (coming.range.start, coming.brought, coming.partial) = (next, next, Vec::new());
            coming.is_receiving = false;
        }
        let reservation =
            if let Memory::Transfer(reservation) = &memory { Some(Arc::clone(reservation)) } else { None };
        self.recent.push((Arrival::Held(fragment), Some(memory)));
        self.drop_passed();
        if let Some(reservation) = reservation {
            self.drop_excess(&reservation);
        }
    }

    /// Returns the new bytes around `position`.
    pub(super) fn arrival(&self, position: u64) -> Option<Arrival> {
        let recent = self
            .recent
            .iter()
            .map(|(arrival, _)| arrival)
            .rfind(|arrival| arrival.range().contains(&position));
        let mut partial = self.transfers.values().flat_map(|coming| coming.partial.iter().rev());
        recent.cloned().or_else(|| {
            partial.find(|fragment| fragment.range().contains(&position)).cloned().map(Arrival::Held)
        })
    }

    /// Holds a chunk until the readers with credentials have passed it.
    pub(super) fn keep(&mut self, chunk: Fragment, memory: Reservation) {
        self.kept.insert(chunk.start, (chunk, memory));
        self.drop_passed();
    }

    /// Returns the chunk with the byte at `position`, if it is held for a slow reader.
    pub(super) fn kept(&self, position: u64) -> Option<Fragment> {
        self.kept.get(&(position - position % CHUNK_LEN)).map(|(chunk, _)| chunk.clone())
    }

    /// Notes that the store has evicted new bytes.
    pub(super) fn forget(&mut self, evicted: &Arrival) {
        self.recent.retain(|(arrival, _)| arrival != evicted);
    }

    /// Returns the end of the bytes from `position` on that come soon, for a reader that began at `start`.
    pub(super) fn brings(&self, start: u64, position: u64) -> Option<u64> {
        let chunk_end = (position / CHUNK_LEN + 1).saturating_mul(CHUNK_LEN);
        let has_other_stripe = |end| {
            let mut of_range = self.transfers.values().filter(|other| other.range.end == end);
            of_range.any(|other| other.stripe == Some(Stripe::at(chunk_end)))
        };
        let coming = self
            .transfers
            .values()
            .filter(|coming| coming.suits(start) && coming.is_about_to_bring(position));
        let ends = coming.map(|coming| match coming.stripe.is_none() || has_other_stripe(coming.range.end) {
            true => coming.range.end,
            false => coming.range.end.min(chunk_end),
        });
        let recent =
            self.recent.iter().map(|(arrival, _)| arrival.range()).filter(|range| range.contains(&position));
        ends.chain(recent.map(|range| range.end)).max()
    }

    /// Returns the position of the fastest reader that is near a transfer and wants its bytes.
    pub(super) fn fastest(&self, transfer: u64) -> Option<u64> {
        let coming @ Coming { range, is_ahead, brought, reach, .. } = self.transfers.get(&transfer)?;
        let first = if *is_ahead { 0 } else { brought.saturating_sub(REACH) };
        let near = (first.min(range.end), 0)..(range.end.min(range.start + reach + 1), 0);
        let fastest = self
            .readers
            .range(near)
            .rfind(|(_, wanted)| wanted.end > range.start && coming.suits(wanted.start));
        fastest.map(|((position, _), _)| *position)
    }

    /// Returns the unread bytes of the slowest reader with credentials that wants bytes from `start` on, if it no longer sets the pace
    /// of a transfer.
    pub(super) fn left_behind(&self, transfer: u64, start: u64) -> Option<Range<u64>> {
        let front = self.fastest(transfer).unwrap_or(self.transfers.get(&transfer)?.range.start);
        let unread = self.unread_with_credentials().find(|unread| unread.end > start)?;
        (unread.start.saturating_add(MAX_AHEAD) < front).then_some(unread)
    }

    /// Returns the unread bytes of each reader whose credentials may expire, the slowest first.
    fn unread_with_credentials(&self) -> impl Iterator<Item = Range<u64>> {
        let readers = self.readers.iter().filter(|((_, number), _)| self.expiring.contains(number));
        readers.map(|((position, _), wanted)| *position..wanted.end)
    }

    /// Returns the numbers of the readers that are waiting for a transfer.
    pub(super) fn waiters(&self, transfer: u64) -> BTreeSet<u64> {
        let Some(coming) = self.transfers.get(&transfer) else { return BTreeSet::new() };
        let waiters = self.waiting.iter().filter(|(position, _)| coming.is_about_to_bring(*position));
        waiters.map(|(_, number)| *number).collect()
    }

    /// Keeps the transfers inside a new reader's range open until that reader arrives. It may be unable to repeat their requests then.
    pub(super) fn rely_on_transfers(&mut self, range: &Range<u64>) {
        for coming in self.transfers.values_mut() {
            coming.is_ahead |= range.contains(&coming.range.start);
        }
    }

    /// Whether the byte at `position` comes soon, but only after other chunks.
    pub(super) fn is_queued(&self, position: u64) -> bool {
        let nearest = self
            .transfers
            .values()
            .filter(|coming| coming.is_about_to_bring(position))
            .map(|coming| coming.range.start)
            .max();
        nearest.is_some_and(|start| start / CHUNK_LEN < position / CHUNK_LEN)
            && self.arrival(position).is_none()
    }

    /// Returns the start of `range` up to the next transfer of the same stripe, which brings the rest.
    pub(super) fn before_next_transfer(&self, range: Range<u64>, stripe: Option<Stripe>) -> Range<u64> {
        let same = self
            .transfers
            .values()
            .filter(|coming| coming.stripe.zip(stripe).is_none_or(|(one, other)| one == other));
        range.start
            ..same
                .map(|coming| coming.range.start)
                .filter(|start| *start > range.start)
                .fold(range.end, u64::min)
    }

    /// Whether another transfer is about to bring the byte at `position`, and has no bytes to skip.
    pub(super) fn has_nearer(&self, transfer: u64, position: u64) -> bool {
        self.transfers.iter().any(|(number, other)| {
            *number != transfer && other.brought == other.range.start && other.is_about_to_bring(position)
        })
    }

    fn drop_passed(&mut self) {
        while let Some(chunk) = self.kept.first_key_value().map(|(_, (chunk, _))| chunk.range())
            && !self
                .unread_with_credentials()
                .any(|unread| unread.start < chunk.end && chunk.start < unread.end)
        {
            self.kept.pop_first();
        }
        let Self { readers, waiting, recent, .. } = self;
        recent.retain_mut(|(arrival, memory)| {
            let Range { start, end } = arrival.range();
            if let (Arrival::Held(fragment), Some(Memory::Frame { .. })) = (&arrival, &memory)
                && waiting.range((start, 0)..(end, 0)).next().is_none()
            {
                (*arrival, *memory) = (Arrival::Stored(start..end, fragment.from), None);
            }
            let lag = if memory.is_some() { MAX_AHEAD } else { MAX_LAG };
            readers.range((start.saturating_sub(lag), 0)..(end, 0)).any(|(_, wanted)| wanted.end > start)
        });
    }

    /// Drops the oldest fragments of a transfer that exceed its reservation. Their readers lag, and find them in the store.
    fn drop_excess(&mut self, reservation: &Arc<Reservation>) {
        let own_bytes = |recent: &(Arrival, Option<Memory>)| match recent {
            (Arrival::Held(fragment), Some(Memory::Transfer(other))) if Arc::ptr_eq(other, reservation) => {
                fragment.data.len() as u64
            }
            _ => 0,
        };
        let mut held: u64 = self.recent.iter().map(own_bytes).sum();
        self.recent.retain(|recent| {
            let excess = if held > reservation.bytes() { own_bytes(recent) } else { 0 };
            held -= excess;
            excess == 0
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stripe_is_handed_over_only_to_a_transfer_that_its_reader_may_use() {
        for (skipped, is_usable) in [(REACH, true), (2 * REACH, false)] {
            let mut plan = Plan::default();
            let older = plan.add_transfer(0..4 * REACH, None, REACH);
            plan.transfer(older).unwrap().range.start = skipped;
            let stripe = plan.add_transfer(skipped..3 * REACH, Some(Stripe::at(skipped)), REACH);
            assert_eq!(plan.hand_over(stripe, skipped), is_usable);
            assert!(plan.brings(skipped, skipped).is_some());
        }
    }
}
