//! Writes changed copies of records. A function gets a record without its length, and returns `None` if it is damaged.

use super::{field, varint, write_varint};

/// The length -1 for the value, and the number 0 for the headers, as varints.
const NO_VALUE_OR_HEADERS: [u8; 2] = [1, 0];

/// Appends a record with another value.
pub(super) fn with_value(record: &[u8], value: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let (head, mut rest) = split_at_value(record)?;
    field(&mut rest)?;
    let mut length = Vec::new();
    write_varint(&mut length, value.len() as i64);
    append(&[head, &length, value, rest], out);
    Some(())
}

/// Appends a record without its value and its headers.
pub(super) fn as_tombstone(record: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let (head, _) = split_at_value(record)?;
    append(&[head, &NO_VALUE_OR_HEADERS], out);
    Some(())
}

/// Splits a record behind its attributes, timestamp, offset and key.
fn split_at_value(record: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut rest = record.get(1..)?;
    varint(&mut rest)?;
    varint(&mut rest)?;
    field(&mut rest)?;
    Some(record.split_at(record.len() - rest.len()))
}

/// Appends the parts of a record, with their length in front.
fn append(parts: &[&[u8]], out: &mut Vec<u8>) {
    write_varint(out, parts.iter().map(|part| part.len() as i64).sum());
    parts.iter().for_each(|part| out.extend_from_slice(part));
}
