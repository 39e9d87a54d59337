//! The driver's queue. The number of events from the network is limited. Completed work of the server's
//! threads always gets through; the work that they are given is limited.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::event::{Done, Event};

/// The sender of the queue.
#[derive(Clone)]
pub(crate) struct Queue {
    sender: UnboundedSender<(Event, usize)>,
    load: Arc<Load>,
    max: Limit,
}

/// The receiver of the queue.
pub(crate) struct Events {
    receiver: UnboundedReceiver<(Event, usize)>,
    load: Arc<Load>,
    /// Events that were received together, the next one last.
    batch: Vec<(Event, usize)>,
}

/// The limit for waiting events from the network.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limit {
    pub(crate) events: usize,
    /// The total length of their messages.
    pub(crate) bytes: usize,
}

/// The waiting events from the network.
#[derive(Default)]
struct Load {
    events: AtomicUsize,
    bytes: AtomicUsize,
}

impl Load {
    fn add(&self, bytes: usize) -> Limit {
        let events = self.events.fetch_add(1, Ordering::Relaxed) + 1;
        Limit { events, bytes: self.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes }
    }

    fn remove(&self, bytes: usize) {
        self.events.fetch_sub(1, Ordering::Relaxed);
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

/// Creates a queue with a limit for events from the network.
pub(crate) fn queue(max: Limit) -> (Queue, Events) {
    let (sender, receiver) = unbounded_channel();
    let load = Arc::new(Load::default());
    (Queue { sender, load: Arc::clone(&load), max }, Events { receiver, load, batch: Vec::new() })
}

impl Queue {
    /// Adds an event whose message has this length. Returns `false` if the queue is full.
    pub(crate) fn push(&self, event: Event, bytes: usize) -> bool {
        let waiting = self.load.add(bytes);
        if waiting.events > self.max.events || waiting.bytes > self.max.bytes {
            self.load.remove(bytes);
            return false;
        }
        self.sender.send((event, bytes)).is_ok()
    }

    /// Ends the driver after the waiting events.
    pub(crate) fn stop(&self) {
        self.load.add(0);
        // The driver may have ended already.
        let _ = self.sender.send((Event::Stop, 0));
    }

    /// Reports completed work. Ignored after the end of the driver.
    pub(crate) fn done(&self, life: u64, done: Done) {
        let _ = self.sender.send((Event::Done { life, done }, 0));
    }
}

impl Events {
    /// Waits for events and receives up to `max` of them. Safe to cancel.
    pub(crate) async fn wait(&mut self, max: usize) {
        if self.batch.is_empty() {
            if self.receiver.recv_many(&mut self.batch, max).await == 0 {
                self.batch.push((Event::Stop, 0));
            }
            self.batch.reverse();
        }
    }

    /// The next received event.
    pub(crate) fn next(&mut self) -> Option<Event> {
        let (event, bytes) = self.batch.pop()?;
        if !matches!(event, Event::Done { .. }) {
            self.load.remove(bytes);
        }
        Some(event)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    async fn next(events: &mut Events) -> Option<Event> {
        tokio::time::timeout(Duration::ZERO, events.wait(1)).await.ok()?;
        events.next()
    }

    #[tokio::test]
    async fn what_comes_from_outside_is_bounded_by_number_and_bytes() {
        let (queue, mut events) = queue(Limit { events: 2, bytes: 100 });
        assert!(queue.push(Event::Drain, 60) && !queue.push(Event::Drain, 60));
        assert!(queue.push(Event::Drain, 40) && !queue.push(Event::Drain, 0));
        // The server's own gets through.
        queue.stop();
        for _ in 0..2 {
            assert!(matches!(next(&mut events).await, Some(Event::Drain)));
        }
        assert!(queue.push(Event::Drain, 100));
        assert!(
            matches!(next(&mut events).await, Some(Event::Stop))
                && matches!(next(&mut events).await, Some(Event::Drain))
        );
        assert!(next(&mut events).await.is_none());
    }
}
