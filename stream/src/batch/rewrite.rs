//! Writes changed copies of records. A function gets a record without its length, and returns `None` if it is damaged.

use super::{KEY_SCHEMA_HEADER, Record, field, varint, write_varint};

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

/// Appends a record without its value and its headers. Only the header that names the schema of its key stays, because consumers need it.
pub(super) fn as_tombstone(record: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let (head, mut headers) = split_at_value(record)?;
    field(&mut headers)?;
    let all = Record { headers, ..Record::default() }.each_header();
    let Some((name, Some(schema_id))) = all.filter(|(name, _)| *name == KEY_SCHEMA_HEADER).last() else {
        append(&[head, &NO_VALUE_OR_HEADERS], out);
        return Some(());
    };
    let mut rest = Vec::new();
    // The length of the value, and the number of headers.
    write_varint(&mut rest, -1);
    write_varint(&mut rest, 1);
    append(&[name], &mut rest);
    append(&[schema_id], &mut rest);
    append(&[head, &rest], out);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tombstone_keeps_the_schema_of_its_key() {
        let mut tombstone = Vec::new();
        as_tombstone(b"\0\0\0\x02k\x02v\x04\x02a\x02b\x1e__key_schema_id\x027", &mut tombstone).unwrap();
        assert_eq!(tombstone, b"\x32\0\0\0\x02k\x01\x02\x1e__key_schema_id\x027");
    }
}
