//! Tracks writes in flight. A pool with a cache registers each write before it is sent, and does not cache its key until the reply begins.

use memcached_bridge::coherence::{Ended, WriteId};
use memcached_bridge::protocol::{Class, Dialect, MetaFlags, Request, Verb};

use super::Servers;
use super::backend::BackendId;
use crate::failure::Failure;
use crate::in_flight::WriteRange;

impl Servers {
    /// Prefetches into the CPU cache the entries of the write-tracking tables for `key`. The tables are too large to stay in that cache.
    #[inline]
    pub(crate) fn prefetch_write(&self, pool: u16, key: &[u8]) {
        let local_pool = &self.pools[usize::from(pool)];
        if local_pool.cache.is_some() {
            let hash = local_pool.shared.hash(key);
            local_pool.shared.coherence().prefetch(hash);
            local_pool.shared.tracking().cache.counts().prefetch(hash);
        }
    }

    /// Registers a write of `key` before it is sent, so that the key is not served from the hot-key cache meanwhile. Returns `None` for a
    /// read, or if the pool has no cache. Fails if another node may have the key in its cache.
    pub(crate) fn begin_write(
        &mut self,
        pool: usize,
        request: &Request<'_>,
        key: &[u8],
    ) -> Result<Option<WriteRange>, Failure> {
        let writes = self.begin_write_anyway(pool, request, key)?;
        let shared = &self.pools[pool].shared;
        // Other nodes were told to drop the key when the client's request arrived. If the write is sent later, as after a failover, one of
        // them may have cached the key again.
        if let Some(WriteRange { first, hash: Some(hash), .. }) = writes
            && shared.coherence().is_leased_out(hash, self.now)
        {
            _ = shared.coherence().end_write(WriteId::numbered(self.thread, first));
            return Err(Failure::LeasedOut);
        }
        Ok(writes)
    }

    /// Registers a write of `key` with the hot-key cache, even if another node may have the key cached. Use this for deletes that must be
    /// sent in any case. Returns `None` for a read, or if the pool has no cache.
    pub(crate) fn begin_write_anyway(
        &mut self,
        pool: usize,
        request: &Request<'_>,
        key: &[u8],
    ) -> Result<Option<WriteRange>, Failure> {
        let local_pool = &self.pools[pool];
        if local_pool.cache.is_none() || !matches!(request.class(), Class::Write | Class::WriteAll) {
            return Ok(None);
        }
        let hash = local_pool.shared.hash(key);
        self.begin_numbered_write(pool, self.next_write, hash)?;
        self.next_write += 1;
        Ok(Some(WriteRange { first: self.next_write - 1, count: 1, hash: Some(hash) }))
    }

    /// Registers a write of `key` that the node sends on its own behalf, not for a client. Other nodes are told to drop the key from their
    /// caches, but the write does not wait for them.
    pub(crate) fn begin_own_write(&mut self, pool: u16, verb: Verb, key: &[u8]) -> Option<WriteRange> {
        let request = Request::new(verb, Dialect::Meta(MetaFlags::default()));
        // If the write cannot be registered, keep the key out of the cache for the lifetime of a cached value (one lease) instead.
        let writes = self.begin_write_anyway(usize::from(pool), &request, key).unwrap_or_else(|_| {
            self.invalidate(pool, key);
            None
        });
        let shared = &self.pools[usize::from(pool)].shared;
        shared.coherence().recall(shared.hash(key), self.now);
        writes
    }

    /// Registers a write with the hot-key cache, under the sequence number `number`. `hash` is the hash of its key. Fails if too many writes
    /// are in flight.
    pub(crate) fn begin_numbered_write(
        &mut self,
        pool: usize,
        number: u64,
        hash: u64,
    ) -> Result<(), Failure> {
        let local_pool = &mut self.pools[pool];
        let id = WriteId::numbered(self.thread, number);
        local_pool.shared.tracking().cache.counts().add_write(hash, self.now);
        local_pool.shared.coherence().begin_write(id, hash, self.now).map_err(|_| {
            local_pool.counters.refused_writes_in_flight_full += 1;
            Failure::TooManyWrites
        })
    }

    /// Registers a `flush_all` on connection `id` with the hot-key cache, as a write of all keys. Returns `None` if `flushes` is `false` or
    /// the pool has no cache.
    pub(crate) fn begin_flush(
        &mut self,
        id: BackendId,
        flushes: bool,
    ) -> Result<Option<WriteRange>, Failure> {
        let Some(backend) = self.backends.get(id).filter(|_| flushes) else { return Ok(None) };
        let local_pool = &mut self.pools[usize::from(backend.server.pool)];
        if local_pool.cache.is_none() {
            return Ok(None);
        }
        let id = WriteId::numbered(self.thread, self.next_write);
        if local_pool.shared.coherence().begin_write_all(Some(id), self.now).is_err() {
            local_pool.counters.refused_writes_in_flight_full += 1;
            return Err(Failure::TooManyWrites);
        }
        self.next_write += 1;
        Ok(Some(WriteRange { first: self.next_write - 1, count: 1, hash: None }))
    }

    pub(crate) fn end_writes(&mut self, pool: usize, writes: WriteRange) {
        let shared = &self.pools[pool].shared;
        for number in writes.first..writes.first + u64::from(writes.count) {
            let id = WriteId::numbered(self.thread, number);
            if shared.coherence().end_write(id) == Ended::Unknown {
                shared.coherence().bump_pool();
            }
        }
        shared.coherence().hurry_after_write(self.now);
    }

    /// Keeps the keys of a connection's long-unanswered writes out of the hot-key cache. The cache forgets a write in flight after a while,
    /// and could otherwise store the old value before the server executes the write.
    pub(crate) fn hold_long_writes(&mut self, id: BackendId) {
        let Some(backend) = self.backends.get(id) else { return };
        let local_pool = &self.pools[usize::from(backend.server.pool)];
        let Some(cache) = &local_pool.cache else { return };
        let (coherence, lease) = (local_pool.shared.coherence(), cache.lease);
        for entry in &backend.in_flight {
            if self.now.since(entry.sent) < lease / 4 {
                break;
            }
            let held = match entry.writes {
                Some(WriteRange { hash: Some(hash), .. }) if !entry.begun => {
                    coherence.begin_write_without_reply(hash, self.now)
                }
                Some(WriteRange { hash: None, .. }) if !entry.begun => {
                    coherence.begin_write_all(None, self.now)
                }
                _ => Ok(()),
            };
            if held.is_err() {
                coherence.close(self.now, self.now + lease);
                coherence.bump_pool();
            }
        }
    }

    /// Keeps `key` out of a pool's hot-key cache for the lifetime of a cached value (one lease), and tells other nodes to drop it. Use this
    /// for a write whose reply this pool will not see, such as one through another pool.
    pub(crate) fn invalidate(&self, pool: u16, key: &[u8]) {
        let local_pool = &self.pools[usize::from(pool)];
        if local_pool.cache.is_none() {
            return;
        }
        let (coherence, hash) = (local_pool.shared.coherence(), local_pool.shared.hash(key));
        if coherence.begin_write_without_reply(hash, self.now).is_err() {
            coherence.bump_pool();
        }
        coherence.recall(hash, self.now);
    }
}
