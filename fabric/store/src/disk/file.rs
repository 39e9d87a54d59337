//! The file that holds the regions. It is allocated at the start, so the disk cannot fill up later.
//!
//! A header comes first. It has an id that the index repeats, so that one disk's index is not used with the content
//! of another. Next comes a block that probes write. The regions begin at [`START`].
//!
//! The index has files of its own, and a share of the capacity that suffices for large chunks. A region of small chunks needs more. Its
//! chunks then [end early](chunk_limit), and a hole behind them gives the space to the index.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, IoSlice};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::{Arc, Once};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::eventfd::EventFd;
use nix::sys::statfs::{self, FsType, fstatfs};
use nix::sys::uio::pwritev;

use super::aio::Aio;
use super::buffer::{BLOCK, Buffer};
use super::plan::BlockRead;
use crate::{DiskSettings, OpenError, space};

/// The first byte of the first region.
pub(super) const START: u64 = 1 << 20;
/// The index gets this part of a region's length for each region, and [`INDEX_BASE`] once.
const INDEX_PART: u64 = 64;
pub(super) const INDEX_BASE: u64 = 64 << 20;
/// Fewer regions would turn over too fast.
pub(super) const MIN_REGIONS: u64 = 8;

pub(super) const NAME: &str = "smartswitch-chunks";
const MAGIC: [u8; 16] = *b"smartswitch-sto1";
/// The filesystems whose direct reads are asynchronous. On others, such as tmpfs and ZFS, `io_submit` does one read after the other.
const ASYNC_FILESYSTEMS: [FsType; 5] = [
    statfs::EXT4_SUPER_MAGIC,
    statfs::XFS_SUPER_MAGIC,
    statfs::BTRFS_SUPER_MAGIC,
    statfs::F2FS_SUPER_MAGIC,
    statfs::OVERLAYFS_SUPER_MAGIC,
];

/// A disk, as far as the store needs one. Offsets, lengths and memory are whole blocks.
pub(crate) trait Device: Send + Sync {
    /// Fills the buffer from the offset on.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
    /// Returns a queue for the asynchronous reads of one thread. Each completion signals `eventfd`. `None` if reads can only block.
    fn read_queue<'a>(&'a self, eventfd: &'a Arc<EventFd>) -> Option<Box<dyn ReadQueue + 'a>>;
    /// Writes all slices, one behind the other.
    fn write_at(&self, slices: &mut [IoSlice<'_>], offset: u64) -> io::Result<()>;
    /// Returns when all written bytes would survive a power failure.
    fn sync(&self) -> io::Result<()>;
}

/// Reads that go on while their thread does other work.
pub(crate) trait ReadQueue {
    /// Starts a batch of reads. Those that the system refuses stay in `reads`.
    fn submit(&mut self, reads: &mut Vec<BlockRead>);
    /// Appends the reads that have completed. Does not wait.
    fn collect(&mut self, completed: &mut Vec<BlockRead>);
}

impl Device for File {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_exact_at(buffer, offset)
    }

    fn read_queue<'a>(&'a self, eventfd: &'a Arc<EventFd>) -> Option<Box<dyn ReadQueue + 'a>> {
        static WARNING: Once = Once::new();
        let flags = OFlag::from_bits_retain(fcntl(self, FcntlArg::F_GETFL).ok()?);
        let filesystem = fstatfs(self).ok()?.filesystem_type();
        if !flags.contains(OFlag::O_DIRECT) || !ASYNC_FILESYSTEMS.contains(&filesystem) {
            return None;
        }
        match Aio::new(self, eventfd) {
            Ok(aio) => Some(Box::new(aio)),
            Err(problem) => {
                WARNING.call_once(|| {
                    tracing::warn!(
                        "the store cannot use asynchronous I/O: {problem}; it reads with `pread`, which takes more CPU time; \
                         allow the system calls of `@aio`, or raise `fs.aio-max-nr`"
                    );
                });
                None
            }
        }
    }

    fn write_at(&self, mut slices: &mut [IoSlice<'_>], mut offset: u64) -> io::Result<()> {
        while !slices.is_empty() {
            let written = match pwritev(self, slices, offset.cast_signed()) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Err(Errno::EINTR) => continue,
                result => result?,
            };
            IoSlice::advance_slices(&mut slices, written);
            offset += written as u64;
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }
}

/// Returns the end of the space for chunks in a region whose rows need `index` bytes.
pub(super) fn chunk_limit(region: u64, index: u64) -> u64 {
    let share = region / INDEX_PART;
    region.saturating_sub(index.saturating_sub(share).next_multiple_of(share))
}

/// Returns how many regions fit into some bytes, beside the header and the index.
pub(super) fn regions_in(bytes: u64, region: u64) -> u64 {
    bytes.saturating_sub(START + INDEX_BASE) / (region + region / INDEX_PART)
}

/// Checks that a capacity has [`MIN_REGIONS`].
pub(super) fn check_capacity(settings: &DiskSettings, region: u64) -> Result<(), OpenError> {
    let least = START + INDEX_BASE + MIN_REGIONS * (region + region / INDEX_PART);
    match settings.capacity {
        capacity if capacity < least => {
            Err(OpenError::TooSmall { path: settings.path.clone(), capacity, least })
        }
        _ => Ok(()),
    }
}

/// Opens the file in `folder`, and locks it. The error is `ResourceBusy` if another store has the lock.
pub(super) fn open(folder: &Path) -> io::Result<File> {
    fs::create_dir_all(folder)?;
    let path = folder.join(NAME);
    if path.is_dir() {
        // Fails unless it is empty.
        fs::remove_dir(&path)?;
    }
    let file = open_direct(&path)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => {
            Err(io::Error::new(ErrorKind::ResourceBusy, "another store uses it"))
        }
        Err(TryLockError::Error(problem)) => Err(problem),
    }
}

/// Opens a file without the page cache, if the filesystem can do that.
fn open_direct(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false);
    let direct = options.clone().custom_flags(OFlag::O_DIRECT.bits()).open(path);
    match direct {
        Err(problem) if problem.raw_os_error() == Some(Errno::EINVAL as i32) => {
            tracing::warn!("{} is on a filesystem without direct I/O: expect more CPU time", path.display());
            options.open(path)
        }
        other => other,
    }
}

