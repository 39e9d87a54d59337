//! The meeting point of an object's readers and of the transfers that fill it.
//!
//! A reader waits for a transfer that brings its next byte soon. A transfer waits until a reader is close behind it.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

use fabric_content::Stripe;
use fabric_content::chunk::CHUNK_LEN;
use naming::{Name, NodeId};
use node_budget::Reservation;
use tokio::sync::{Mutex as AsyncMutex, Notify};

use super::digest::DigestCheck;
use super::objects::Segment;

/// Bytes of a whole-object download that a reader waits for, rather than to request a range of its own.
const REACH: u64 = 8 * CHUNK_LEN;
/// Bytes by which a transfer may be ahead of its fastest reader.
pub(super) const MAX_AHEAD: u64 = 3 * CHUNK_LEN;
/// The memory that a transfer holds for a reader that stands still.
pub(super) const TRANSFER_BYTES: u64 = MAX_AHEAD + CHUNK_LEN;

/// All downloads, by the name of their object.
#[derive(Default)]
pub(super) struct Downloads(Mutex<HashMap<Name, Weak<Download>>>);

impl Downloads {
    /// Returns the end of the bytes from `position` on that a transfer of an object brings soon, for a reader that began at `start`.
    pub(super) fn brings(&self, object: &Name, start: u64, position: u64) -> Option<u64> {
        let download = lock(&self.0).get(object).and_then(Weak::upgrade);
        download?.brings(start, position)
    }

    /// Returns the download of an object. It lives as long as a reader or a transfer has it.
    pub(super) fn of(self: &Arc<Self>, object: &Name) -> Arc<Download> {
        let mut downloads = lock(&self.0);
        downloads.get(object).and_then(Weak::upgrade).unwrap_or_else(|| {
            let download = Arc::new(Download {
                all: Arc::clone(self),
                object: object.clone(),
                state: Mutex::default(),
                arrived: Notify::new(),
                moved: Notify::new(),
                requests: Mutex::default(),
                check: DigestCheck::default(),
                first_peer: OnceLock::new(),
            });
            downloads.insert(object.clone(), Arc::downgrade(&download));
            download
        })
    }

    /// Lets later readers of an object begin a new download.
    pub(super) fn abandon(&self, object: &Name) {
        lock(&self.0).remove(object);
    }
}

/// One object that is being read.
pub(super) struct Download {
    all: Arc<Downloads>,
    object: Name,
    state: Mutex<State>,
    /// Wakes the readers.
    arrived: Notify,
    /// Wakes the transfers.
    moved: Notify,
    /// The locks of the requests for gaps, by their first byte.
    requests: Mutex<HashMap<u64, Weak<AsyncMutex<()>>>>,
    pub(super) check: DigestCheck,
    /// The first peer that has sent bytes. It is the last resort if other sources refuse the rest.
    pub(super) first_peer: OnceLock<NodeId>,
}

#[derive(Default)]
struct State {
    /// The number of the last transfer or reader.
    last: u64,
    transfers: BTreeMap<u64, Coming>,
    /// Each reader's range, by the reader's position and number.
    readers: BTreeMap<(u64, u64), Range<u64>>,
    /// Segments that have come, until the readers close behind them have passed. A full store may evict a new one at once.
    /// Each keeps the reservation of its transfer, which may have ended.
    recent: Vec<(Segment, Arc<Reservation>)>,
}

