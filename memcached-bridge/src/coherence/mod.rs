//! Which cached values may still be answered: the coherence of one pool on one node, over all its workers and its
//! TCP shell. Fixed tables of atomics; no locks, no messages between cores, no state per cold key.
//!
//! # What it guarantees
//!
//! A hit never returns a value older than the last write that was acknowledged before the read arrived, whatever
//! the network loses, delays or reorders, provided that every write-class command of the pool and every reply to
//! one passes the node and the caller keeps the contract below. Moreover a write whose request reaches its server
//! within the lease is never overtaken: no hit that arrives after the server executed it returns an older value,
//! acknowledged or not, as long as its client does not use its request id for two requests at a time.
//!
//! # Contract of the caller
//!
//! | when | call | before |
//! |---|---|---|
//! | a burst was received | [`snapshot`](Coherence::snapshot) once | deciding on its packets |
//! | a value is found in a hot table | [`may_answer`](Coherence::may_answer) | answering with it |
//! | a value is offered to the kernel | [`guard`](Coherence::guard) | the offer |
//! | a value is to be fetched | [`may_fill`](Coherence::may_fill); keep the [`Stamp`] with the value | the request leaves |
//! | a write-class command passes | [`begin_write`](Coherence::begin_write) or a sibling | it is forwarded |
//! | the reply to one passes | [`end_write`](Coherence::end_write); [`bump_pool`](Coherence::bump_pool) if [`Ended::Unknown`] | it is forwarded |
//! | a write passes whose reply will look like a get's | also [`expect_value`](Coherence::expect_value) | it is forwarded |
//! | a reply like a get's passes | [`may_end_write`](Coherence::may_end_write), if the pool [expects one](Coherence::expects_value) | it is forwarded |
//! | a fill leaves | send [`marker::CHECK`] if the pool [checks it](Coherence::checks_marker) | the fill |
//! | a tick | [`sweep`](Coherence::sweep), [`take_marker_renewal`](Coherence::take_marker_renewal) | |
//!
//! # How
//!
//! Each key hashes to a *bucket*, one word `{epoch: 48 bits, pending writes: 16 bits}`; one more such word, the
//! *gate*, stands for the whole pool. A write raises its bucket (epoch + 1, pending + 1) before it leaves, and
//! lowers it (epoch + 1, pending - 1) before its reply is forwarded. A value carries the epochs of its bucket and
//! of the gate from before its request left, when nothing was pending, and is current only while both still hold.
//!
//! What a reply ends is found in a set-associative table of writes in flight. Its cells pass through phases:
//! *pending* until the reply or the deadline (`lease` after the request); then the bucket is lowered and the cell is
//! *late*: it remembers, for the `quarantine`, which bucket a reply that comes after all must bump; then free.
//!
//! # Why it holds
//!
//! Let `W` be a write to bucket `b`, and `V` a value older than `W` that a reader holds, stamped with epoch `e`.
//!
//! 1. *`V` was stamped before `W` was raised.* Raising changed the epoch: `V` is void from then on.
//! 2. *`V` would be stamped between `W`'s raising and its lowering.* Pending is not 0: no stamp is given.
//! 3. *`V` was stamped after `W` was lowered by its reply.* The fill left after the server executed `W`: it is not older.
//! 4. *`V` was stamped after `W` was lowered at its deadline.* `W`'s reply, should it ever come, bumps `b` if the
//!    cell is still late, or the pool if no cell knows it: `V` is void before `W` is acknowledged.
//!
//! The epoch changes at both ends although either change alone would void what is older than an acknowledged
//! write: the first (with pending) also keeps the cache out of the write's way while it is under way, the second
//! still protects when the first was attributed to another request of the same id.
//!
//! **One snapshot for a burst.** The gate is read once, after the packets of the burst arrived. A write
//! acknowledged later is concurrent with all of them, so any order is right. A stamp made from an older
//! snapshot holds an older pool epoch, which only makes the value void sooner.
//!
//! **Equal ids.** Clients choose request ids freely and may use one again while it is in flight or late; hashes of
//! 37 bits may collide. A reply whose id matches several cells cannot be attributed. If all matches are pending for
//! one bucket it does not matter which ends. Else *every* matching bucket is bumped and no cell is freed: the
//! oldest pending one becomes late (it is likely to have been the reply's). So as long as a write's cell exists in
//! either phase, each reply that could be its acknowledgement bumps its bucket.
//!
//! **Races.** Every change of a cell is one compare-and-swap of its whole word, and whoever wins the swap that ends
//! a pending phase, and nobody else, lowers the bucket: exactly once for each raise, by a reply or the sweep. The raise
//! comes before the cell, the lowering after it, so pending never falls below the number of pending cells
//! and never under 0. ABA is harmless: a cell freed and made again with the same word has the same id, bucket and
//! deadline, and pending counts cells, not their identities. When late cells of one id merge, the merged cell has the higher
//! index, is written first, and scans go upward, so no scan misses both. A reply cannot miss its own cell: that was
//! written before the request left.
//!
//! **Wrapping.** Deadlines are 19 bits of 4.2 ms ticks (36 minutes), compared modulo 2^19: times within 18
//! minutes of each other compare right, and lease and quarantine are capped far below. A node that stood still for longer
//! may take an expired cell for a fresh one, which only keeps a bucket uncacheable for longer. Epochs wrap after
//! 2^48 writes to one bucket; a stamp would have to live through all of them.
//!
//! **Full.** Pending stops at 65,535 and a full set refuses: nothing is forwarded that is not counted
//! ([`InFlightFull`]). Late cells give way to new writes, the oldest first: their reply would then be unknown, which
//! bumps the pool. Writes without a reply share a cell per bucket and, in a flood, fall back on the gate, which never refuses.
//!
//! **Memory order.** Every change is a read-modify-write with `AcqRel`, every read `Acquire`, so within the process a
//! reader that sees a cell freed sees the bucket raised. Toward packets the order is the driver's: it issues a store
//! barrier before it rings the device's doorbell and a load barrier after it reads a descriptor. Hence what was
//! stored before a packet left is seen by whoever received what that packet caused.
//!
//! **Several nodes.** Nodes that serve the same pool agree on which of them caches a key: see [`Agreement`]. A recalled lease changes the
//! epoch of its bucket, as a write does. A cached value ends with its lease.
//!
//! # Known limits
//!
//! - Writes that bypass the node, and duplicates of UDP writes that the network delays beyond the lease.
//! - A write without a reply that reaches its server after the lease: nobody ever learns of it. Values filled in
//!   between live until they expire.
//! - A reply that looks like a get's (`gat`) invalidates nothing if its write has no cell any more. That is so after lease and quarantine,
//!   or if the network has duplicated an earlier reply with the same id.
//! - A delayed `flush_all` that reaches its server after the lease.
//! - A reply that comes after lease *and* quarantine (or after its late cell gave way), to a client that is using the same id for another write at that
//!   moment, is taken for the other's.

