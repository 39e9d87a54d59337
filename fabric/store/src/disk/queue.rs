//! Changes that wait for the writer. Readers look here first, so a chunk can be read, and a removed chunk is gone,
//! before the disk has been told.
//!
//! A write costs about the same for one small chunk as for a hundred. So the writer waits a moment for more, unless somebody waits for it.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use naming::{Name, NameRef};
use node_budget::limit;
use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::Chunk;
use crate::ordered::from;

/// The memory that the tables need for a change, beside its name and its content.
const OVERHEAD: u64 = 512;
/// The changes for which an empty queue keeps its memory.
const IDLE_CHANGES: usize = 1024;
/// Changes that take this much memory are written without a delay.
const BATCH_BYTES: u64 = 512 << 10;

/// Returns the memory for new chunks that wait. When the disk is further behind, chunks are kept in memory only.
fn new_bytes() -> u64 {
    limit::capped(64 << 20, 16)
}

/// Returns the memory for all changes. Removals and rescued chunks also find room while new chunks do not.
pub(super) fn max_bytes() -> u64 {
    new_bytes() + (8 << 20)
}

#[derive(Default)]
pub(crate) struct Queue {
    state: Mutex<State>,
    changed: Condvar,
    /// The longest time for which a change waits for others.
    delay: Duration,
}

#[derive(Default)]
struct State {
    /// The newest change of each name, with its number. It stays until it is on disk.
    changes: BTreeMap<Name, (u64, Change)>,
    /// What the writer has not taken yet. Numbers that are not the newest of their name are void.
    order: VecDeque<(u64, Name)>,
    /// The content in `changes`, and the [`entry_bytes`] of `order`.
    bytes: u64,
    last: u64,
    /// The time at which the oldest change of `order` has waited long enough. `None`: it is written at once.
    due: Option<Instant>,
    /// Whether eviction is copying hot and pinned chunks out of the regions that it will free.
    is_rescuing: bool,
    stopped: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Put(Chunk, Why),
    Remove,
}

/// The reason for writing a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Why {
    /// Written if the disk does not have it.
    New,
    /// Written in any case: what the disk has is wrong.
    Wrong,
    /// Is hot, and its region is about to leave. Written again if it is still there, before other chunks.
    Hot,
    /// Is pinned, and its region is about to leave. As a hot chunk, but never refused, and written also if the region has left meanwhile.
    Pinned,
}

/// A change that the writer has taken.
#[derive(Clone, Debug)]
pub(crate) struct Taken {
    number: u64,
    pub(crate) name: Name,
    pub(crate) change: Change,
}

impl Why {
    /// Whether the chunk comes from a region that is about to leave.
    pub(crate) fn is_rescue(self) -> bool {
        matches!(self, Self::Hot | Self::Pinned)
    }
}

impl Change {
    fn bytes(&self) -> u64 {
        match self {
            Self::Put(chunk, _) => chunk.bytes.len() as u64,
            Self::Remove => 0,
        }
    }
}

impl State {
    /// Returns the change that an entry of `order` stands for. `None` if the entry is void.
    fn current(&self, number: u64, name: &Name) -> Option<&Change> {
        self.changes.get(name.as_bytes()).filter(|(newest, _)| *newest == number).map(|(_, change)| change)
    }

    /// Whether the next queued write is a new chunk, and could take disk space that eviction needs now for its copies.
    fn next_competes(&self) -> bool {
        let next = self.order.front().and_then(|(number, name)| self.current(*number, name));
        self.is_rescuing && !self.stopped && matches!(next, Some(Change::Put(_, Why::New)))
    }
}

/// Returns the memory that a change takes beside its content.
pub(super) fn entry_bytes(name: &Name) -> u64 {
    2 * name.as_bytes().len() as u64 + OVERHEAD
}

