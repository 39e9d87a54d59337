//! Record batches of Kafka's format 2.
//!
//! ```text
//!  0 base offset, 8 B      17 CRC32C of the rest, 4 B    43 producer id, epoch, first sequence, 14 B
//!  8 length of the rest    21 attributes, 2 B            57 number of records, 4 B
//! 12 leader epoch          23 last offset delta, 4 B     61 records
//! 16 format, 1 B           27 two timestamps, 16 B
//! ```
//!
//! A filtered batch keeps everything but its records: offsets, timestamps and the producer. So clients keep their places, and
//! transactions work. Batches of one leader epoch without a matching record become one empty batch, which tells clients where to go on.
//!
//! A message of an older format counts as a batch. It is converted to format 2 before it is filtered.

mod legacy;
mod rewrite;

use std::borrow::Cow;
use std::mem::replace;
use std::ops::Range;

use bytes::{BufMut as _, Bytes, BytesMut};

use crate::allowance::{Allowance, Excess};
use crate::compression::{Unreadable, decompress};

/// Bytes in front of the records.
const HEADER: usize = 61;
/// Bytes in front of what the length covers.
const PREFIX: usize = 12;
const FORMAT: usize = 16;
const CRC: usize = 17;
const ATTRIBUTES: usize = 21;
/// Bits of the attributes.
const CODEC: i16 = 0x07;
const APPEND_TIME: i16 = 0x08;
const TRANSACTIONAL: i16 = 0x10;
const CONTROL: i16 = 0x20;
/// The key of a commit marker: version 0 and type 1.
const COMMIT: &[u8] = &[0, 0, 0, 1];
/// Bytes of filtered batches after which no further batch is begun. A megabyte of compressed batches can hold gigabytes.
const MAX_FILTERED: usize = 16 << 20;
/// Maximum size of a decompressed marker of a transaction, in bytes.
const MAX_MARKER_BYTES: usize = 1 << 10;
/// The bytes that a record counts at least in the batch of an operator, which has lists of all records.
const LISTED_RECORD_BYTES: usize = 64;

/// The header in which Confluent's serializers may name the schema of a key.
pub(crate) const KEY_SCHEMA_HEADER: &[u8] = b"__key_schema_id";
/// The reason why the records of a batch that cannot be read have no result.
pub const UNREADABLE_BATCH: &str = "a batch is damaged, too long, or has an unknown codec";

/// A whole batch.
#[derive(Clone, Copy, Debug)]
pub struct Batch<'a>(&'a [u8]);

/// A record of a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Record<'a> {
    /// Place in the partition.
    pub offset: i64,
    /// Milliseconds since 1970; -1 without a timestamp.
    pub timestamp: i64,
    /// The key, if there is one.
    pub key: Option<&'a [u8]>,
    /// The value. `None` deletes the key in a compacted topic.
    pub value: Option<&'a [u8]>,
    /// The headers as they are in the batch; see [`Record::each_header`].
    pub headers: &'a [u8],
}

/// Batches that have only some of their records.
#[derive(Clone, Debug, Default)]
pub struct Filtered {
    /// The batches.
    pub batches: Bytes,
    /// Records in them.
    pub kept: usize,
    /// Batches that were left out because they are damaged, or have a codec that is unknown here.
    pub unreadable: usize,
    /// Bytes of the source that were filtered. Its last batches are left for another call if the result grows too long.
    pub consumed: usize,
    /// Why the batch behind the consumed bytes could not be filtered.
    pub excess: Option<Excess>,
}

/// Returns the whole batches in `data`. Brokers may cut off the last one, which is left out.
pub fn batches(mut data: &[u8]) -> impl Iterator<Item = Batch<'_>> {
    std::iter::from_fn(move || {
        let len = i32::from_be_bytes(*data.get(8..)?.first_chunk()?);
        let len = PREFIX + usize::try_from(len).ok()?;
        let (batch, rest) = data.split_at_checked(len)?;
        let batch = Batch(batch);
        data = rest;
        (len >= if batch.is_legacy() { legacy::SHORTEST } else { HEADER }).then_some(batch)
    })
}

/// What becomes of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It stays as it is.
    Keep,
    /// It is left out.
    Drop,
    /// It keeps only its offset, its timestamp and its key.
    Tombstone,
}

