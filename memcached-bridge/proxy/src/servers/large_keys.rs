//! The keys that have lately had a large value. Their gets wait while the thread is short of [memory](crate::clients::memory).

use std::collections::BTreeMap;

use memcached_bridge::protocol::{Head, Request};

use super::Servers;
use super::backend::BackendId;

/// Maximum number of remembered keys. When it is reached, all are forgotten.
const MAX_LARGE_KEYS: usize = 4096;

/// The sizes in bytes of recently seen large values, indexed by a hash of the key that is the same in all pools.
#[derive(Debug, Default)]
pub(crate) struct LargeKeys(BTreeMap<u64, usize>);

impl LargeKeys {
    pub(super) fn value_len(&self, key_hash: u64) -> Option<usize> {
        self.0.get(&key_hash).copied()
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}

impl Servers {
    pub(crate) fn note_large_key(&mut self, key: &[u8], len: usize) {
        if self.large_keys.0.len() >= MAX_LARGE_KEYS {
            self.large_keys.clear();
        }
        self.large_keys.0.insert(self.thread_hash(key), len);
    }

    /// Remembers that a key has a large value of `len` bytes. `item` is the start of the reply. The key is taken from its `VALUE` line, or
    /// else from the connection's oldest request.
    pub(crate) fn note_large_item(&mut self, id: BackendId, item: &[u8], len: usize) {
        if let Some(line) = item.strip_prefix(b"VALUE ") {
            return self.note_large_key(line.split(|byte| *byte == b' ').next().unwrap_or_default(), len);
        }
        if let Some(backend) = self.backends.get(id)
            && let Some(front) = backend.in_flight.front()
            && let Some(bytes) = backend.outgoing.range(0, front.end)
            && let Head::Complete { request, .. } = backend.protocol.parse_head(bytes)
            && let Some(key) = request.key().map(|key| key.to_vec())
        {
            self.note_large_key(&key, len);
        }
    }

    /// Returns the total size in bytes of the values of those keys in `request` that recently had a large value.
    pub(crate) fn large_bytes(&self, request: &Request<'_>) -> usize {
        request.keys().filter_map(|key| self.large_keys.value_len(self.thread_hash(&key))).sum()
    }
}
