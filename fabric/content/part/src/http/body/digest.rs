//! Checks the SHA-256 digest of a body on another thread, while its next chunk is received.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use fabric_content::chunk::CHUNK_LEN;
use fabric_content::extents::chunk_around;
use fabric_content::read::{Fragment, ReadError, Verifier};
use fabric_store::hash_beside;
use fabric_web::sha256::Check;
use fabric_web::{Record, Sha256};
use futures_util::future::BoxFuture;
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::http::cache::Cache;
use crate::http::origins::HttpOrigin;

/// Verifies the SHA-256 digest of a body. On a match, other URLs with that digest may be served from this body.
/// On a mismatch, the body is removed from the cache.
pub(super) struct BodyVerifier {
    cache: Arc<Cache>,
    origin: Arc<HttpOrigin>,
    record: Arc<Record>,
    digest: Sha256,
    check: DigestCheck,
}

impl BodyVerifier {
    /// Returns `None` if the body has no digest.
    pub(super) fn of(
        cache: &Arc<Cache>,
        origin: &Arc<HttpOrigin>,
        record: &Arc<Record>,
    ) -> Option<Arc<dyn Verifier>> {
        let digest = record.body.digest()?;
        let check = DigestCheck::default();
        Some(Arc::new(Self {
            cache: Arc::clone(cache),
            origin: Arc::clone(origin),
            record: Arc::clone(record),
            digest,
            check,
        }))
    }
}

impl Verifier for BodyVerifier {
    fn begin(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            if let Some(name) = self.origin.digest_name(Some(self.digest)) {
                self.cache
                    .records
                    .replace(&name, None, |verified| verified.object == self.record.object)
                    .await;
            }
        })
    }

    fn check<'a>(&'a self, fragment: &'a Fragment) -> BoxFuture<'a, Result<(), ReadError>> {
        Box::pin(async {
            let cache = &self.cache;
            let object = &self.record.object;
            if fragment.range() != chunk_around(object, fragment.start) {
                return Ok(());
            }
            let fed =
                self.check.feed(self.digest, fragment.start / CHUNK_LEN, object.chunks(), &fragment.data);
            let Some(verdict) = fed.await else { return Ok(()) };
            if verdict.is_wrong {
                if verdict.is_new {
                    cache.store.remove_below(object.name.as_name()).await;
                    cache.upstream.discard_at_owners(object).await;
                    cache.content.downloads().abandon(object);
                }
                return Err(ReadError::WrongDigest);
            }
            if verdict.is_new
                && let Some(name) = self.origin.digest_name(Some(self.digest))
            {
                cache.records.replace(&name, Some(&self.record), |_| true).await;
            }
            Ok(())
        })
    }

    fn has_failed(&self) -> BoxFuture<'_, bool> {
        Box::pin(self.check.has_failed())
    }
}

/// The running SHA-256 hash of one object, shared by all its readers and transfers. Each chunk is hashed once, in order.
#[derive(Default)]
struct DigestCheck {
    /// Locked while a chunk is hashed.
    check: Arc<Mutex<Option<Check>>>,
    /// Index of the first chunk whose hashing has not begun. Atomic, so that calls for other chunks can return without taking the lock.
    next: AtomicU64,
}

/// The result of a digest check. It holds the check's lock, so other readers wait until the caller has acted on it.
struct Verdict {
    is_wrong: bool,
    /// Whether this call to [`DigestCheck::feed`] completed the hash. Only that caller updates the cache, so that the update happens once.
    is_new: bool,
    _lock: OwnedMutexGuard<Option<Check>>,
}

impl DigestCheck {
    /// Hashes `data` if chunk `index` is the next in order. `chunks` is the number of chunks in the object.
    /// Only a call for the last chunk waits for the hash and returns a verdict.
    async fn feed(&self, wanted: Sha256, index: u64, chunks: u64, data: &Bytes) -> Option<Verdict> {
        let is_last = index + 1 == chunks;
        let is_next = || self.next.load(Ordering::Relaxed) == index;
        if !is_last && !is_next() {
            return None;
        }
        let mut lock = Arc::clone(&self.check).lock_owned().await;
        let check = lock.get_or_insert_with(|| Check::new(wanted, chunks));
        if is_last {
            let is_new = check.feed(index, data);
            return Some(Verdict { is_wrong: check.has_failed(), is_new, _lock: lock });
        }
        if is_next() {
            self.next.store(index + 1, Ordering::Relaxed);
            let data = data.clone();
            hash_beside(data.len(), move || _ = lock.as_mut().map(|check| check.feed(index, &data)));
        }
        None
    }

    /// Returns `true` if SHA-256 verification has failed. Waits for the chunk that is being hashed.
    async fn has_failed(&self) -> bool {
        self.check.lock().await.as_ref().is_some_and(Check::has_failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_reader_of_the_last_chunk_gets_the_verdict_on_all_chunks() {
        let abc = Sha256::parse("ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad").unwrap();
        for (second, is_wrong) in [("b", false), ("x", true)] {
            let check = DigestCheck::default();
            let feed = async |index, data: &'static str| {
                check
                    .feed(abc, index, 3, &data.into())
                    .await
                    .map(|verdict| (verdict.is_wrong, verdict.is_new))
            };
            for (index, data) in [(1, "early"), (0, "a"), (0, "again"), (1, second)] {
                assert_eq!(feed(index, data).await, None);
            }
            assert_eq!(
                [feed(2, "c").await, feed(2, "c").await],
                [Some((is_wrong, true)), Some((is_wrong, false))]
            );
            assert_eq!(check.has_failed().await, is_wrong);
        }
    }
}
