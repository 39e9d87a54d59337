//! Output buffers, and a pool that recycles their memory between connections.

/// Maximum number of buffers in a [`BufferPool`].
const MAX_SPARES: usize = 64;
/// Maximum capacity in bytes of a buffer that is kept for reuse.
const MAX_SPARE_BYTES: usize = 256 * 1024;

/// A pool of empty buffers. Connections borrow them, so that an idle connection owns no memory.
#[derive(Debug, Default)]
pub(crate) struct BufferPool(Vec<Vec<u8>>);

impl BufferPool {
    pub(crate) fn take(&mut self) -> Vec<u8> {
        self.0.pop().unwrap_or_default()
    }

    pub(crate) fn put(&mut self, mut bytes: Vec<u8>) {
        if self.0.len() < MAX_SPARES && (1..=MAX_SPARE_BYTES).contains(&bytes.capacity()) {
            bytes.clear();
            self.0.push(bytes);
        }
    }

    /// Returns the memory of `bytes` to the pool if `bytes` is empty.
    pub(crate) fn collect(&mut self, bytes: &mut Vec<u8>) {
        if bytes.is_empty() && bytes.capacity() > 0 {
            self.put(std::mem::take(bytes));
        }
    }

    /// Appends `bytes` to `into`. If `into` has no memory yet, it gets a buffer from the pool.
    pub(crate) fn append(&mut self, into: &mut Vec<u8>, bytes: &[u8]) {
        if into.capacity() == 0 && !bytes.is_empty() {
            *into = self.take();
        }
        into.extend_from_slice(bytes);
    }
}

/// Appends `piece` to a buffered server reply. If the reply would exceed `max_len`, it is replaced by a byte that makes parsing fail. If it
/// were only cleared, later pieces of the value could be mistaken for a reply.
pub(crate) fn append_or_spoil(reply: &mut Vec<u8>, piece: &[u8], max_len: usize) {
    if reply.len() + piece.len() <= max_len {
        reply.extend_from_slice(piece);
    } else {
        reply.clear();
        reply.push(b'-');
    }
}

/// A first-in, first-out buffer of bytes that wait to be sent.
#[derive(Debug, Default)]
pub(crate) struct Buffer {
    bytes: Vec<u8>,
    sent: usize,
}

impl Buffer {
    pub(crate) fn as_slice(&self) -> &[u8] {
        &self.bytes[self.sent..]
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len() - self.sent
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn push(&mut self, bytes: &[u8], spares: &mut BufferPool) {
        if self.sent > MAX_SPARE_BYTES && self.sent > self.bytes.len() / 2 {
            self.bytes.drain(..self.sent);
            self.sent = 0;
        }
        spares.append(&mut self.bytes, bytes);
    }

    /// Appends `bytes`. An empty buffer takes over their allocation instead of copying them.
    pub(crate) fn push_whole(&mut self, bytes: Vec<u8>, spares: &mut BufferPool) {
        if self.is_empty() {
            spares.put(std::mem::replace(&mut self.bytes, bytes));
            self.sent = 0;
        } else {
            self.push(&bytes, spares);
            spares.put(bytes);
        }
    }

    /// Shortens the unsent bytes to the first `len`.
    pub(crate) fn truncate(&mut self, len: usize) {
        self.bytes.truncate(self.sent + len);
    }

    /// Removes the first `len` bytes, which have been sent.
    pub(crate) fn advance(&mut self, len: usize, spares: &mut BufferPool) {
        self.sent += len;
        debug_assert!(self.sent <= self.bytes.len(), "more was sent than there was");
        if self.is_empty() {
            self.sent = 0;
            self.bytes.clear();
            spares.collect(&mut self.bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_come_out_in_order_and_the_memory_goes_round() {
        let (mut buffer, mut spares) = (Buffer::default(), BufferPool::default());
        let mut expected: Vec<u8> = Vec::new();
        for round in 0..5000usize {
            let bytes: Vec<u8> = (0..round % 97).map(|index| (round + index) as u8).collect();
            match round % 3 {
                0 => buffer.push_whole(bytes.clone(), &mut spares),
                _ => buffer.push(&bytes, &mut spares),
            }
            expected.extend(bytes);
            let sent = expected.len().min(round % 80);
            assert_eq!(buffer.as_slice()[..sent], expected[..sent], "round {round}");
            buffer.advance(sent, &mut spares);
            expected.drain(..sent);
        }
        buffer.advance(buffer.len(), &mut spares);
        assert!(buffer.is_empty() && buffer.bytes.capacity() == 0 && !spares.0.is_empty());
    }
}
