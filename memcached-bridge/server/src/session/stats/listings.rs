//! What `stats detail` and `stats cachedump` list.

use std::io::Write as _;

use memcached_bridge::protocol::ascii::u32_of;
use memcached_bridge::protocol::render;

use crate::session::Scene;
use crate::store::Busy;

/// memcached has no slab class with this number or a larger one.
pub(in crate::session) const SLAB_CLASSES: u32 = 64;
/// The class that all items are in.
pub(in crate::session) const CLASS: u32 = 1;
/// Items that one `stats cachedump` looks at, at most: a few milliseconds of work.
const LISTED_ITEMS: usize = 10_000;

/// Appends what was counted by prefix, and `END`.
pub(in crate::session) fn prefixes(scene: Scene<'_>, out: &mut Vec<u8>) -> Result<(), Busy> {
    scene.store().prefixes().each(scene.patience, |prefix, counts| {
        out.extend_from_slice(b"PREFIX ");
        out.extend_from_slice(prefix);
        // A vector takes every byte.
        _ = write!(
            out,
            " get {} hit {} set {} del {}\r\n",
            counts.gets, counts.hits, counts.sets, counts.deletes
        );
    })?;
    render::end(out);
    Ok(())
}

/// Answers `stats cachedump`, which `arguments` follow: a slab class and the number of items to list, 0 for all.
pub(super) fn cachedump<'a>(
    arguments: impl Iterator<Item = &'a [u8]>,
    scene: Scene<'_>,
    out: &mut Vec<u8>,
) -> Result<(), Busy> {
    match class_and_limit(arguments) {
        Ok((CLASS, limit)) => items(limit, scene, out)?,
        Ok(_) => render::end(out),
        Err(refusal) => out.extend_from_slice(refusal),
    }
    Ok(())
}

fn class_and_limit<'a>(mut arguments: impl Iterator<Item = &'a [u8]>) -> Result<(u32, u32), &'static [u8]> {
    let (Some(class), Some(limit)) = (arguments.next(), arguments.next()) else {
        return Err(b"CLIENT_ERROR bad command line\r\n");
    };
    let (Some(class), Some(limit)) = (u32_of(class), u32_of(limit)) else {
        return Err(b"CLIENT_ERROR bad command line format\r\n");
    };
    if class < SLAB_CLASSES { Ok((class, limit)) } else { Err(b"CLIENT_ERROR Illegal slab id\r\n") }
}

/// Leaves out keys that came in base64, as memcached does.
fn items(limit: u32, scene: Scene<'_>, out: &mut Vec<u8>) -> Result<(), Busy> {
    let start = out.len();
    let (mut looked_at, mut listed) = (0, 0);
    let listing = scene.store().list_if(scene.patience, |item| {
        looked_at += 1;
        if !item.binary_key {
            listed += 1;
            out.extend_from_slice(b"ITEM ");
            out.extend_from_slice(item.key());
            _ = write!(out, " [{} b; {} s]\r\n", item.value().len(), item.expiry.unix(scene.now));
        }
        looked_at < LISTED_ITEMS && (limit == 0 || listed < limit)
    });
    match listing {
        Ok(()) => render::end(out),
        // It is carried out again, from the beginning.
        Err(Busy) => out.truncate(start),
    }
    listing
}