pub mod agreement;
mod cells;
mod doubts;
mod epoch;
mod in_flight;
mod leases;
pub mod marker;
mod payoff;
mod reservation;
mod ticks;

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use fabric_dataplane::time::Nanos;

use crate::hot::{Filled, Hit, KeyHasher, NodeCache, Wanted};
use crate::offers::{Guards, Marks, Offers};
pub use agreement::Agreement;
use cells::Target;
pub use doubts::Doubts;
use epoch::Epochs;
use in_flight::{Held, InFlight};
use leases::Leases;
pub use leases::NotYet;
pub use reservation::Reservation;

/// The sizes and times of a [`Coherence`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CoherenceLimits {
    /// Buckets of keys; rounded up to a power of two, at most 2^19. Two keys of one bucket invalidate each other. 8 bytes each.
    pub buckets: usize,
    /// Cells for writes in flight or late; rounded up to a power of two, at least 8. 8 bytes each.
    pub in_flight: usize,
    /// How long a bucket stays uncacheable for a reply that does not come; at most 300 s.
    pub lease: Duration,
    /// How much longer the bucket of such a write is remembered; at most 300 s.
    pub quarantine: Duration,
    /// Secret for the ids of writes.
    pub seed: u64,
    /// Whether other nodes may serve the pool, too. Then an [`Agreement`] has to be kept, and nothing is cached without one.
    pub shared: bool,
}

impl Default for CoherenceLimits {
    fn default() -> Self {
        let lease = Duration::from_secs(1);
        Self { buckets: 1 << 18, in_flight: 1 << 16, lease, quarantine: 4 * lease, seed: 0, shared: false }
    }
}

