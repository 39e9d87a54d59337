//! The files of a prefetch, between their listing and their orders. It decides how many are ordered at a time.
//!
//! All nodes work on the same few large files, so that each spreads from node to node. A small file mostly waits for the origin's round
//! trip, so many of them are ordered at once.

use std::collections::VecDeque;

use parking_lot::{Condvar, Mutex};

use super::collections::File;

/// Slots for orders. Each takes one for every [`SLOT_BYTES`] of its file. An admin server accepts 64 connections from a client.
pub(super) const SLOTS: u64 = 32;
const SLOT_BYTES: u64 = 512 << 10;
/// Maximum number of slots for one file, so that four large files are ordered at a time.
const MAX_FILE_SLOTS: u64 = SLOTS / 4;
/// The listing pauses while this many files wait. That bounds the memory, and still shows the total of most jobs early.
const MAX_WAITING: usize = 50_000;

pub(super) struct Queue {
    state: Mutex<State>,
    /// Wakes the threads that wait for a file.
    may_take: Condvar,
    /// Wakes the thread that lists the files.
    may_push: Condvar,
}

struct State {
    waiting: VecDeque<File>,
    free_slots: u64,
    /// The length that counts for a file whose list tells none. It follows the lengths of the last files.
    assumed_bytes: u64,
    /// Whether no further file is accepted.
    is_closed: bool,
}

/// A file with the slots for its order.
pub(super) struct Taken {
    pub(super) file: File,
    slots: u64,
}

impl State {
    /// Takes the next file, if enough slots are free for it.
    fn take(&mut self) -> Option<Taken> {
        let bytes = self.waiting.front()?.length.unwrap_or(self.assumed_bytes);
        let slots = bytes.div_ceil(SLOT_BYTES).clamp(1, MAX_FILE_SLOTS);
        self.free_slots = self.free_slots.checked_sub(slots)?;
        Some(Taken { file: self.waiting.pop_front()?, slots })
    }
}

impl Queue {
    pub(super) fn new() -> Self {
        let assumed_bytes = MAX_FILE_SLOTS * SLOT_BYTES;
        let state = State { waiting: VecDeque::new(), free_slots: SLOTS, assumed_bytes, is_closed: false };
        Self { state: Mutex::new(state), may_take: Condvar::new(), may_push: Condvar::new() }
    }

    /// Adds files, once few enough are waiting. Returns `false` if the queue is closed.
    pub(super) fn push(&self, files: Vec<File>) -> bool {
        let mut state = self.state.lock();
        self.may_push.wait_while(&mut state, |state| state.waiting.len() >= MAX_WAITING);
        if !state.is_closed {
            state.waiting.extend(files);
            self.may_take.notify_all();
        }
        !state.is_closed
    }

    /// Waits until the next file may be ordered. Returns `None` after the last one.
    pub(super) fn take(&self) -> Option<Taken> {
        let mut state = self.state.lock();
        loop {
            if let Some(taken) = state.take() {
                self.may_push.notify_one();
                return Some(taken);
            }
            if state.is_closed && state.waiting.is_empty() {
                return None;
            }
            self.may_take.wait(&mut state);
        }
    }

    /// Frees the slots of a file that had so many `bytes`.
    pub(super) fn finish(&self, taken: &Taken, bytes: u64) {
        let mut state = self.state.lock();
        state.free_slots += taken.slots;
        state.assumed_bytes = bytes.min(MAX_FILE_SLOTS * SLOT_BYTES).max(state.assumed_bytes / 2);
        self.may_take.notify_all();
    }

    /// Notes that all files are listed.
    pub(super) fn close(&self) {
        self.state.lock().is_closed = true;
        self.may_take.notify_all();
    }

    /// Closes the queue, and drops the files that are not ordered yet.
    pub(super) fn abort(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        state.waiting.clear();
        self.may_take.notify_all();
        self.may_push.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(length: Option<u64>) -> Queue {
        let queue = Queue::new();
        assert!(queue.push((0..100).map(|_| File { path: String::new(), length }).collect()));
        queue
    }

    fn take_all(queue: &Queue) -> Vec<Taken> {
        std::iter::from_fn(|| queue.state.lock().take()).collect()
    }

    #[test]
    fn many_small_files_or_four_large_ones_are_ordered_at_a_time() {
        let lengths = [Some(0), Some(110_000), Some(1 << 20), Some(u64::MAX), None];
        assert_eq!(lengths.map(|length| take_all(&filled(length)).len()), [32, 32, 16, 4, 4]);
    }

    #[test]
    fn files_without_a_length_count_like_the_last_ones() {
        let queue = filled(None);
        take_all(&queue).iter().for_each(|taken| queue.finish(taken, 4000));
        let small = take_all(&queue);
        assert_eq!(small.len(), 32);
        small.iter().for_each(|taken| queue.finish(taken, 1 << 30));
        assert_eq!(take_all(&queue).len(), 4);
    }

    #[test]
    fn an_abort_ends_a_listing_that_waits() {
        let queue = filled(None);
        std::thread::scope(|scope| {
            let page = || (0..MAX_WAITING).map(|_| File { path: String::new(), length: None }).collect();
            let queue = &queue;
            let listing = scope.spawn(move || while queue.push(page()) {});
            queue.abort();
            listing.join().unwrap();
        });
        assert!(queue.take().is_none());
    }
}