/// The bytes that a transfer still brings.
struct Coming {
    range: Range<u64>,
    /// The only stripe of that range that it brings.
    stripe: Option<Stripe>,
    /// The end of the last bytes that it has brought. Cached bytes may lie between there and `range`.
    brought: u64,
    /// How far beyond the start of `range` a reader may wait.
    reach: u64,
    /// Whether its readers may be far behind: they wait for the other stripe, or for an earlier range.
    is_ahead: bool,
    /// The pieces of the next segment that have arrived, in order. They are not stored yet.
    partial: Vec<Segment>,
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

impl State {
    fn number(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    fn brings(&self, start: u64, position: u64) -> Option<u64> {
        let chunk_end = (position / CHUNK_LEN + 1).saturating_mul(CHUNK_LEN);
        let has_other_stripe =
            || self.transfers.values().any(|coming| coming.stripe == Some(Stripe::at(chunk_end)));
        let coming = self
            .transfers
            .values()
            .filter(|coming| coming.suits(start) && coming.is_about_to_bring(position));
        let ends = coming.map(|coming| match coming.stripe.is_none() || has_other_stripe() {
            true => coming.range.end,
            false => coming.range.end.min(chunk_end),
        });
        let recent =
            self.recent.iter().map(|(segment, _)| segment.range()).filter(|range| range.contains(&position));
        ends.chain(recent.map(|range| range.end)).max()
    }

    /// Returns the position of the fastest reader that is near a transfer and wants its bytes.
    fn fastest(&self, transfer: u64) -> Option<u64> {
        let coming @ Coming { range, is_ahead, brought, reach, .. } = self.transfers.get(&transfer)?;
        let first = if *is_ahead { 0 } else { brought.saturating_sub(REACH) };
        let near = (first.min(range.end), 0)..(range.end.min(range.start + reach + 1), 0);
        let fastest = self
            .readers
            .range(near)
            .rfind(|(_, wanted)| wanted.end > range.start && coming.suits(wanted.start));
        fastest.map(|((position, _), _)| *position)
    }

    fn drop_passed(&mut self) {
        let readers = &self.readers;
        self.recent.retain(|(segment, _)| {
            let behind = (segment.start.saturating_sub(MAX_AHEAD), 0)..(segment.range().end, 0);
            readers.range(behind).any(|(_, wanted)| wanted.end > segment.start)
        });
    }

    /// Drops the oldest segments of a transfer that exceed its reservation. Their readers lag, and find them in the store.
    fn drop_excess(&mut self, memory: &Arc<Reservation>) {
        let own = self.recent.iter().filter(|(_, other)| Arc::ptr_eq(other, memory));
        let mut held: u64 = own.map(|(segment, _)| segment.data.len() as u64).sum();
        self.recent.retain(|(segment, other)| {
            let is_excess = held > memory.bytes() && Arc::ptr_eq(other, memory);
            held -= if is_excess { segment.data.len() as u64 } else { 0 };
            !is_excess
        });
    }
}

impl Download {
    pub(super) fn brings(&self, start: u64, position: u64) -> Option<u64> {
        lock(&self.state).brings(start, position)
    }

    /// Waits for the byte at `position`, for a reader that began at `start`. `None`: no transfer brings it.
    pub(super) async fn wait(&self, start: u64, position: u64) -> Option<Segment> {
        loop {
            let arrived = self.arrived.notified();
            {
                let state = lock(&self.state);
                let partial = state.transfers.values().flat_map(|coming| coming.partial.iter().rev());
                let recent = state.recent.iter().map(|(segment, _)| segment);
                let segment = recent.chain(partial).find(|segment| segment.range().contains(&position));
                if segment.is_some() || state.brings(start, position).is_none() {
                    return segment.cloned();
                }
            }
            arrived.await;
        }
    }

    /// Returns the lock that a reader holds while it requests the gap at `position`. So readers of the same gap send one request.
    pub(super) fn request_lock(&self, position: u64) -> Arc<AsyncMutex<()>> {
        let mut requests = lock(&self.requests);
        requests.retain(|_, lock| lock.strong_count() > 0);
        requests.get(&position).and_then(Weak::upgrade).unwrap_or_else(|| {
            let new = Arc::default();
            requests.insert(position, Arc::downgrade(&new));
            new
        })
    }

    /// Adds a transfer that brings `range`. Only a whole-object download lets distant readers wait: the reader of a range may
    /// leave at any time, and the bytes in between would then be fetched for nobody.
    pub(super) fn add_transfer(
        self: &Arc<Self>,
        range: Range<u64>,
        stripe: Option<Stripe>,
        is_whole: bool,
    ) -> Progress {
        let mut state = lock(&self.state);
        let (number, reach) = (state.number(), if is_whole || stripe.is_some() { REACH } else { CHUNK_LEN });
        state.transfers.insert(
            number,
            Coming {
                brought: range.start,
                range,
                stripe,
                reach,
                is_ahead: stripe.is_some(),
                partial: Vec::new(),
            },
        );
        Progress { download: Arc::clone(self), number }
    }

    /// Adds a reader of `range`.
    pub(super) fn add_reader(self: &Arc<Self>, range: &Range<u64>) -> Position {
        let key = (range.start, lock(&self.state).number());
        let mut position = Position { download: Arc::clone(self), key, range: range.clone() };
        position.set(Some(range.start));
        position
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        let mut downloads = lock(&self.all.0);
        if downloads.get(&self.object).is_some_and(|download| download.strong_count() == 0) {
            downloads.remove(&self.object);
        }
    }
}

/// The progress of a transfer.
pub(super) struct Progress {
    download: Arc<Download>,
    number: u64,
}

impl Progress {
    /// Returns the first byte that the transfer has not brought.
    pub(super) fn position(&self) -> u64 {
        lock(&self.download.state).transfers.get(&self.number).map_or(u64::MAX, |coming| coming.range.start)
    }

