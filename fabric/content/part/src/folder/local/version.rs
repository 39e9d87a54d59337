//! One version of a file, and the check that an open file still has its bytes.
//!
//! | since the version was opened, the file was | its readers |
//! |---|---|
//! | replaced, renamed or removed | get the version to its end |
//! | appended to | get the version to its end, without the new bytes |
//! | changed in another way | fail with [`OriginError::Changed`] |

use std::fs::{File as Opened, Metadata};
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use fabric_content::{OriginError, chunk};
use naming::Digest;

use super::unreadable;
use crate::peer::wire::File;

/// The clock that Linux takes the times of files from may stand still for so long.
pub(super) const TICK: Duration = Duration::from_millis(10);
/// The longest step between two times on a filesystem that stores only whole seconds. FAT stores only even ones.
const COARSE_TICK: Duration = Duration::from_secs(2);
/// Bytes at each end of a version that tell an append from a longer file in the same inode. A write between the ends goes unnoticed
/// if the file also grows: to be certain, the whole file would have to be read for each chunk.
const END_BYTES: usize = 4096;

/// An open file, as it was when it was described.
pub(super) struct Version {
    opened: Opened,
    metadata: Metadata,
    /// The digest of the first and the last bytes.
    ends: Digest,
}

impl Version {
    pub(super) fn new(opened: Opened, metadata: Metadata) -> Result<Self, OriginError> {
        Ok(Self { ends: ends(&opened, metadata.size())?, opened, metadata })
    }

    pub(super) fn length(&self) -> u64 {
        self.metadata.size()
    }

    /// Reads a chunk. `at_path` describes the file that has the version's path now.
    pub(super) fn read(
        &self,
        index: u64,
        at_path: impl Fn() -> Option<Metadata>,
    ) -> Result<Bytes, OriginError> {
        // Until the clock of files has moved, another write would leave the times of the file as they are.
        let tick = if self.metadata.ctime_nsec() == 0 { COARSE_TICK + TICK } else { TICK };
        if let Some(left) = age(&self.metadata).and_then(|age| tick.checked_sub(age)) {
            std::thread::sleep(left);
        }
        let len = chunk::len_of(self.length(), index);
        let mut bytes = chunk::empty(len);
        read_at(&self.opened, bytes.spare(), index.saturating_mul(chunk::CHUNK_LEN))?;
        bytes.advance(len);
        // Compared after reading: a writer may have come in between.
        let (then, now) = (&self.metadata, self.opened.metadata().map_err(unreadable)?);
        if describe(&now)? == describe(then)? {
            return Ok(bytes.freeze());
        }
        // A new change time alone may be a write that restored the file's time, unless the file has left its path.
        let written = |file: &Metadata| (file.size(), file.mtime(), file.mtime_nsec());
        let has_left = || at_path().is_none_or(|other| (other.dev(), other.ino()) != (now.dev(), now.ino()));
        let is_harmless = if written(&now) == written(then) { has_left() } else { self.has_grown(&now) };
        if is_harmless && ends(&self.opened, self.length())? == self.ends {
            return Ok(bytes.freeze());
        }
        Err(OriginError::Changed)
    }

    /// Whether the file is longer than the version. An append sets the times before the length, so it gets a moment to finish.
    fn has_grown(&self, now: &Metadata) -> bool {
        if now.size() != self.length() {
            return now.size() > self.length();
        }
        std::thread::sleep(TICK);
        self.opened.metadata().is_ok_and(|later| later.size() > self.length())
    }
}

/// Returns the digest of both ends of a file's first `length` bytes.
fn ends(opened: &Opened, length: u64) -> Result<Digest, OriginError> {
    let len = length.min(END_BYTES as u64);
    let mut ends = [[0; END_BYTES]; 2];
    read_at(opened, &mut ends[0][..len as usize], 0)?;
    read_at(opened, &mut ends[1][..len as usize], length - len)?;
    Ok(Digest::of(ends.as_flattened()))
}

fn read_at(opened: &Opened, room: &mut [u8], offset: u64) -> Result<(), OriginError> {
    opened.read_exact_at(room, offset).map_err(|error| match error.kind() {
        ErrorKind::UnexpectedEof => OriginError::Changed,
        _ => unreadable(error),
    })
}

/// Returns the time since a file's last change. `None` if the clock of its file system is ahead.
pub(super) fn age(metadata: &Metadata) -> Option<Duration> {
    (UNIX_EPOCH + changed(metadata)).elapsed().ok()
}

/// Returns the time of a file's last change, since 1970.
pub(super) fn changed(metadata: &Metadata) -> Duration {
    Duration::new(metadata.ctime().max(0) as u64, metadata.ctime_nsec() as u32)
}

/// Returns what changes when a file is replaced or written. The change time is a part of it, because programs such as `tar` set the time
/// of the last write.
pub(super) fn identity(metadata: &Metadata) -> [u64; 7] {
    let [mtime, mtime_ns, ctime, ctime_ns] =
        [metadata.mtime(), metadata.mtime_nsec(), metadata.ctime(), metadata.ctime_nsec()]
            .map(i64::cast_unsigned);
    [metadata.dev(), metadata.ino(), metadata.size(), mtime, mtime_ns, ctime, ctime_ns]
}

/// The version is a hash of the file's [`identity`].
pub(super) fn describe(metadata: &Metadata) -> Result<File, OriginError> {
    if !metadata.is_file() {
        return Err(OriginError::Refused("only files and folders are served".to_owned()));
    }
    let digest = Digest::of(identity(metadata).map(u64::to_le_bytes).as_flattened());
    let version = digest.as_bytes().first_chunk().map_or(0, |first| u64::from_le_bytes(*first));
    Ok(File { version, length: metadata.size(), modified: metadata.mtime().max(0) as u64, number: 0 })
}
