//! A folder of this machine.
//!
//! The kernel resolves paths below the folder (`openat2` with `RESOLVE_BENEATH`). A symbolic link that leads out of the folder is
//! refused, also if it is made while the path is resolved.

mod reading;
mod unchanged;
mod version;

use std::ffi::CStr;
use std::fs::File as Opened;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fabric_content::OriginAt;
use fabric_content::{OriginError, chunk};
use futures_util::future::BoxFuture;
use naming::{Component, NameRef};
use nix::dir::Dir;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, OpenHow, ResolveFlag, openat2};
use nix::sys::stat::{SFlag, fstat, fstatat};
use tokio::sync::Semaphore;

use super::numbering::Numbering;
use super::origin::FileTree;
use reading::Reading;
use unchanged::Unchanged;
use version::{Version, describe};

use crate::peer::wire::{Entry, Failure, File, Thing};

/// Entries of a listing, at most. Longer folders are not listed: programs would take a part for the whole.
const MAX_ENTRIES: usize = 2_000_000;
/// Attempts to open a file, at most.
const ATTEMPTS: usize = 1000;
/// A file that has changed within this time may still be growing.
const RECENT: Duration = Duration::from_secs(2);
/// Maximum number of threads for one folder's reads, and separately for its lookups. Each cache hit needs a lookup, which must not wait behind reads.
const MAX_THREADS: usize = 32;

#[derive(Clone)]
pub(crate) struct Folder {
    path: Arc<Path>,
    reading: Arc<Reading>,
    numbering: Arc<Numbering>,
    unchanged: Arc<Unchanged>,
    read_threads: Arc<Semaphore>,
    lookup_threads: Arc<Semaphore>,
}

impl Folder {
    /// The folder need not be there yet.
    pub(crate) fn new(path: &Path) -> Self {
        let path = Arc::<Path>::from(path);
        let unchanged = Arc::new(Unchanged::new(Arc::clone(&path)));
        Self {
            path,
            reading: Arc::default(),
            numbering: Arc::default(),
            unchanged,
            read_threads: Arc::new(Semaphore::new(MAX_THREADS)),
            lookup_threads: Arc::new(Semaphore::new(MAX_THREADS)),
        }
    }

    pub(crate) fn open(path: &Path) -> Result<Self, String> {
        let folder = Self::new(path);
        let failed = |error: Errno| {
            format!(
                "cannot serve the folder {}: {}; check `path` in [[origin]]",
                path.display(),
                error.desc()
            )
        };
        folder.root().and_then(|root| fstatat(root, ".", AtFlags::empty())).map_err(failed)?;
        Ok(folder)
    }

    /// Opens the origin's folder. It may have been replaced or mounted since the last time.
    fn root(&self) -> Result<OwnedFd, Errno> {
        let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        nix::fcntl::open(&*self.path, flags, nix::sys::stat::Mode::empty())
    }

    /// Opens a file or a folder. Does not wait for the writer of a pipe.
    fn opened(&self, path: NameRef<'_>) -> Result<Opened, OriginError> {
        let path = relative(path).ok_or(OriginError::Gone)?;
        let flags = OFlag::O_RDONLY | OFlag::O_NONBLOCK | OFlag::O_NOCTTY | OFlag::O_CLOEXEC;
        let resolve = ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_MAGICLINKS;
        let root = self.root().map_err(|error| {
            OriginError::Unavailable(format!("cannot open the origin's folder: {}", error.desc()))
        })?;
        let open = |path: &Path, resolve| {
            let mut attempts = 0..ATTEMPTS;
            loop {
                // EAGAIN: something was renamed while the path was resolved, or another program has a lease on the file.
                match openat2(root.as_fd(), path, OpenHow::new().flags(flags).resolve(resolve)) {
                    Err(Errno::EAGAIN | Errno::EINTR) if attempts.next().is_some() => {}
                    opened => return opened,
                }
            }
        };
        let opened = match open(&path, resolve) {
            Err(Errno::EXDEV) => match self.without_links(&path) {
                Some(path) => open(&path, resolve | ResolveFlag::RESOLVE_NO_SYMLINKS),
                None => Err(Errno::EXDEV),
            },
            opened => opened,
        };
        opened.map(Opened::from).map_err(|error| match error {
            Errno::ENOENT | Errno::ENOTDIR | Errno::ENAMETOOLONG => OriginError::Gone,
            Errno::EACCES | Errno::EPERM => {
                OriginError::Refused("the node may not read this file".to_owned())
            }
            Errno::EXDEV | Errno::ELOOP => {
                OriginError::Refused("a symbolic link leads out of the origin's folder".to_owned())
            }
            Errno::ENXIO | Errno::ENODEV => {
                OriginError::Refused("only files and folders are served".to_owned())
            }
            other => OriginError::Unavailable(format!("cannot open the file: {}", other.desc())),
        })
    }

