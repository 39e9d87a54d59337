//! One connection, as the thread that serves it sees it.

use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use memcached_bridge::offers::{MAX_REPLY_BYTES, Scope, Shelf};
use socket2::{SockRef, Socket};

use crate::machine;
use crate::path::{KernelPath, Untracked};

/// The score at which a connection is tracked. A request that the kernel could have answered adds [`HIT_SCORE`], and any other subtracts one.
const TRACKING_SCORE: u8 = 32;
/// Tracking saves most of the cost of such a request, and makes the others about a fifth dearer. So it pays from about one hit in three.
const HIT_SCORE: u8 = 2;
/// Younger connections are not tracked. Clients that connect for each job would gain little, and fill the table.
const MIN_AGE: Duration = Duration::from_millis(200);

/// Lets the kernel answer on a connection. It must be told of every byte that is read from the socket or written to it.
/// It must be dropped with the socket: that ends a tracked connection.
pub struct Shortcut {
    path: Arc<KernelPath>,
    accepted: Instant,
    received: u32,
    sent: u32,
    /// The value of `sent` when the latest request was read.
    reply_start: u32,
    phase: Phase,
}

enum Phase {
    Counting { score: u8 },
    Tracked { seat: usize },
    Never,
}

impl Shortcut {
    /// Begins with a connection that was just accepted. The kernel never answers on one that `is_encrypted`.
    pub fn new(path: &Arc<KernelPath>, is_encrypted: bool) -> Self {
        let phase = if is_encrypted || path.is_off() { Phase::Never } else { Phase::Counting { score: 0 } };
        Self { path: Arc::clone(path), accepted: Instant::now(), received: 0, sent: 0, reply_start: 0, phase }
    }

    /// Counts bytes that were read.
    pub fn received(&mut self, len: usize) {
        self.received = self.received.wrapping_add(len as u32);
        self.reply_start = self.sent;
    }

    /// Counts bytes that were written.
    pub fn sent(&mut self, len: usize) {
        self.sent = self.sent.wrapping_add(len as u32);
    }

    /// Whether the kernel may come to answer on this connection.
    pub fn is_possible(&self) -> bool {
        !matches!(self.phase, Phase::Never)
    }

    /// Notes a get that the node has answered with a hot value for each key. `unsent` bytes of the reply are not written yet.
    /// Returns the place for the values, if the kernel answers on this connection and the reply is short enough for it.
    pub fn hit(&mut self, socket: &impl AsFd, scope: Scope, unsent: usize) -> Option<Shelf<'_>> {
        let reply_len = self.sent.wrapping_sub(self.reply_start) as usize + unsent;
        if reply_len > MAX_REPLY_BYTES {
            self.miss();
            return None;
        }
        match &mut self.phase {
            Phase::Tracked { .. } => {
                return Some(Shelf { offers: &self.path.memory()?.offers, scope, now: machine::now() });
            }
            Phase::Counting { score: TRACKING_SCORE } if self.accepted.elapsed() < MIN_AGE => {}
            Phase::Counting { score: TRACKING_SCORE } => self.phase = self.track(&SockRef::from(socket)),
            Phase::Counting { score } => *score = next_score(*score, true),
            Phase::Never => {}
        }
        None
    }

    /// Notes a request that the kernel could not have answered.
    pub fn miss(&mut self) {
        if let Phase::Counting { score } = &mut self.phase {
            *score = next_score(*score, false);
        }
    }

    fn track(&self, socket: &Socket) -> Phase {
        match self.path.track(socket) {
            Ok(seat) => Phase::Tracked { seat },
            Err(Untracked::NotYet) => Phase::Counting { score: 0 },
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

/// Returns the score of a connection after a request.
fn next_score(score: u8, is_hit: bool) -> u8 {
    if is_hit { TRACKING_SCORE.min(score + HIT_SCORE) } else { score.saturating_sub(1) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_tracked_with_one_hit_in_two_but_not_with_one_in_four() {
        let is_tracked = |period: u32| {
            let mut score = 0;
            (0..1000).any(|request| {
                score = next_score(score, request % period == 0);
                score == TRACKING_SCORE
            })
        };
        assert_eq!([1, 2, 4, 10].map(is_tracked), [true, true, false, false]);
    }
}
