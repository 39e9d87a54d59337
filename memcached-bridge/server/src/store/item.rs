//! One stored item.

use super::clock::{Expiry, Now};

/// What memcached adds to key and value when it measures an item against its size limit: header, CAS, the key's
/// terminator and the value's `\r\n`. So a value of exactly the limit is too large here, too.
const HEADER_BYTES: usize = 48 + 8 + 1 + 2;
/// Stored client flags, if they are not 0.
const FLAGS_BYTES: usize = 4;

/// A key, its value, and what memcached keeps next to them.
#[derive(Clone, Debug)]
pub struct Item {
    /// The key, the CAS that the client has chosen if it has, and the value.
    bytes: Box<[u8]>,
    key_len: u16,
    pub(super) has_chosen_cas: bool,
    /// The client's own flags.
    pub flags: u32,
    /// Grows with each write to the store. It tells what was flushed, and is the item's CAS unless the client has chosen another.
    pub(super) version: u64,
    /// When it ends.
    pub expiry: Expiry,
    /// The second it was stored or last read.
    pub(super) accessed: u32,
    /// It was read since it was stored.
    pub fetched: bool,
    /// It was invalidated, but may still be served (`md ... I`).
    pub stale: bool,
    /// One client was told to refill it.
    pub token_sent: bool,
    /// Its key came in base64 and goes out so.
    pub binary_key: bool,
}

/// What a listing tells of an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Metadata<'a> {
    /// The key.
    pub key: &'a [u8],
    /// Its key came in base64 and goes out so.
    pub binary_key: bool,
    /// The client's own flags.
    pub flags: u32,
    /// The unique id of this state of the item.
    pub cas: u64,
    pub(super) version: u64,
    /// When it ends.
    pub expiry: Expiry,
    /// The second it was stored or last read. Unknown for an item that is only on disk.
    pub(super) accessed: Option<u32>,
    /// It was read since it was stored.
    pub fetched: bool,
    /// Its size as memcached measures it, in bytes.
    pub measured: usize,
}

impl Metadata<'_> {
    /// When the item was stored or last read, in seconds since the Unix epoch. `None` if it is only on disk.
    pub fn accessed_unix(&self, now: Now) -> Option<u64> {
        let age = now.seconds().saturating_sub(self.accessed?);
        Some(now.unix.saturating_sub(age.into()))
    }
}

impl Item {
    /// An item that nobody has read. Its version is given when it is linked.
    pub(super) fn new(key: &[u8], value: [&[u8]; 2], flags: u32, expiry: Expiry) -> Self {
        let bytes = [key, value[0], value[1]].concat().into_boxed_slice();
        let key_len = key.len() as u16;
        let (version, accessed, has_chosen_cas) = (0, 0, false);
        let (fetched, stale, token_sent, binary_key) = (false, false, false, false);
        #[rustfmt::skip]
        let item = Self {
            bytes, key_len, has_chosen_cas, flags, version, expiry, accessed, fetched, stale, token_sent, binary_key,
        };
        item
    }

    /// The key.
    pub fn key(&self) -> &[u8] {
        &self.bytes[..usize::from(self.key_len)]
    }

    /// The value.
    pub fn value(&self) -> &[u8] {
        &self.bytes[self.value_start()..]
    }

    /// The unique id of this state of the item.
    pub fn cas(&self) -> u64 {
        match self.body().first_chunk() {
            Some(chosen) if self.has_chosen_cas => u64::from_le_bytes(*chosen),
            _ => self.version,
        }
    }

    /// All that follows the key.
    pub(super) fn body(&self) -> &[u8] {
        &self.bytes[usize::from(self.key_len)..]
    }

    pub(super) fn has_chosen_cas(&self) -> bool {
        self.has_chosen_cas
    }

    /// Gives the item the CAS that a client has chosen, or with `None` its version. That can change the memory it takes, so it must not be in a table.
    pub(super) fn choose_cas(&mut self, chosen: Option<u64>) {
        if chosen.is_none() && !self.has_chosen_cas {
            return;
        }
        let bytes = chosen.map(u64::to_le_bytes);
        let bytes = bytes.as_ref().map_or(&[][..], |bytes| bytes);
        self.bytes = [self.key(), bytes, self.value()].concat().into_boxed_slice();
        self.has_chosen_cas = chosen.is_some();
    }

    fn value_start(&self) -> usize {
        usize::from(self.key_len) + if self.has_chosen_cas { size_of::<u64>() } else { 0 }
    }

    /// Its size as memcached measures it, in bytes.
    pub fn measured(&self) -> usize {
        measured(self.key(), self.value().len(), self.flags)
    }

    /// What a listing tells of it.
    pub(super) fn metadata(&self) -> Metadata<'_> {
        let Self { flags, version, expiry, fetched, binary_key, .. } = *self;
        let (cas, accessed, measured) = (self.cas(), Some(self.accessed), self.measured());
        Metadata { key: self.key(), binary_key, flags, cas, version, expiry, accessed, fetched, measured }
    }

    /// Whether it has ended, or was flushed.
    pub(super) fn is_dead(&self, flushed_below: u64, now: Now) -> bool {
        self.version < flushed_below || self.expiry.is_past(now)
    }

    pub(super) fn value_mut(&mut self) -> &mut [u8] {
        let start = self.value_start();
        &mut self.bytes[start..]
    }

    /// Bytes that the allocation of key and value takes: rounded up as the usual allocators do.
    pub(super) fn allocated(&self) -> usize {
        allocated(self.bytes.len())
    }
}

/// Bytes taken by an allocation of `len` bytes: with a header of 8, in steps of 16, at least 32.
pub(super) fn allocated(len: usize) -> usize {
    (len + 8).next_multiple_of(16).max(32)
}

/// The size that is measured against the item size limit, in bytes.
pub(super) fn measured(key: &[u8], value_len: usize, flags: u32) -> usize {
    HEADER_BYTES + key.len() + value_len + if flags == 0 { 0 } else { FLAGS_BYTES }
}
