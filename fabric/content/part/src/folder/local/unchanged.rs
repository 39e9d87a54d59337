//! Confirms that a file has not changed, without waiting for a disk. So a cached file is served by the thread that read its request.
//!
//! The path is resolved anew for each request, but only in the kernel's cache of names (`RESOLVE_CACHED`). If that does not lead to the
//! version that was described, the folder describes the file again on a thread that may block.

use std::fs::{File as Opened, Metadata};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use naming::{Name, NameRef};
use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, OFlag, OpenHow, ResolveFlag, openat2};
use nix::libc;
use nix::sys::statfs::{self, FsType, fstatfs};
use node_budget::limit;
use quick_cache::sync::Cache;

use super::relative;
use super::version::identity;
use crate::peer::wire::File;

/// Files of one folder whose descriptions are kept.
const MAX_FILES: usize = 100_000;
const CACHED: ResolveFlag = ResolveFlag::from_bits_retain(libc::RESOLVE_CACHED);
const ZFS: FsType = FsType(0x2fc1_2fc1);
/// File systems whose `fstat` never waits. NFS and FUSE may ask a server, and would hang a worker with it.
const LOCAL: [FsType; 7] = [
    statfs::EXT4_SUPER_MAGIC,
    statfs::XFS_SUPER_MAGIC,
    statfs::BTRFS_SUPER_MAGIC,
    statfs::F2FS_SUPER_MAGIC,
    statfs::TMPFS_MAGIC,
    statfs::OVERLAYFS_SUPER_MAGIC,
    ZFS,
];

/// The files of a folder that the node has opened and described, by their paths.
pub(super) struct Unchanged {
    folder: Arc<Path>,
    files: Cache<Name, Arc<Described>>,
}

struct Described {
    file: File,
    identity: [u64; 7],
    /// The path below the folder, and the same with the folder in front.
    relative: PathBuf,
    whole: PathBuf,
}

impl Unchanged {
    pub(super) fn new(folder: Arc<Path>) -> Self {
        Self { folder, files: Cache::new(limit::scaled_len(MAX_FILES)) }
    }

    /// Notes the description of a file that is open for reading, if it lies on a local file system.
    pub(super) fn insert(&self, path: NameRef<'_>, opened: &Opened, metadata: &Metadata, file: File) {
        if fstatfs(opened).is_ok_and(|found| LOCAL.contains(&found.filesystem_type()))
            && let Some(relative) = relative(path)
        {
            let whole = self.folder.join(&relative).components().collect();
            self.files.insert(
                path.to_name(),
                Arc::new(Described { file, identity: identity(metadata), relative, whole }),
            );
        }
    }

    /// Returns the description of a file if it still holds. New permissions change the version too.
    pub(super) fn find(&self, path: NameRef<'_>) -> Option<File> {
        let described = self.files.get(path.as_bytes())?;
        let now = self.locate(&described).ok().and_then(|found| Opened::from(found).metadata().ok());
        if now.is_none_or(|now| identity(&now) != described.identity) {
            self.files.remove(path.as_bytes());
            return None;
        }
        Some(described.file)
    }

    /// A path without symbolic links cannot leave the folder, and needs only one system call.
    fn locate(&self, Described { relative, whole, .. }: &Described) -> Result<OwnedFd, Errno> {
        locate(AT_FDCWD, whole, ResolveFlag::RESOLVE_NO_SYMLINKS).or_else(|_| {
            let folder = locate(AT_FDCWD, &self.folder, ResolveFlag::empty())?;
            locate(folder, relative, ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_MAGICLINKS)
        })
    }
}

fn locate(folder: impl AsFd, path: &Path, resolve: ResolveFlag) -> Result<OwnedFd, Errno> {
    openat2(folder, path, OpenHow::new().flags(OFlag::O_PATH | OFlag::O_CLOEXEC).resolve(resolve | CACHED))
}
