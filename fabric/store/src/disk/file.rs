//! The file that holds the regions. It is allocated at the start, so the disk cannot fill up later.
//!
//! A header comes first. It has an id that the index repeats, so that one disk's index is not used with the content
//! of another. Next comes a block that probes write. The regions begin at [`START`].

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::OFlag;

use super::buffer::{BLOCK, Buffer};
use crate::{OpenError, space};

/// The first byte of the first region.
pub(super) const START: u64 = 1 << 20;
/// The index gets this part of a region's length for each region, and [`INDEX_BASE`] once.
const INDEX_PART: u64 = 64;
const INDEX_BASE: u64 = 64 << 20;
/// Fewer regions would turn over too fast.
const MIN_REGIONS: u64 = 8;

const NAME: &str = "smartswitch-chunks";
const MAGIC: [u8; 16] = *b"smartswitch-sto1";

/// A disk, as far as the store needs one. Offsets, lengths and memory are whole blocks.
pub(crate) trait Device: Send + Sync {
    /// Fills the buffer from the offset on.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
    /// Writes all bytes.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Returns when all written bytes would survive a power failure.
    fn sync(&self) -> io::Result<()>;
}

impl Device for File {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_exact_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }
}

/// An open file of regions.
pub(super) struct Regions {
    pub(super) file: File,
    /// How many regions there is space for. Zero if the filesystem is full.
    pub(super) count: u32,
    /// Whether the filesystem had less space than the capacity.
    pub(super) is_short: bool,
}

/// The bytes of index rows that a region may have. RocksDB needs up to twice as much while it compacts.
pub(super) fn index_budget(region: u64) -> u64 {
    region / INDEX_PART / 2
}

/// The bytes of a region that one byte of its index rows stands for.
pub(super) fn index_scale(region: u64) -> u64 {
    region / index_budget(region)
}

/// Opens the file in `folder`, and gives it as many regions as `capacity` and the filesystem allow. The lock on it
/// belongs to the store.
pub(super) fn open(folder: &Path, capacity: u64, region: u64) -> Result<Regions, OpenError> {
    let with_index = region + region / INDEX_PART;
    let wanted = capacity.saturating_sub(START + INDEX_BASE) / with_index;
    if wanted < MIN_REGIONS {
        let least = START + INDEX_BASE + MIN_REGIONS * with_index;
        return Err(OpenError::TooSmall { path: folder.to_owned(), capacity, least });
    }
    let failed = |problem| OpenError::Io { path: folder.to_owned(), problem };
    fs::create_dir_all(folder).map_err(failed)?;
    let file = open_direct(&folder.join(NAME)).map_err(failed)?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => return Err(OpenError::InUse { path: folder.to_owned() }),
        Err(TryLockError::Error(problem)) => return Err(failed(problem)),
    }
    let count = allocate(&file, folder, wanted, region).map_err(failed)?;
    Ok(Regions { file, count: count as u32, is_short: count < wanted })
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

/// Allocates up to `wanted` regions, and leaves space for the index. Returns 0 if there is no space for [`MIN_REGIONS`].
fn allocate(file: &File, folder: &Path, wanted: u64, region: u64) -> io::Result<u64> {
    let available = space::available(file)? + used(&folder.join(super::INDEX));
    let possible = available.saturating_sub(START + INDEX_BASE) / (region + region / INDEX_PART);
    if possible < MIN_REGIONS {
        file.set_len(0)?;
        return Ok(0);
    }
    let count = space::allocate(file, START, region, wanted.min(possible))?;
    file.set_len(START + count * region)?;
    Ok(if count < MIN_REGIONS { 0 } else { count })
}

fn used(folder: &Path) -> u64 {
    let files = fs::read_dir(folder).into_iter().flatten().filter_map(Result::ok);
    files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum()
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
    device.write_at(block.as_slice(), 0)?;
    device.sync()
}

/// Writes a block, and reads it again.
pub(super) fn probe(device: &dyn Device, number: u64) -> io::Result<()> {
    let (mut written, mut read) = (Buffer::new(BLOCK), Buffer::new(BLOCK));
    written.as_mut_slice()[..8].copy_from_slice(&number.to_be_bytes());
    device.write_at(written.as_slice(), BLOCK as u64)?;
    device.sync()?;
    device.read_at(read.as_mut_slice(), BLOCK as u64)?;
    match read.as_slice() == written.as_slice() {
        true => Ok(()),
        false => {
            Err(io::Error::new(ErrorKind::InvalidData, "the disk returns other bytes than were written"))
        }
    }
}
