//! Reserves memory for large replies of NameNodes. The proxy, WebHDFS and prefetches read them whole.

use node_budget::{Budget, Priority, Reservation};

/// Replies up to this size are limited only by the number of connections. Opening a file asks for ten blocks, which take some 10 KB.
const SMALL: usize = 64 << 10;

/// Room for replies, in the node's budget.
#[derive(Clone)]
pub(crate) struct Room(pub(crate) Budget);

impl Room {
    /// Takes room for a reply of `len` bytes, until the result is dropped. `None` if too little is left.
    pub(crate) fn take(&self, len: usize) -> Option<Reservation> {
        self.0.try_reserve(if len > SMALL { len as u64 } else { 0 }, Priority::Request)
    }
}
