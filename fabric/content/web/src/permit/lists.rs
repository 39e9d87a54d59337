//! The `ETag`s that lists have shown to their readers.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;

use naming::Digest;
use node_budget::limit;
use parking_lot::RwLock;

use super::Stamp;
use crate::fields::bare_tag;
use crate::list::ListedFile;

/// The number of the last listed files that are remembered. The table holds up to twice as many, in about 13 MiB.
const MAX_FILES: usize = 100_000;

/// What a reader's last list has shown of a file, compared with one version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Listed {
    /// No list tells anything.
    #[default]
    Unknown,
    /// The list has this version, and is younger than `remember_s`.
    Same,
    /// The list has another version.
    Other,
}

/// A reader's address and [account](crate::list::account).
pub(super) type Lister = (IpAddr, Digest);

/// A file's entry in a list.
#[derive(Clone, Copy)]
struct Entry {
    /// A hash of the `ETag`.
    tag: u64,
    /// The moment before the list was requested.
    stamp: Stamp,
}

/// Evicts the oldest entries, because a job reads its files soon after it has listed them.
#[derive(Default)]
pub(super) struct Lists {
    /// The newer and the older entries, by a hash of reader and path.
    halves: RwLock<[HashMap<u64, Entry>; 2]>,
    /// Has a secret seed, so nobody can make two texts collide.
    hasher: RandomState,
}

impl Lists {
    pub(super) fn insert(&self, reader: Lister, files: &[ListedFile], stamp: Stamp) {
        let [newer, older] = &mut *self.halves.write();
        for ListedFile { path, tag } in files {
            if newer.len() >= limit::scaled_len(MAX_FILES) {
                *older = std::mem::take(newer);
            }
            let key = self.hasher.hash_one((reader, path.as_bytes()));
            // Of two concurrent lists, only the one that began later has surely seen the writes before it.
            if newer.get(&key).or_else(|| older.get(&key)).is_none_or(|known| known.stamp.time <= stamp.time)
            {
                newer.insert(key, Entry { tag: self.hasher.hash_one(bare_tag(tag.as_bytes())), stamp });
            }
        }
    }

    /// Returns whether the reader's last list of a path has this `ETag`, and the stamp of that list.
    pub(super) fn compare(&self, reader: Lister, path: &[u8], tag: &[u8]) -> Option<(bool, Stamp)> {
        let key = self.hasher.hash_one((reader, path));
        let entry = *self.halves.read().iter().find_map(|half| half.get(&key))?;
        Some((entry.tag == self.hasher.hash_one(bare_tag(tag)), entry.stamp))
    }
}
