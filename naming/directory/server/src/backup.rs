//! Checks backups, and makes a new store of one. [`naming_directory::backup`] has the format.
//!
//! The state of each shard is as of one entry of its log. Different shards are as of different moments. Together they have
//! all names. A file without an end is not a backup.

use std::collections::BTreeSet;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use naming::{Name, NodeId};
use naming_directory::backup::{FORMAT, Part};
use naming_directory::catalog::NameRange;
use naming_directory::catalog::snapshot::{Restore, Sequence, SnapshotError};
use naming_directory::{Bytes, DirectoryId, ShardId};

use crate::store::replace::next_generation;
use crate::store::{Store, StoreError};

mod parts;

use parts::Parts;

/// An error while a backup is checked or restored.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum BackupError {
    #[error("cannot read the backup: {0}")]
    Io(#[from] std::io::Error),
    #[error("byte {at} of the backup: {problem}; use another backup")]
    Damaged { at: u64, problem: String },
    #[error("the backup is incomplete: {0}")]
    Failed(String),
    #[error("the backup lacks the shard that contains {0}; use another backup")]
    Gap(Name),
    #[error("the backup has format {0}, this release reads formats up to {FORMAT}: upgrade this node")]
    NewerFormat(u32),
    #[error("cannot use the state in the backup: {0}")]
    State(#[from] SnapshotError),
    #[error("{path} already has a directory: move only that folder away, or start over from it with `smartswitch directory recover`", path = .0.display())]
    Used(PathBuf),
    #[error("{error}; {path} has an incomplete copy of the backup: remove it", path = .path.display())]
    Half { path: PathBuf, error: Box<BackupError> },
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Checks that a backup is complete and undamaged. Returns the number of shards. Does not build the states.
///
/// # Errors
/// If the backup cannot be used.
pub fn check(backup: &mut dyn Read) -> Result<u32, BackupError> {
    each_shard(backup, |_, chunks| {
        let mut sequence = Sequence::default();
        while let Some(chunk) = chunks.next()? {
            sequence.push(&chunk)?;
        }
        Ok(sequence.finish()?)
    })
}

/// Makes a new store from a backup and returns the number of shards. `node` becomes the only member of all
/// shards, in a new generation of the directory. The backup is read twice, and checked before anything is written.
///
/// # Errors
/// If `path` has a directory, if the backup is not complete, or if the store cannot be written. An error changes nothing, except for
/// [`BackupError::Half`].
pub fn restore(path: &Path, node: NodeId, backup: &mut (impl Read + Seek)) -> Result<u32, BackupError> {
    let begin = backup.stream_position()?;
    check(backup)?;
    backup.seek(SeekFrom::Start(begin))?;
    let source = Parts::open(backup)?.directory;
    backup.seek(SeekFrom::Start(begin))?;
    let is_new_folder = !path.exists();
    let earlier = Store::identity_at(path, node)?;
    if earlier.as_ref().is_some_and(|earlier| earlier.begun) {
        return Err(BackupError::Used(path.to_owned()));
    }
    // The store is filled in its place, because its folder may be a mount point.
    let error = match Store::open(path, node) {
        Ok(store) if !store.load(0)?.is_empty() => return Err(BackupError::Used(path.to_owned())),
        Ok(store) => match fill(&store, next_generation(path, source), backup) {
            Ok(count) => return Ok(count),
            Err(error) => error,
        },
        Err(error) if earlier.is_some() || !error.is_of_disk() => return Err(error.into()),
        Err(error) => error.into(),
    };
    if Store::revert(path, earlier.as_ref()).is_err() {
        return Err(BackupError::Half { path: path.to_owned(), error: Box::new(error) });
    }
    if is_new_folder {
        // The error is ignored, because an empty folder does not hinder the next attempt.
        _ = std::fs::remove_dir(path);
    }
    Err(error)
}

fn fill(store: &Store, directory: DirectoryId, backup: &mut dyn Read) -> Result<u32, BackupError> {
    store.record_directory(directory)?;
    let count = each_shard(backup, |shard, chunks| {
        let mut restore = Restore::new(0);
        while let Some(chunk) = chunks.next()? {
            restore.push(&chunk)?;
        }
        let state = restore.finish()?;
        store.create_alone(shard, &state)?;
        Ok(state.range().clone())
    })?;
    store.join()?;
    Ok(count)
}

/// The chunks of one shard.
struct Chunks<'a, 'b> {
    parts: &'a mut Parts<'b>,
    /// The part behind the chunks, once they are read.
    behind: Option<Part>,
}

impl Chunks<'_, '_> {
    fn next(&mut self) -> Result<Option<Bytes>, BackupError> {
        if self.behind.is_none() {
            match self.parts.next()? {
                Part::Chunk(chunk) => return Ok(Some(chunk)),
                behind => self.behind = Some(behind),
            }
        }
        Ok(None)
    }
}

/// Calls `take` for each shard. It must read all chunks and return the shard's names. Returns the number of
/// shards if they contain all names.
fn each_shard(
    backup: &mut dyn Read,
    mut take: impl FnMut(ShardId, &mut Chunks<'_, '_>) -> Result<NameRange, BackupError>,
) -> Result<u32, BackupError> {
    let mut parts = Parts::open(backup)?;
    let (mut ids, mut ranges, mut part) = (BTreeSet::new(), Vec::new(), parts.next()?);
    loop {
        match part {
            Part::Shard(shard) if !ids.insert(shard) => {
                return Err(parts.damaged(format_args!("shard {shard} occurs twice")));
            }
            Part::Shard(shard) => {
                let mut chunks = Chunks { parts: &mut parts, behind: None };
                ranges.push(take(shard, &mut chunks)?);
                part = match chunks.behind {
                    Some(behind) => behind,
                    None => return Err(parts.damaged("the chunks of a shard have no end")),
                };
            }
            Part::End(count) if ranges.len() == count as usize => {
                return have_all_names(ranges).map(|()| count);
            }
            Part::End(_) => return Err(parts.damaged("missing shards")),
            _ => return Err(parts.damaged("part in the wrong place")),
        }
    }
}

fn have_all_names(mut ranges: Vec<NameRange>) -> Result<(), BackupError> {
    ranges.sort_by(|one, other| one.from().cmp(&other.from()));
    // The first name that no earlier range contains.
    let mut next = Some(Name::root());
    for range in &ranges {
        match &next {
            Some(gap) if range.from() > gap.as_name() => break,
            Some(gap) if range.contains(gap.as_name()) => next = range.until().map(|until| until.to_name()),
            _ => {}
        }
    }
    next.map_or(Ok(()), |gap| Err(BackupError::Gap(gap)))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::io::Cursor;

    use naming_directory::Position;
    use naming_directory::catalog::Catalog;
    use naming_directory::catalog::snapshot::SnapshotWriter;
    use proptest::prelude::*;

    use super::*;

    fn header() -> Vec<u8> {
        naming_directory::backup::header(DirectoryId::founded(7))
    }

    /// A backup of two empty shards.
    fn file() -> Vec<u8> {
        let mut file = header();
        for (id, range) in [(1, range("/", Some("/m"))), (7, range("/m", None))] {
            file.extend(Part::Shard(ShardId(id)).encode());
            let state = Catalog::new(range, Position::FIRST, 0);
            SnapshotWriter::new(&state).for_each(|chunk| file.extend(Part::Chunk(chunk.into()).encode()));
        }
        file
    }

    fn with(mut file: Vec<u8>, part: Part) -> Vec<u8> {
        file.extend(part.encode());
        file
    }

    #[test]
    fn what_has_no_end_is_no_backup() {
        assert_eq!(check(&mut &with(file(), Part::End(2))[..]).unwrap(), 2);
        let refused = |bytes: &[u8]| check(&mut &bytes[..]).unwrap_err().to_string();
        assert!(refused(&file()).contains("unexpected end"));
        assert!(refused(&with(file(), Part::End(3))).contains("missing shards"));
        assert!(refused(&header()).contains("unexpected end"));
        assert_matches!(check(&mut &b"no backup"[..]), Err(BackupError::Damaged { .. }));
        assert!(refused(&with(header(), Part::End(0))).contains("lacks the shard that contains /"));
        let failed = refused(&with(file(), Part::Failed("node 3 is gone".to_owned())));
        assert_eq!(failed, "the backup is incomplete: node 3 is gone");
        let chunk = SnapshotWriter::new(&Catalog::new(NameRange::all(), Position::FIRST, 0)).next().unwrap();
        assert!(refused(&with(header(), Part::Chunk(chunk.clone().into()))).contains("in the wrong place"));
        let twice = with(with(file(), Part::Shard(ShardId(7))), Part::End(3));
        assert!(refused(&twice).contains(&format!("shard {} occurs twice", ShardId(7))));
        // A shard that lacks its last chunk.
        let cut = with(header(), Part::Shard(ShardId(1)));
        let cut = with(with(cut, Part::Chunk(chunk.into())), Part::End(1));
        assert!(refused(&cut).contains("the snapshot ends early"));
    }

    #[test]
    fn nothing_is_made_of_what_is_not_whole() {
        let place = tempfile::tempdir().unwrap();
        let (path, node) = (place.path().join("directory"), NodeId::new(1).unwrap());
        let whole = with(file(), Part::End(2));
        let cut = restore(&path, node, &mut Cursor::new(&whole[..whole.len() - 1])).unwrap_err();
        assert!(cut.to_string().contains("unexpected end") && !path.exists(), "{cut}");
        assert_eq!(restore(&path, node, &mut Cursor::new(&whole)).unwrap(), 2);
        let used = restore(&path, node, &mut Cursor::new(&whole)).unwrap_err();
        assert_matches!(used, BackupError::Used(_), "{used}");
    }

    #[test]
    fn a_restore_that_fails_half_way_changes_nothing() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("directory");
        // A checked file that is another one when it is read again.
        struct Changing(Cursor<Vec<u8>>);
        impl Read for Changing {
            fn read(&mut self, to: &mut [u8]) -> std::io::Result<usize> {
                self.0.read(to)
            }
        }
        impl Seek for Changing {
            fn seek(&mut self, to: SeekFrom) -> std::io::Result<u64> {
                if matches!(to, SeekFrom::Start(_)) {
                    let len = self.0.get_ref().len();
                    self.0.get_mut().truncate(len - 1);
                }
                self.0.seek(to)
            }
        }
        let fail = || {
            let mut changing = Changing(Cursor::new(with(file(), Part::End(2))));
            let error = restore(&path, NodeId::FIRST, &mut changing).unwrap_err().to_string();
            assert!(error.contains("unexpected end"), "{error}");
        };
        fail();
        assert!(!path.exists());

        let earlier = Store::open(&path, NodeId::FIRST).unwrap().identity();
        fail();
        let store = Store::open(&path, NodeId::FIRST).unwrap();
        assert_eq!(store.identity(), earlier);
        assert!(store.load(0).unwrap().is_empty());
    }

    #[test]
    fn a_restore_supersedes_a_store_that_was_moved_away_although_the_clock_is_behind() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("directory");
        let future = DirectoryId { id: 7, generation: u64::MAX / 2 };
        let moved = Store::open(&path.with_extension("before-1"), NodeId::FIRST).unwrap();
        moved.record_directory(future).unwrap();
        restore(&path, NodeId::FIRST, &mut Cursor::new(with(file(), Part::End(2)))).unwrap();
        let restored = Store::identity_at(&path, NodeId::FIRST).unwrap().unwrap();
        assert!(restored.directory.unwrap().supersedes(future));
    }

    proptest! {
        #[test]
        fn a_cut_or_a_flipped_bit_is_noticed(at: prop::sample::Index, bit in 0..8_u8) {
            let whole = with(file(), Part::End(2));
            let at = at.index(whole.len());
            prop_assert!(check(&mut &whole[..at]).is_err());
            let mut flipped = whole;
            flipped[at] ^= 1 << bit;
            prop_assert!(check(&mut &flipped[..]).is_err());
        }

        #[test]
        fn any_parts_are_read_or_refused(
            parts in prop::collection::vec((0..7_u8, prop::collection::vec(any::<u8>(), 0..12)), 0..6)
        ) {
            let mut bytes = header();
            for (kind, payload) in parts {
                naming_directory::frame::write(&mut bytes, kind, &payload);
            }
            prop_assert!(check(&mut &bytes[..]).is_err());
        }
    }

    fn range(from: &str, until: Option<&str>) -> NameRange {
        let until = until.map(|until| until.parse().unwrap());
        NameRange::new(from.parse().unwrap(), until).unwrap()
    }

    #[test]
    fn shards_have_all_names_or_there_is_a_gap() {
        let gap = |ranges: &[NameRange]| match have_all_names(ranges.to_vec()) {
            Err(BackupError::Gap(gap)) => Some(gap.to_string()),
            other => {
                other.unwrap();
                None
            }
        };
        let (first, second, third) = (range("/", Some("/b")), range("/b", Some("/d")), range("/d", None));
        assert_eq!(gap(&[third.clone(), first.clone(), second.clone()]), None);
        assert_eq!(gap(&[NameRange::all()]), None);
        assert_eq!(gap(&[]), Some("/".to_owned()));
        assert_eq!(gap(&[second.clone(), third.clone()]), Some("/".to_owned()));
        assert_eq!(gap(&[first.clone(), third.clone()]), Some("/b".to_owned()));
        assert_eq!(gap(&[first.clone(), second]), Some("/d".to_owned()));
        // Of one shard's halves an older state may have both.
        assert_eq!(gap(&[first, range("/a", None), third]), None);
    }
}
