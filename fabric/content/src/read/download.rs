//! The meeting point of an object's readers and of the transfers that fill it.
//!
//! A reader waits for a transfer that brings its next byte soon. A transfer waits until a reader is close behind it.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::ops::Range;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use naming::NodeId;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Mutex as AsyncMutex, Notify, OwnedMutexGuard};
use tokio::time::{Instant, timeout};

use super::fragment::Fragment;
use super::plan::{Arrival, Coming, Memory, Plan};
use super::{ReadError, Upstream, Verifier};
use crate::{FetchedFrom, Object, Stripe};

/// How long a reader waits for another reader's request for the same uncached bytes, before it sends its own.
/// That request may hang, and cannot be sent again once its token has expired.
const LOCK_TIMEOUT: Duration = Duration::from_secs(8);

/// Parts of [`Downloads`]. Each has its own lock.
const SHARDS: usize = 32;

type Shard = Mutex<HashMap<Object, Weak<Download>>>;

/// The objects that are being read.
#[derive(Default)]
pub struct Downloads {
    shards: [Shard; SHARDS],
    hasher: RandomState,
}

impl Downloads {
    fn shard(&self, object: &Object) -> &Shard {
        &self.shards[self.hasher.hash_one(object) as usize % SHARDS]
    }

    /// Returns the end of the bytes from `position` on that a transfer of an object brings soon, for a reader that began at `start`.
    pub fn brings(&self, object: &Object, start: u64, position: u64) -> Option<u64> {
        let download = self.shard(object).lock().get(object).and_then(Weak::upgrade);
        download?.plan().brings(start, position)
    }

    /// Whether an object has a reader or a transfer.
    pub fn has(&self, object: &Object) -> bool {
        self.shard(object).lock().contains_key(object)
    }

    /// Returns the download of an object. It lives as long as a reader or a transfer has it.
    pub(super) fn of(self: &Arc<Self>, object: &Object) -> Arc<Download> {
        let mut downloads = self.shard(object).lock();
        downloads.get(object).and_then(Weak::upgrade).unwrap_or_else(|| {
            let download = Arc::new(Download {
                all: Arc::clone(self),
                object: object.clone(),
                plan: Mutex::default(),
                arrived: Notify::new(),
                moved: Notify::new(),
                requests: Mutex::default(),
                widened: Mutex::default(),
                upstreams: Mutex::default(),
                verifier: OnceLock::new(),
                first_peer: OnceLock::new(),
                final_error: Mutex::default(),
            });
            downloads.insert(object.clone(), Arc::downgrade(&download));
            download
        })
    }

    /// Lets later readers of an object begin a new download.
    pub fn abandon(&self, object: &Object) {
        self.shard(object).lock().remove(object);
    }
}

/// One object that is being read.
pub(super) struct Download {
    all: Arc<Downloads>,
    object: Object,
    plan: Mutex<Plan>,
    /// Wakes the readers.
    arrived: Notify,
    /// Wakes the transfers.
    moved: Notify,
    /// The locks of the requests for gaps, by their first byte.
    requests: Mutex<HashMap<u64, Weak<AsyncMutex<()>>>>,
    /// The ranges of the widened requests that have no response yet. Each of them holds the lock of its first byte.
    widened: Mutex<Vec<Weak<Range<u64>>>>,
    /// The credentials of the readers of plain bytes, by their numbers in the plan.
    upstreams: Mutex<HashMap<u64, Arc<dyn Upstream>>>,
    pub(super) verifier: OnceLock<Arc<dyn Verifier>>,
    /// The first peer that has sent bytes. It is the last resort if other sources refuse the rest.
    pub(super) first_peer: OnceLock<NodeId>,
    /// The last error that no other reader's request would mend, with its time: the version is gone, or its responses have broken off
    /// despite all retries. It holds for all readers that were waiting then.
    pub(super) final_error: Mutex<Option<(Instant, ReadError)>>,
}

