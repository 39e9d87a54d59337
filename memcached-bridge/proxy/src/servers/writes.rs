//! Writes in flight. A pool with a cache counts each write before it leaves, and until its reply begins.

use memcached_bridge::coherence::{Ended, WriteId};
use memcached_bridge::protocol::{Class, Dialect, MetaFlags, Request, Verb};

use super::Servers;
use super::backend::BackendId;
use crate::failure::Failure;
use crate::in_flight::WriteRange;

impl Servers {
    /// Begins to load the epoch and the count that a write of `key` will change. Their tables are larger than the processor's nearest caches.
    #[inline]
    pub(crate) fn prefetch_write(&self, pool: u16, key: &[u8]) {
        let local_pool = &self.pools[usize::from(pool)];
        if local_pool.cache.is_some() {
            let hash = local_pool.shared.hash(key);
            local_pool.shared.coherence().prefetch(hash);
            local_pool.shared.tracking().cache.counts().prefetch(hash);
        }
    }

    /// Counts a write of `key` before it is forwarded, if values are cached at all.
    pub(crate) fn begin_write(
        &mut self,
        pool: usize,
        request: &Request<'_>,
        key: &[u8],
    ) -> Result<Option<WriteRange>, Failure> {
        let writes = self.begin_write_anyway(pool, request, key)?;
        let shared = &self.pools[pool].shared;
        // A request was announced when it came. What it becomes later, at another pool, may find the key leased out.
        if let Some(WriteRange { first, hash: Some(hash), .. }) = writes
            && shared.coherence().is_leased_out(hash, self.now)
        {
            _ = shared.coherence().end_write(WriteId::numbered(self.thread, first));
            return Err(Failure::LeasedOut);
        }
        Ok(writes)
    }

    /// Like [`begin_write`](Self::begin_write), but also if other nodes may have the key in their caches. For deletes that must be sent.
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

    /// Counts a meta command of the node's own that writes `key` and must be sent. Other nodes are told to drop the key, but the write
    /// does not wait for them.
    pub(crate) fn begin_own_write(&mut self, pool: u16, verb: Verb, key: &[u8]) -> Option<WriteRange> {
        let request = Request::new(verb, Dialect::Meta(MetaFlags::default()));
        // If the write cannot be counted, the key stays out of the cache for a lease instead.
        let writes = self.begin_write_anyway(usize::from(pool), &request, key).unwrap_or_else(|_| {
            self.invalidate(pool, key);
            None
        });
        let shared = &self.pools[usize::from(pool)].shared;
        shared.coherence().recall(shared.hash(key), self.now);
        writes
    }

    /// Counts the write with this number of the thread's.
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

    /// Counts a write to every key, before it is forwarded to one of the servers.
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

    /// Keeps the keys of writes from being cached that are under way for longer than a write is waited for.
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

    /// Keeps `key` out of the cache of a pool for a lease: it is written on its server by way of another pool.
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
