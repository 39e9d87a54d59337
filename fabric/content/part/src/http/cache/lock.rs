//! The cache lock. Concurrent misses for a URL wait until the first of them has a response.
//! The waiters then find that response's record, and share the transfer of its body.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use axum::http::HeaderValue;
use naming::Name;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

/// Maximum wait for the cache lock. The wait is limited because the origin may delay the holder's response on purpose, as in long polling.
pub(crate) const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);

/// A URL's cache key, and the request's `Range` header. Locks for revalidations and for a hub's public checks use a tag in place of the range.
type Key = (Name, Option<HeaderValue>);

#[derive(Default)]
pub(crate) struct CacheLocks(Mutex<HashMap<Key, watch::Sender<bool>>>);

/// The cache lock, held by the reader that sends the request. Dropping it wakes the other readers.
pub(crate) struct CacheLock {
    locks: Arc<CacheLocks>,
    key: Key,
}

/// The outcome of an attempt to take the cache lock.
pub(crate) enum Turn {
    /// This reader is the first, and holds the lock.
    First(CacheLock),
    /// This reader has waited until the holder dropped the lock, and should look in the cache again.
    Waited,
    /// The wait timed out: the holder of the lock still has no response.
    TimedOut,
    /// This reader has waited, and the holder has called [`CacheLock::release_waiters`]. If the reader misses again, it goes straight to the origin.
    Released,
}

impl Turn {
    pub(crate) fn into_lock(self) -> Option<CacheLock> {
        if let Self::First(lock) = self { Some(lock) } else { None }
    }
}

impl CacheLock {
    /// Makes the waiters get [`Turn::Released`] once the lock is dropped. This call does not wake them.
    pub(crate) fn release_waiters(&self) {
        if let Some(is_released) = self.locks.0.lock().get(&self.key) {
            is_released.send_replace(true);
        }
    }
}

impl CacheLocks {
    /// Gives the lock to the first reader. Others wait until that reader has a response, but at most for `within`.
    pub(crate) async fn acquire(
        self: &Arc<Self>,
        url: &Name,
        range: Option<&HeaderValue>,
        within: Duration,
    ) -> Turn {
        let key = (url.clone(), range.cloned());
        let mut first = match self.0.lock().entry(key.clone()) {
            Entry::Occupied(first) => first.get().subscribe(),
            Entry::Vacant(free) => {
                free.insert(watch::Sender::default());
                return Turn::First(CacheLock { locks: Arc::clone(self), key });
            }
        };
        let is_late = timeout(within, first.wait_for(|_| false)).await.is_err();
        if *first.borrow() {
            Turn::Released
        } else if is_late {
            Turn::TimedOut
        } else {
            Turn::Waited
        }
    }
}

impl Drop for CacheLock {
    fn drop(&mut self) {
        self.locks.0.lock().remove(&self.key);
    }
}

#[cfg(test)]
mod tests {

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn readers_of_the_same_range_wait_for_the_first() {
        let (locks, url) = (Arc::<CacheLocks>::default(), "/web/host/a".parse::<Name>().unwrap());
        let first =
            locks.acquire(&url, None, CLIENT_TIMEOUT).await.into_lock().expect("nobody else is there");
        assert!(
            locks
                .acquire(&url, Some(&HeaderValue::from_static("bytes=1-")), CLIENT_TIMEOUT)
                .await
                .into_lock()
                .is_some()
        );
        let mut second = Box::pin(locks.acquire(&url, None, CLIENT_TIMEOUT));
        assert!(second.as_mut().now_or_never().is_none());
        first.release_waiters();
        assert!(second.as_mut().now_or_never().is_none());
        drop(first);
        assert!(matches!(second.now_or_never(), Some(Turn::Released)));
        assert!(locks.acquire(&url, None, CLIENT_TIMEOUT).await.into_lock().is_some());
    }
}