impl CoherenceLimits {
    /// Returns how many words of memory the epochs take.
    pub fn words(&self) -> usize {
        epoch::words(self.buckets)
    }
}

/// The longest lease and the longest quarantine.
const LONGEST_LEASE: Duration = Duration::from_secs(300);
/// Maximum time for which a write may wait while the node does not run. It is about [`Coherence::max_hold`] with the default lease.
pub const MAX_STALLED: Duration = Duration::from_millis(1700);

/// The epochs a value was fetched under: what it must still find to be current.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stamp {
    /// The epoch of the key's bucket.
    pub bucket_epoch: u64,
    /// The epoch of the whole pool.
    pub pool_epoch: u64,
}

/// The state of the whole pool, as read once for a burst.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PoolView {
    epoch: u64,
    open: bool,
    fills: bool,
    at: Nanos,
}

impl PoolView {
    /// Whether values may be answered from the cache at all.
    pub fn is_open(&self) -> bool {
        self.open
    }
}

/// Tells a write in flight from others: a keyed hash of client, port, request id and protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct WriteId(u64);

impl WriteId {
    /// Returns the id of a write that a thread of the node numbers itself. No client chooses it, so it needs no secret. Consecutive writes
    /// get consecutive sets of the table of writes in flight, which the processor prefetches.
    #[inline]
    pub fn numbered(thread: u16, number: u64) -> Self {
        const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;
        const SET_BITS: u64 = u32::MAX as u64;
        let position = number.wrapping_add(u64::from(thread).wrapping_mul(GOLDEN));
        Self(position.wrapping_mul(GOLDEN) & !SET_BITS | position & SET_BITS)
    }
}

/// There is no room to track one more write: it must not be forwarded (its client will retry).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "too many writes in flight; raise the pool's limit of writes in flight, or see why its servers do not answer"
)]
pub struct InFlightFull;

/// What a reply to a write ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Ended {
    /// A write the table knows: nothing cached is older than it. The reply may be forwarded.
    Matched,
    /// Nobody knows which write: call [`Coherence::bump_pool`] before the reply is forwarded.
    Unknown,
}

/// What happened so far, and how full the table is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CoherenceStatistics {
    /// Writes whose reply is awaited.
    pub in_flight: u64,
    /// Writes whose reply did not come in time and is still remembered.
    pub late: u64,
    /// Writes given up at their deadline, those without a reply included.
    pub swept: u64,
    /// Late writes forgotten before their quarantine ended, for want of room.
    pub forgotten: u64,
    /// Writes refused because the table or a bucket was full.
    pub refused: u64,
    /// Times the whole pool was voided.
    pub pool_bumps: u64,
}

/// The coherence state of a pool, and the hash that its keys go by there: what the parts of a node that touch one pool share.
#[derive(Clone, Debug)]
pub struct Tracking {
    /// The hash of keys.
    pub hasher: KeyHasher,
    /// Epochs and writes in flight.
    pub coherence: Arc<Coherence>,
    /// Keys of which the pool may have an old value, if others have copies.
    pub doubts: Arc<Doubts>,
    /// The counts and values that the node's threads share.
    pub cache: Arc<NodeCache>,
}

impl Tracking {
    /// The state of the pool called `name`, of which nothing is cached. `memory` has so many [words](CoherenceLimits::words) in which others may
    /// read the epochs, all of them 0.
    pub fn new(name: &str, limits: CoherenceLimits, memory: Option<&'static [AtomicU64]>) -> Self {
        // Nodes that share a pool put keys into the same buckets. Otherwise the hash is a secret, so that clients cannot choose keys that
        // collide.
        let seed = if limits.shared { KeyHasher::new(0).hash(0, name.as_bytes()) } else { limits.seed };
        Self {
            hasher: KeyHasher::new(seed),
            coherence: Coherence::new(limits, memory),
            doubts: Arc::default(),
            cache: Arc::new(NodeCache::new(limits.buckets.min(cells::MAX_BUCKETS).div_ceil(2))),
        }
    }
}

/// The coherence state of one pool. Shared by everything on the node that touches the pool.
#[derive(Debug)]
pub struct Coherence {
    epochs: Epochs,
    in_flight: InFlight,
    /// Leases between nodes. `None` if no other node may serve the pool.
    leases: Option<Leases>,
    /// The lease at the start. That of a shared pool changes with a reload, so read it with [`Self::lease`].
    first_lease: Duration,
    quarantine: Duration,
    ids: KeyHasher,
    refused: AtomicU64,
    pool_bumps: AtomicU64,
}

