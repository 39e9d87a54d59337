//! The keys whose writes the servers of a pool have missed. All threads share these lists, and a reload keeps them.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use fabric_dataplane::time::Nanos;
use memcached_bridge::hashing::{Member, Ring, RingError};
use parking_lot::Mutex;

use crate::pool::{Pool, Server};
use crate::route::canonical_address;

/// Maximum number of keys in all lists of a pool. Beyond it, the longest list is dropped, and its server must be flushed.
pub(crate) const MAX_MISSED_KEYS: usize = 1 << 16;
/// The pool's total is counted each time that a list reaches a multiple of this length, because counting locks all lists.
const KEYS_PER_COUNT: usize = 256;

/// Identifies an entry of a server's list. A key that misses another write gets a new id, so the reply to an earlier delete does not remove it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MissId(u64);

/// Says whether a server has missed a write of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Missed {
    No,
    Yes(MissId),
    /// The server may have missed a write of any key, and must be flushed.
    Unknown,
}

/// The keys whose writes the servers of a pool have missed, in one list for each server.
#[derive(Debug)]
pub(crate) struct MissedWrites {
    lists: Box<[Arc<MissedList>]>,
    /// The ring with all servers, if the pool ejects servers. It tells which keys an ejected server misses.
    full_ring: Option<Ring>,
}

/// The keys whose writes one server has missed.
#[derive(Debug, Default)]
pub(crate) struct MissedList {
    /// Whether `state` has a key or has overflowed, so that a request for a server that has missed nothing takes no lock.
    is_pending: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    ids: HashMap<Arc<[u8]>, MissId>,
    /// The same keys as in `ids`, the oldest first.
    entries: BTreeMap<MissId, Entry>,
    last_id: MissId,
    overflow: Overflow,
}

#[derive(Debug)]
struct Entry {
    key: Arc<[u8]>,
    /// The time at which a delete of the key was last sent.
    sent: Option<Nanos>,
    /// The list of the server to which another node may copy the old value. The key moves there once it is deleted here.
    copied_to: Option<Arc<MissedList>>,
}

/// The progress of the flush that replaces a dropped list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Overflow {
    #[default]
    No,
    /// The flush has not been sent. It will also remove the keys that the server misses until then, so those are not listed.
    FlushDue,
    FlushSent,
}

impl MissedWrites {
    /// Returns empty lists for the servers of `pool`.
    pub(crate) fn new(pool: &Pool) -> Result<Self, RingError> {
        Self::with(pool, |_| Arc::default())
    }

    /// Returns the lists for `pool`, which replaces `old` in a reload. A server with the same address keeps its list.
    pub(crate) fn of_successor(&self, old: &Pool, pool: &Pool) -> Result<Self, RingError> {
        let addresses = old.servers.iter().map(|server| canonical_address(&server.address));
        let known: HashMap<String, &Arc<MissedList>> = addresses.zip(&self.lists).collect();
        Self::with(pool, |server| {
            known.get(&canonical_address(&server.address)).copied().cloned().unwrap_or_default()
        })
    }

    fn with(pool: &Pool, list: impl Fn(&Server) -> Arc<MissedList>) -> Result<Self, RingError> {
        let placement = &pool.placement;
        let full_ring = pool.probing.auto_eject.then(|| {
            let members = Member::list(pool.servers.iter().map(|server| (&server.name, server.weight)));
            Ring::build(placement.distribution, placement.hash, placement.part.clone(), &members)
        });
        Ok(Self { lists: pool.servers.iter().map(list).collect(), full_ring: full_ring.transpose()? })
    }

    /// Returns the list of the server with index `server`.
    #[inline]
    pub(crate) fn of(&self, server: u16) -> &Arc<MissedList> {
        &self.lists[usize::from(server)]
    }

    /// Returns the server that has `key` while no server is ejected. Returns `None` if the pool never ejects one.
    pub(crate) fn home_of(&self, key: &[u8]) -> Option<u16> {
        self.full_ring.as_ref().map(|ring| ring.locate(key).0)
    }

    /// Records that `server` has missed a write of `key`.
    pub(crate) fn add(&self, server: u16, key: &[u8]) {
        let is_count_due = self.of(server).add(key).is_some_and(|len| len.is_multiple_of(KEYS_PER_COUNT));
        if is_count_due
            && self.lists.iter().map(|list| list.len()).sum::<usize>() > MAX_MISSED_KEYS
            && let Some(longest) = self.lists.iter().max_by_key(|list| list.len())
        {
            longest.overflow();
        }
    }
}

