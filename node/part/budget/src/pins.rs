//! Counts the cached chunks that wait for slow clients. A slice keeps its whole chunk in memory, also after the cache has evicted it.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use crate::striped::CacheLine;
use crate::{Budget, Priority, Reservation, guarded};

/// The bytes that a connection gets at a time without a reservation.
pub const PIECE_BYTES: usize = 32 << 10;
/// Parts of the table, each with its own lock. A prime spreads aligned addresses evenly.
const SHARDS: usize = 31;

/// Pinned chunks by their address, each with the number of its pins. All readers of a chunk share one reservation.
type Shard = HashMap<usize, (usize, Reservation)>;

#[derive(Default)]
pub(crate) struct Pins([CacheLine<Mutex<Shard>>; SHARDS]);

impl Pins {
    fn lock(&self, address: usize) -> MutexGuard<'_, Shard> {
        self.0[address % SHARDS].0.lock()
    }
}

struct Pin {
    budget: Budget,
    /// While it is held, no other chunk has its address.
    chunk: Bytes,
}

impl Drop for Pin {
    fn drop(&mut self) {
        let address = self.chunk.as_ptr().addr();
        if let Entry::Occupied(mut entry) = self.budget.0.pins.lock(address).entry(address) {
            entry.get_mut().0 -= 1;
            if entry.get().0 == 0 {
                drop(entry.remove());
            }
        }
    }
}

impl Budget {
    /// Counts a chunk until the result is dropped. `None` if the budget has no room for it.
    pub fn pin(&self, chunk: &Bytes) -> Option<impl Send + use<>> {
        let address = chunk.as_ptr().addr();
        match self.0.pins.lock(address).entry(address) {
            Entry::Occupied(mut entry) => entry.get_mut().0 += 1,
            Entry::Vacant(entry) => {
                _ = entry.insert((1, self.try_reserve(chunk.len() as u64, Priority::Speed)?))
            }
        }
        Some(Pin { budget: self.clone(), chunk: chunk.clone() })
    }

    /// Returns the bytes of `slice` that may wait for a client: all of them if their `chunk` can be pinned, and else a copy of the first
    /// [`PIECE_BYTES`]. The caller drops the chunk, and looks it up again for the rest.
    pub fn lend(&self, chunk: &Bytes, slice: Bytes) -> Bytes {
        if chunk.len() <= PIECE_BYTES {
            return slice;
        }
        match (slice.len() > PIECE_BYTES).then(|| self.pin(chunk)).flatten() {
            Some(pin) => guarded(slice, pin),
            None => Bytes::copy_from_slice(&slice[..slice.len().min(PIECE_BYTES)]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEN: usize = 4 * PIECE_BYTES;

    #[test]
    fn the_readers_of_a_chunk_share_its_reservation_and_others_get_pieces() {
        let budget = Budget::new(2 * LEN as u64);
        let [hot, cold] = [1, 2].map(|byte| Bytes::from(vec![byte; LEN]));
        let lent = [0, 1].map(|start| budget.lend(&hot, hot.slice(start..)));
        assert_eq!((lent[1].as_ptr(), lent[1].len()), (hot[1..].as_ptr(), LEN - 1));
        assert_eq!(budget.used(), LEN as u64);

        let piece = budget.lend(&cold, cold.clone());
        assert!(piece == cold[..PIECE_BYTES] && cold.is_unique(), "the piece holds its chunk");
        drop(lent);
        assert_eq!(budget.used(), 0);
        assert_eq!(budget.lend(&cold, cold.clone()).len(), LEN);
    }

    #[test]
    fn a_short_slice_does_not_hold_its_chunk() {
        let chunk = Bytes::from(vec![1; LEN]);
        let piece = Budget::new(u64::MAX).lend(&chunk, chunk.slice(..3));
        assert!(piece == chunk[..3] && chunk.is_unique());
    }
}
