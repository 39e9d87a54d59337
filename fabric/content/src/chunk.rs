//! Objects and their chunks.
//!
//! An object is one version of a file or of a block. Its chunks hold [`CHUNK_LEN`] bytes each, the last one what is left. A
//! chunk is stored and sent like this:
//!
//! ```text
//! ┌────────────────────────┬──────────┬─────────────────────────────┐
//! │ length of the data, 4 B │ data     │ appendix of a bridge        │
//! │ little-endian           │ ≤ 1 MiB  │ ≤ 64 KiB, such as checksums │
//! └────────────────────────┴──────────┴─────────────────────────────┘
//! ```
//!
//! The digest of a chunk covers all of it. An appendix begins with its kind in one byte, and with a unit of data in four big-endian bytes.
//! Values of equal length follow, one for each unit. So a node can cut and [`join`] chunks without knowing the kind.

use std::ops::Range;

use bytes::Bytes;
use fabric_chunk::Buffer;
use naming::component::ComponentType;
use naming::{Name, NameError};

/// Bytes of data in a chunk. The last chunk of an object may have fewer.
pub const CHUNK_LEN: u64 = 1 << 20;
/// Bytes that a bridge may append to a chunk.
pub const MAX_APPENDIX: usize = 64 << 10;
/// Bytes of the length in front of the data.
pub(crate) const HEADER: usize = 4;
/// Bytes of an appendix in front of its values.
const APPENDIX_HEADER: usize = 5;

/// One version of something that has content.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Object {
    /// The name, with its version: `/files/models/llama.bin/v=7`.
    pub name: Name,
    /// The length in bytes.
    pub length: u64,
}

/// The part of a chunk that belongs to a range of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// Index of the chunk.
    pub chunk: u64,
    /// Range within the chunk's data.
    pub range: Range<usize>,
}

impl Object {
    /// Returns the name of chunk `index`.
    ///
    /// # Errors
    /// If the object's name is nearly as long as names may be.
    pub fn chunk(&self, index: u64) -> Result<Name, NameError> {
        self.name.as_name().numbered(ComponentType::SEGMENT, index)
    }

    /// Returns the number of chunks. An empty object has none.
    pub fn chunks(&self) -> u64 {
        self.length.div_ceil(CHUNK_LEN)
    }

    /// Returns the length of the data of chunk `index`; 0 behind the end.
    pub fn chunk_len(&self, index: u64) -> usize {
        len_of(self.length, index)
    }

    /// Returns the pieces that make up `range`, in order. What is behind the end is left out.
    pub fn pieces(&self, range: Range<u64>) -> impl Iterator<Item = Piece> + Send + use<> {
        let (start, end) = (range.start, range.end.min(self.length));
        let chunks = if start < end { start / CHUNK_LEN..end.div_ceil(CHUNK_LEN) } else { 0..0 };
        chunks.map(move |chunk| {
            let first = chunk * CHUNK_LEN;
            let range = start.max(first) - first..end.min(first + CHUNK_LEN) - first;
            Piece { chunk, range: range.start as usize..range.end as usize }
        })
    }
}

/// Returns the length of the data of chunk `index` of an object with `length` bytes; 0 behind the end.
pub fn len_of(length: u64, index: u64) -> usize {
    let left = length.saturating_sub(index.saturating_mul(CHUNK_LEN));
    left.min(CHUNK_LEN) as usize
}

/// Makes a chunk to which exactly `len` bytes of data are to be appended.
pub fn empty(len: usize) -> Buffer {
    empty_with_appendix(len, 0)
}

/// The same with room for `appendix` bytes behind the data.
pub fn empty_with_appendix(len: usize, appendix: usize) -> Buffer {
    let mut chunk = Buffer::with_capacity(HEADER + len + appendix);
    chunk.extend_from_slice(&(len as u32).to_le_bytes());
    chunk
}

/// Returns the data that was appended to an [`empty`] chunk so far.
pub fn filled(chunk: &Buffer) -> &[u8] {
    &chunk[HEADER..]
}

/// Returns the data of a chunk, without copying it. `None` if the bytes are no chunk.
pub fn data(chunk: &Bytes) -> Option<Bytes> {
    Some(chunk.slice(HEADER..data_end(chunk)?))
}

/// Returns the appendix of a chunk, without copying it. `None` if the bytes are no chunk.
pub fn appendix(chunk: &Bytes) -> Option<Bytes> {
    Some(chunk.slice(data_end(chunk)?..))
}

/// Returns one chunk with these ranges of the data of other chunks. `None` if their appendices differ in kind, or a range splits a unit.
pub fn join(parts: &[(Bytes, Range<usize>)]) -> Option<Bytes> {
    let first = appendix(&parts.first()?.0)?;
    let header = first.first_chunk::<APPENDIX_HEADER>();
    let (mut len, mut tail) = (0_usize, header.map(Vec::from).unwrap_or_default());
    for (chunk, range) in parts {
        let (data, appendix) = (data(chunk)?, appendix(chunk)?);
        if data.get(range.clone())?.is_empty() || appendix.first_chunk() != header {
            return None;
        }
        if header.is_some() {
            tail.extend_from_slice(values(&appendix, data.len(), range, len)?);
        }
        len += range.len();
    }
    let mut joined = empty_with_appendix(len, tail.len());
    for (chunk, range) in parts {
        joined.extend_from_slice(&chunk[HEADER..][range.clone()]);
    }
    joined.extend_from_slice(&tail);
    Some(joined.freeze())
}

