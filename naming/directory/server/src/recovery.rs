//! Starts a new generation of a directory from the replicas of one surviving node, or from nothing. Needs no quorum and no backup.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use naming::{Name, NodeId};
use naming_directory::catalog::{ApplyError, Catalog, NameRange};
use naming_directory::log::EntryKind;
use naming_directory::{DirectoryId, Position, ShardId};

use crate::random::random;
use crate::store::replace::{Draft, known_directories, next_generation};
use crate::store::{Loaded, Store, StoreError};

/// An error while a directory is recovered.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum RecoveryError {
    #[error("{path} has no replica: run this command on a node that was a voter, or restore a backup; `recover --empty` starts over without either", path = .0.display())]
    NoReplica(PathBuf),
    #[error("cannot apply the replica's log: {0}")]
    Log(#[from] ApplyError),
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The result of a recovery.
#[derive(Debug)]
pub struct Recovered {
    /// The identity of the new generation.
    pub directory: DirectoryId,
    /// The number of shards that were recovered.
    pub shards: usize,
    /// The ranges of which the node had no replica. They begin as empty shards.
    pub missing: Vec<NameRange>,
    /// The folder to which the old store was moved, if there was one.
    pub old_store: Option<PathBuf>,
}

/// Replaces the store at `path` with one in which `node` is the only member of all shards. The old store is kept beside it.
///
/// # Errors
/// If the store is in use, is damaged or has no replica, or if the new one cannot be written.
pub fn recover(path: &Path, node: NodeId) -> Result<Recovered, RecoveryError> {
    if Store::identity_at(path, node)?.is_none() {
        return Err(RecoveryError::NoReplica(path.to_owned()));
    }
    // The open store keeps the node from starting meanwhile.
    let old = Store::open(path, node)?;
    let states = replay(old.load(0)?)?;
    if states.is_empty() {
        return Err(RecoveryError::NoReplica(path.to_owned()));
    }
    let source = old.identity().directory.unwrap_or(DirectoryId::LEGACY);
    start_over(path, node, Some(old), source, states)
}

/// Like [`recover`], but the new directory is empty, and the node needs no replica and no store.
///
/// It is a new generation of the directory that the node has followed, so all nodes follow it at once.
///
/// # Errors
/// If the store is in use, or if the new one cannot be written.
pub fn found_empty(path: &Path, node: NodeId) -> Result<Recovered, RecoveryError> {
    let identity = Store::identity_at(path, node)?;
    let old = identity.as_ref().map(|_| Store::open(path, node)).transpose()?;
    let followed = identity.and_then(|identity| {
        identity.successor.or(identity.directory).or(identity.begun.then_some(DirectoryId::LEGACY))
    });
    let remembered = || known_directories(path).into_iter().max_by_key(|known| known.generation);
    let source = followed.or_else(remembered).unwrap_or_else(|| DirectoryId::founded(random().max(1)));
    start_over(path, node, old, source, BTreeMap::new())
}

/// Writes the next generation of `source` beside the `old` store, and then puts it in its place.
fn start_over(
    path: &Path,
    node: NodeId,
    old: Option<Store>,
    source: DirectoryId,
    states: BTreeMap<ShardId, Catalog>,
) -> Result<Recovered, RecoveryError> {
    let (states, missing) = cover(states);
    let draft = Draft::beside(path)?;
    let directory = next_generation(path, source);
    let new = Store::open(draft.path(), node)?;
    new.record_directory(directory)?;
    for (shard, state) in &states {
        new.create_alone(*shard, state)?;
    }
    // Epochs are log indexes, and the other shards refuse those that they have retired. So these logs begin at a high index.
    for (index, range) in (directory.generation..).zip(&missing) {
        let position = Position::new(1, index);
        let is_first = range.contains(Name::root().as_name());
        let shard = if is_first { ShardId::FIRST } else { ShardId::FIRST.split_off(position) };
        new.create_alone(shard, &Catalog::new(range.clone(), position, 0))?;
    }
    new.join()?;
    drop((new, old));
    let old_store = draft.commit(directory)?;
    Ok(Recovered { directory, shards: states.len(), missing, old_store })
}

/// Applies each log to its end. An entry may have been acknowledged although this node never heard that it was committed.
fn replay(loaded: BTreeMap<ShardId, Loaded>) -> Result<BTreeMap<ShardId, Catalog>, ApplyError> {
    let mut states = BTreeMap::new();
    for (shard, Loaded { log, state }) in loaded {
        let Some(mut state) = state else { continue };
        for entry in log.entries_from(state.position().index + 1) {
            if entry.kind == EntryKind::Members || entry.data.is_empty() {
                state.skip(entry.position);
            } else if let Some(child) = state.apply(entry.position, entry.data.clone())?.split {
                states.entry(shard.split_off(entry.position)).or_insert(*child);
            }
        }
        states.insert(shard, state);
    }
    Ok(states)
}

/// Returns states that do not overlap, and the gaps between them. A replica that has missed a split still has the names of both halves.
fn cover(states: BTreeMap<ShardId, Catalog>) -> (Vec<(ShardId, Catalog)>, Vec<NameRange>) {
    let mut states = Vec::from_iter(states);
    states.sort_by_key(|(_, state)| state.range().from().to_name());
    let (mut next, mut gaps) = (Some(Name::root()), Vec::new());
    states.retain(|(_, state)| {
        let from = state.range().from().to_name();
        let Some(uncovered) = next.take_if(|next| *next <= from) else { return false };
        if uncovered < from {
            gaps.extend(NameRange::new(uncovered, Some(from)));
        }
        next = state.range().until().map(|until| until.to_name());
        true
    });
    if let Some(uncovered) = next {
        gaps.extend(NameRange::new(uncovered, None));
    }
    (states, gaps)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_ends_up_in_exactly_one_shard() {
        let range = |from: &str, until: Option<&str>| {
            NameRange::new(from.parse().unwrap(), until.map(|until| until.parse().unwrap())).unwrap()
        };
        let held =
            [(9, "/b", "/f"), (3, "/d", "/f"), (4, "/f", "/g"), (5, "/m", "/p")].map(|(id, from, until)| {
                (ShardId(id), Catalog::new(range(from, Some(until)), Position::FIRST, 0))
            });
        let (states, gaps) = cover(held.into());
        assert_eq!(Vec::from_iter(states.iter().map(|(shard, _)| shard.0)), [9, 4, 5]);
        assert_eq!(gaps, [range("/", Some("/b")), range("/g", Some("/m")), range("/p", None)]);
    }
}