impl MissedList {
    /// Whether the server has missed nothing.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        !self.is_pending.load(Ordering::Acquire)
    }

    #[inline]
    pub(crate) fn lookup(&self, key: &[u8]) -> Missed {
        if self.is_empty() {
            return Missed::No;
        }
        let state = self.state.lock();
        if state.overflow != Overflow::No {
            return Missed::Unknown;
        }
        state.ids.get(key).map_or(Missed::No, |id| Missed::Yes(*id))
    }

    /// Whether the list has been dropped, and the server has not been flushed since.
    pub(crate) fn has_overflowed(&self) -> bool {
        !self.is_empty() && self.state.lock().overflow != Overflow::No
    }

    /// Drops the list. The server must then be flushed before it is used again.
    pub(crate) fn overflow(&self) {
        self.change(|state| {
            *state = State { last_id: state.last_id, overflow: Overflow::FlushDue, ..State::default() };
        });
    }

    /// Returns up to `limit` keys to delete, the oldest first. Leaves out those whose delete was sent less than `timeout` ago.
    pub(crate) fn due(&self, limit: usize, now: Nanos, timeout: Duration) -> Vec<(MissId, Arc<[u8]>)> {
        let state = self.state.lock();
        let due =
            state.entries.iter().filter(|(_, entry)| entry.sent.is_none_or(|sent| now >= sent + timeout));
        due.take(limit).map(|(id, entry)| (*id, Arc::clone(&entry.key))).collect()
    }

    /// Notes that a delete for the entry `id` is being sent. Returns `true` if one has been sent before.
    pub(crate) fn delete_sent(&self, id: MissId, now: Nanos) -> bool {
        self.state.lock().entries.get_mut(&id).is_some_and(|entry| entry.sent.replace(now).is_some())
    }

    /// Removes the entry `id`, because the server has deleted its key.
    pub(crate) fn deleted(&self, id: MissId) {
        let removed =
            self.change(|state| state.entries.remove(&id).inspect(|entry| _ = state.ids.remove(&entry.key)));
        if let Some(Entry { key, copied_to: Some(next), .. }) = removed {
            next.add(&key);
        }
    }

    /// Lists `key`, and names the list of the server to which another node may copy its old value. The key is afterwards deleted there too.
    pub(crate) fn add_copied(&self, key: &[u8], copied_to: &Arc<MissedList>) {
        self.change(|state| {
            if let Some(entry) = state.add(key) {
                entry.copied_to = Some(Arc::clone(copied_to));
            }
        });
    }

    /// Notes that the node is sending `flush_all` to the server.
    pub(crate) fn flush_sent(&self) {
        self.advance_flush(Overflow::FlushDue, Overflow::FlushSent);
    }

    /// Notes that the server has executed the node's `flush_all`.
    pub(crate) fn flushed(&self) {
        self.advance_flush(Overflow::FlushSent, Overflow::No);
    }

    fn advance_flush(&self, from: Overflow, to: Overflow) {
        self.change(|state| {
            if state.overflow == from {
                state.overflow = to;
            }
        });
    }

    /// Adds `key`, or gives it a new id. Returns the list's length if it has grown.
    fn add(&self, key: &[u8]) -> Option<usize> {
        self.change(|state| {
            let len = state.ids.len();
            state.add(key);
            (state.ids.len() > len).then_some(state.ids.len())
        })
    }

    fn len(&self) -> usize {
        self.state.lock().ids.len()
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state);
        self.is_pending.store(!state.ids.is_empty() || state.overflow != Overflow::No, Ordering::Release);
        result
    }
}

impl State {
    /// Adds `key`, or gives it a new id, and returns its entry. Returns `None` if a flush is due anyway.
    fn add(&mut self, key: &[u8]) -> Option<&mut Entry> {
        if self.overflow == Overflow::FlushDue {
            return None;
        }
        let key = Arc::<[u8]>::from(key);
        self.last_id.0 += 1;
        let earlier = self.ids.insert(Arc::clone(&key), self.last_id).and_then(|id| self.entries.remove(&id));
        let copied_to = earlier.and_then(|entry| entry.copied_to);
        Some(self.entries.entry(self.last_id).or_insert(Entry { key, sent: None, copied_to }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::rig::pool;

    #[test]
    fn the_reply_to_an_earlier_delete_does_not_remove_a_later_miss() {
        let list = MissedList::default();
        list.add(b"a");
        let Missed::Yes(first) = list.lookup(b"a") else { panic!("not listed") };
        list.add(b"a");
        list.deleted(first);
        let Missed::Yes(second) = list.lookup(b"a") else { panic!("removed") };
        list.deleted(second);
        assert!(list.is_empty());
    }

    #[test]
    fn a_flush_covers_only_the_writes_that_were_missed_before_it_was_sent() {
        let list = MissedList::default();
        list.overflow();
        list.add(b"before");
        list.flush_sent();
        list.overflow();
        list.flushed();
        assert_eq!(list.lookup(b"other"), Missed::Unknown);
        list.flush_sent();
        list.add(b"after");
        list.flushed();
        assert_eq!(list.lookup(b"before"), Missed::No);
        assert!(matches!(list.lookup(b"after"), Missed::Yes(_)));
    }

    #[test]
    fn a_full_pool_drops_its_longest_list() {
        let missed = MissedWrites::new(&pool(2, false)).unwrap();
        for (server, keys) in [(0, MAX_MISSED_KEYS), (1, KEYS_PER_COUNT)] {
            assert!(!missed.of(0).has_overflowed());
            (0..keys).for_each(|number| missed.add(server, &number.to_be_bytes()));
        }
        assert_eq!([0, 1].map(|server| missed.of(server).has_overflowed()), [true, false]);
    }
}
