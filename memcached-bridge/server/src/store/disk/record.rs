//! An item as it stands on disk.
//!
//! | bytes | what |
//! |---|---|
//! | 4 | CRC-32C of all that follows |
//! | 4 | length of the value |
//! | 8 | version |
//! | 4 | when it ends, in seconds since the Unix epoch; 0 if it never does |
//! | 4 | the client's flags |
//! | 1 | length of the key |
//! | 1 | marks |
//! | | key, value |
//!
//! Numbers are little-endian.

use super::places::UNIT;
use crate::store::item::{Metadata, measured};
use crate::store::{Expiry, Item};

/// Bytes before the key.
pub(super) const HEAD: usize = 26;

const FETCHED: u8 = 1;
const STALE: u8 = 2;
const TOKEN_SENT: u8 = 4;
const BINARY_KEY: u8 = 8;
/// The value begins with the CAS that the client has chosen.
const CHOSEN_CAS: u8 = 16;

/// A record whose checksum is right.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Record<'a> {
    pub(super) key: &'a [u8],
    /// The value, or the CAS that the client has chosen and then the value.
    body: &'a [u8],
    version: u64,
    /// When it ends, in seconds since the Unix epoch; 0 if it never does.
    pub(super) ends: u32,
    flags: u32,
    marks: u8,
}

/// Bytes that the record of an item takes in the log.
pub(super) fn space(item: &Item) -> usize {
    (HEAD + item.key().len() + item.body().len()).next_multiple_of(UNIT as usize)
}

/// The length of the record whose head is at the front of `bytes`. `None` if there is no whole head.
pub(super) fn length(bytes: &[u8]) -> Option<usize> {
    let head = bytes.first_chunk::<HEAD>()?;
    Some(HEAD + usize::from(head[24]) + number(&head[4..8]) as usize)
}

/// Appends the record of `item`, and fills up to the next place.
pub(super) fn append(out: &mut Vec<u8>, item: &Item, ends: u32) {
    let start = out.len();
    let marks = [
        (item.fetched, FETCHED),
        (item.stale, STALE),
        (item.token_sent, TOKEN_SENT),
        (item.binary_key, BINARY_KEY),
        (item.has_chosen_cas(), CHOSEN_CAS),
    ];
    let marks = marks.into_iter().filter(|(is_set, _)| *is_set).map(|(_, mark)| mark).sum();
    out.extend_from_slice(&[0; 4]);
    out.extend_from_slice(&(item.body().len() as u32).to_le_bytes());
    out.extend_from_slice(&item.version.to_le_bytes());
    out.extend_from_slice(&ends.to_le_bytes());
    out.extend_from_slice(&item.flags.to_le_bytes());
    out.extend_from_slice(&[item.key().len() as u8, marks]);
    out.extend_from_slice(item.key());
    out.extend_from_slice(item.body());
    let checksum = crc32c::crc32c(&out[start + 4..]);
    out[start..start + 4].copy_from_slice(&checksum.to_le_bytes());
    out.resize(start + space(item), 0);
}

/// Reads the record at the front of `bytes`. `None` if it is damaged or not whole.
pub(super) fn read(bytes: &[u8]) -> Option<Record<'_>> {
    let (head, rest) = bytes.get(..length(bytes)?)?.split_at(HEAD);
    if crc32c::crc32c_append(crc32c::crc32c(&head[4..]), rest) != number(&head[..4]) {
        return None;
    }
    let (key, body) = rest.split_at(usize::from(head[24]));
    let (version, ends, flags, marks) =
        (version(head), number(&head[16..20]), number(&head[20..24]), head[25]);
    Some(Record { key, body, version, ends, flags, marks })
}

/// What a listing tells of the item at the front of `bytes`, whose value need not be there. The checksum is not looked at. `None` if the key is not
/// whole.
pub(super) fn metadata(bytes: &[u8], unix_at_zero: u64) -> Option<Metadata<'_>> {
    let (head, rest) = bytes.split_at_checked(HEAD)?;
    let (key, body) = rest.split_at_checked(usize::from(head[24]))?;
    let (body_len, flags, marks) = (number(&head[4..8]) as usize, number(&head[20..24]), head[25]);
    let (cas, value_len) = match marks & CHOSEN_CAS {
        0 => (version(head), body_len),
        _ => (u64::from_le_bytes(*body.first_chunk()?), body_len.saturating_sub(size_of::<u64>())),
    };
    Some(Metadata {
        key,
        binary_key: marks & BINARY_KEY != 0,
        flags,
        cas,
        version: version(head),
        expiry: Expiry::from_unix(number(&head[16..20]), unix_at_zero),
        accessed: None,
        fetched: marks & FETCHED != 0,
        measured: measured(key, value_len, flags),
    })
}

impl Record<'_> {
    /// The item, which ends at `expiry`.
    pub(super) fn item(&self, expiry: Expiry) -> Item {
        let mut item = Item::new(self.key, [self.body, b""], self.flags, expiry);
        let has = |mark| self.marks & mark != 0;
        item.version = self.version;
        item.has_chosen_cas = has(CHOSEN_CAS) && self.body.len() >= size_of::<u64>();
        item.fetched = has(FETCHED);
        item.stale = has(STALE);
        item.token_sent = has(TOKEN_SENT);
        item.binary_key = has(BINARY_KEY);
        item
    }
}

fn version(head: &[u8]) -> u64 {
    u64::from(number(&head[8..12])) | u64::from(number(&head[12..16])) << 32
}

fn number(bytes: &[u8]) -> u32 {
    bytes.first_chunk().map_or(0, |bytes| u32::from_le_bytes(*bytes))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn an_item_comes_back_as_it_was_and_a_damaged_one_does_not(
            key in prop::collection::vec(any::<u8>(), 1..=250),
            value in prop::collection::vec(any::<u8>(), 0..300),
            (version, chosen_cas, ends, flags, marks) in any::<(u64, Option<u64>, u32, u32, [bool; 4])>(),
            damaged in any::<prop::sample::Index>(),
        ) {
            let mut item = Item::new(&key, [&value, b""], flags, Expiry::NEVER);
            item.version = version;
            item.choose_cas(chosen_cas);
            [item.fetched, item.stale, item.token_sent, item.binary_key] = marks;
            let mut bytes = Vec::new();
            append(&mut bytes, &item, ends);
            prop_assert_eq!(bytes.len(), space(&item));
            let record = read(&bytes).unwrap();
            prop_assert_eq!((record.key, record.ends), (&key[..], ends));
            prop_assert_eq!(format!("{:?}", record.item(Expiry::NEVER)), format!("{item:?}"));
            let length = length(&bytes).unwrap();
            let head = HEAD + key.len() + chosen_cas.map_or(0, |_| 8);
            let told = metadata(&bytes[..head], 0).unwrap();
            let expected = Metadata { expiry: Expiry::from_unix(ends, 0), accessed: None, ..item.metadata() };
            prop_assert_eq!(told, expected);
            prop_assert_eq!(metadata(&bytes[..head - 1], 0), None);
            prop_assert_eq!(read(&bytes[..length - 1]), None);
            bytes[damaged.index(length)] ^= 4;
            prop_assert_eq!(read(&bytes), None);
        }

        #[test]
        fn any_bytes_are_read_without_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
            _ = (read(&bytes), metadata(&bytes, 0));
        }
    }
}