    /// Returns the path without symbolic links, if it stays in the folder. The kernel refuses absolute links also if they do.
    fn without_links(&self, path: &Path) -> Option<PathBuf> {
        let (folder, place) = (self.path.canonicalize().ok()?, self.path.join(path).canonicalize().ok()?);
        Some(Path::new(".").join(place.strip_prefix(folder).ok()?))
    }

    fn find_now(&self, path: NameRef<'_>) -> Result<Thing, OriginError> {
        let opened = self.opened(path)?;
        let metadata = opened.metadata().map_err(unreadable)?;
        if metadata.is_dir() {
            return Ok(Thing { entries: self.entries(path, opened)?, ..Thing::default() });
        }
        let mut file = describe(&metadata)?;
        file.number = self.numbering.assign(path, file.version, version::changed(&metadata));
        // Kept from now on, because a reader may get its first chunks from copies. A file of one chunk is read before the reply
        // begins: if it changes, the reader begins anew.
        let may_grow = version::age(&metadata).is_none_or(|age| age < RECENT);
        if !may_grow {
            self.unchanged.insert(path, &opened, &metadata, file);
        }
        if (file.length > chunk::CHUNK_LEN || may_grow)
            && self.reading.find(path, file.version).is_none()
            && let Ok(version) = Version::new(opened, metadata)
        {
            self.reading.keep(path, file.version, &Arc::new(version));
        }
        Ok(file.into())
    }

    /// Lists a folder. An error fails the whole listing: programs that mirror a folder delete the files that are not listed.
    fn entries(&self, path: NameRef<'_>, folder: Opened) -> Result<Vec<Entry>, OriginError> {
        let mut folder = Dir::from_fd(OwnedFd::from(folder)).map_err(unlistable)?;
        let names = folder.iter().map(|entry| entry.map(|entry| entry.file_name().to_owned()));
        let names =
            names.filter(|name| !name.as_ref().is_ok_and(|name| matches!(name.to_bytes(), b"." | b"..")));
        let mut names: Vec<_> = names.take(MAX_ENTRIES + 1).collect::<Result<_, _>>().map_err(unlistable)?;
        if names.len() > MAX_ENTRIES {
            let text = format!(
                "the folder has more than {MAX_ENTRIES} entries, which are not listed; ask for its files"
            );
            return Err(OriginError::Refused(text));
        }
        names.sort_unstable();
        names.into_iter().filter_map(|name| self.entry(path, &folder, &name).transpose()).collect()
    }