    /// Lets readers count that are far behind the transfer.
    pub(super) fn run_ahead(&self) {
        lock(&self.download.state).transfers.entry(self.number).and_modify(|coming| coming.is_ahead = true);
    }

    /// Leaves the bytes from `end` on to other transfers.
    pub(super) fn truncate(&self, end: u64) {
        lock(&self.download.state).transfers.entry(self.number).and_modify(|coming| coming.range.end = end);
    }

    /// Whether a reader is at `position` or beyond it.
    pub(super) fn has_reader_at(&self, position: u64) -> bool {
        lock(&self.download.state).fastest(self.number) >= Some(position)
    }

    /// Gives readers further bytes that are not stored yet.
    pub(super) fn show(&self, partial: Segment) {
        lock(&self.download.state)
            .transfers
            .entry(self.number)
            .and_modify(|coming| coming.partial.push(partial));
        self.download.arrived.notify_waiters();
    }

    /// Gives readers stored bytes. The transfer goes on at `next`.
    pub(super) fn advance(&self, segment: Segment, next: u64, memory: &Arc<Reservation>) {
        let mut state = lock(&self.download.state);
        state.transfers.entry(self.number).and_modify(|coming| {
            (coming.range.start, coming.brought, coming.partial) = (next, next, Vec::new())
        });
        state.recent.push((segment, Arc::clone(memory)));
        state.drop_passed();
        state.drop_excess(memory);
        drop(state);
        self.download.arrived.notify_waiters();
    }

    /// Sends readers to the store for the bytes up to `next`.
    pub(super) fn skip_to(&self, next: u64) {
        lock(&self.download.state)
            .transfers
            .entry(self.number)
            .and_modify(|coming| coming.range.start = next);
        self.download.arrived.notify_waiters();
    }

    /// Waits while a transfer that has no bytes to skip is about to bring the byte at `position`.
    pub(super) async fn give_way(&self, position: u64) {
        let is_nearer =
            |coming: &Coming| coming.brought == coming.range.start && coming.is_about_to_bring(position);
        loop {
            let arrived = self.download.arrived.notified();
            if !lock(&self.download.state)
                .transfers
                .iter()
                .any(|(number, other)| *number != self.number && is_nearer(other))
            {
                return;
            }
            arrived.await;
        }
    }

    /// Waits until the transfer has a reader.
    pub(super) async fn reader_arrives(&self) {
        loop {
            let moved = self.download.moved.notified();
            if lock(&self.download.state).fastest(self.number).is_some() {
                return;
            }
            moved.await;
        }
    }

    /// Waits until a reader is at `position` or beyond it. Returns `false` if the transfer has no readers.
    pub(super) async fn reader_reaches(&self, position: u64) -> bool {
        loop {
            let moved = self.download.moved.notified();
            let fastest = lock(&self.download.state).fastest(self.number);
            match fastest {
                Some(fastest) if fastest < position => moved.await,
                _ => return fastest.is_some(),
            }
        }
    }