impl Coherence {
    /// The state of a pool of which nothing is cached. Allocates everything it will ever need.
    fn new(limits: CoherenceLimits, memory: Option<&'static [AtomicU64]>) -> Arc<Self> {
        let epochs = memory.map_or_else(|| Epochs::new(limits.buckets), Epochs::shared);
        let (lease, quarantine) = (limits.lease.min(LONGEST_LEASE), limits.quarantine.min(LONGEST_LEASE));
        Arc::new(Self {
            leases: limits.shared.then(|| Leases::new(epochs.buckets(), lease)),
            epochs,
            in_flight: InFlight::new(limits.in_flight, quarantine),
            first_lease: lease,
            quarantine,
            ids: KeyHasher::new(limits.seed),
            refused: AtomicU64::new(0),
            pool_bumps: AtomicU64::new(0),
        })
    }

    /// The id of a request. `protocol` tells apart protocols that number requests independently (UDP frames from
    /// the opaque of a TCP connection, say).
    pub fn write_id(&self, client: IpAddr, port: u16, request: u64, protocol: u8) -> WriteId {
        let address = match client {
            IpAddr::V4(v4) => v4.to_ipv6_mapped().octets(),
            IpAddr::V6(v6) => v6.octets(),
        };
        let mut bytes = [0; 27];
        bytes[..16].copy_from_slice(&address);
        bytes[16..18].copy_from_slice(&port.to_le_bytes());
        bytes[18..26].copy_from_slice(&request.to_le_bytes());
        bytes[26] = protocol;
        WriteId(self.ids.hash(0, &bytes))
    }

    /// The state of the pool at `now`: read it once for a burst, after the burst was received.
    pub fn snapshot(&self, now: Nanos) -> PoolView {
        // The interval before the gate: whoever clears the interval has bumped the gate before.
        let open = self.is_open(now);
        let gate = self.epochs.gate().read();
        PoolView { epoch: gate.epoch, open, fills: open && gate.pending == 0, at: now }
    }

    /// Hints the processor to load the bucket of `key_hash`.
    #[inline]
    pub fn prefetch(&self, key_hash: u64) {
        self.epochs.prefetch(key_hash);
    }

    /// Returns which word of the epochs is that of a key.
    pub fn word_of(&self, key_hash: u64) -> usize {
        epoch::BUCKETS + self.epochs.bucket_of(key_hash)
    }

    /// Whether a value with this stamp may be answered.
    #[inline]
    pub fn is_current(&self, view: &PoolView, key_hash: u64, stamp: Stamp) -> bool {
        view.open
            && stamp.pool_epoch == view.epoch
            && stamp.bucket_epoch == self.epochs.of_key(key_hash).epoch
    }

    /// Whether a value from a hot table may be answered: it is [current](Self::is_current), and has not expired.
    #[inline]
    pub fn may_answer(&self, view: &PoolView, key_hash: u64, hit: &Hit<'_>, now: Nanos) -> bool {
        hit.expires() > now && self.is_current(view, key_hash, hit.stamp())
    }

    /// Prepares a value with this stamp for an offer to the kernel. Returns marks that hold only as long as the stamp does, and the time at which
    /// the cache closes. `None` if the value is not current.
    pub fn guard(
        &self,
        offers: &Arc<Offers>,
        key_hash: u64,
        stamp: Stamp,
        now: Nanos,
    ) -> Option<(Marks, Nanos)> {
        let marks =
            self.epochs.guards.get_or_init(|| Guards::new(offers)).marks(self.epochs.bucket_of(key_hash));
        let closes = self.epochs.closed().beginning().min(self.epochs.flushes().beginning());
        self.is_current(&self.snapshot(now), key_hash, stamp).then_some((marks, closes))
    }

    /// The stamp for a value whose request leaves after this call; `None` while a write is pending or the pool is
    /// closed, and without a lease from the key's home.
    pub fn may_fill(&self, view: &PoolView, key_hash: u64) -> Option<Stamp> {
        let stamp = self.stamp(view, key_hash)?;
        // After the epoch was read: a lease that is recalled later changes it.
        let has_lease = |leases: &Leases| leases.may_fill(self.epochs.bucket_of(key_hash), view.at);
        self.leases.as_ref().is_none_or(has_lease).then_some(stamp)
    }

