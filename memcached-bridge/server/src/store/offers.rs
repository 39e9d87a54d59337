//! Offers items to the kernel, and ends the offers when the items change. See [`memcached_bridge::offers`].

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use memcached_bridge::offers::{Account, Get, Guards, SLOTS, Shelf, Terms};
use memcached_bridge::protocol::render::Stored;

use super::{Item, Now, Store, StoreCounters};

const NANOS_PER_SECOND: u64 = 1_000_000_000;

pub(super) struct Offered {
    guards: OnceLock<Guards>,
    /// The number of running operations that affect all items. The kernel gets no new offers while there is one.
    changing: AtomicUsize,
    /// Fingerprints of the keys that were read last, by their hashes.
    recent: Box<[AtomicU32]>,
}

impl Offered {
    pub(super) fn new() -> Self {
        Self {
            guards: OnceLock::new(),
            changing: AtomicUsize::new(0),
            recent: (0..SLOTS).map(|_| AtomicU32::new(0)).collect(),
        }
    }

    /// Ends the offers of a key. The caller holds the key's shard.
    pub(super) fn void(&self, hash: impl FnOnce() -> u64) {
        self.guards.get().inspect(|guards| guards.void(Some(hash() as usize)));
    }

    /// Ends all offers, and allows no new ones until `change` is done.
    pub(super) fn void_all(&self, change: impl FnOnce()) {
        self.changing.fetch_add(1, Ordering::SeqCst);
        self.guards.get().inspect(|guards| guards.void(None));
        change();
        self.changing.fetch_sub(1, Ordering::SeqCst);
    }

    /// Adds the kernel's hits since the last call to `counters`.
    pub(super) fn count_hits(&self, counters: &mut StoreCounters) {
        for (_, hits) in
            self.guards.get().into_iter().flat_map(|guards| guards.offers().take_hits(Account::EMBEDDED))
        {
            counters.cmd_get += hits;
            counters.get_hits += hits;
        }
    }
}

impl Store {
    /// Begins or ends counting by prefix (`stats detail`). Ends all offers, because the kernel does not count prefixes.
    pub fn count_prefixes(&self, enabled: bool) {
        self.offered.void_all(|| self.prefixes.enable(enabled));
    }

    /// Notes a get. Returns whether all its keys were read shortly before, too.
    pub fn is_hot(&self, get: &Get<'_>) -> bool {
        let is_new = |key: &[u8]| {
            let hash = self.hasher.hash(0, key);
            let fingerprint = (hash >> 32) as u32;
            self.offered.recent[hash as usize % SLOTS].swap(fingerprint, Ordering::Relaxed) != fingerprint
        };
        get.keys().filter(|key| is_new(key)).count() == 0
    }

    /// Whether each key of a get has an item that the kernel may answer with.
    pub fn may_offer(&self, get: &Get<'_>, now: Now) -> bool {
        let has_plain_item = |key: &[u8]| {
            let mut entry = self.entry(key, now);
            entry.find().is_some_and(|slot| is_plain(entry.shard.table.item(slot)))
        };
        !self.prefixes.is_enabled() && get.keys().all(|key| has_plain_item(&key))
    }

    /// Offers the items of a request that was just answered to the kernel.
    pub fn offer(&self, get: &Get<'_>, shelf: Shelf<'_>, now: Now) {
        let guards = self.offered.guards.get_or_init(|| Guards::new(shelf.offers));
        // Items expire, and delayed flushes are due, only at whole seconds.
        let life = Duration::from_nanos(NANOS_PER_SECOND - now.at.0 % NANOS_PER_SECOND);
        for key in get.keys() {
            let mut entry = self.entry(&key, now);
            let marks = guards.marks(entry.hash as usize);
            if self.offered.changing.load(Ordering::SeqCst) > 0
                || self.is_closed()
                || self.prefixes.is_enabled()
            {
                return;
            }
            let Some(slot) = entry.find() else { return };
            let item = entry.shard.table.item(slot);
            if is_plain(item) {
                let stored = Stored { key: &key, flags: item.flags, cas: item.cas(), value: item.value() };
                shelf.offer(get, stored, Terms { marks, life, account: Account::EMBEDDED });
            }
        }
    }
}

/// Whether the kernel may answer with an item. It cannot mark an item as fetched, and its replies to `mg` lack the flags `W`, `X`, `Z` and `b`.
fn is_plain(item: &Item) -> bool {
    item.fetched && !(item.stale || item.token_sent || item.binary_key)
}
