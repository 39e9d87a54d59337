//! Space on disk: how much a cache may take, and its allocation.
//!
//! A cache shares its filesystem with logs, the directory and other programs. So it leaves a floor of free space, whatever its capacity.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::statvfs::statvfs;

/// The share of a filesystem that a cache leaves free.
const FLOOR_PERCENT: u64 = 5;
/// A large filesystem that is nearly full has a lower floor: a tenth of what is left, but at least so many bytes.
const LOWERED_FLOOR: u64 = 2 << 30;

/// Returns the bytes that a cache may take: what its `files` in `folder` take now, and the free space above the floor. The folder need
/// not exist. `keep_free_percent` replaces the default floor.
///
/// # Errors
/// If the filesystem does not tell.
pub fn usable(folder: &Path, files: &[&str], keep_free_percent: Option<u64>) -> io::Result<u64> {
    let filesystem = statvfs(folder.ancestors().find(|path| path.exists()).unwrap_or(folder))?;
    let bytes = |blocks: u64| blocks.saturating_mul(filesystem.fragment_size());
    let available = bytes(filesystem.blocks_available()).saturating_add(used(folder, files));
    let size = bytes(filesystem.blocks());
    let floor = keep_free_percent.map_or(floor(size, available), |percent| size / 100 * percent);
    Ok(available.saturating_sub(floor))
}

fn floor(size: u64, available: u64) -> u64 {
    (size / 100 * FLOOR_PERCENT).min(LOWERED_FLOOR.max(available / 10))
}

/// Checks that the filesystem has the `capacity` of a cache whose `files` are in `folder`.
///
/// # Errors
/// A warning of the form `problem; remedy`.
pub fn check(
    folder: &Path,
    files: &[&str],
    capacity: u64,
    keep_free_percent: Option<u64>,
) -> Result<(), String> {
    // A folder below a file is an error of its own.
    if !folder.ancestors().find(|path| path.exists()).is_some_and(Path::is_dir) {
        return Ok(());
    }
    match usable(folder, files, keep_free_percent) {
        Ok(usable) if usable < capacity => Err(format!(
            "`capacity` is {} MiB, but {} has only {} MiB for the cache, which leaves some space free; \
             lower `capacity`, or give the cache a larger disk",
            capacity >> 20,
            folder.display(),
            usable >> 20
        )),
        _ => Ok(()),
    }
}

/// Returns the bytes that `files` in `folder` take. They may be folders.
pub(crate) fn used(folder: &Path, files: &[&str]) -> u64 {
    files.iter().map(|file| used_by(&folder.join(file))).sum()
}

fn used_by(path: &Path) -> u64 {
    let entries = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.metadata());
    entries.chain([fs::metadata(path)]).flatten().map(|file| file.blocks() * 512).sum()
}

/// Allocates `parts` of a file, in order. Each has `length` bytes, and part 0 begins at `start`. Returns the end of those for which
/// there is space.
///
/// # Errors
/// If the filesystem fails for another reason than missing space.
pub fn allocate(file: &File, start: u64, length: u64, parts: Range<u64>) -> io::Result<u64> {
    let mut part = parts.start;
    while part < parts.end {
        let (from, length) = if part == 0 { (0, start + length) } else { (start + part * length, length) };
        match fallocate(file, FallocateFlags::empty(), from as i64, length as i64) {
            Ok(()) => part += 1,
            // Somebody else was faster, or there is a quota.
            Err(Errno::ENOSPC | Errno::EDQUOT) => break,
            // The file takes its space when it is written.
            Err(Errno::EOPNOTSUPP) => part = parts.end,
            Err(Errno::EINTR) => {}
            Err(problem) => return Err(problem.into()),
        }
    }
    Ok(part)
}

/// Gives the space of some bytes back to the filesystem, if that can punch holes.
pub(crate) fn release(file: &File, bytes: Range<u64>) -> io::Result<()> {
    let punch = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
    match fallocate(file, punch, bytes.start as i64, (bytes.end - bytes.start) as i64) {
        Ok(()) | Err(Errno::EOPNOTSUPP) => Ok(()),
        Err(problem) => Err(problem.into()),
    }
}

/// Removes whatever is at `path`: a file, a folder with its contents, or nothing.
///
/// # Errors
/// If it stays.
pub fn remove(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(problem) if problem.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(problem) => Err(problem),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_floor_is_a_twentieth_unless_a_large_filesystem_is_nearly_full() {
        const GB: u64 = 1_000_000_000;
        for (size, available, expected) in [
            (20 * GB, 20 * GB, GB),
            (20 * GB, GB / 2, GB),
            (4000 * GB, 3900 * GB, 200 * GB),
            (4000 * GB, 100 * GB, 10 * GB),
            (4000 * GB, 5 * GB, 2 << 30),
        ] {
            assert_eq!(floor(size, available), expected, "{available} of {size}");
        }
    }
}
