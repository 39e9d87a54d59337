//! Writing certificates and keys.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use node_budget::atomic_file;

use super::PkiError;

/// The mode of a file.
#[derive(Clone, Copy, Debug)]
pub enum Readers {
    /// Keys.
    Owner = 0o600,
    /// Certificates.
    All = 0o644,
}

/// Makes a directory for its owner only, with those above it; one that is there is left as it is.
///
/// # Errors
/// If it cannot be made.
pub fn directory(path: &Path) -> Result<(), PkiError> {
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(|source| unwritable(path, source))
}

/// Writes a file that must not be there yet.
pub(super) fn write_new(path: &Path, text: &str, readers: Readers) -> Result<(), PkiError> {
    let written = create(path, readers).and_then(|mut file| {
        // A part of a file would be kept, and in the way, for ever.
        fill(&mut file, text.as_bytes()).inspect_err(|_| drop(fs::remove_file(path)))
    });
    written.map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => PkiError::Exists(path.to_owned()),
        _ => unwritable(path, error),
    })
}

/// Puts a file in the place of another, so that at each moment one of them is there, whole.
///
/// # Errors
/// If it cannot be written.
pub fn replace(path: &Path, content: &(impl AsRef<[u8]> + ?Sized), readers: Readers) -> Result<(), PkiError> {
    atomic_file::replace(path, readers as u32, |file| file.write_all(content.as_ref()))
        .map_err(|source| unwritable(path, source))
}

/// Puts a complete file in the place of another one in the same folder.
///
/// # Errors
/// If it cannot be renamed.
pub fn rename(new: &Path, path: &Path) -> Result<(), PkiError> {
    atomic_file::rename(new, path).map_err(|source| unwritable(path, source))
}

/// Reads a file.
pub(super) fn read(path: &Path) -> Result<String, PkiError> {
    node_budget::small_file::read_to_string(path)
        .map_err(|source| PkiError::Unreadable { path: path.to_owned(), source })
}

fn create(path: &Path, readers: Readers) -> io::Result<File> {
    OpenOptions::new().write(true).create_new(true).mode(readers as u32).open(path)
}

fn fill(file: &mut File, content: &[u8]) -> io::Result<()> {
    file.write_all(content)?;
    file.sync_all()
}

fn unwritable(path: &Path, source: io::Error) -> PkiError {
    PkiError::Unwritable { path: path.to_owned(), source }
}