/// Gives the file `usable` regions. It keeps those that it has beyond that. Returns their number, or 0 if there is no
/// space for [`MIN_REGIONS`].
pub(super) fn resize(file: &File, region: u64, usable: u64) -> io::Result<u64> {
    // These are not allocated again, because the index may need their holes.
    let mut count = file.metadata()?.len().saturating_sub(START) / region;
    if usable >= MIN_REGIONS {
        count = space::allocate(file, START, region, count..usable)?;
    }
    if count < MIN_REGIONS {
        return file.set_len(0).map(|()| 0);
    }
    file.set_len(START + count * region).map(|()| count)
}

/// Reads the id from the header. Returns `None` if the file is new, damaged, or has regions of another length.
pub(super) fn read_id(device: &dyn Device, region: u64) -> io::Result<Option<u64>> {
    let mut block = Buffer::new(BLOCK);
    device.read_at(block.as_mut_slice(), 0)?;
    let header = block.as_slice();
    let number = |at: usize| header[at..].first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
    Ok((header.starts_with(&MAGIC) && number(16) == region && number(24) != 0).then(|| number(24)))
}

/// Writes the header.
pub(super) fn write_id(device: &dyn Device, region: u64, id: u64) -> io::Result<()> {
    let mut block = Buffer::new(BLOCK);
    let header = [&MAGIC[..], &region.to_be_bytes(), &id.to_be_bytes()].concat();
    block.as_mut_slice()[..header.len()].copy_from_slice(&header);
    device.write_at(&mut [IoSlice::new(block.as_slice())], 0)?;
    device.sync()
}

/// Writes a block, and reads it again.
pub(super) fn probe(device: &dyn Device) -> io::Result<()> {
    let (mut written, mut read) = (Buffer::new(BLOCK), Buffer::new(BLOCK));
    written.as_mut_slice()[..8].copy_from_slice(&fastrand::u64(..).to_be_bytes());
    device.write_at(&mut [IoSlice::new(written.as_slice())], BLOCK as u64)?;
    device.sync()?;
    device.read_at(read.as_mut_slice(), BLOCK as u64)?;
    match read.as_slice() == written.as_slice() {
        true => Ok(()),
        false => Err(io::Error::new(
            ErrorKind::InvalidData,
            "the disk returns data that differs from what was written",
        )),
    }
}
