//! Caches the signatures of a chunk's segments, so that a worker hashes each segment once.

use std::cell::Cell;

use fabric_dataplane::packet::Sum;

use crate::packet::{Signature, sign};
use crate::segment::{CHUNK_LEN, Chunk, SEGMENT_LEN, segment_len};

#[derive(Clone, Copy, Debug)]
struct Signed {
    signature: Signature,
    /// The Internet checksum sum of the whole packet.
    sum: Sum,
}

/// The signatures of one chunk under one encoded name. The host allocates the slots, and a worker fills them on demand.
///
/// There is one slot for each [`SEGMENT_LEN`] bytes, so a client cannot raise the memory use with a long name. Such a name has more
/// segments than slots, and those without a slot are hashed each time.
#[derive(Debug, Default)]
pub(crate) struct Signatures(Box<[Cell<Option<Signed>>]>);

impl Signatures {
    pub(crate) fn new(chunk: &Chunk) -> Self {
        Self(vec![Cell::new(None); chunk.data.len().div_ceil(SEGMENT_LEN)].into())
    }

    /// Replaces the bytes in `out` with the packet of a segment, and returns their sum. `None` if the segment is not in the chunk.
    ///
    /// All calls must pass the same `chunk` and `version`, because the signature covers both.
    pub(crate) fn write_segment(
        &self,
        chunk: &Chunk,
        version: &[u8],
        number: u64,
        out: &mut Vec<u8>,
    ) -> Option<Sum> {
        let fields = chunk.segment(version, number)?;
        let slot = segment_len(version).and_then(|len| self.0.get((number % (CHUNK_LEN / len)) as usize));
        if let Some(Signed { signature, sum }) = slot.and_then(Cell::get) {
            fields.write(out, |_| signature);
            return Some(sum);
        }
        fields.write(out, sign);
        let sum = Sum::of(out);
        if let Some(slot) = slot {
            slot.set(out.last_chunk().map(|&signature| Signed { signature, sum }));
        }
        Some(sum)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::packet::Data;

    /// Returns the second and last chunk of a file.
    fn chunk(byte: u8) -> Chunk {
        Chunk {
            index: 1,
            data: vec![byte; 3001].into(),
            file_length: CHUNK_LEN + 3001,
            freshness: Duration::from_secs(1),
        }
    }

    #[test]
    fn a_repeated_segment_is_neither_hashed_nor_summed() {
        let (signatures, mut out) = (Signatures::new(&chunk(1)), Vec::new());
        let mut write = |chunk, number| {
            let sum = signatures.write_segment(&chunk, b"name", number, &mut out).unwrap();
            (sum, *out.last_chunk::<32>().unwrap())
        };
        for number in 1024..1027 {
            // Other content would change the result if it were computed again.
            assert_eq!(write(chunk(1), number), write(chunk(2), number));
        }
    }

    #[test]
    fn segments_of_any_length_equal_newly_signed_packets() {
        for name_len in [30, 31, 297, 298, 1000, 1320] {
            let (chunk, version, mut out) = (chunk(1), vec![0; name_len], Vec::new());
            let (signatures, len) = (Signatures::new(&chunk), segment_len(&version).unwrap());
            let numbers = CHUNK_LEN / len..chunk.file_length.div_ceil(len);
            for number in numbers.clone().chain(numbers) {
                let expected = Data::new(&chunk.segment(&version, number).unwrap()).unwrap();
                let sum = signatures.write_segment(&chunk, &version, number, &mut out);
                assert_eq!((&out[..], sum), (expected.bytes(), Some(expected.sum())), "{name_len} {number}");
            }
            assert_eq!(signatures.write_segment(&chunk, &version, 0, &mut out), None);
        }
    }
}
