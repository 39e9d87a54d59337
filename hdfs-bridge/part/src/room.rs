//! The limit for large replies of NameNodes that are in memory at a time. The proxy, WebHDFS and prefetches share it.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Replies up to this size are limited only by the number of connections. Opening a file asks for ten blocks, which take some 10 KB.
const SMALL: usize = 64 << 10;
/// Bytes of all larger replies, as the NameNodes sent them.
const ALL: usize = 256 << 20;

/// Room for replies. Clones share it.
#[derive(Clone)]
pub(crate) struct Room(Arc<Semaphore>);

impl Default for Room {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(ALL)))
    }
}

impl Room {
    /// Takes room for a reply of `len` bytes, until the permit is dropped. `None` if too little is left.
    pub(crate) fn take(&self, len: usize) -> Option<OwnedSemaphorePermit> {
        let counted = if len > SMALL { len.try_into().ok()? } else { 0 };
        Arc::clone(&self.0).try_acquire_many_owned(counted).ok()
    }
}