    /// Like [`may_fill`](Self::may_fill), but for a value that is not cached. It needs no lease from other nodes.
    pub fn stamp(&self, view: &PoolView, key_hash: u64) -> Option<Stamp> {
        let bucket = self.epochs.of_key(key_hash);
        let is_unwritten = view.fills && bucket.pending == 0;
        is_unwritten.then_some(Stamp { bucket_epoch: bucket.epoch, pool_epoch: view.epoch })
    }

    /// Returns how many writes are under way that may be of this key.
    pub fn writes_under_way(&self, key_hash: u64) -> u64 {
        self.epochs.of_key(key_hash).pending + self.epochs.gate().read().pending
    }

    /// Returns the end of this node's lease for a key. Call it after [`may_fill`](Self::may_fill).
    pub fn leased_until(&self, key_hash: u64) -> Nanos {
        let until = |leases: &Leases| leases.held_until(self.epochs.bucket_of(key_hash));
        self.leases.as_ref().map_or(Nanos(u64::MAX), until)
    }

    /// Whether other nodes may serve the pool: then each write has to be [announced](Self::announce).
    pub fn is_shared(&self) -> bool {
        self.leases.is_some()
    }

    /// Whether the node may acknowledge a write. If not, it has stood still or is cut off, and other nodes may cache the key without its consent.
    pub fn may_acknowledge(&self, now: Nanos) -> bool {
        self.leases.as_ref().is_none_or(|leases| match leases.acknowledges_until.get() {
            Nanos(0) => leases.marker.is_effective(now),
            until => now < until,
        })
    }

    /// Whether writes are to be refused rather than held: the pool is strict, and the node is cut off.
    pub fn refuses_writes(&self, now: Nanos) -> bool {
        self.leases.as_ref().is_some_and(|leases| now >= leases.refuses_from.get())
    }

    /// Whether a fill needs a lease from the key's home.
    pub(crate) fn needs_lease(&self, now: Nanos) -> bool {
        self.leases.as_ref().is_some_and(|leases| !leases.is_alone(now))
    }

    /// Counts hits of a key over TCP. They pay for the messages that its leases cause between nodes.
    #[inline]
    pub fn add_hits(&self, key_hash: u64, hits: u64) {
        if let Some(leases) = &self.leases {
            leases.payoff.add_hits(self.epochs.bucket_of(key_hash), key_hash, false, hits);
        }
    }

    /// Like [`Self::add_hits`], but for the packet path, which leases its values apart from those for TCP.
    #[inline]
    pub fn add_path_hits(&self, key_hash: u64, hits: u64) {
        if let Some(leases) = &self.leases {
            leases.payoff.add_hits(self.epochs.bucket_of(key_hash), key_hash, true, hits);
        }
    }

    /// Counts a miss of a hot key. Returns `false` while the key is read too rarely to pay for its leases.
    pub(crate) fn is_worth_a_lease(&self, key_hash: u64) -> bool {
        let (Some(leases), bucket) = (&self.leases, self.epochs.bucket_of(key_hash)) else { return true };
        leases.payoff.add_reads(bucket, 1);
        !leases.payoff.is_suspended(bucket)
    }

    /// Has the key's home asked for a lease. If too many keys wait, a later get asks again.
    pub(crate) fn request_lease(&self, wanted: Wanted) {
        if let Some(leases) = &self.leases {
            _ = leases.wanted.push(wanted);
        }
    }

    /// Returns a key that its home has told this node to fetch.
    pub(crate) fn next_order(&self, is_on_path: bool) -> Option<Wanted> {
        self.leases.as_ref()?.orders[usize::from(is_on_path)].pop()
    }

    /// Passes the outcome of a fill on to the key's home, which may wait for it.
    pub(crate) fn report_fill(&self, id: u64, filled: Filled) {
        if let Some(leases) = &self.leases {
            _ = leases.filled.push((id, filled));
        }
    }

    /// Whether another node has this IPv4 address that takes part in the agreement about the pool.
    pub fn has_node_at(&self, address: Ipv4Addr) -> bool {
        self.leases.as_ref().is_some_and(|leases| leases.has_node_at(address.into()))
    }