impl Queue {
    pub(crate) fn new(delay: Duration) -> Self {
        Self { delay, ..Self::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Adds a chunk. Returns `false` if the queue is full.
    pub(crate) fn put(&self, name: Name, chunk: Chunk, why: Why) -> bool {
        let state = self.state();
        let why = match state.changes.get(name.as_bytes()) {
            Some((_, Change::Put(known, Why::New | Why::Hot))) if *known == chunk && why == Why::Pinned => {
                why
            }
            Some((_, Change::Put(known, _))) if *known == chunk => return true,
            Some(_) if why.is_rescue() => return true,
            Some((_, Change::Remove | Change::Put(_, Why::Wrong))) => Why::Wrong,
            _ => why,
        };
        self.add(state, name, Change::Put(chunk, why))
    }

    /// Drops the newest of the new chunks, until the queue is within its limit again after a pinned chunk. Returns their number.
    pub(crate) fn shed(&self) -> u64 {
        let (mut state, mut dropped) = (self.state(), 0);
        for _ in 0..state.order.len() {
            if state.bytes <= max_bytes() {
                break;
            }
            let Some((number, name)) = state.order.pop_back() else { break };
            match state.current(number, &name) {
                // Only rescued chunks come before it.
                Some(Change::Put(_, why)) if why.is_rescue() => {
                    state.order.push_back((number, name));
                    break;
                }
                Some(Change::Put(_, Why::New)) => {
                    let content =
                        state.changes.remove(name.as_bytes()).map_or(0, |(_, change)| change.bytes());
                    state.bytes -= content + entry_bytes(&name);
                    dropped += 1;
                }
                Some(_) => state.order.push_front((number, name)),
                None => state.bytes -= entry_bytes(&name),
            }
        }
        dropped
    }

    /// Adds the removal of a chunk. Returns `false` if the queue is full.
    pub(crate) fn remove(&self, name: Name) -> bool {
        self.add(self.state(), name, Change::Remove)
    }

    fn add(&self, mut state: MutexGuard<'_, State>, name: Name, change: Change) -> bool {
        let limit = match change {
            Change::Put(_, Why::New | Why::Wrong) => new_bytes(),
            Change::Put(_, Why::Hot) | Change::Remove => max_bytes(),
            Change::Put(_, Why::Pinned) => u64::MAX,
        };
        let bytes = state.bytes + change.bytes() + entry_bytes(&name);
        if state.stopped || bytes > limit {
            return false;
        }
        state.last += 1;
        let number = state.last;
        state.bytes = bytes;
        let is_first = state.order.is_empty();
        if is_first {
            state.due = Some(Instant::now() + self.delay);
        }
        let is_rescue = matches!(change, Change::Put(_, why) if why.is_rescue());
        if is_rescue {
            state.order.push_front((number, name.clone()));
        } else {
            state.order.push_back((number, name.clone()));
        }
        let ends_delay = is_rescue || bytes >= BATCH_BYTES && state.due.is_some();
        if ends_delay {
            state.due = None;
        }
        if let Some((_, former)) = state.changes.insert(name, (number, change)) {
            state.bytes -= former.bytes();
        }
        drop(state);
        if is_first || ends_delay {
            self.changed.notify_one();
        }
        true
    }

    /// Lets the writer begin at once with the changes that wait.
    pub(crate) fn flush(&self) {
        if self.state().due.take().is_some() {
            self.changed.notify_one();
        }
    }

    /// Returns the names below `prefix` whose changes wait.
    pub(crate) fn names_below(&self, prefix: NameRef<'_>) -> Vec<Name> {
        let state = self.state();
        let names = state.changes.range::<[u8], _>(from(prefix.as_bytes())).map(|(name, _)| name);
        names.take_while(|name| name.as_name().starts_with(prefix)).cloned().collect()
    }

    /// Returns the first name with a change whose bytes are not less than `start`.
    pub(crate) fn first_from(&self, start: &[u8]) -> Option<Name> {
        self.state().changes.range::<[u8], _>(from(start)).next().map(|(name, _)| name.clone())
    }

    /// Returns the change of a name that waits.
    pub(crate) fn get(&self, name: NameRef<'_>) -> Option<Change> {
        self.state().changes.get(name.as_bytes()).map(|(_, change)| change.clone())
    }

    /// Whether the disk has yet to remove or overwrite the chunk that it has under this name.
    pub(crate) fn is_removing(&self, name: NameRef<'_>) -> bool {
        matches!(self.get(name), Some(Change::Remove | Change::Put(_, Why::Wrong)))
    }

    /// Records whether eviction is copying the chunks that stay cached, and wakes the writer.
    pub(crate) fn set_rescuing(&self, is_rescuing: bool) {
        self.state().is_rescuing = is_rescuing;
        self.changed.notify_one();
    }

    /// Waits for changes that are due, and returns the oldest: `bytes` of memory, and at least one. Returns `None` when the
    /// queue is empty and stopped. If no region is free (`is_last_region`), new chunks wait until eviction has made its copies.
    pub(crate) fn take(&self, bytes: u64, is_last_region: bool) -> Option<Vec<Taken>> {
        let mut state = self.state();
        loop {
            if let Some(left) = state.due.and_then(|due| due.checked_duration_since(Instant::now())) {
                self.changed.wait_for(&mut state, left);
                continue;
            }
            state.due = None;
            let (mut taken, mut sum) = (Vec::new(), 0);
            while sum < bytes
                && !(is_last_region && state.next_competes())
                && let Some((number, name)) = state.order.pop_front()
            {
                state.bytes -= entry_bytes(&name);
                if let Some(change) = state.current(number, &name) {
                    sum += change.bytes() + entry_bytes(&name);
                    taken.push(Taken { number, change: change.clone(), name });
                }
            }
            if !taken.is_empty() {
                return Some(taken);
            }
            if state.stopped {
                return None;
            }
            if state.order.is_empty() {
                state.order.shrink_to(IDLE_CHANGES);
            }
            self.changed.wait(&mut state);
        }
    }

    /// Forgets changes that are on disk. If they failed, removals are tried again: what is wrong must not come back.
    pub(crate) fn done(&self, taken: &[Taken], failed: bool) {
        let mut state = self.state();
        for Taken { number, name, change } in taken {
            if state.current(*number, name).is_none() {
                continue;
            }
            if failed && *change == Change::Remove {
                state.order.push_back((*number, name.clone()));
                state.bytes += entry_bytes(name);
            } else {
                state.changes.remove(name.as_bytes());
                state.bytes -= change.bytes();
            }
        }
    }

    /// Accepts no more changes. With `forget`, those that wait are void.
    pub(crate) fn stop(&self, forget: bool) {
        let mut state = self.state();
        state.stopped = true;
        state.due = None;
        if forget {
            state.order.clear();
        }
        drop(state);
        self.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(number: usize) -> Name {
        format!("/a/{number}").parse().unwrap()
    }

    #[test]
    fn the_newest_change_of_a_name_counts() {
        let queue = Queue::default();
        let (old, new) = (Chunk::of(&b"old"[..]), Chunk::of(&b"new"[..]));
        assert!(queue.put(name(1), old.clone(), Why::New) && queue.put(name(1), old.clone(), Why::New));
        let first = queue.take(1, false).unwrap();
        assert_eq!((first.len(), &first[0].change), (1, &Change::Put(old, Why::New)));
        assert!(queue.remove(name(1)));
        assert!(queue.put(name(1), new.clone(), Why::New));
        queue.done(&first, false);
        let written = Change::Put(new, Why::Wrong);
        assert_eq!(queue.get(name(1).as_name()), Some(written.clone()), "a removal is not forgotten");
        let second = queue.take(1 << 20, false).unwrap();
        assert_eq!((second.len(), &second[0].change), (1, &written));
        queue.done(&second, true);
        assert_eq!(queue.get(name(1).as_name()), None);
        assert_eq!(queue.state().bytes, 0);
        assert!(queue.remove(name(2)));
        queue.done(&queue.take(1, false).unwrap(), true);
        assert_eq!(queue.take(1, false).unwrap()[0].change, Change::Remove, "it is tried again");
        queue.stop(false);
        assert!(queue.take(1, false).is_none() && !queue.remove(name(1)));
    }

    #[test]
    fn a_full_queue_refuses() {
        let queue = Queue::default();
        let chunk = Chunk::of(vec![1; 1 << 20]);
        let accepted = (0..100).filter(|number| queue.put(name(*number), chunk.clone(), Why::New)).count();
        assert_eq!(accepted, 63);
        queue.done(&queue.take(1 << 20, false).unwrap(), false);
        assert!(queue.put(name(100), chunk, Why::New));
    }

    #[test]
    fn pinned_chunks_replace_new_ones_but_no_removal() {
        let (queue, chunk) = (Queue::default(), Chunk::of(vec![1; 1 << 20]));
        assert!(
            (0..63).all(|number| queue.put(name(number), chunk.clone(), Why::New)) && queue.remove(name(63))
        );
        assert!((100..148).all(|number| queue.put(name(number), chunk.clone(), Why::Pinned)));
        assert_eq!(queue.shed(), 40);
        let mut names = queue.names_below(NameRef::default());
        let mut expected: Vec<Name> = (0..23).chain([63]).chain(100..148).map(name).collect();
        [&mut names, &mut expected].into_iter().for_each(|names| names.sort());
        assert_eq!(names, expected);
        queue.done(&queue.take(u64::MAX, false).unwrap(), false);
        assert_eq!(queue.state().bytes, 0);
    }
}
