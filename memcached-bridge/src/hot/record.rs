//! A record of the hot table: a header, and the reply to a `get` of its key, rendered when it is installed.
//!
//! A cached miss is a record with an empty value and a flag. Its reply is the record's last line, `END`.

use std::time::Duration;

use fabric_dataplane::packet::checksum::Sum;
use fabric_dataplane::time::Nanos;

use crate::coherence::Stamp;
use crate::protocol::render::Stored;

/// Records begin and end at multiples of this.
pub(super) const UNIT: usize = 16;
pub(super) const HEADER: usize = 80;
const END: &[u8] = b"END\r\n";
const VALUE: &[u8] = b"VALUE ";
const LINE_END: &[u8] = b"\r\n";
/// Bytes of a reply that are neither its first line nor its value.
const AROUND_VALUE: usize = 2 * LINE_END.len() + END.len();
const MAX_KEY: usize = 250;

/// The greatest frequency: two bits, as in S3-FIFO.
pub(super) const MAX_FREQUENCY: u8 = 3;

/// A value to install, or the absence of one.
#[derive(Clone, Copy, Debug)]
pub struct Item<'a> {
    /// 1 to 250 bytes.
    pub key: &'a [u8],
    /// The flags clients store with it.
    pub flags: u32,
    /// Its CAS unique.
    pub cas: u64,
    /// Its bytes.
    pub value: &'a [u8],
    /// Whether the server has no item with this key. Then `flags` and `cas` are 0, and `value` is empty.
    pub is_absent: bool,
    /// When the request that fetched it was sent.
    pub installed: Nanos,
    /// From when on it must not be answered any more.
    pub expires: Nanos,
    /// The epochs it was fetched under.
    pub stamp: Stamp,
}

impl<'a> Item<'a> {
    /// Returns a cached miss.
    pub fn absent(key: &'a [u8], installed: Nanos, expires: Nanos, stamp: Stamp) -> Self {
        Self { key, flags: 0, cas: 0, value: b"", is_absent: true, installed, expires, stamp }
    }
}

/// How long the parts of a record are.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    flags: Decimal,
    length: Decimal,
    line: u16,
    reply: u32,
}

impl Shape {
    /// `None` if the key is none, or the record longer than 1 MiB.
    pub(super) fn of(item: &Item<'_>) -> Option<Shape> {
        if item.key.is_empty() || item.key.len() > MAX_KEY {
            return None;
        }
        let (flags, length) = (Decimal::of(u64::from(item.flags)), Decimal::of(item.value.len() as u64));
        let line = VALUE.len() + item.key.len() + 1 + flags.bytes().len() + 1 + length.bytes().len();
        let reply = line + AROUND_VALUE + item.value.len();
        let fits = (HEADER + reply).div_ceil(UNIT) <= usize::from(u16::MAX);
        fits.then_some(Shape { flags, length, line: line as u16, reply: reply as u32 })
    }

    pub(super) fn units(&self) -> usize {
        (HEADER + self.reply as usize).div_ceil(UNIT)
    }
}

/// The header's fields in their order. Little-endian.
#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    pub(super) hash: u64,
    pub(super) expires: Nanos,
    pub(super) installed: Nanos,
    pub(super) refresh_not_before: Nanos,
    pub(super) cas: u64,
    pub(super) stamp: Stamp,
    is_absent: bool,
    pub(super) flags: u32,
    pub(super) units: u16,
    pub(super) reply_len: u32,
    pub(super) line_len: u16,
    get_sum: u16,
    line_sum: u16,
    value_sum: u16,
    pub(super) key_len: u8,
    pub(super) frequency: u8,
}

const REFRESH_AT: usize = 24;
const ABSENT_AT: usize = 56;
const FREQUENCY_AT: usize = 79;

#[inline]
fn u64_at(bytes: &[u8; HEADER], at: usize) -> u64 {
    let mut word = [0; 8];
    word.copy_from_slice(&bytes[at..at + 8]);
    u64::from_le_bytes(word)
}

#[inline]
fn u32_at(bytes: &[u8; HEADER], at: usize) -> u32 {
    let mut word = [0; 4];
    word.copy_from_slice(&bytes[at..at + 4]);
    u32::from_le_bytes(word)
}

#[inline]
fn u16_at(bytes: &[u8; HEADER], at: usize) -> u16 {
    u16::from_le_bytes([bytes[at], bytes[at + 1]])
}

impl Header {
    /// Fields the caller does not use are not loaded: this is inlined.
    #[inline]
    pub(super) fn read(bytes: &[u8; HEADER]) -> Header {
        Header {
            hash: u64_at(bytes, 0),
            expires: Nanos(u64_at(bytes, 8)),
            installed: Nanos(u64_at(bytes, 16)),
            refresh_not_before: Nanos(u64_at(bytes, REFRESH_AT)),
            cas: u64_at(bytes, 32),
            stamp: Stamp { bucket_epoch: u64_at(bytes, 40), pool_epoch: u64_at(bytes, 48) },
            is_absent: bytes[ABSENT_AT] != 0,
            flags: u32_at(bytes, 60),
            units: u16_at(bytes, 64),
            reply_len: u32_at(bytes, 66),
            line_len: u16_at(bytes, 70),
            get_sum: u16_at(bytes, 72),
            line_sum: u16_at(bytes, 74),
            value_sum: u16_at(bytes, 76),
            key_len: bytes[78],
            frequency: bytes[FREQUENCY_AT],
        }
    }

