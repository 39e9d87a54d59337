//! Reserves memory for the reply to a multi-get when it is sent, so that a crowd waits before its replies fill the thread's
//! [memory](super::memory).
//!
//! A pipeline of gets is the multi-get of the binary and meta protocols, and is treated like one. A *lone* get is its client's only pending
//! key. Its value never arrives before its turn, so it reserves memory only after it has had to wait.
//!
//! The expected size of a reply is its number of keys times the recent average for a key. If that is too low, the servers' connections are
//! [paused](crate::reply::early).

use super::Clients;
use super::client::{Client, ClientContext, ClientId};
use crate::LARGE_REPLY;
use crate::servers::server::FEW_KEYS;

/// The size in bytes that is assumed for a value while sizes are unknown. It is high, so that few multi-gets are sent at first.
const UNKNOWN_VALUE_BYTES: usize = 64 << 10;
/// The number of answered keys from which sizes count as known.
const MIN_SAMPLE_KEYS: usize = 32;
/// The number of keys at which the past loses half of its weight in the average size.
const MAX_SAMPLE_KEYS: usize = 512;
/// Maximum reservation of one client, in bytes. A longer reply is not buffered as a whole: see [`flow_control`](crate::reply::flow_control).
const MAX_RESERVED_BYTES: usize = 4 << 20;

/// The moving average of the reply size for one key of a multi-get. Misses count too.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ReplySizes {
    bytes: usize,
    keys: usize,
}

impl ReplySizes {
    fn add(&mut self, keys: usize, bytes: usize) {
        self.keys += keys;
        self.bytes += bytes;
        while self.keys > MAX_SAMPLE_KEYS {
            self.keys /= 2;
            self.bytes /= 2;
        }
    }

    fn expected_bytes(self, keys: usize) -> usize {
        let average = if self.keys < MIN_SAMPLE_KEYS { UNKNOWN_VALUE_BYTES } else { self.bytes / self.keys };
        average.saturating_mul(keys)
    }
}

impl Client {
    /// Reserves memory for the reply to the request that has just been sent, which fetches `keys` keys from servers.
    #[inline]
    pub(super) fn reserve_memory(&mut self, keys: u32, context: &mut ClientContext) {
        let large_bytes = std::mem::take(&mut self.large_bytes);
        if keys == 0 || self.pending_keys() == 1 && large_bytes == 0 || self.is_full() {
            return;
        }
        let expected = context.reply_sizes[usize::from(self.pool)].expected_bytes(keys as usize);
        let max_bytes = MAX_RESERVED_BYTES.min(context.max_held_bytes / 8);
        let bytes = expected.min(max_bytes.saturating_sub(self.reserved_bytes)).max(large_bytes);
        self.reserved_bytes += bytes;
        context.reserved_bytes += bytes;
    }

    /// Notes that a reply of `len` bytes to `keys` keys is complete, and releases those keys' share of the reservation. The keys must still
    /// count as pending.
    #[inline]
    pub(super) fn release_reservation(&mut self, keys: u32, len: usize, context: &mut ClientContext) {
        let pending = self.pending_keys() as usize;
        if pending <= 1 {
            return self.end_reservation(context);
        }
        if keys > 0 {
            context.reply_sizes[usize::from(self.pool)].add(keys as usize, len);
            let bytes = self.reserved_bytes * keys as usize / pending;
            self.reserved_bytes -= bytes;
            context.reserved_bytes -= bytes;
        }
    }

    pub(super) fn end_reservation(&mut self, context: &mut ClientContext) {
        context.reserved_bytes -= std::mem::take(&mut self.reserved_bytes);
    }
}

impl Clients {
    /// Whether a get of `keys` keys must wait, given that [memory is short](Self::is_short_of_memory). `large_bytes` is the total size of
    /// those of its values that are known to be large.
    pub(crate) fn must_wait(&self, id: ClientId, keys: usize, large_bytes: usize) -> bool {
        let client = &self.table[id];
        let context = &self.context;
        let keys = keys + client.pending_keys() as usize;
        let is_large = large_bytes > 0 || client.has_backlog();
        if keys <= 1 {
            // Reservations may wait for a slow server, which must not delay the lone gets of other servers.
            return is_large && context.is_half_full();
        }
        // The average says little about a few keys. They may be small, while a crowd reads large values from the same pool.
        let expected = context.reply_sizes[usize::from(client.pool)].expected_bytes(keys);
        let is_likely_large = keys > FEW_KEYS as usize && expected >= LARGE_REPLY;
        is_large || is_likely_large || context.is_nearly_full() || context.is_nearly_reserved()
    }
}
