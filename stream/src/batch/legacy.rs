//! Messages of the formats 0 and 1, which Kafka wrote before version 0.11. Brokers send them as they are in the log.
//!
//! ```text
//!  0 offset, 8 B           16 format, 1 B        18 timestamp, 8 B, in format 1 only
//!  8 length of the rest    17 attributes, 1 B       key and value, each behind a length of 4 B
//! 12 CRC32 of the rest
//! ```
//!
//! The value of a compressed message is a row of messages, and its offset is that of the last one.

use bytes::{Buf as _, BytesMut};

use super::{APPEND_TIME, Batch, CODEC, FORMAT, Plain, Record, batches, write_varint};
use crate::compression::{Unreadable, decompress};

/// Bytes of a message of format 0 without key and value.
pub(super) const SHORTEST: usize = 26;
/// The number of the codec, and the place of the checksum in the header of its frames.
const LZ4: i16 = 3;
const LZ4_CHECKSUM: usize = 6;

/// Returns a batch of format 2 with the records of a message.
pub(super) fn upgrade(message: Batch<'_>, max_bytes: usize) -> Result<BytesMut, Unreadable> {
    let (attributes, outer) = read(message).ok_or(Unreadable::Damaged)?;
    if attributes & CODEC == 0 {
        return write(&[outer], attributes).ok_or(Unreadable::Damaged);
    }
    let value = outer.value.ok_or(Unreadable::Damaged)?;
    let inner = match (message.0[FORMAT], attributes & CODEC) {
        (0, LZ4) => early_lz4(value, max_bytes)?,
        (_, codec) => decompress(codec, value, max_bytes)?,
    };
    upgrade_inner(&inner, outer, attributes).ok_or(Unreadable::Damaged)
}

/// Returns a batch with the messages inside a compressed one. `None` if they are damaged.
fn upgrade_inner(inner: &[u8], outer: Record<'_>, attributes: i16) -> Option<BytesMut> {
    // The offsets are counted back from the last message, so none may be missing.
    if batches(inner).map(Batch::byte_len).sum::<usize>() != inner.len() {
        return None;
    }
    let mut records = batches(inner).map(|inner| Some(read(inner)?.1)).collect::<Option<Vec<_>>>()?;
    // Inner offsets are relative in format 1. In format 0 the difference is 0.
    let shift = outer.offset.checked_sub(records.last()?.offset)?;
    for record in &mut records {
        record.offset = record.offset.checked_add(shift)?;
        if attributes & APPEND_TIME != 0 {
            record.timestamp = outer.timestamp;
        }
    }
    write(&records, attributes)
}

/// Decompresses LZ4 of format 0, whose header has a wrong checksum (KIP-57). The checksum is one byte, so this tries all.
fn early_lz4(frame: &[u8], max_bytes: usize) -> Result<Vec<u8>, Unreadable> {
    let mut frame = frame.to_vec();
    for checksum in 0..=u8::MAX {
        *frame.get_mut(LZ4_CHECKSUM).ok_or(Unreadable::Damaged)? = checksum;
        let inner = decompress(LZ4, &frame, max_bytes);
        if inner != Err(Unreadable::Damaged) {
            return inner;
        }
    }
    Err(Unreadable::Damaged)
}

/// Returns the attributes and the content of a message.
fn read(message: Batch<'_>) -> Option<(i16, Record<'_>)> {
    let mut rest = &message.0[FORMAT..];
    let mut crc = flate2::Crc::new();
    crc.update(rest);
    if !message.is_legacy() || crc.sum().to_be_bytes() != message.field(12) {
        return None;
    }
    let (format, attributes) = (rest.try_get_u8().ok()?, rest.try_get_u8().ok()?);
    let timestamp = if format == 1 { rest.try_get_i64().ok()? } else { -1 };
    let mut field = || match usize::try_from(rest.try_get_i32().ok()?) {
        Ok(len) => rest.split_off(..len).map(Some),
        Err(_) => Some(None),
    };
    let (key, value) = (field()?, field()?);
    Some((attributes.into(), Record { offset: message.base_offset(), timestamp, key, value, headers: &[] }))
}

fn write(records: &[Record<'_>], attributes: i16) -> Option<BytesMut> {
    let (first, last) = (records.first()?, records.last()?);
    let mut all = Vec::new();
    for record in records {
        // A record begins with attributes, which are not in use.
        let mut bytes = vec![0];
        write_varint(&mut bytes, record.timestamp.checked_sub(first.timestamp)?);
        write_varint(&mut bytes, record.offset.checked_sub(first.offset)?);
        for field in [record.key, record.value] {
            write_varint(&mut bytes, field.map_or(-1, |field| field.len() as i64));
            bytes.extend_from_slice(field.unwrap_or_default());
        }
        // The number of headers.
        write_varint(&mut bytes, 0);
        write_varint(&mut all, bytes.len() as i64);
        all.extend(bytes);
    }
    let header = Plain {
        first: first.offset,
        last_delta: last.offset.checked_sub(first.offset)?.try_into().ok()?,
        epoch: -1,
        attributes: attributes & APPEND_TIME,
        timestamps: [first.timestamp, records.iter().map(|record| record.timestamp).max()?],
    };
    let mut batch = BytesMut::new();
    header.write(records.len(), &all, &mut batch);
    Some(batch)
}