    fn write(&self, bytes: &mut [u8; HEADER]) {
        let words = [
            self.hash,
            self.expires.0,
            self.installed.0,
            self.refresh_not_before.0,
            self.cas,
            self.stamp.bucket_epoch,
            self.stamp.pool_epoch,
        ];
        for (at, word) in bytes.as_chunks_mut().0.iter_mut().zip(words) {
            *at = word.to_le_bytes();
        }
        bytes[ABSENT_AT] = self.is_absent.into();
        bytes[60..64].copy_from_slice(&self.flags.to_le_bytes());
        bytes[64..66].copy_from_slice(&self.units.to_le_bytes());
        bytes[66..70].copy_from_slice(&self.reply_len.to_le_bytes());
        let halves = [self.line_len, self.get_sum, self.line_sum, self.value_sum];
        for (at, half) in bytes[70..78].as_chunks_mut().0.iter_mut().zip(halves) {
            *at = half.to_le_bytes();
        }
        bytes[78] = self.key_len;
        bytes[FREQUENCY_AT] = self.frequency;
    }
}

impl Header {
    /// Bytes of the value: what the reply has besides its line, the ends of lines and `END`.
    #[inline]
    pub(super) fn value_len(&self) -> usize {
        self.reply_len as usize - usize::from(self.line_len) - AROUND_VALUE
    }
}

/// Counts one more hit.
#[inline]
pub(super) fn touch(header: &mut [u8; HEADER]) {
    header[FREQUENCY_AT] = (header[FREQUENCY_AT] + 1).min(MAX_FREQUENCY);
}

pub(super) fn set_frequency(header: &mut [u8; HEADER], frequency: u8) {
    header[FREQUENCY_AT] = frequency;
}

pub(super) fn set_refresh_not_before(header: &mut [u8; HEADER], time: Nanos) {
    header[REFRESH_AT..REFRESH_AT + 8].copy_from_slice(&time.0.to_le_bytes());
}

/// The key of the record whose reply is `reply`.
#[inline]
pub(super) fn key(reply: &[u8], key_len: u8) -> &[u8] {
    &reply[VALUE.len()..VALUE.len() + usize::from(key_len)]
}

/// Renders the record of `item` into `record`, which has room for its shape.
pub(super) fn render(record: &mut [u8], hash: u64, item: &Item<'_>, shape: &Shape, frequency: u8) {
    let (head, body) = record.split_at_mut(HEADER);
    let reply = &mut body[..shape.reply as usize];
    let line_len = usize::from(shape.line);
    write_parts(
        reply,
        &[
            VALUE,
            item.key,
            b" ",
            shape.flags.bytes(),
            b" ",
            shape.length.bytes(),
            LINE_END,
            item.value,
            LINE_END,
            END,
        ],
    );
    let header = Header {
        hash,
        expires: item.expires,
        installed: item.installed,
        refresh_not_before: Nanos(0),
        cas: item.cas,
        stamp: item.stamp,
        is_absent: item.is_absent,
        flags: item.flags,
        units: shape.units() as u16,
        reply_len: shape.reply,
        line_len: shape.line,
        get_sum: Sum::of(if item.is_absent { END } else { reply }).value(),
        line_sum: Sum::of(&reply[..line_len]).value(),
        value_sum: Sum::of(item.value).value(),
        key_len: item.key.len() as u8,
        frequency,
    };
    if let Some(head) = head.first_chunk_mut() {
        header.write(head);
    }
}

fn write_parts(mut out: &mut [u8], parts: &[&[u8]]) {
    for part in parts {
        let (here, rest) = out.split_at_mut(part.len());
        here.copy_from_slice(part);
        out = rest;
    }
}

/// A value or a [cached miss](Hit::is_absent) found in the hot table. Whether it may be answered is for the caller to say: see
/// [`expires`](Hit::expires) and [`stamp`](Hit::stamp).
#[derive(Clone, Copy, Debug)]
pub struct Hit<'a> {
    header: &'a [u8; HEADER],
    reply: &'a [u8],
}

impl<'a> Hit<'a> {
    #[inline]
    pub(super) fn new(header: &'a [u8; HEADER], reply: &'a [u8]) -> Self {
        Self { header, reply }
    }

    /// From when on it must not be answered any more.
    #[inline]
    pub fn expires(&self) -> Nanos {
        Header::read(self.header).expires
    }

    /// When the request that fetched it was sent.
    pub fn installed(&self) -> Nanos {
        Header::read(self.header).installed
    }

    /// The epochs it was fetched under.
    #[inline]
    pub fn stamp(&self) -> Stamp {
        Header::read(self.header).stamp
    }

    /// Before this another refresh is not to be sent, since one is under way.
    #[inline]
    pub fn refresh_not_before(&self) -> Nanos {
        Header::read(self.header).refresh_not_before
    }

