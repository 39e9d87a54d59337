//! Lists of all items: `lru_crawler metadump` and `lru_crawler mgdump`.
//!
//! A list is written piece by piece, as fast as the client reads it, and holds nobody up: the store is locked for a few items at a time.

use std::io::Write as _;

use memcached_bridge::protocol::ascii::u32_of;
use memcached_bridge::protocol::{base64, render};

use super::stats::listings::{CLASS, SLAB_CLASSES};
use super::{Scene, Session, Step};
use crate::store::walk::{Next, Walk};
use crate::store::{Busy, Metadata, Now};

/// Steps over the store in one call: well under a millisecond of work if they find nothing.
const STEPS_PER_CALL: usize = 1024;

/// What stands in a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// `key=<key> exp=<end> ...`
    Metadump,
    /// `mg <key>`
    Mgdump,
}

/// The slab classes that a client asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Classes {
    /// With all items.
    Used,
    /// Without items.
    Empty,
}

impl Classes {
    /// Reads `all`, `hash` or numbers with commas between them.
    ///
    /// # Errors
    /// memcached's reply, if the classes cannot be.
    pub(super) fn read(argument: &[u8]) -> Result<Self, &'static str> {
        if matches!(argument, b"all" | b"hash") {
            return Ok(Self::Used);
        }
        let mut classes = None;
        for number in argument.split(|&byte| byte == b',').filter(|number| !number.is_empty()) {
            match u32_of(number) {
                Some(CLASS) => classes = Some(Self::Used),
                Some(1..SLAB_CLASSES) => _ = classes.get_or_insert(Self::Empty),
                _ => return Err("BADCLASS invalid class id"),
            }
        }
        classes.ok_or("NOTSTARTED no items to crawl")
    }
}

/// A list that has begun.
#[derive(Debug, Default)]
pub(super) struct Dump {
    walk: Walk,
    /// The disk failed.
    failed: bool,
}

impl Session {
    /// Takes the bytes of the disk that the session [needs](super::Needs::Records). `None` if they cannot be read: the list then ends with an error.
    pub fn has_read(&mut self, records: Option<Vec<u8>>) {
        let Some(dump) = &mut self.dump else { return };
        match records {
            Some(records) => dump.walk.has_read(records),
            None => dump.failed = true,
        }
    }

    /// Goes on with the list that the client asked for with a command of `len` bytes.
    pub(super) fn dump(
        &mut self,
        form: Form,
        classes: Classes,
        len: usize,
        scene: Scene<'_>,
        out: &mut Vec<u8>,
    ) -> Result<Step, Busy> {
        let dump = self.dump.get_or_insert_default();
        let mut next = if classes == Classes::Empty { Next::End } else { Next::Step };
        let mut steps = 0;
        while next == Next::Step && !dump.failed {
            if out.len() >= scene.enough || steps == STEPS_PER_CALL {
                return Ok(Step::Yield);
            }
            steps += 1;
            next = scene.store().walk(&mut dump.walk, scene.now, |item| form.line(&item, scene.now, out))?;
        }
        if let (Next::Read(stretch), false) = (next, dump.failed) {
            return Ok(Step::Records(stretch));
        }
        match (dump.failed, form) {
            (true, _) => out.extend_from_slice(b"SERVER_ERROR the disk cannot be read: keys are missing\r\n"),
            (false, Form::Metadump) => render::end(out),
            (false, Form::Mgdump) => out.extend_from_slice(b"EN\r\n"),
        }
        self.dump = None;
        Ok(Step::Done { len })
    }
}

impl Form {
    fn line(self, item: &Metadata<'_>, now: Now, out: &mut Vec<u8>) {
        match self {
            Self::Metadump => metadata(item, now, out),
            Self::Mgdump => {
                out.extend_from_slice(b"mg ");
                match item.binary_key {
                    true => base64::encode(item.key, |text| out.extend_from_slice(text)),
                    false => out.extend_from_slice(item.key),
                }
                out.extend_from_slice(if item.binary_key { b" b\r\n" } else { b"\r\n" });
            }
        }
    }
}

/// One line, which ends without `\r`, as memcached's do.
fn metadata(item: &Metadata<'_>, now: Now, out: &mut Vec<u8>) {
    let Metadata { key, flags, cas, expiry, fetched, measured, .. } = *item;
    out.extend_from_slice(b"key=");
    for &byte in key {
        match byte {
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => out.push(byte),
            _ => _ = write!(out, "%{byte:02X}"),
        }
    }
    let ends = expiry.remaining(now).map_or(-1, |_| expiry.unix(now).cast_signed());
    let accessed = item.accessed_unix(now).unwrap_or(0);
    let fetched = if fetched { "yes" } else { "no" };
    // A vector takes every byte.
    _ = writeln!(
        out,
        " exp={ends} la={accessed} cas={cas} fetch={fetched} cls={CLASS} size={measured} flags={flags}"
    );
}