    /// Announces that a key is about to be written, or any key if there is no hash. Until [`retract`](Self::retract) no other node begins to
    /// cache it. In between the write is [begun](Self::begin_write), or given up.
    ///
    /// # Errors
    /// [`NotYet`] if another node may have it in its cache. It is recalled, and nothing is announced.
    pub fn announce(&self, key_hash: Option<u64>, now: Nanos) -> Result<(), NotYet> {
        let Some(leases) = &self.leases else { return Ok(()) };
        let target = key_hash.map_or(Target::GATE, |hash| self.target_of(hash));
        self.epochs.raise(target).map_err(|InFlightFull| NotYet)?;
        leases.may_write(target, now).inspect_err(|NotYet| self.epochs.lower(target))?;
        if let Some(bucket) = target.index()
            && !leases.is_alone(now)
        {
            leases.payoff.add_own_write(bucket);
        }
        Ok(())
    }

    /// Whether another node may have a key in its cache that was not [announced](Self::announce) before its write was begun. It is recalled.
    pub fn is_leased_out(&self, key_hash: u64, now: Nanos) -> bool {
        let may_write = |leases: &Leases| leases.may_write(self.target_of(key_hash), now).is_ok();
        !self.leases.as_ref().is_none_or(may_write)
    }

    /// Has other nodes drop a key that was not [announced](Self::announce), and does not wait for it. May take a lock for a moment.
    pub fn recall(&self, key_hash: u64, now: Nanos) {
        if self.is_leased_out(key_hash, now) {
            self.hurry();
        }
    }

    /// Has other nodes asked at once for what [`announce`](Self::announce) wants back, and not only at the next
    /// [`poll`](Agreement::poll). May take a lock for a moment.
    pub fn hurry(&self) {
        self.leases.iter().for_each(Leases::wake);
    }

    /// Like [`hurry`](Self::hurry), if another node may wait for the end of a write. Call it after [`end_write`](Self::end_write).
    #[inline]
    pub fn hurry_after_write(&self, now: Nanos) {
        if self.leases.as_ref().is_some_and(|leases| now < leases.watches_writes_until.get()) {
            self.hurry();
        }
    }

    /// Ends what [`announce`](Self::announce) has begun.
    pub fn retract(&self, key_hash: Option<u64>) {
        if self.leases.is_some() {
            self.epochs.lower(key_hash.map_or(Target::GATE, |hash| self.target_of(hash)));
        }
    }

    /// Like [`retract`](Self::retract), but no other node may cache the key for one more lease, if there is room to note that.
    pub fn retract_later(&self, key_hash: u64, now: Nanos) {
        _ = self.begin_anonymous(self.target_of(key_hash), now);
        self.retract(Some(key_hash));
    }

    /// Counts a write to one key, before it is forwarded.
    ///
    /// # Errors
    /// [`InFlightFull`]: nothing is counted, and the write must not be forwarded.
    pub fn begin_write(&self, id: WriteId, key_hash: u64, now: Nanos) -> Result<(), InFlightFull> {
        self.begin(id, self.target_of(key_hash), now).map_err(|full| self.count_refusal(full))
    }

    /// Tells that a write is under way whose reply begins like that to a read (`gat`, or a `get` before it in the datagram). Until it is forgotten, no such reply may pass unseen. To be
    /// called before the write is forwarded.
    pub fn expect_value(&self, now: Nanos) {
        self.epochs.expect_values(now + self.lease() + self.quarantine);
    }

    /// Whether a reply that begins with `VALUE` or `END` may acknowledge a write. If not, it needs no
    /// [`may_end_write`](Self::may_end_write). Call this after the reply was received.
    #[inline]
    pub fn expects_value(&self, now: Nanos) -> bool {
        self.epochs.expects_values(now)
    }

    /// Counts a write to one key that will have no reply (`noreply`, quiet commands): its bucket stays
    /// uncacheable for one lease.
    ///
    /// # Errors
    /// [`InFlightFull`]: nothing is counted, and the write must not be forwarded.
    pub fn begin_write_without_reply(&self, key_hash: u64, now: Nanos) -> Result<(), InFlightFull> {
        let target = self.target_of(key_hash);
        self.begin_anonymous(target, now)
            .or_else(|InFlightFull| self.begin_anonymous(Target::GATE, now))
            .map_err(|full| self.count_refusal(full))
    }