/// Decides which records stay.
pub trait Filter {
    /// Returns the function that decides on the records of one batch. They must be read from `records`, and come in their order there.
    fn judge<'a>(&'a self, records: &'a [u8]) -> impl FnMut(Record<'a>) -> Verdict + 'a;

    /// Learns of a batch that is left out because it cannot be read.
    fn cannot_read(&self, _batch: Batch<'_>) {}

    /// Returns the memory that filtering may take.
    fn allowance(&self) -> Allowance {
        Allowance::FULL
    }

    /// Returns why the filter has given up. Its results for the current batch are not valid then.
    fn excess(&self) -> Option<Excess> {
        None
    }
}

impl<F: Fn(Record<'_>) -> bool> Filter for F {
    fn judge<'a>(&'a self, _records: &'a [u8]) -> impl FnMut(Record<'a>) -> Verdict + 'a {
        |record| if self(record) { Verdict::Keep } else { Verdict::Drop }
    }
}

/// A record that stays, with a new value if it has one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// Index of the record in its batch.
    pub index: usize,
    /// The new value.
    pub value: Option<Vec<u8>>,
}

/// Returns the batches in `data` with only the records that `filter` keeps. Marks of transactions stay.
pub fn filter(data: &Bytes, filter: &impl Filter) -> Filtered {
    let choose = |batch: Batch<'_>| Ok::<_, !>(batch.matching(filter));
    let Ok(filtered) = rebuild(data, filter.allowance(), choose, |batch| filter.cannot_read(batch));
    filtered
}