/// Returns a chunk with `data`, which is the `range` of a chunk with this `appendix` and `len` bytes of data. `None` if that splits a unit.
pub(crate) fn cut(data: &[u8], range: &Range<usize>, appendix: &[u8], len: usize) -> Option<Bytes> {
    let tail = match appendix.get(..APPENDIX_HEADER) {
        Some(header) => [header, values(appendix, len, range, 0)?].concat(),
        None => Vec::new(),
    };
    let mut chunk = empty_with_appendix(data.len(), tail.len());
    chunk.extend_from_slice(data);
    chunk.extend_from_slice(&tail);
    Some(chunk.freeze())
}

/// Returns the values for a `range` of `len` bytes of data, which moves to `offset` in another chunk. `None` if that splits a unit.
fn values<'a>(appendix: &'a [u8], len: usize, range: &Range<usize>, offset: usize) -> Option<&'a [u8]> {
    let ([_, unit @ ..], values) = appendix.split_first_chunk::<APPENDIX_HEADER>()?;
    let unit = u32::from_be_bytes(*unit) as usize;
    let end = if range.end == len { range.end.checked_next_multiple_of(unit)? } else { range.end };
    if ![offset, range.start, end].iter().all(|offset| offset.is_multiple_of(unit)) {
        return None;
    }
    let width = values.len() / len.div_ceil(unit);
    values.get(range.start / unit * width..end / unit * width)
}

/// Returns where the data ends, if the chunk holds it all.
fn data_end(chunk: &Bytes) -> Option<usize> {
    let len = u32::from_le_bytes(*chunk.first_chunk::<HEADER>()?) as usize;
    let end = HEADER + len;
    (len as u64 <= CHUNK_LEN && end <= chunk.len() && chunk.len() - end <= MAX_APPENDIX).then_some(end)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn object(length: u64) -> Object {
        Object { name: "/files/a/b/v=1".parse().unwrap(), length }
    }

    #[test]
    fn chunks_have_names() {
        let object = object(CHUNK_LEN + 1);
        assert_eq!(object.chunk(1).unwrap().to_string(), "/files/a/b/v=1/seg=1");
        assert_eq!((object.chunks(), object.chunk_len(0), object.chunk_len(1)), (2, CHUNK_LEN as usize, 1));
        assert_eq!(object.chunk_len(2), 0);
    }

    #[test]
    fn a_chunk_reads_back() {
        let mut chunk = empty_with_appendix(3, 3);
        chunk.extend_from_slice(b"abc");
        chunk.extend_from_slice(b"sum");
        let chunk = chunk.freeze();
        assert_eq!(data(&chunk).unwrap(), "abc");
        assert_eq!(appendix(&chunk).unwrap(), "sum");
    }

    fn framed(data: &[u8], unit: u8, values: &[u8]) -> Bytes {
        [&[data.len() as u8, 0, 0, 0], data, &[1, 0, 0, 0, unit], values].concat().into()
    }

    #[test]
    fn chunks_are_cut_and_joined_between_units_only() {
        let (one, other) = (framed(b"aabbc", 2, b"ABC"), framed(b"xxy", 2, b"XY"));
        let joined = |range| join(&[(one.clone(), range), (other.clone(), 0..3)]);
        assert_eq!(joined(2..4), Some(framed(b"bbxxy", 2, b"BXY")));
        assert_eq!([1..4, 2..3, 2..5, 2..6].map(joined), [const { None }; 4]);
        assert_eq!(join(&[(one, 0..2), (framed(b"x", 1, b"X"), 0..1)]), None);
    }

    proptest! {
        #[test]
        fn any_appendix_is_cut_or_refused(unit in 0..4_u8, values: Vec<u8>, start in 0..8_usize, end in 0..8_usize) {
            if let Some(cut) = join(&[(framed(b"abcdef", unit, &values), start..end)]) {
                prop_assert_eq!(&data(&cut).unwrap()[..], &b"abcdef"[start..end]);
            }
        }

        #[test]
        fn pieces_cover_a_range_once(length in 0..5 * CHUNK_LEN, start in 0..5 * CHUNK_LEN, len in 0..5 * CHUNK_LEN) {
            let object = object(length);
            let mut at = start;
            for piece in object.pieces(start..start + len) {
                prop_assert!(!piece.range.is_empty() && piece.range.end <= object.chunk_len(piece.chunk));
                prop_assert_eq!(piece.chunk * CHUNK_LEN + piece.range.start as u64, at);
                at += piece.range.len() as u64;
            }
            prop_assert_eq!(at, (start + len).min(length).max(start));
        }

        #[test]
        fn any_bytes_are_a_chunk_or_none(bytes: Vec<u8>) {
            let bytes = Bytes::from(bytes);
            if let (Some(data), Some(appendix)) = (data(&bytes), appendix(&bytes)) {
                prop_assert_eq!(data.len() + appendix.len() + HEADER, bytes.len());
            }
        }
    }
}
