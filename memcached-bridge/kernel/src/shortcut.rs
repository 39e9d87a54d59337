//! One connection, as the thread that serves it sees it.

use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use memcached_bridge::offers::{Scope, Shelf};
use socket2::{SockRef, Socket};

use crate::machine;
use crate::path::{KernelPath, Untracked};

/// Gets of hot keys after which a connection is worth tracking.
const FIRST_HITS: u8 = 16;
/// Younger connections are not tracked. Clients that connect for each job would gain little, and fill the table.
const MIN_AGE: Duration = Duration::from_millis(200);

/// Lets the kernel answer on a connection. It must be told of every byte that is read from the socket or written to it.
/// It must be dropped with the socket: that ends a tracked connection.
pub struct Shortcut {
    path: Arc<KernelPath>,
    accepted: Instant,
    received: u32,
    sent: u32,
    phase: Phase,
}

enum Phase {
    Counting { hits: u8 },
    Tracked { seat: usize },
    Never,
}

impl Shortcut {
    /// Begins with a connection that was just accepted. The kernel never answers on one that `is_encrypted`.
    pub fn new(path: &Arc<KernelPath>, is_encrypted: bool) -> Self {
        let phase = if is_encrypted { Phase::Never } else { Phase::Counting { hits: 0 } };
        Self { path: Arc::clone(path), accepted: Instant::now(), received: 0, sent: 0, phase }
    }

    /// Counts bytes that were read.
    pub fn received(&mut self, len: usize) {
        self.received = self.received.wrapping_add(len as u32);
    }

    /// Counts bytes that were written.
    pub fn sent(&mut self, len: usize) {
        self.sent = self.sent.wrapping_add(len as u32);
    }

    /// Whether the kernel may come to answer on this connection.
    pub fn is_possible(&self) -> bool {
        !matches!(self.phase, Phase::Never)
    }

    /// Notes a get of hot keys that the node has answered. Returns the place for their values, if the kernel answers on this connection.
    pub fn hit(&mut self, socket: &impl AsFd, scope: Scope) -> Option<Shelf<'_>> {
        match &mut self.phase {
            Phase::Tracked { .. } => {
                return Some(Shelf { offers: &self.path.memory()?.offers, scope, now: machine::now() });
            }
            Phase::Counting { hits: FIRST_HITS } if self.accepted.elapsed() < MIN_AGE => {}
            Phase::Counting { hits: FIRST_HITS } => self.phase = self.track(&SockRef::from(socket)),
            Phase::Counting { hits } => *hits += 1,
            Phase::Never => {}
        }
        None
    }

    fn track(&self, socket: &Socket) -> Phase {
        match self.path.track(socket) {
            Ok(seat) => Phase::Tracked { seat },
            Err(Untracked::NotYet) => Phase::Counting { hits: 0 },
            Err(Untracked::Never) => Phase::Never,
        }
    }

    /// Lets the kernel answer the next request: the node owes nothing but `unsent` bytes. To be called before they are
    /// written, because the next request may come before the write returns.
    pub fn will_send(&self, unsent: usize, scope: Scope) {
        if let Phase::Tracked { seat } = self.phase
            && let Some(memory) = self.path.memory()
        {
            memory.set_idle(seat, self.received, self.sent.wrapping_add(unsent as u32), scope);
        }
    }
}

impl Drop for Shortcut {
    fn drop(&mut self) {
        if let Phase::Tracked { seat } = self.phase {
            self.path.close(seat);
        }
    }
}
