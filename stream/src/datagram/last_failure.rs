//! The last datagram that a filter could not evaluate. Workers only copy it, and the reason is put into words when somebody asks for it.

use std::fmt;
use std::net::Ipv4Addr;
use std::sync::{Mutex, PoisonError};

use crate::predicate::{Datagram, DatagramPredicate};

/// Memory for the copy. It holds the payload of the largest frame that a port accepts.
const CAPACITY: usize = 16 << 10;

/// A copy of one datagram, which all workers share.
pub struct LastFailure(Mutex<SavedDatagram>);

#[derive(Clone)]
struct SavedDatagram {
    payload: Vec<u8>,
    /// `None` until the first failure.
    sender: Option<Ipv4Addr>,
    number: u64,
}

impl Default for LastFailure {
    fn default() -> Self {
        Self(Mutex::new(SavedDatagram { payload: Vec::with_capacity(CAPACITY), sender: None, number: 0 }))
    }
}

impl LastFailure {
    /// Replaces the copy. A worker must not wait, so this does nothing while another thread has the lock.
    pub(super) fn save(&self, datagram: Datagram<'_>) {
        let Ok(mut saved) = self.0.try_lock() else { return };
        saved.payload.clear();
        saved.payload.extend_from_slice(datagram.payload);
        saved.sender = Some(datagram.sender);
        saved.number = datagram.number;
    }

    /// Returns the sender of the datagram, and the reason why `predicate` fails for it. Returns `None` before the first failure.
    pub fn reason(&self, predicate: &DatagramPredicate) -> Option<String> {
        let saved = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let datagram = Datagram { payload: &saved.payload, sender: saved.sender?, number: saved.number };
        Some(format!("from {}: {}", datagram.sender, predicate.failure(datagram)?))
    }
}

impl fmt::Debug for LastFailure {
    /// Leaves out the datagram, which is not a part of the filter's settings.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LastFailure")
    }
}
