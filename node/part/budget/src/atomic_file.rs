//! Replaces a file so that a crash leaves either the old content or all of the new.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

/// The mode of [`File::create`], which leaves the permissions to the umask.
pub const DEFAULT_MODE: u32 = 0o666;

/// Creates or replaces the file at `path` with what `write` writes, and syncs the file and its folder. The umask applies to `mode`.
///
/// Only one caller at a time may replace a file, because all use the same [`temporary_path`].
///
/// # Errors
/// If `write` or the filesystem fails. No temporary file remains then.
pub fn replace(path: &Path, mode: u32, write: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
    let temporary = temporary_path(path);
    // A crash may have left one. If it cannot be removed, creating the new one fails.
    _ = fs::remove_file(&temporary);
    let mut file = tempfile::Builder::new()
        .prefix(temporary.file_name().unwrap_or_default())
        .rand_bytes(0)
        .permissions(Permissions::from_mode(mode))
        .tempfile_in(folder_of(path))?;
    write(file.as_file_mut())?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    sync_folder_of(path)
}

/// Renames a complete file within its folder, and syncs the folder.
///
/// # Errors
/// If the filesystem fails.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_folder_of(to)
}

/// Returns the path at which [`replace`] writes before it renames. The name is fixed, so that crashes leave at most one such file.
pub fn temporary_path(path: &Path) -> PathBuf {
    path.with_extension("new")
}

fn sync_folder_of(path: &Path) -> io::Result<()> {
    File::open(folder_of(path))?.sync_all()
}

fn folder_of(path: &Path) -> PathBuf {
    path.with_file_name(".")
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn a_file_gets_its_mode_even_if_a_crash_has_left_a_temporary_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("node.key");
        fs::write(&path, "old").unwrap();
        fs::write(temporary_path(&path), "left by a crash").unwrap();
        replace(&path, 0o400, |file| file.write_all(b"new")).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o400);
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 1);
    }

    #[test]
    fn a_failed_write_leaves_only_the_old_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("index");
        fs::write(&path, "old").unwrap();
        let fail = |file: &mut File| file.write_all(b"ne").and(Err(io::ErrorKind::StorageFull.into()));
        assert_eq!(replace(&path, DEFAULT_MODE, fail).unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 1);
    }
}
