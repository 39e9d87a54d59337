//! Changes that wait for the writer. Readers look here first, so a chunk can be read, and a removed chunk is gone,
//! before the disk has been told.

use std::collections::{HashMap, VecDeque};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

use naming::{Name, NameRef};

use crate::Chunk;

/// Content that waits at most. When the disk is further behind, chunks are kept in memory only.
const MAX_BYTES: u64 = 64 << 20;
/// Changes that wait at most.
const MAX_CHANGES: usize = 65_536;

#[derive(Default)]
pub(crate) struct Queue {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// The newest change of each name, with its number. It stays until it is on disk.
    changes: HashMap<Name, (u64, Change)>,
    /// What the writer has not taken yet. Numbers that are not the newest of their name are void.
    order: VecDeque<(u64, Name)>,
    bytes: u64,
    last: u64,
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
    /// Is hot, and its region is about to leave. Written again if it is still there, before other chunks and also if the queue is full.
    Hot,
    /// Is pinned, and its region is about to leave. As a hot chunk, but written also if the region has left meanwhile.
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

impl Queue {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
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
        let full = !why.is_rescue() && state.bytes + chunk.bytes.len() as u64 > MAX_BYTES;
        !full && self.add(state, name, Change::Put(chunk, why))
    }

    /// Adds the removal of a chunk. Returns `false` if the queue is full.
    pub(crate) fn remove(&self, name: Name) -> bool {
        self.add(self.state(), name, Change::Remove)
    }

    fn add(&self, mut state: MutexGuard<'_, State>, name: Name, change: Change) -> bool {
        let is_pinned = matches!(change, Change::Put(_, Why::Pinned));
        if state.stopped || state.order.len() >= MAX_CHANGES && !is_pinned {
            return false;
        }
        state.last += 1;
        let number = state.last;
        state.bytes += change.bytes();
        match change {
            Change::Put(_, why) if why.is_rescue() => state.order.push_front((number, name.clone())),
            _ => state.order.push_back((number, name.clone())),
        }
        if let Some((_, former)) = state.changes.insert(name, (number, change)) {
            state.bytes -= former.bytes();
        }
        drop(state);
        self.changed.notify_one();
        true
    }

    /// Returns the names whose changes wait.
    pub(crate) fn names(&self) -> Vec<Name> {
        self.state().changes.keys().cloned().collect()
    }

    /// Returns the change of a name that waits.
    pub(crate) fn get(&self, name: NameRef<'_>) -> Option<Change> {
        self.state().changes.get(name.as_bytes()).map(|(_, change)| change.clone())
    }

    /// Waits for changes, and returns the oldest: `bytes` of content, and at least one. Returns `None` when the
    /// queue is empty and stopped.
    pub(crate) fn take(&self, bytes: u64) -> Option<Vec<Taken>> {
        let mut state = self.state();
        loop {
            let (mut taken, mut sum) = (Vec::new(), 0);
            while sum < bytes
                && let Some((number, name)) = state.order.pop_front()
            {
                if let Some((newest, change)) = state.changes.get(name.as_bytes())
                    && *newest == number
                {
                    sum += change.bytes().max(1);
                    taken.push(Taken { number, change: change.clone(), name });
                }
            }
            if !taken.is_empty() {
                return Some(taken);
            }
            if state.stopped {
                return None;
            }
            state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Forgets changes that are on disk. If they failed, removals are tried again: what is wrong must not come back.
    pub(crate) fn done(&self, taken: &[Taken], failed: bool) {
        let mut state = self.state();
        for Taken { number, name, change } in taken {
            if state.changes.get(name.as_bytes()).is_none_or(|(newest, _)| newest != number) {
                continue;
            }
            if failed && *change == Change::Remove {
                state.order.push_back((*number, name.clone()));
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
        let first = queue.take(1).unwrap();
        assert_eq!((first.len(), &first[0].change), (1, &Change::Put(old, Why::New)));
        assert!(queue.remove(name(1)));
        assert!(queue.put(name(1), new.clone(), Why::New));
        queue.done(&first, false);
        let written = Change::Put(new, Why::Wrong);
        assert_eq!(queue.get(name(1).as_name()), Some(written.clone()), "a removal is not forgotten");
        let second = queue.take(1 << 20).unwrap();
        assert_eq!((second.len(), &second[0].change), (1, &written));
        queue.done(&second, true);
        assert_eq!(queue.get(name(1).as_name()), None);
        assert_eq!(queue.state().bytes, 0);
        assert!(queue.remove(name(2)));
        queue.done(&queue.take(1).unwrap(), true);
        assert_eq!(queue.take(1).unwrap()[0].change, Change::Remove, "it is tried again");
        queue.stop(false);
        assert!(queue.take(1).is_none() && !queue.remove(name(1)));
    }

    #[test]
    fn a_full_queue_refuses() {
        let queue = Queue::default();
        let chunk = Chunk::of(vec![1; 1 << 20]);
        let accepted = (0..100).filter(|number| queue.put(name(*number), chunk.clone(), Why::New)).count();
        assert_eq!(accepted, 64);
        queue.done(&queue.take(1 << 20).unwrap(), false);
        assert!(queue.put(name(100), chunk, Why::New));
    }
}
