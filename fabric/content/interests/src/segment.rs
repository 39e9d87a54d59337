//! Divides a version of a file into segments.
//!
//! The division is a part of the meaning of a segment's name. It must stay the same on all nodes and in all releases.

use std::time::Duration;

use bytes::Bytes;

use crate::packet::{Data, Fields, MAX_DATA};

/// Bytes of a file in a chunk. The last chunk may have fewer.
pub const CHUNK_LEN: u64 = 1 << 20;
/// Bytes of a file in a segment, unless its name is very long.
pub const SEGMENT_LEN: usize = 1024;
/// A file has one segment if it has at most so many bytes together with the name of its version.
const ONE_SEGMENT: usize = 1335;
/// The most bytes that a segment's packet has beside its content and the name of its version.
const OVERHEAD: usize = 79;

/// Returns the length of the segments of a version whose encoded name is `version`. It is a power of two, so no segment lies in two
/// chunks. `None` if the name leaves no room in a packet.
#[inline]
pub(crate) fn segment_len(version: &[u8]) -> Option<u64> {
    let room = (MAX_DATA - OVERHEAD).checked_sub(version.len())?;
    Some(1 << room.min(SEGMENT_LEN).checked_ilog2()?)
}

/// A chunk of a version of a file. Clones share its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// The position of the chunk in the file, in units of [`CHUNK_LEN`].
    pub index: u64,
    /// The bytes of the file.
    pub data: Bytes,
    /// The length of the whole file.
    pub file_length: u64,
    /// The FreshnessPeriod of the segments: a minute at most.
    pub freshness: Duration,
}

impl Chunk {
    /// Whether the file is not divided.
    pub(crate) fn is_one_segment(&self, version: &[u8]) -> bool {
        self.file_length.saturating_add(version.len() as u64) <= ONE_SEGMENT as u64
    }

    /// Returns the fields of a segment of the version whose encoded name is `version`. `None` if it is not in this chunk.
    pub fn segment<'a>(&'a self, version: &'a [u8], number: u64) -> Option<Fields<'a>> {
        let len = if self.is_one_segment(version) { ONE_SEGMENT as u64 } else { segment_len(version)? };
        let last = self.file_length.saturating_sub(1) / len;
        let start = (number <= last).then(|| number * len)?;
        let offset = usize::try_from(start.checked_sub(self.index.checked_mul(CHUNK_LEN)?)?).ok()?;
        let content = self.data.get(offset..)?.get(..len.min(self.file_length - start) as usize)?;
        Some(Fields { name: version, segment: Some((number, last)), freshness: self.freshness, content })
    }

    /// Returns the packet of the file's first segment.
    pub(crate) fn first_segment(&self, version: &[u8]) -> Option<Data> {
        Data::new(&self.segment(version, 0)?)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn chunk(index: u64, file_length: u64) -> Chunk {
        static ZEROS: [u8; CHUNK_LEN as usize] = [0; _];
        let len = file_length.saturating_sub(index * CHUNK_LEN).min(CHUNK_LEN) as usize;
        Chunk {
            index,
            data: Bytes::from_static(&ZEROS[..len]),
            file_length,
            freshness: Duration::from_secs(1),
        }
    }

    #[test]
    fn the_division_never_changes() {
        // Bytes of the version's name and of the file; the length of the first segment and the number of the last.
        for (name_len, file_length, expected) in [
            (30, 0, Some((0, 0))),
            (30, 1305, Some((1305, 0))),
            (30, 1306, Some((1024, 1))),
            (30, 2048, Some((1024, 1))),
            (297, 2049, Some((1024, 2))),
            (298, 2049, Some((512, 4))),
            (1320, 100, Some((1, 99))),
            (1321, 100, None),
        ] {
            let (chunk, version) = (chunk(0, file_length), vec![0; name_len]);
            let first =
                chunk.segment(&version, 0).map(|first| (first.content.len(), first.segment.unwrap().1));
            assert_eq!(first, expected, "{name_len} {file_length}");
        }
    }

    proptest! {
        #[test]
        fn each_segment_is_in_its_chunk_and_fits_a_packet(
            name_len in 0..1321_usize,
            file_length in prop_oneof![0..1400_u64, 0..3 * CHUNK_LEN, any::<u64>()],
            position: u64,
        ) {
            let version = vec![0; name_len];
            let len = segment_len(&version).unwrap();
            let last = chunk(0, file_length).segment(&version, 0).unwrap().segment.unwrap().1;
            for number in [0, position % (last + 1), last] {
                let index = number * len / CHUNK_LEN;
                prop_assert!(Data::new(&chunk(index, file_length).segment(&version, number).unwrap()).is_some());
                prop_assert!(chunk(index ^ 1, file_length).segment(&version, number).is_none());
            }
            prop_assert!(chunk(last * len / CHUNK_LEN, file_length).segment(&version, last + 1).is_none());
        }
    }
}