    /// Waits until the transfer has no readers.
    pub(super) async fn abandoned(&self) {
        self.reader_reaches(u64::MAX).await;
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        lock(&self.download.state).transfers.remove(&self.number);
        self.download.arrived.notify_waiters();
    }
}

/// The position of a reader.
pub(super) struct Position {
    download: Arc<Download>,
    key: (u64, u64),
    range: Range<u64>,
}

impl Position {
    /// Moves the reader to a byte. `None`: the reader leaves.
    pub(super) fn set(&mut self, position: Option<u64>) {
        let mut state = lock(&self.download.state);
        state.readers.remove(&self.key);
        if let Some(position) = position {
            self.key.0 = position;
            state.readers.insert(self.key, self.range.clone());
        }
        state.drop_passed();
        drop(state);
        self.download.moved.notify_waiters();
    }
}

impl Drop for Position {
    fn drop(&mut self) {
        self.set(None);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use fabric_content::FetchedFrom;
    use futures_util::FutureExt as _;

    use super::*;

    const END: u64 = 100 * CHUNK_LEN;
    const ABC: Segment = Segment { from: FetchedFrom::Origin, start: 2, data: Bytes::from_static(b"abc") };

    fn download() -> Arc<Download> {
        Arc::<Downloads>::default().of(&"/web/host/a/v=1".parse().unwrap())
    }

    fn memory(bytes: u64) -> Arc<Reservation> {
        Arc::new(node_budget::Budget::new(bytes).try_reserve(bytes, node_budget::Priority::Request).unwrap())
    }

    #[test]
    fn the_segments_of_a_slow_reader_stay_within_the_reservation_and_keep_it() {
        let (download, memory) = (download(), memory(6));
        let reader = download.add_reader(&(0..END));
        let transfer = download.add_transfer(2..11, None, false);
        for start in [2, 5, 8] {
            transfer.advance(Segment { start, ..ABC }, start + 3, &memory);
        }
        drop(transfer);
        assert_eq!([2, 5, 8].map(|position| download.brings(0, position)), [None, Some(8), Some(11)]);
        assert_eq!(Arc::strong_count(&memory), 3);
        drop(reader);
        assert_eq!(Arc::strong_count(&memory), 1);
    }

    #[test]
    fn readers_wait_for_the_next_bytes_only() {
        for (is_whole, reach) in [(true, REACH), (false, CHUNK_LEN)] {
            let download = download();
            let _transfer = download.add_transfer(2..END, None, is_whole);
            let waits = |position| download.wait(0, position).now_or_never().is_none();
            assert_eq!([1, 2, 2 + reach, 3 + reach].map(waits), [false, true, true, false]);
        }
    }

    #[test]
    fn the_transfer_of_a_stripe_brings_only_its_own_chunks() {
        let download = download();
        let _even = download.add_transfer(0..END, Some(Stripe::Even), true);
        assert_eq!([0, CHUNK_LEN].map(|position| download.brings(0, position)), [Some(CHUNK_LEN), None]);
        let _odd = download.add_transfer(CHUNK_LEN..END, Some(Stripe::Odd), true);
        assert_eq!([0, CHUNK_LEN].map(|position| download.brings(0, position)), [Some(END); 2]);
    }

    #[test]
    fn a_segment_stays_until_its_reader_has_passed() {
        let download = download();
        let mut reader = download.add_reader(&(0..END));
        download.add_transfer(2..5, None, false).advance(ABC, 5, &memory(3));
        assert_eq!(download.wait(0, 4).now_or_never(), Some(Some(ABC)));
        reader.set(Some(5));
        assert_eq!(download.wait(0, 4).now_or_never(), Some(None));
    }

    #[test]
    fn a_transfer_waits_for_its_fastest_reader() {
        let download = download();
        let transfer = download.add_transfer(0..END, None, true);
        let mut readers = [download.add_reader(&(0..END)), download.add_reader(&(0..END))];
        let goes_on = || transfer.reader_reaches(1).now_or_never();
        assert_eq!(goes_on(), None);
        readers[0].set(Some(1));
        assert_eq!(goes_on(), Some(true));
        drop(readers);
        assert_eq!(goes_on(), Some(false));
    }

    #[test]
    fn readers_of_other_ranges_keep_no_transfer_going() {
        let (download, start) = (download(), 50 * CHUNK_LEN);
        let transfer = download.add_transfer(start..END, None, false);
        let _readers =
            [0..END, start - 1..start, start + REACH..END].map(|range| download.add_reader(&range));
        assert_eq!(transfer.abandoned().now_or_never(), Some(()));
    }

    #[test]
    fn a_transfer_that_must_skip_gives_way_to_one_that_need_not() {
        let download = download();
        let [first, second] = [0, 2].map(|start| download.add_transfer(start..END, None, false));
        first.skip_to(2);
        assert_eq!([&first, &second].map(|transfer| transfer.give_way(2).now_or_never()), [None, Some(())]);
        second.advance(ABC, 5, &memory(3));
        assert_eq!(first.give_way(2).now_or_never(), Some(()));
    }

    #[test]
    fn readers_get_bytes_before_they_are_stored() {
        let download = download();
        let transfer = download.add_transfer(2..END, None, true);
        transfer.show(ABC);
        assert_eq!(download.wait(0, 4).now_or_never(), Some(Some(ABC)));
        assert_eq!(download.wait(0, 5).now_or_never(), None);
        transfer.show(Segment { start: 5, ..ABC });
        let starts =
            [4, 5].map(|position| download.wait(0, position).now_or_never().flatten().unwrap().start);
        assert_eq!(starts, [2, 5]);
    }

    #[test]
    fn a_download_leaves_nothing_behind() {
        let first = download();
        let all = Arc::clone(&first.all);
        assert!(Arc::ptr_eq(&first, &all.of(&first.object)));
        drop(first);
        assert!(lock(&all.0).is_empty());
    }
}
