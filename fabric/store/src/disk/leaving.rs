//! Tells which names leave the disk, so that other nodes stop asking for them.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use naming::Name;
use node_budget::limit;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The memory for names that wait to be taken. Beyond it, the oldest batch is lost: a node that is asked for its names says that it
/// lacks them.
pub(super) const MAX_BYTES: u64 = 8 << 20;
/// The memory that a batch needs for a name, beside its bytes.
const OVERHEAD: u64 = 64;
/// Names that are gone already are told together, up to so many.
const MAX_GONE: usize = 4096;

/// Names that leave the disk. Their region is used again when this is dropped, or after 5 s.
#[derive(Debug)]
pub struct Leaving {
    /// The names.
    pub names: Vec<Name>,
    /// `None` if they are gone already.
    held: Option<Held>,
}

/// Tells the store when it is dropped.
#[derive(Debug)]
struct Held(mpsc::Sender<()>);

impl Drop for Held {
    fn drop(&mut self) {
        // Nobody waits any more after 5 s.
        _ = self.0.send(());
    }
}

#[derive(Default)]
struct Batches {
    waiting: VecDeque<Leaving>,
    bytes: u64,
}

impl Batches {
    fn push(&mut self, leaving: Leaving) {
        self.bytes += memory(&leaving);
        let is_gone = |leaving: &Leaving| leaving.held.is_none() && leaving.names.len() < MAX_GONE;
        match self.waiting.back_mut() {
            Some(last) if is_gone(last) && is_gone(&leaving) => last.names.extend(leaving.names),
            _ => self.waiting.push_back(leaving),
        }
        while self.bytes > limit::scaled(MAX_BYTES) && self.pop().is_some() {}
    }

    fn pop(&mut self) -> Option<Leaving> {
        self.waiting.pop_front().inspect(|leaving| self.bytes -= memory(leaving))
    }
}

fn memory(leaving: &Leaving) -> u64 {
    leaving.names.iter().map(|name| name.as_bytes().len() as u64 + OVERHEAD).sum()
}

#[derive(Default)]
pub(crate) struct Departures {
    batches: Mutex<Batches>,
    arrived: Notify,
    /// Whether anybody has ever asked.
    has_listener: AtomicBool,
    /// Ends the present wait.
    waiting: Mutex<Option<mpsc::Sender<()>>>,
    /// Nobody waits any more.
    is_stopped: AtomicBool,
}

impl Departures {
    /// Tells names that are gone already.
    pub(crate) fn tell(&self, names: Vec<Name>) {
        if !names.is_empty() {
            self.push(Leaving { names, held: None });
        }
    }

    /// Tells names that are about to go, and waits until they are withdrawn, but no longer than `limit`. Does not wait
    /// if nobody ever listened.
    pub(crate) fn tell_and_wait(&self, names: Vec<Name>, limit: Duration) {
        if names.is_empty() {
            return;
        }
        let (held, dropped) = mpsc::channel();
        *self.waiting.lock() = Some(held.clone());
        self.push(Leaving { names, held: Some(Held(held)) });
        if self.has_listener.load(Ordering::SeqCst) && !self.is_stopped.load(Ordering::SeqCst) {
            _ = dropped.recv_timeout(limit);
        }
    }

    fn push(&self, leaving: Leaving) {
        self.batches.lock().push(leaving);
        self.arrived.notify_one();
    }

    /// Waits for names.
    pub(crate) async fn next(&self) -> Leaving {
        self.has_listener.store(true, Ordering::SeqCst);
        loop {
            let arrived = self.arrived.notified();
            if let Some(batch) = self.batches.lock().pop() {
                return batch;
            }
            arrived.await;
        }
    }

    /// Ends the present wait, and lets nobody wait any more.
    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, Ordering::SeqCst);
        if let Some(waiting) = self.waiting.lock().take() {
            _ = waiting.send(());
        }
    }
}