impl Download {
    pub(super) fn plan(&self) -> MutexGuard<'_, Plan> {
        self.plan.lock()
    }

    /// Notes the sender of a new run, which may be the first peer.
    pub(super) fn note_sender(&self, from: FetchedFrom) {
        if let FetchedFrom::Node(node) = from {
            self.first_peer.get_or_init(|| node);
        }
    }

    /// Waits until `decide` has a result. `changed` tells when to ask again.
    async fn until<T>(&self, changed: &Notify, decide: impl Fn(&mut Plan) -> Option<T>) -> T {
        loop {
            let changed = changed.notified();
            if let Some(result) = decide(&mut self.plan()) {
                return result;
            }
            changed.await;
        }
    }

    /// Returns the lock that a reader holds while it requests the gap at `position`. So readers of the same gap send one request.
    pub(super) fn request_lock(&self, position: u64) -> Arc<AsyncMutex<()>> {
        let mut requests = self.requests.lock();
        requests.retain(|_, lock| lock.strong_count() > 0);
        requests.get(&position).and_then(Weak::upgrade).unwrap_or_else(|| {
            let new = Arc::default();
            requests.insert(position, Arc::downgrade(&new));
            new
        })
    }

    /// Takes the [lock](Self::request_lock) of a gap. If its holder takes too long, a new lock lets one more reader send a request.
    pub(super) async fn lock_request(&self, position: u64) -> OwnedMutexGuard<()> {
        loop {
            if let Some(guard) = self.lock_request_in_time(position).await {
                return guard;
            }
        }
    }

    /// Takes the lock of a gap if no request for `position` is pending. Otherwise waits for that request, and returns `None`.
    pub(super) async fn lock_request_or_wait(&self, position: u64) -> Option<OwnedMutexGuard<()>> {
        let widened =
            self.widened.lock().iter().filter_map(Weak::upgrade).find(|range| range.contains(&position));
        let widened_start = widened.map(|range| range.start);
        if widened_start.is_none()
            && let Ok(guard) = self.request_lock(position).try_lock_owned()
        {
            return Some(guard);
        }
        self.lock_request_in_time(widened_start.unwrap_or(position)).await;
        None
    }

    /// Takes the lock of a gap. After [`LOCK_TIMEOUT`], discards that lock and returns `None`.
    async fn lock_request_in_time(&self, position: u64) -> Option<OwnedMutexGuard<()>> {
        let lock = self.request_lock(position);
        let guard = timeout(LOCK_TIMEOUT, Arc::clone(&lock).lock_owned()).await.ok();
        if guard.is_none() {
            self.requests.lock().retain(|_, other| other.as_ptr() != Arc::as_ptr(&lock));
        }
        guard
    }

    /// Notes a widened request for `range`, shortened so that it overlaps no other one. It is pending while the result exists.
    /// Returns `None` if it would then end at `wanted_end` or earlier.
    pub(super) fn add_widened(&self, mut range: Range<u64>, wanted_end: u64) -> Option<Arc<Range<u64>>> {
        let mut widened = self.widened.lock();
        widened.retain(|other| other.strong_count() > 0);
        for other in widened.iter().filter_map(Weak::upgrade) {
            if other.end > range.start {
                range.end = range.end.min(other.start);
            }
        }
        if range.end <= wanted_end {
            return None;
        }
        let range = Arc::new(range);
        widened.push(Arc::downgrade(&range));
        Some(range)
    }

    /// Adds a transfer that brings `range`. Readers within its `reach` wait for it.
    pub(super) fn add_transfer(
        self: &Arc<Self>,
        range: Range<u64>,
        stripe: Option<Stripe>,
        reach: u64,
    ) -> Progress {
        Progress { download: Arc::clone(self), number: self.plan().add_transfer(range, stripe, reach) }
    }

    /// Adds a reader of `range`.
    pub(super) fn add_reader(self: &Arc<Self>, range: &Range<u64>) -> Position {
        let key = (range.start, self.plan().number());
        let mut position = Position { download: Arc::clone(self), key, range: range.clone() };
        position.set(Some(range.start));
        position
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        let mut downloads = self.all.shard(&self.object).lock();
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
    fn update(&self, change: impl FnOnce(&mut Coming)) {
        self.download.plan().transfer(self.number).map(change);
        self.download.arrived.notify_waiters();
    }

    /// Returns the first byte that the transfer has not brought.
    pub(super) fn position(&self) -> u64 {
        self.download.plan().transfer(self.number).map_or(u64::MAX, |coming| coming.range.start)
    }

    /// Returns the position of the fastest reader.
    pub(super) fn fastest(&self) -> Option<u64> {
        self.download.plan().fastest(self.number)
    }

    /// Returns the credentials of at most `count` readers that are waiting for the transfer, the newest first.
    pub(super) fn newest_waiters(&self, count: usize) -> Vec<Arc<dyn Upstream>> {
        let readers = self.download.plan().waiters(self.number);
        let upstreams = self.download.upstreams.lock();
        readers.iter().rev().filter_map(|reader| upstreams.get(reader).cloned()).take(count).collect()
    }

    /// Returns the unread bytes of a reader with credentials that the transfer has [left behind](Plan::left_behind).
    pub(super) fn left_behind(&self, start: u64) -> Option<Range<u64>> {
        self.download.plan().left_behind(self.number, start)
    }

    /// Returns `false` if another transfer is receiving the frame at `position`.
    pub(super) fn claim(&self, position: u64) -> bool {
        self.download.plan().claim(self.number, position)
    }

    /// Ends the transfer if another one brings all its bytes from `position` on. Returns `true` if it has ended.
    pub(super) fn hand_over(&self, position: u64) -> bool {
        self.download.plan().hand_over(self.number, position)
    }

    /// Lets readers count that are far behind the transfer.
    pub(super) fn run_ahead(&self) {
        self.update(|coming| coming.is_ahead = true);
    }

    /// Leaves the bytes from `end` on to other transfers.
    pub(super) fn truncate(&self, end: u64) {
        self.update(|coming| coming.range.end = end);
    }

    /// Gives readers further bytes that are not stored yet.
    pub(super) fn show(&self, partial: Fragment) {
        self.update(|coming| coming.partial.push(partial));
    }

    /// Sends readers to the store for the bytes up to `next`.
    pub(super) fn skip_to(&self, next: u64) {
        self.update(|coming| coming.range.start = next);
    }

    /// Passes a newly cached fragment to the waiting readers, and moves the transfer to the byte offset `next`.
    pub(super) fn advance(&self, fragment: Fragment, next: u64, memory: Memory) {
        self.download.plan().advance(self.number, fragment, next, memory);
        self.download.arrived.notify_waiters();
    }

    /// Waits while a transfer that has no bytes to skip is about to bring the byte at `position`.
    pub(super) async fn give_way(&self, position: u64) {
        self.download
            .until(&self.download.arrived, |plan| (!plan.has_nearer(self.number, position)).then_some(()))
            .await;
    }

    /// Waits until the transfer has a reader.
    pub(super) async fn reader_arrives(&self) {
        self.download.until(&self.download.moved, |plan| plan.fastest(self.number)).await;
    }

    /// Waits until a reader is at `position` or beyond it. Returns `false` if the transfer has no readers.
    pub(super) async fn reader_reaches(&self, position: u64) -> bool {
        let decide = |plan: &mut Plan| match plan.fastest(self.number) {
            Some(fastest) if fastest < position => None,
            fastest => Some(fastest.is_some()),
        };
        self.download.until(&self.download.moved, decide).await
    }

    /// Waits until the transfer has no readers.
    pub(super) async fn abandoned(&self) {
        self.reader_reaches(u64::MAX).await;
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.download.plan().remove_transfer(self.number);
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
    /// Joins the transfers of plain bytes: they stay open for this reader, and may use its credentials if they stall.
    pub(super) fn join_transfers(&self, upstream: Arc<dyn Upstream>) {
        self.download.plan().rely_on_transfers(&self.range);
        if upstream.may_expire() {
            self.download.plan().expiring.insert(self.key.1);
        }
        self.download.upstreams.lock().insert(self.key.1, upstream);
    }

    /// Moves the reader to a byte. `None`: the reader leaves.
    pub(super) fn set(&mut self, position: Option<u64>) {
        self.download.plan().move_reader(self.key, position, &self.range);
        self.key.0 = position.unwrap_or(self.key.0);
        self.download.moved.notify_waiters();
    }

    /// Waits for the byte at the reader's position. `None`: no transfer brings it.
    pub(super) async fn wait(&self) -> Option<Arrival> {
        let decide = |plan: &mut Plan| {
            let arrival = plan.arrival(self.key.0);
            let is_waiting = arrival.is_none() && plan.brings(self.range.start, self.key.0).is_some();
            plan.set_waiting(self.key, is_waiting);
            (!is_waiting).then_some(arrival)
        };
        self.download.until(&self.download.arrived, decide).await
    }

    /// Whether a transfer brings the byte at the reader's position soon. If not, the reader will wait for a new one.
    pub(super) fn expect(&self) -> bool {
        let mut plan = self.download.plan();
        plan.set_waiting(self.key, true);
        plan.brings(self.range.start, self.key.0).is_some()
    }
}

impl Drop for Position {
    fn drop(&mut self) {
        self.set(None);
        self.download.plan().expiring.remove(&self.key.1);
        self.download.upstreams.lock().remove(&self.key.1);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::FutureExt as _;
    use node_budget::{Budget, Lane, Priority, Reservation};

    use super::*;
    use crate::FetchedFrom;
    use crate::chunk::CHUNK_LEN;
    use crate::read::plan::REACH;

    const END: u64 = 100 * CHUNK_LEN;
    const ABC: Fragment =
        Fragment { from: FetchedFrom::Origin, start: 2, data: Bytes::from_static(b"abc"), entry: None };

    fn download() -> Arc<Download> {
        Arc::<Downloads>::default().of(&Object { name: "/web/host/a/v=1".parse().unwrap(), length: END })
    }

    async fn wait(download: &Arc<Download>, position: u64) -> Option<Arrival> {
        let mut reader = download.add_reader(&(0..END));
        reader.set(Some(position));
        reader.wait().await
    }

    #[test]
    fn a_frame_holds_its_permit_only_while_a_reader_waits_for_it() {
        let (download, lane) = (download(), Lane::new(&Budget::new(0), 1));
        let [stalled, waiting] = [(); 2].map(|()| download.add_reader(&(2..END)));
        let transfer = download.add_transfer(2..END, None, REACH);
        assert!(waiting.expect());
        transfer.advance(ABC, 5, Memory::Frame { _permit: lane.try_acquire(3).unwrap() });
        assert_eq!(waiting.wait().now_or_never(), Some(Some(Arrival::Held(ABC))));
        assert!(lane.try_acquire(3).is_some());
        assert_eq!(stalled.wait().now_or_never(), Some(Some(Arrival::Stored(2..5, FetchedFrom::Origin))));
    }

    #[test]
    fn only_one_transfer_receives_a_frame() {
        let download = download();
        let [first, second] =
            [None, Some(Stripe::Even)].map(|stripe| download.add_transfer(2..END, stripe, REACH));
        assert_eq!([first.claim(2), second.claim(2)], [true, false]);
        first.advance(ABC, 5, Memory::Transfer(memory(3)));
        second.skip_to(5);
        assert_eq!([second.claim(5), first.claim(5)], [true, false]);
    }

    fn memory(bytes: u64) -> Arc<Reservation> {
        Arc::new(Budget::new(bytes).try_reserve(bytes, Priority::Request).unwrap())
    }

    #[test]
    fn the_fragments_of_a_slow_reader_stay_within_the_reservation_and_keep_it() {
        let (download, memory) = (download(), memory(6));
        let reader = download.add_reader(&(0..END));
        let transfer = download.add_transfer(2..11, None, CHUNK_LEN);
        for start in [2, 5, 8] {
            transfer.advance(Fragment { start, ..ABC }, start + 3, Memory::Transfer(Arc::clone(&memory)));
        }
        drop(transfer);
        assert_eq!([2, 5, 8].map(|position| download.plan().brings(0, position)), [None, Some(8), Some(11)]);
        assert_eq!(Arc::strong_count(&memory), 3);
        drop(reader);
        assert_eq!(Arc::strong_count(&memory), 1);
    }

    #[test]
    fn readers_wait_for_the_next_bytes_only() {
        for reach in [REACH, CHUNK_LEN] {
            let download = download();
            let _transfer = download.add_transfer(2..END, None, reach);
            let waits = |position| wait(&download, position).now_or_never().is_none();
            assert_eq!([1, 2, 2 + reach, 3 + reach].map(waits), [false, true, true, false]);
        }
    }

    #[test]
    fn the_transfer_of_a_stripe_brings_only_its_own_chunks() {
        let download = download();
        let _even = download.add_transfer(0..END, Some(Stripe::Even), REACH);
        assert_eq!(
            [0, CHUNK_LEN].map(|position| download.plan().brings(0, position)),
            [Some(CHUNK_LEN), None]
        );
        let _odd = download.add_transfer(CHUNK_LEN..END, Some(Stripe::Odd), REACH);
        assert_eq!([0, CHUNK_LEN].map(|position| download.plan().brings(0, position)), [Some(END); 2]);
    }

    #[test]
    fn a_fragment_stays_until_its_reader_has_passed() {
        let download = download();
        let mut reader = download.add_reader(&(0..END));
        download.add_transfer(2..5, None, CHUNK_LEN).advance(ABC, 5, Memory::Transfer(memory(3)));
        assert_eq!(wait(&download, 4).now_or_never(), Some(Some(Arrival::Held(ABC))));
        reader.set(Some(5));
        assert_eq!(wait(&download, 4).now_or_never(), Some(None));
    }

    #[test]
    fn a_transfer_waits_for_its_fastest_reader() {
        let download = download();
        let transfer = download.add_transfer(0..END, None, REACH);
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
        let transfer = download.add_transfer(start..END, None, CHUNK_LEN);
        let _readers =
            [0..END, start - 1..start, start + REACH..END].map(|range| download.add_reader(&range));
        assert_eq!(transfer.abandoned().now_or_never(), Some(()));
    }

    #[test]
    fn a_transfer_that_must_skip_gives_way_to_one_that_need_not() {
        let download = download();
        let [first, second] = [0, 2].map(|start| download.add_transfer(start..END, None, CHUNK_LEN));
        first.skip_to(2);
        assert_eq!([&first, &second].map(|transfer| transfer.give_way(2).now_or_never()), [None, Some(())]);
        second.advance(ABC, 5, Memory::Transfer(memory(3)));
        assert_eq!(first.give_way(2).now_or_never(), Some(()));
    }

    fn add_reader_with_credentials(download: &Arc<Download>, range: Range<u64>) -> Position {
        let reader = download.add_reader(&range);
        download.plan().expiring.insert(reader.key.1);
        reader
    }

    #[test]
    fn only_a_faster_reader_leaves_a_reader_behind() {
        let download = download();
        let _anonymous = download.add_reader(&(0..END));
        let _short = add_reader_with_credentials(&download, 0..CHUNK_LEN);
        let _slow = add_reader_with_credentials(&download, 1..END);
        let start = 20 * CHUNK_LEN;
        let transfer = download.add_transfer(start..END, None, REACH);
        transfer.run_ahead();
        assert_eq!(transfer.left_behind(start), None);
        let _fast = download.add_reader(&(start..END));
        assert_eq!(transfer.left_behind(start), Some(1..END));
    }

    #[test]
    fn a_kept_chunk_takes_memory_until_the_readers_with_credentials_have_passed() {
        let download = download();
        let budget = Budget::new(3);
        let _anonymous = download.add_reader(&(0..END));
        let mut slow = add_reader_with_credentials(&download, 0..END);
        let chunk = Fragment { start: 0, ..ABC };
        download.plan().keep(chunk.clone(), budget.try_reserve(3, Priority::Request).unwrap());
        slow.set(Some(2));
        assert_eq!((download.plan().kept(2), budget.used()), (Some(chunk), 3));
        slow.set(Some(3));
        assert_eq!((download.plan().kept(2), budget.used()), (None, 0));
    }

    #[test]
    fn readers_get_bytes_before_they_are_stored() {
        let download = download();
        let transfer = download.add_transfer(2..END, None, REACH);
        transfer.show(ABC);
        assert_eq!(wait(&download, 4).now_or_never(), Some(Some(Arrival::Held(ABC))));
        assert_eq!(wait(&download, 5).now_or_never(), None);
        transfer.show(Fragment { start: 5, ..ABC });
        let starts =
            [4, 5].map(|position| wait(&download, position).now_or_never().flatten().unwrap().range().start);
        assert_eq!(starts, [2, 5]);
    }

    #[test]
    fn a_download_leaves_nothing_behind() {
        let first = download();
        let all = Arc::clone(&first.all);
        assert!(Arc::ptr_eq(&first, &all.of(&first.object)));
        drop(first);
        assert!(all.shards.iter().all(|shard| shard.lock().is_empty()));
    }
}