    /// Returns whether to fetch the value again, because it expires soon.
    #[inline]
    pub fn is_due(&self, lease: Duration, now: Nanos) -> bool {
        now + super::refresh_window(lease) >= self.expires() && self.refresh_not_before() <= now
    }

    /// Whether this is a cached miss: the server has no item with this key.
    #[inline]
    pub fn is_absent(&self) -> bool {
        Header::read(self.header).is_absent
    }

    /// The whole reply to a `get` of this key alone: `VALUE <key> <flags> <bytes>\r\n<data>\r\nEND\r\n`, or `END\r\n` for a miss.
    #[inline]
    pub fn get_reply(&self) -> &'a [u8] {
        if self.is_absent() { END } else { self.reply }
    }

    /// The same without `END\r\n`: one value of a reply to several keys. It is empty for a miss.
    #[inline]
    pub fn get_entry(&self) -> &'a [u8] {
        let reply = self.get_reply();
        &reply[..reply.len() - END.len()]
    }

    /// Bytes of the reply to a `get` or, with CAS, a `gets` of this key alone.
    #[inline]
    pub fn reply_len(&self, with_cas: bool) -> usize {
        match with_cas && !self.is_absent() {
            false => self.get_reply().len(),
            true => self.reply.len() + 1 + Decimal::of(self.cas()).bytes().len(),
        }
    }

    /// Writes the reply to a `get` to the front of `out`. Returns its length, or 0 if `out` is too short for it.
    #[inline]
    pub fn write_get(&self, out: &mut [u8]) -> usize {
        let reply = self.get_reply();
        let Some(out) = out.get_mut(..reply.len()) else { return 0 };
        out.copy_from_slice(reply);
        reply.len()
    }

    /// Writes the reply to a `gets`, which has the CAS unique behind the length. Returns its length, or 0 if
    /// `out` is too short for it.
    pub fn write_gets(&self, out: &mut [u8]) -> usize {
        if self.is_absent() {
            return self.write_get(out);
        }
        let cas = Decimal::of(self.cas());
        let len = self.reply.len() + 1 + cas.bytes().len();
        let Some(out) = out.get_mut(..len) else { return 0 };
        let (line, tail) = self.reply.split_at(usize::from(Header::read(self.header).line_len));
        write_parts(out, &[line, b" ", cas.bytes(), tail]);
        len
    }

    /// The checksum of the bytes [`write_get`](Hit::write_get) writes, in constant time.
    #[inline]
    pub fn get_sum(&self) -> Sum {
        Sum::of_run(Header::read(self.header).get_sum, self.get_reply().len())
    }

    /// The checksum of the bytes [`write_gets`](Hit::write_gets) writes, without a look at the value.
    pub fn gets_sum(&self) -> Sum {
        if self.is_absent() {
            return self.get_sum();
        }
        let header = Header::read(self.header);
        Sum::of_run(header.line_sum, usize::from(header.line_len))
            .then_bytes(b" ")
            .then_bytes(Decimal::of(header.cas).bytes())
            .then_bytes(LINE_END)
            .then(self.value_sum())
            .then_bytes(LINE_END)
            .then_bytes(END)
    }

    /// The checksum of the value's bytes alone.
    pub fn value_sum(&self) -> Sum {
        let header = Header::read(self.header);
        Sum::of_run(header.value_sum, header.value_len())
    }

    /// The key.
    pub fn key(&self) -> &'a [u8] {
        key(self.reply, Header::read(self.header).key_len)
    }

    /// The value's bytes.
    pub fn value(&self) -> &'a [u8] {
        let header = Header::read(self.header);
        let start = usize::from(header.line_len) + LINE_END.len();
        &self.reply[start..start + header.value_len()]
    }

    /// The flags clients stored with it.
    pub fn flags(&self) -> u32 {
        Header::read(self.header).flags
    }

    /// Its CAS unique.
    pub fn cas(&self) -> u64 {
        Header::read(self.header).cas
    }

    /// Returns the item, or `None` for a cached miss.
    pub fn stored(&self) -> Option<Stored<'a>> {
        let stored = Stored { key: self.key(), flags: self.flags(), cas: self.cas(), value: self.value() };
        (!self.is_absent()).then_some(stored)
    }

    /// Returns the value as another table takes it.
    pub fn item(&self) -> Item<'a> {
        let Header { flags, cas, is_absent, installed, expires, stamp, .. } = Header::read(self.header);
        Item { key: self.key(), flags, cas, value: self.value(), is_absent, installed, expires, stamp }
    }
}

/// A number in decimal, without allocation.
#[derive(Clone, Copy, Debug)]
struct Decimal {
    digits: [u8; 20],
    start: u8,
}

impl Decimal {
    fn of(mut number: u64) -> Self {
        let mut digits = [0; 20];
        let mut start = digits.len();
        loop {
            start -= 1;
            digits[start] = b'0' + (number % 10) as u8;
            number /= 10;
            if number == 0 {
                return Self { digits, start: start as u8 };
            }
        }
    }

    fn bytes(&self) -> &[u8] {
        &self.digits[usize::from(self.start)..]
    }
}