    /// Counts a write that may touch any key (`flush_all`, a TCP connection straight to a server), before it is
    /// forwarded. Without an id no reply is awaited and the pool stays uncacheable for one lease.
    ///
    /// # Errors
    /// [`InFlightFull`]: nothing is counted, and the write must not be forwarded.
    pub fn begin_write_all(&self, id: Option<WriteId>, now: Nanos) -> Result<(), InFlightFull> {
        let begun = match id {
            Some(id) => self.begin(id, Target::GATE, now),
            None => self.begin_anonymous(Target::GATE, now),
        };
        begun.map_err(|full| self.count_refusal(full))
    }

    /// Ends the write whose reply passes, before the reply is forwarded.
    pub fn end_write(&self, id: WriteId) -> Ended {
        self.in_flight.end(id, true, &self.epochs)
    }

    /// A reply passes that looks like the answer to a read, under the id of a write: it may be the write's (`gat`
    /// answers with a value) or that of a read that used the id before. The write's bucket is voided, and the write
    /// stays remembered for the quarantine, should its own reply still come.
    pub fn may_end_write(&self, id: WriteId) -> Ended {
        self.in_flight.end(id, false, &self.epochs)
    }

    /// Voids everything cached.
    pub fn bump_pool(&self) {
        self.pool_bumps.fetch_add(1, Ordering::Relaxed);
        self.epochs.bump(Target::GATE);
    }

    /// Closes the cache for `[from, until]`: nothing is answered or filled then, and what was cached before is void
    /// after. Two intervals make one that covers both. Rounded outward to 67 ms.
    pub fn close(&self, from: Nanos, until: Nanos) {
        self.epochs.closed().close(from, until);
        self.epochs.void_offers(Target::GATE);
    }

    /// Like [`close`](Coherence::close), for the time around a delayed `flush_all`; beside
    /// [`begin_write_all`](Coherence::begin_write_all) for the command itself.
    pub fn close_for_flush(&self, from: Nanos, until: Nanos) {
        self.epochs.flushes().close(from, until);
        self.epochs.void_offers(Target::GATE);
    }

    /// Whether `now` is in the time around a delayed `flush_all`.
    pub fn is_near_flush(&self, now: Nanos) -> bool {
        !self.epochs.flushes().is_open(now, || self.bump_pool())
    }

    /// Whether the cache is open at `now`.
    pub fn is_open(&self, now: Nanos) -> bool {
        self.epochs.closed().is_open(now, || self.bump_pool())
            && self.epochs.flushes().is_open(now, || self.bump_pool())
    }

    /// Gives up writes whose deadline has passed, looking at about `budget` cells from where the last call, by
    /// whichever worker, stopped.
    pub fn sweep(&self, now: Nanos, budget: usize) {
        self.in_flight.sweep(now, budget, &self.epochs);
    }

    /// Counts so far. Walks the table of writes in flight: not for a worker.
    pub fn statistics(&self) -> CoherenceStatistics {
        CoherenceStatistics {
            refused: self.refused.load(Ordering::Relaxed),
            pool_bumps: self.pool_bumps.load(Ordering::Relaxed),
            ..self.in_flight.statistics()
        }
    }

    fn lease(&self) -> Duration {
        self.leases.as_ref().map_or(self.first_lease, Leases::lease)
    }

    fn begin(&self, id: WriteId, target: Target, now: Nanos) -> Result<(), InFlightFull> {
        self.epochs.raise(target)?;
        self.in_flight
            .insert(id, target, now + self.lease(), now)
            .inspect_err(|InFlightFull| self.epochs.lower(target))
    }

    fn begin_anonymous(&self, target: Target, now: Nanos) -> Result<(), InFlightFull> {
        self.epochs.raise(target)?;
        let held = self.in_flight.hold(target, now + self.lease(), now);
        // A cell that already holds the target holds it for this write, too.
        if held != Ok(Held::Anew) {
            self.epochs.lower(target);
        }
        held.map(|_| ())
    }

    /// The target of a bucket that another node has named. `None` if there is no such bucket.
    fn target(&self, bucket: u32) -> Option<Target> {
        ((bucket as usize) < self.epochs.buckets()).then(|| Target::bucket(bucket as usize))
    }

    fn target_of(&self, key_hash: u64) -> Target {
        Target::bucket(self.epochs.bucket_of(key_hash))
    }

    fn count_refusal(&self, InFlightFull: InFlightFull) -> InFlightFull {
        self.refused.fetch_add(1, Ordering::Relaxed);
        InFlightFull
    }
}
