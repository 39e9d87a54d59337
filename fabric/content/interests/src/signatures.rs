//! Caches the signatures of a chunk's segments, so that a worker hashes each segment once.

use std::cell::Cell;

use fabric_dataplane::packet::Sum;

use crate::packet::{Signature, Trailer, trailer};
use crate::segment::{CHUNK_LEN, Chunk, SEGMENT_LEN, segment_len};

#[derive(Clone, Copy, Debug)]
struct Signed {
    signature: Signature,
    /// The Internet checksum sum of the whole packet.
    sum: Sum,
}

/// The packet of a segment in three parts. The content stays in its chunk until it is copied into a frame.
pub(crate) struct Segment<'a> {
    pub(crate) head: &'a [u8],
    pub(crate) content: &'a [u8],
    pub(crate) trailer: Trailer,
    /// The Internet checksum sum of the whole packet.
    pub(crate) sum: Sum,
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

    /// Returns the packet of a segment, whose head replaces the bytes in `head`. `None` if the segment is not in the chunk.
    ///
    /// All calls must pass the same `chunk` and `version`, because the signature covers both.
    pub(crate) fn segment<'a>(
        &self,
        chunk: &'a Chunk,
        version: &'a [u8],
        number: u64,
        head: &'a mut Vec<u8>,
    ) -> Option<Segment<'a>> {
        let fields = chunk.segment(version, number)?;
        let positions = fields.write_head(head);
        let slot = segment_len(version).and_then(|len| self.0.get((number % (CHUNK_LEN / len)) as usize));
        let signed = slot.and_then(Cell::get).unwrap_or_else(|| {
            let signature = fields.sign(&positions, head);
            let sum = Sum::of(head).then_bytes(fields.content).then_bytes(&trailer(&signature));
            if let Some(slot) = slot {
                slot.set(Some(Signed { signature, sum }));
            }
            Signed { signature, sum }
        });
        Some(Segment { head, content: fields.content, trailer: trailer(&signed.signature), sum: signed.sum })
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
            let segment = signatures.segment(&chunk, b"name", number, &mut out).unwrap();
            (segment.sum, segment.trailer)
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
                let segment = signatures.segment(&chunk, &version, number, &mut out).unwrap();
                let bytes = [segment.head, segment.content, &segment.trailer].concat();
                assert_eq!(
                    (&bytes[..], segment.sum),
                    (expected.bytes(), expected.sum()),
                    "{name_len} {number}"
                );
                assert!(
                    chunk.data.as_ptr_range().contains(&segment.content.as_ptr()),
                    "the content was copied"
                );
            }
            assert!(signatures.segment(&chunk, &version, 0, &mut out).is_none());
        }
    }
}