/// Returns the batches in `data` with the records that `operator` returns. It sees a batch at a time, and may change values. Its changes are
/// in the order of the records. With `has_tombstones`, the other records become tombstones if they have a key.
/// `cannot_read` learns of the batches that are left out.
///
/// # Errors
/// Those of the operator.
pub fn transform<E>(
    data: &Bytes,
    allowance: Allowance,
    has_tombstones: bool,
    mut operator: impl FnMut(&[Record<'_>]) -> Result<Vec<Change>, E>,
    cannot_read: impl FnMut(Batch<'_>),
) -> Result<Filtered, E> {
    rebuild(data, allowance, |batch| batch.changed(allowance, has_tombstones, &mut operator), cannot_read)
}

/// The records of a batch that stay.
enum Chosen {
    /// The batch stays as it is.
    All,
    /// A number of records, and their bytes as they are in a batch.
    Records(usize, Vec<u8>),
    /// The filter has given up.
    Unfinished(Excess),
}

/// Returns the batches in `data` with only the records that `choose` returns. `cannot_read` learns of the batches that are left out.
/// If no batch changes, the result shares the memory of `data`.
fn rebuild<E>(
    data: &Bytes,
    allowance: Allowance,
    mut choose: impl FnMut(Batch<'_>) -> Result<Result<Chosen, Unreadable>, E>,
    mut cannot_read: impl FnMut(Batch<'_>),
) -> Result<Filtered, E> {
    let (mut out, mut kept, mut unreadable, mut consumed) = (BytesMut::new(), 0, 0, 0);
    // Place of the last batch in `out`, its first offset and its leader epoch, if it is empty.
    let mut gap = None;
    // Place in `data` of the unchanged batches that are not in `out` yet.
    let mut unchanged = 0;
    let mut excess = None;
    for batch in batches(data) {
        if out.len() >= MAX_FILTERED.min(allowance.max_batch_bytes()) {
            break;
        }
        let start = consumed;
        let end = start + batch.byte_len();
        let upgraded = batch.upgraded(allowance);
        let batch = upgraded.as_ref().ok().and_then(Option::as_deref).map_or(batch, Batch);
        let chosen = match &upgraded {
            Err(reason) => Err(*reason),
            Ok(_) if batch.is_control() => Ok(Chosen::All),
            Ok(_) => choose(batch)?,
        };
        let (count, records) = match &chosen {
            Ok(Chosen::All) if matches!(upgraded, Ok(None)) => {
                (kept, gap, consumed) = (kept + batch.records(), None, end);
                continue;
            }
            Ok(Chosen::All) => (batch.records(), &batch.0[HEADER..]),
            Ok(Chosen::Records(count, records)) => (*count, &records[..]),
            Ok(Chosen::Unfinished(reason)) => {
                excess = Some(*reason);
                break;
            }
            Err(Unreadable::TooLarge) if allowance != Allowance::FULL => {
                excess = Some(Excess::Memory);
                break;
            }
            Err(_) => {
                unreadable += 1;
                cannot_read(batch);
                (0, &[][..])
            }
        };
        consumed = end;
        out.extend_from_slice(&data[unchanged..start]);
        unchanged = consumed;
        if count > 0 {
            batch.write(count, records, &mut out);
            (kept, gap) = (kept + count, None);
            continue;
        }
        let fits = |first: i64| {
            batch.next_offset().checked_sub(first).is_some_and(|len| (1..=i32::MAX.into()).contains(&len))
        };
        // A gap has only one epoch, so that it stays right if `before` cuts it. Clients validate their positions with it.
        let epoch = batch.leader_epoch();
        let (place, first, _) = gap
            .filter(|(_, first, earlier)| *earlier == epoch && fits(*first))
            .unwrap_or((out.len(), batch.base_offset(), epoch));
        out.truncate(place);
        batch.write_gap(first, &mut out);
        gap = Some((place, first, epoch));
    }
    if out.is_empty() {
        return Ok(Filtered { batches: data.slice(..consumed), kept, unreadable, consumed, excess });
    }
    out.extend_from_slice(&data[unchanged..consumed]);
    // The cache counts only the length, so no spare capacity may remain.
    let batches = Vec::from(out).into_boxed_slice().into();
    Ok(Filtered { batches, kept, unreadable, consumed, excess })
}

/// Returns an empty batch that tells a client to go on at the offset `next`, and to validate that position with the leader epoch `epoch`.
pub fn gap_before((next, epoch): (i64, i32)) -> Bytes {
    let mut out = BytesMut::new();
    Plain { epoch, ..Plain::at(next.saturating_sub(1)) }.write(0, &[], &mut out);
    out.freeze()
}

/// Joins filtered batches for an answer. An empty batch stays only at the end: elsewhere the next batch tells where to go on, and
/// kafka-go crashes on empty batches in a row.
pub fn join(parts: &[Bytes]) -> Bytes {
    let all = || parts.iter().flat_map(|part| batches(part));
    let is_empty = |batch: &Batch<'_>| batch.records() == 0 && !batch.is_control();
    if let [only] = parts
        && !all().any(|batch| is_empty(&batch))
    {
        return only.clone();
    }
    let kept = all().filter(|batch| !is_empty(batch)).chain(all().last().filter(is_empty));
    kept.map(|batch| batch.0).collect::<Vec<_>>().concat().into()
}

/// Replaces filtered batches that have nothing for a consumer at the offset `from` with an empty control batch.
///
/// librdkafka takes a response without records and control batches for a record that did not fit (`rd_kafka_msgset_reader_run`).
pub fn with_control_gap(data: Bytes, from: i64) -> Bytes {
    let has_content = batches(&data).any(Batch::is_control) || last_offset(&data) >= Some(from);
    let Some(last) = batches(&data).last().filter(|_| !has_content) else { return data };
    let (mut out, epoch) = (BytesMut::new(), i32::from_be_bytes(last.field(12)));
    let gap = Plain { attributes: CONTROL, epoch, ..Plain::at(last.next_offset().saturating_sub(1)) };
    gap.write(0, &[], &mut out);
    out.freeze()
}

/// Returns filtered batches so that a consumer goes on at the offset `end` at most. They must have no record from there on.
pub fn before(data: &[u8], end: i64) -> Bytes {
    let mut out = BytesMut::new();
    for batch in batches(data).take_while(|batch| batch.base_offset() < end) {
        let start = out.len();
        out.extend_from_slice(batch.0);
        if batch.next_offset() > end && !batch.is_legacy() {
            let last_delta = (end - 1 - batch.base_offset()) as i32;
            out[start + 23..start + 27].copy_from_slice(&last_delta.to_be_bytes());
            sign(&mut out[start..]);
        }
    }
    out.freeze()
}

/// Returns the offset of the last record in filtered batches.
pub(crate) fn last_offset(data: &[u8]) -> Option<i64> {
    let batch = batches(data).filter(|batch| batch.records() > 0).last()?;
    let last = || Record::read(places(batch.0.get(HEADER..)?).map_while(|place| place).last()?.1, batch);
    let has_holes = batch.next_offset().abs_diff(batch.base_offset()) > batch.records() as u64;
    Some(has_holes.then(last).flatten().map_or(batch.next_offset().saturating_sub(1), |record| record.offset))
}

/// Calls `visit` for each record that can be read.
#[cfg(test)]
pub(crate) fn each_record(data: &[u8], mut visit: impl FnMut(Record<'_>)) {
    for batch in batches(data).filter(|batch| !batch.is_control()) {
        let Ok(all) = batch.content(Allowance::FULL.max_batch_bytes()) else { continue };
        let records = places(&all).map_while(|place| Record::read(place?.1, batch));
        records.for_each(&mut visit);
    }
}

/// Returns the records in `all`, each with its range there, which includes its length. `None` behind the last that is whole.
fn places(all: &[u8]) -> impl Iterator<Item = Option<(Range<usize>, &[u8])>> {
    let mut rest = all;
    std::iter::from_fn(move || {
        let start = all.len() - rest.len();
        (!rest.is_empty()).then(|| {
            let len = usize::try_from(varint(&mut rest)?).ok()?;
            let (record, next) = rest.split_at_checked(len)?;
            rest = next;
            Some((start..all.len() - next.len(), record))
        })
    })
}

impl<'a> Batch<'a> {
    /// Returns the length in bytes.
    pub fn byte_len(self) -> usize {
        self.0.len()
    }

    /// Returns the offset of the first record. A compressed message of an older format tells only that of its last one.
    pub fn base_offset(self) -> i64 {
        i64::from_be_bytes(self.field(0))
    }

    /// Returns the offset behind the last record.
    pub fn next_offset(self) -> i64 {
        let last_delta = if self.is_legacy() { 0 } else { i32::from_be_bytes(self.field(23)) };
        self.base_offset().saturating_add(last_delta.into()).saturating_add(1)
    }

    /// Returns the epoch of the leader that has written the batch; -1 for a message of an older format.
    pub fn leader_epoch(self) -> i32 {
        if self.is_legacy() { -1 } else { i32::from_be_bytes(self.field(12)) }
    }

    /// Returns the id of the producer; -1 without one.
    pub fn producer(self) -> i64 {
        if self.is_legacy() { -1 } else { i64::from_be_bytes(self.field(43)) }
    }

    /// Returns whether the batch marks the end of a transaction.
    pub fn is_control(self) -> bool {
        !self.is_legacy() && self.attributes() & CONTROL != 0
    }

    /// Returns whether the batch belongs to a transaction.
    pub(crate) fn is_transactional(self) -> bool {
        !self.is_legacy() && self.attributes() & TRANSACTIONAL != 0
    }

    /// Returns whether the batch is an intact marker that commits a transaction.
    pub(crate) fn is_commit(self) -> bool {
        let commits = |all: &[u8]| Some(Record::read(places(all).next()??.1, self)?.key? == COMMIT);
        self.is_control() && self.content(MAX_MARKER_BYTES).is_ok_and(|all| commits(&all) == Some(true))
    }

    /// Returns the number of records. Marks of transactions are none, and a message of an older format counts as one.
    pub fn records(self) -> usize {
        if self.is_legacy() {
            return 1;
        }
        if self.is_control() { 0 } else { i32::from_be_bytes(self.field(57)).max(0) as usize }
    }

    fn is_legacy(self) -> bool {
        matches!(self.0.get(FORMAT), Some(0 | 1))
    }

    /// Returns a message of an older format as a batch. `None` for a batch.
    fn upgraded(self, allowance: Allowance) -> Result<Option<BytesMut>, Unreadable> {
        self.is_legacy().then(|| legacy::upgrade(self, allowance.max_batch_bytes())).transpose()
    }

    /// Returns the timestamp of the first record, and the highest one.
    #[inline]
    fn timestamps(self) -> [i64; 2] {
        [27, 35].map(|at| i64::from_be_bytes(self.field(at)))
    }

    fn matching(self, filter: &impl Filter) -> Result<Chosen, Unreadable> {
        let all = self.content(filter.allowance().max_batch_bytes())?;
        let mut judge = filter.judge(&all);
        // Consecutive matches are copied in one piece.
        let (mut count, mut kept, mut row) = (0, Vec::new(), 0..0);
        for place in places(&all) {
            let (range, record) = place.ok_or(Unreadable::Damaged)?;
            let verdict = judge(Record::read(record, self).ok_or(Unreadable::Damaged)?);
            if let Some(excess) = filter.excess() {
                return Ok(Chosen::Unfinished(excess));
            }
            match verdict {
                Verdict::Drop => continue,
                Verdict::Keep if row.end == range.start => row.end = range.end,
                Verdict::Keep => kept.extend_from_slice(&all[replace(&mut row, range)]),
                Verdict::Tombstone => {
                    kept.extend_from_slice(&all[replace(&mut row, range.end..range.end)]);
                    rewrite::as_tombstone(record, &mut kept).ok_or(Unreadable::Damaged)?;
                }
            }
            count += 1;
        }
        if count > 0 && count == self.records() && row.len() == all.len() && self.attributes() & CODEC == 0 {
            return Ok(Chosen::All);
        }
        kept.extend_from_slice(&all[row]);
        Ok(Chosen::Records(count, kept))
    }

    fn changed<E>(
        self,
        allowance: Allowance,
        has_tombstones: bool,
        operator: &mut impl FnMut(&[Record<'_>]) -> Result<Vec<Change>, E>,
    ) -> Result<Result<Chosen, Unreadable>, E> {
        let max_bytes = allowance.max_batch_bytes();
        let all = match self.content(max_bytes) {
            Ok(all) => all,
            Err(reason) => return Ok(Err(reason)),
        };
        if places(&all).map_while(|place| place).count() > max_bytes / LISTED_RECORD_BYTES {
            return Ok(Err(Unreadable::TooLarge));
        }
        let read = |place: Option<(Range<usize>, _)>| {
            let (range, record) = place?;
            Some((range, record, Record::read(record, self)?))
        };
        let Some(records) = places(&all).map(read).collect::<Option<Vec<_>>>() else {
            return Ok(Err(Unreadable::Damaged));
        };
        let changes = operator(&records.iter().map(|(.., record)| *record).collect::<Vec<_>>())?;
        let mut changes = changes.iter().peekable();
        let mut kept = Vec::new();
        let mut count = 0;
        for (index, (range, bytes, record)) in records.iter().enumerate() {
            match changes.next_if(|change| change.index == index) {
                Some(Change { value: None, .. }) => kept.extend_from_slice(&all[range.clone()]),
                Some(Change { value: Some(value), .. }) => _ = rewrite::with_value(bytes, value, &mut kept),
                None if has_tombstones && record.key.is_some() => _ = rewrite::as_tombstone(bytes, &mut kept),
                None => continue,
            }
            count += 1;
        }
        Ok(Ok(Chosen::Records(count, kept)))
    }

    /// Returns the records without compression.
    fn content(self, max_bytes: usize) -> Result<Cow<'a, [u8]>, Unreadable> {
        if self.is_legacy() || crc32c::crc32c(&self.0[ATTRIBUTES..]).to_be_bytes() != self.field(CRC) {
            return Err(Unreadable::Damaged);
        }
        match (self.attributes() & CODEC, &self.0[HEADER..]) {
            (0, data) => Ok(data.into()),
            (codec, data) => decompress(codec, data, max_bytes).map(Cow::from),
        }
    }

    /// Appends a copy with other records, which are not compressed.
    fn write(self, count: usize, records: &[u8], out: &mut BytesMut) {
        let start = out.len();
        out.extend_from_slice(&self.0[..8]);
        out.put_i32((HEADER - PREFIX + records.len()) as i32);
        out.extend_from_slice(&self.0[12..ATTRIBUTES]);
        out.put_i16(self.attributes() & !CODEC);
        out.extend_from_slice(&self.0[23..57]);
        out.put_i32(count as i32);
        out.extend_from_slice(records);
        sign(&mut out[start..]);
    }

    /// Appends an empty batch from the offset `first` to the end of this one. It belongs to no producer.
    fn write_gap(self, first: i64, out: &mut BytesMut) {
        let last_delta = self.next_offset().saturating_sub(first).saturating_sub(1) as i32;
        let mut gap = Plain { last_delta, epoch: self.leader_epoch(), ..Plain::at(first) };
        if !self.is_legacy() {
            (gap.attributes, gap.timestamps) = (self.attributes() & APPEND_TIME, self.timestamps());
        }
        gap.write(0, &[], out);
    }

    #[inline]
    fn attributes(self) -> i16 {
        i16::from_be_bytes(self.field(ATTRIBUTES))
    }

    fn field<const N: usize>(self, at: usize) -> [u8; N] {
        self.0.get(at..).and_then(<[u8]>::first_chunk).copied().unwrap_or([0; N])
    }
}

/// The header of a batch that belongs to no producer.
struct Plain {
    first: i64,
    last_delta: i32,
    epoch: i32,
    attributes: i16,
    timestamps: [i64; 2],
}

impl Plain {
    /// The header of a batch that covers only the offset `first`. It has no leader epoch and no timestamps.
    fn at(first: i64) -> Self {
        Self { first, last_delta: 0, epoch: -1, attributes: 0, timestamps: [-1; 2] }
    }

    /// Appends a batch with this header.
    fn write(self, count: usize, records: &[u8], out: &mut BytesMut) {
        let start = out.len();
        out.put_i64(self.first);
        out.put_i32((HEADER - PREFIX + records.len()) as i32);
        out.put_i32(self.epoch);
        // The format, and room for the checksum.
        out.put_slice(&[2, 0, 0, 0, 0]);
        out.put_i16(self.attributes);
        out.put_i32(self.last_delta);
        self.timestamps.into_iter().for_each(|timestamp| out.put_i64(timestamp));
        // The producer's id, epoch and sequence are -1.
        out.put_bytes(0xff, 14);
        out.put_i32(count as i32);
        out.put_slice(records);
        sign(&mut out[start..]);
    }
}

/// Writes the checksum of a batch.
fn sign(batch: &mut [u8]) {
    let crc = crc32c::crc32c(&batch[ATTRIBUTES..]);
    batch[CRC..ATTRIBUTES].copy_from_slice(&crc.to_be_bytes());
}

impl<'a> Record<'a> {
    #[inline]
    fn read(mut record: &'a [u8], batch: Batch<'_>) -> Option<Self> {
        record = record.get(1..)?;
        let (later, delta) = (varint(&mut record)?, varint(&mut record)?);
        let [first, highest] = batch.timestamps();
        // A broker that sets timestamps writes only the highest one.
        let timestamp =
            if batch.attributes() & APPEND_TIME == 0 { first.saturating_add(later) } else { highest };
        let (key, value) = (field(&mut record)?, field(&mut record)?);
        Some(Self {
            offset: batch.base_offset().saturating_add(delta),
            timestamp,
            key,
            value,
            headers: record,
        })
    }

    /// Returns the name and the value of each header.
    pub fn each_header(self) -> impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> {
        let mut rest = self.headers;
        (0..varint(&mut rest).unwrap_or(0)).map_while(move |_| Some((field(&mut rest)??, field(&mut rest)?)))
    }
}

fn write_varint(out: &mut Vec<u8>, number: i64) {
    let mut left = (number << 1 ^ number >> 63).cast_unsigned();
    while left > 0x7f {
        out.push(left as u8 | 0x80);
        left >>= 7;
    }
    out.push(left as u8);
}

/// Reads a field with its length. A negative length is no field.
#[inline]
fn field<'a>(rest: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    let Ok(len) = usize::try_from(varint(rest)?) else { return Some(None) };
    let (field, next) = rest.split_at_checked(len)?;
    *rest = next;
    Some(Some(field))
}

/// Reads a number of up to ten bytes in zigzag encoding.
#[inline]
pub(crate) fn varint(rest: &mut &[u8]) -> Option<i64> {
    let mut value = 0_u64;
    for shift in (0..64).step_by(7) {
        let (byte, next) = rest.split_first()?;
        *rest = next;
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some((value >> 1) as i64 ^ -((value & 1) as i64));
        }
    }
    None
}

#[cfg(test)]
pub(crate) mod tests;