    /// Describes an entry of a folder. `None` if it is gone or not served: a pipe, a device, or a link that leads out of the origin.
    fn entry(&self, path: NameRef<'_>, folder: &Dir, name: &CStr) -> Result<Option<Entry>, OriginError> {
        let kind = |mode| SFlag::from_bits_truncate(mode & SFlag::S_IFMT.bits());
        let mut stat = match fstatat(folder.as_fd(), name, AtFlags::AT_SYMLINK_NOFOLLOW) {
            Err(Errno::ENOENT) => return Ok(None),
            stat => stat.map_err(unlistable)?,
        };
        if kind(stat.st_mode) == SFlag::S_IFLNK {
            let Ok(link) = path.child(Component::generic(name.to_bytes())) else { return Ok(None) };
            stat = match self.opened(link.as_name()) {
                Err(OriginError::Gone | OriginError::Refused(_)) => return Ok(None),
                opened => fstat(opened?).map_err(unlistable)?,
            };
        }
        let is_folder = kind(stat.st_mode) == SFlag::S_IFDIR;
        Ok((is_folder || kind(stat.st_mode) == SFlag::S_IFREG).then(|| Entry {
            name: Bytes::copy_from_slice(name.to_bytes()),
            is_folder,
            length: if is_folder { 0 } else { stat.st_size as u64 },
            modified: stat.st_mtime.max(0) as u64,
        }))
    }

    fn read_now(&self, path: NameRef<'_>, file: File, index: u64) -> Result<Bytes, OriginError> {
        let version = match self.reading.find(path, file.version) {
            Some(version) => version,
            None => {
                let opened = self.opened(path)?;
                let metadata = opened.metadata().map_err(unreadable)?;
                if describe(&metadata)? != (File { number: 0, ..file }) {
                    return Err(OriginError::Changed);
                }
                let version = Arc::new(Version::new(opened, metadata)?);
                if file.length > chunk::CHUNK_LEN {
                    self.reading.keep(path, file.version, &version);
                }
                version
            }
        };
        version.read(index, || self.opened(path).ok()?.metadata().ok())
    }

    /// Runs `work` on one of `threads`, where it may wait for the disk.
    async fn blocking<T: Send + 'static>(
        &self,
        threads: &Arc<Semaphore>,
        work: impl FnOnce(&Self) -> Result<T, OriginError> + Send + 'static,
    ) -> Result<T, OriginError> {
        let folder = self.clone();
        let thread = Arc::clone(threads).acquire_owned().await;
        let done = tokio::task::spawn_blocking(move || {
            let _thread = thread;
            work(&folder)
        })
        .await;
        done.unwrap_or_else(|error| Err(OriginError::Unavailable(error.to_string())))
    }
}

impl FileTree for Folder {
    fn find<'a>(&'a self, path: NameRef<'a>) -> BoxFuture<'a, Result<Thing, Failure>> {
        let path = path.to_name();
        Box::pin(async move {
            let found = self.blocking(&self.lookup_threads, move |folder| folder.find_now(path.as_name()));
            found.await.map_err(Failure::from)
        })
    }

    fn find_unchanged(&self, path: NameRef<'_>) -> Option<File> {
        let is_ready =
            |file: &File| file.length <= chunk::CHUNK_LEN || self.reading.find(path, file.version).is_some();
        self.unchanged.find(path).filter(is_ready)
    }

    fn read<'a>(
        &'a self,
        path: NameRef<'a>,
        file: File,
        chunk: u64,
    ) -> BoxFuture<'a, Result<Bytes, OriginError>> {
        let path = path.to_name();
        Box::pin(
            self.blocking(&self.read_threads, move |folder| folder.read_now(path.as_name(), file, chunk)),
        )
    }

    fn at(&self) -> OriginAt {
        OriginAt::ThisNode
    }
}

/// Returns the path of a name. `None` if a component is no name of a file.
fn relative(name: NameRef<'_>) -> Option<PathBuf> {
    let mut path = PathBuf::from(".");
    for component in name.components() {
        let part = component.value();
        if part.is_empty() || part == b"." || part == b".." || part.contains(&b'/') || part.contains(&0) {
            return None;
        }
        path.push(std::ffi::OsStr::from_bytes(part));
    }
    Some(path)
}

fn unreadable(error: std::io::Error) -> OriginError {
    OriginError::Unavailable(format!("cannot read the file: {error}"))
}

fn unlistable(error: Errno) -> OriginError {
    let text = format!("cannot list the folder: {}", error.desc());
    if error == Errno::EACCES { OriginError::Refused(text) } else { OriginError::Unavailable(text) }
}

#[cfg(test)]
mod tests;
