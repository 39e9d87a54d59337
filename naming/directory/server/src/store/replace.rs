//! Replaces a store by one of a later generation, and keeps the old one beside it.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use naming::NodeId;
use naming_directory::DirectoryId;
use node_budget::{private_file, unix_time};

use super::StoreError;
use super::identity::{self, Identity};
use crate::beginning::StoreId;
use crate::random::random;

/// A folder beside a store, for the store's replacement. It is removed unless it takes the store's place.
pub(crate) struct Draft {
    store: PathBuf,
    folder: PathBuf,
}

impl Draft {
    /// Chooses the folder, and removes what an interrupted attempt has left there. The store need not exist.
    pub(crate) fn beside(store: &Path) -> Result<Self, StoreError> {
        let store = resolve(store);
        let folder = store.with_extension("recovering");
        match fs::remove_dir_all(&folder) {
            Err(problem) if problem.kind() != ErrorKind::NotFound => {
                Err(StoreError::Io { path: folder, problem })
            }
            _ => Ok(Self { store, folder }),
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.folder
    }

    /// Puts the draft in the store's place. Both must be closed. Returns the new path of the old store, if there was one.
    ///
    /// A crash between the two renames leaves no store. The node then follows the rules for a lost disk.
    pub(crate) fn commit(self, successor: DirectoryId) -> Result<Option<PathBuf>, StoreError> {
        let kept = self.store.with_extension(format!("before-{}", successor.generation));
        self.swap(kept).map_err(|problem| StoreError::Io { path: self.store.clone(), problem })
    }

    fn swap(&self, kept: PathBuf) -> io::Result<Option<PathBuf>> {
        // This also fails if `kept` has a store, so that none is ever overwritten.
        let kept = match fs::rename(&self.store, &kept) {
            Ok(()) => Some(kept),
            Err(problem) if problem.kind() == ErrorKind::NotFound => None,
            Err(problem) => return Err(problem),
        };
        if let Err(problem) = fs::rename(&self.folder, &self.store) {
            if let Some(kept) = &kept {
                fs::rename(kept, &self.store)?;
            }
            return Err(problem);
        }
        if let Some(parent) = self.store.parent() {
            File::open(parent)?.sync_all()?;
        }
        Ok(kept)
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        // The folder is gone after a commit.
        _ = fs::remove_dir_all(&self.folder);
    }
}

/// Replaces a closed store, whose replicas are superseded, by an empty one that follows `successor`. Returns the old one's new path.
///
/// The new store has not begun, so it [asks other nodes](crate::beginning) before it takes part. The old store may be an outdated copy
/// from a node that has voted in `successor` since.
pub(crate) fn set_aside(
    path: &Path,
    node: NodeId,
    successor: DirectoryId,
) -> Result<Option<PathBuf>, StoreError> {
    let draft = Draft::beside(path)?;
    fs::create_dir(draft.path())
        .map_err(|problem| StoreError::Io { path: draft.path().to_owned(), problem })?;
    let new = Identity { directory: Some(successor), ..Identity::new(node, StoreId::from_random(random())) };
    identity::write(draft.path(), &new)?;
    draft.commit(successor)
}

/// Returns a store and the old stores beside it, such as `directory.before-1`.
fn with_old_stores(path: &Path) -> Vec<PathBuf> {
    let path = resolve(path);
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Vec::new() };
    let entries = fs::read_dir(parent).into_iter().flatten().flatten();
    let stores =
        entries.filter(|entry| entry.file_name().as_encoded_bytes().starts_with(name.as_encoded_bytes()));
    stores.map(|entry| entry.path()).filter(|store| identity::exists(store)).collect()
}

/// Closes a store and the old stores beside it to other users. They have the names of cached objects.
pub(super) fn restrict_all(path: &Path) -> Result<(), StoreError> {
    for store in with_old_stores(path) {
        // The node does not write to an old store, so it may belong to another user.
        _ = private_file::restrict(&store).inspect_err(|error| tracing::warn!("{error}"));
    }
    private_file::restrict(path).map_err(|problem| StoreError::Io { path: path.to_owned(), problem })
}

/// Returns the directories that a store and the old stores beside it have belonged to or heard of.
pub(crate) fn known_directories(path: &Path) -> Vec<DirectoryId> {
    with_old_stores(path).iter().flat_map(|store| identity::directories(store)).collect()
}

/// Returns a generation of `source` that supersedes all that this machine knows of, even if its clock is behind.
pub(crate) fn next_generation(path: &Path, source: DirectoryId) -> DirectoryId {
    let later = known_directories(path).into_iter().filter(|known| known.supersedes(source));
    let newest = later.max_by_key(|known| known.generation).unwrap_or(source);
    newest.restored(unix_time(SystemTime::now()))
}

/// Follows links. If the store is a link to another disk, its replacement belongs on that disk.
fn resolve(store: &Path) -> PathBuf {
    store.canonicalize().or_else(|_| std::path::absolute(store)).unwrap_or_else(|_| store.to_owned())
}
