//! Limits the chunks of a stripe that are requested at once, and lets the earliest go first.
//!
//! Concurrent chunks share a link. So on a slow link, a chunk that is only fetched ahead would delay the one that a whole subtree waits for.

use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

/// A chunk gives way to earlier ones up to this distance. Those further back belong to another reader, which must not starve this one.
const SAME_READER: u64 = 64;

#[derive(Default)]
pub(crate) struct Window {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    in_flight: usize,
    /// The indices of the chunks that wait, the oldest request first.
    waiting: Vec<u64>,
}

/// A chunk that waits for its turn or is in flight, until this is dropped.
pub(crate) struct Turn<'a> {
    window: &'a Window,
    index: u64,
    is_in_flight: bool,
}

impl State {
    fn next(&self) -> Option<u64> {
        let oldest = *self.waiting.first()?;
        self.waiting.iter().copied().filter(|index| oldest.saturating_sub(*index) <= SAME_READER).min()
    }

    fn stop_waiting(&mut self, index: u64) {
        if let Some(position) = self.waiting.iter().position(|waiting| *waiting == index) {
            self.waiting.remove(position);
        }
    }
}

impl Window {
    /// Waits until fewer than `size` chunks are in flight, and the chunk `index` is the next one.
    pub(crate) async fn enter(&self, index: u64, size: impl Fn() -> usize) -> Turn<'_> {
        self.state().waiting.push(index);
        let mut turn = Turn { window: self, index, is_in_flight: false };
        loop {
            let (changed, size) = (self.changed.notified(), size());
            {
                let mut state = self.state();
                if state.in_flight < size && state.next() == Some(index) {
                    state.stop_waiting(index);
                    (state.in_flight, turn.is_in_flight) = (state.in_flight + 1, true);
                    self.changed.notify_waiters();
                    return turn;
                }
            }
            changed.await;
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut state = self.window.state();
        if self.is_in_flight {
            state.in_flight -= 1;
        } else {
            state.stop_waiting(self.index);
        }
        self.window.changed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn the_earliest_chunk_of_the_longest_waiting_reader_goes_first() {
        let window = Window::default();
        let mut turn = window.enter(0, || 1).now_or_never();
        let mut waiting: Vec<_> = [904, 2, 900].map(|index| Box::pin(window.enter(index, || 1))).into();
        assert!(waiting.iter_mut().all(|enter| enter.now_or_never().is_none()));
        for expected in [900, 904, 2] {
            drop(turn.take());
            waiting.retain_mut(|enter| enter.now_or_never().map(|entered| turn = Some(entered)).is_none());
            assert_eq!(turn.as_ref().map(|turn| turn.index), Some(expected));
        }
    }
}
