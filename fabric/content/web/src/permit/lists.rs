//! The `ETag`s that lists have shown to their readers.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;

use naming::Digest;
use node_budget::limit;
use parking_lot::RwLock;

use super::Stamp;
use crate::fields::bare_tag;
use crate::list::List;

/// The memory of each half of the table. That is about 60,000 files.
const HALF_BYTES: u64 = 12 << 20;
/// The memory of an entry without its key.
const ENTRY_BYTES: usize = 128;

/// What a reader's last list has shown of a file, compared with one version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Listed {
    /// No list tells anything.
    #[default]
    Unknown,
    /// The list has this version, and is younger than `remember_s`.
    Same,
    /// The list has another version, or no longer has the file.
    Other,
}

/// A reader's address and [account](crate::list::account).
pub(super) type Lister = (IpAddr, Digest);

/// A file's entry in a list.
#[derive(Clone, Copy)]
struct Entry {
    /// A hash of the `ETag`. `None` if a later list lacks the file.
    tag: Option<u64>,
    /// The moment before the list was requested.
    stamp: Stamp,
}

#[derive(Default)]
struct Half {
    /// By a hash of the reader, followed by the path.
    entries: BTreeMap<Vec<u8>, Entry>,
    bytes: u64,
}

/// Evicts the oldest entries, because a job reads its files soon after it has listed them.
#[derive(Default)]
pub(super) struct Lists {
    /// The newer and the older entries.
    halves: RwLock<[Half; 2]>,
    /// Has a secret seed, so nobody can make two texts collide.
    hasher: RandomState,
}

impl Lists {
    pub(super) fn insert(&self, reader: Lister, list: &List, stamp: Stamp) {
        // Of two concurrent lists, only the one that began later has surely seen the writes before it.
        let is_outdated = |known: &Entry| known.stamp.time <= stamp.time;
        let reader = self.hasher.hash_one(reader).to_be_bytes();
        let [newer, older] = &mut *self.halves.write();
        for half in [&mut *newer, &mut *older] {
            for (key, known) in half.entries.range_mut([&reader, list.start()].concat()..) {
                let Some(path) = key.strip_prefix(&reader).filter(|path| !list.ends_before(path)) else {
                    break;
                };
                if is_outdated(known) && list.would_have(path) {
                    *known = Entry { tag: None, stamp };
                }
            }
        }
        for (path, tag) in &list.files {
            if newer.bytes >= limit::scaled(HALF_BYTES) {
                *older = std::mem::take(newer);
            }
            let key = [&reader, &path[..]].concat();
            let bytes = (ENTRY_BYTES + key.len()) as u64;
            let entry = Entry { tag: Some(self.hasher.hash_one(bare_tag(tag.as_bytes()))), stamp };
            if newer.entries.get(&key).or_else(|| older.entries.get(&key)).is_none_or(is_outdated)
                && newer.entries.insert(key, entry).is_none()
            {
                newer.bytes += bytes;
            }
        }
    }

    /// Returns whether the reader's last list of a path has this `ETag`, and the stamp of that list.
    pub(super) fn compare(&self, reader: Lister, path: &[u8], tag: &[u8]) -> Option<(bool, Stamp)> {
        let key = [&self.hasher.hash_one(reader).to_be_bytes(), path].concat();
        let entry = *self.halves.read().iter().find_map(|half| half.entries.get(&key))?;
        Some((entry.tag == Some(self.hasher.hash_one(bare_tag(tag))), entry.stamp))
    }
}
