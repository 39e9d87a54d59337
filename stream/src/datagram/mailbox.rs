//! The queue between the workers and the task that writes a topic.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crossbeam_queue::ArrayQueue;
use fabric_dataplane::counters::Published;

use super::FilterCounters;

/// Counts the datagrams of one filter that are lost after they have entered a mailbox. Several filters may share that mailbox.
#[derive(Clone, Debug)]
pub struct LossCounter(Arc<Published>);

impl LossCounter {
    /// Returns a counter that adds to `counters`. These must not belong to a worker, because a worker overwrites its own counters.
    pub fn new(counters: Arc<Published>) -> Self {
        Self(counters)
    }

    /// Counts one lost datagram.
    pub fn increment(&self) {
        self.0.add(&FilterCounters { lost: 1, ..FilterCounters::default() });
    }
}

/// Where a datagram in a mailbox comes from.
#[derive(Debug)]
pub struct Source {
    /// The address of its sender.
    pub sender: Ipv4Addr,
    /// The counter of the filter that has let it pass.
    pub losses: LossCounter,
}

/// Datagrams on their way from workers to a topic. Their memory is used again, so that workers allocate nothing.
#[derive(Debug)]
pub struct Mailbox {
    is_closed: AtomicBool,
    free: ArrayQueue<Vec<u8>>,
    /// Each datagram with its source.
    full: ArrayQueue<(Vec<u8>, Source)>,
}

impl Mailbox {
    /// A mailbox for `capacity` datagrams of at most `len` bytes.
    pub fn new(capacity: usize, len: usize) -> Self {
        let free = ArrayQueue::new(capacity);
        let full = ArrayQueue::new(capacity);
        (0..capacity).for_each(|_| _ = free.push(Vec::with_capacity(len)));
        Self { is_closed: AtomicBool::new(false), free, full }
    }

    /// Takes no more datagrams.
    pub fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }

    /// Returns `true` after [`close`](Self::close).
    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    /// Copies a datagram into the mailbox. Returns `false` if that is full or closed.
    pub fn put(&self, datagram: &[u8], source: Source) -> bool {
        if self.is_closed() {
            return false;
        }
        let Some(mut memory) = self.free.pop() else { return false };
        // Both queues have room for all memory there is.
        if datagram.len() > memory.capacity() {
            _ = self.free.push(memory);
            return false;
        }
        memory.extend_from_slice(datagram);
        _ = self.full.push((memory, source));
        true
    }

    /// Takes the oldest datagram out, and hands it to `read` with its source. `None` if there is none.
    pub fn take<T>(&self, read: impl FnOnce(&[u8], Source) -> T) -> Option<T> {
        let (mut memory, source) = self.full.pop()?;
        let result = read(&memory, source);
        memory.clear();
        _ = self.free.push(memory);
        Some(result)
    }
}
