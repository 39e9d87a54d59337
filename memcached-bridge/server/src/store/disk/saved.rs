//! What a store has to know of its disk after a restart. The shell keeps it in a file from the end of one run to the beginning of the next.
//!
//! A head, the segments in the order in which they were written, the places of all items, and a CRC-32C of all that. Numbers are
//! little-endian.

use std::io::{self, Read, Write};
use std::sync::atomic::Ordering;

use memcached_bridge::hot::KeyHasher;

use super::log::SegmentId;
use super::places::{Places, SLOT_BYTES};
use crate::store::Store;
use crate::store::entry::lock;

const MAGIC: [u8; 8] = *b"swkeys01";

/// Why a disk begins empty.
#[derive(Debug, thiserror::Error)]
pub enum NotSaved {
    /// The file cannot be read.
    #[error("cannot read it: {0}")]
    Io(#[from] io::Error),
    /// Its bytes are not those that were written.
    #[error("it is damaged")]
    Damaged,
    /// The disk's space was divided in another way.
    #[error("`capacity` has changed too much")]
    OtherSegments,
}

/// Passes bytes on, and knows their checksum.
struct Summed<T> {
    inner: T,
    sum: u32,
}

impl<T: Write> Summed<T> {
    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.sum = crc32c::crc32c_append(self.sum, bytes);
        self.inner.write_all(bytes)
    }
}

impl<T: Read> Summed<T> {
    fn take<const LEN: usize>(&mut self) -> io::Result<[u8; LEN]> {
        let mut bytes = [0; LEN];
        self.inner.read_exact(&mut bytes)?;
        self.sum = crc32c::crc32c_append(self.sum, &bytes);
        Ok(bytes)
    }

    fn number(&mut self) -> io::Result<u64> {
        Ok(u64::from_le_bytes(self.take()?))
    }
}

/// The numbers at the beginning.
struct Head {
    hash_seed: u64,
    last_version: u64,
    flushed_below: u64,
    /// The Unix time of a delayed flush, or `u64::MAX`.
    flush_at: u64,
    segment_bytes: u64,
    segments: u64,
    items: u64,
}

impl Head {
    fn to_numbers(&self) -> [u64; 7] {
        let Self { hash_seed, last_version, flushed_below, flush_at, segment_bytes, segments, items } = *self;
        [hash_seed, last_version, flushed_below, flush_at, segment_bytes, segments, items]
    }

    fn read(saved: &mut Summed<impl Read>) -> io::Result<Self> {
        Ok(Self {
            hash_seed: saved.number()?,
            last_version: saved.number()?,
            flushed_below: saved.number()?,
            flush_at: saved.number()?,
            segment_bytes: saved.number()?,
            segments: saved.number()?,
            items: saved.number()?,
        })
    }
}

impl Store {
    /// Writes what the next start has to know. The store must be [closed](Self::close), and its last [job](Self::next_job) done.
    ///
    /// # Errors
    /// If `out` cannot be written.
    pub fn save(&self, out: impl Write) -> io::Result<()> {
        let Some(disk) = &self.disk else { return Ok(()) };
        let written: Vec<(SegmentId, u32)> = disk.log().written().collect();
        let flush_at = self.flush_at.load(Ordering::Relaxed);
        let head = Head {
            hash_seed: self.hash_seed,
            last_version: self.last_version.load(Ordering::Relaxed),
            flushed_below: self.flushed_below.load(Ordering::Relaxed),
            flush_at: flush_at.saturating_add(disk.unix_at_zero()),
            segment_bytes: disk.segment_bytes,
            segments: written.len() as u64,
            items: self.shards.iter().map(|shard| lock(shard).places.len() as u64).sum(),
        };
        let mut out = Summed { inner: out, sum: 0 };
        out.put(&MAGIC)?;
        head.to_numbers().iter().try_for_each(|number| out.put(&number.to_le_bytes()))?;
        for (SegmentId(segment), used) in written {
            out.put(&(u64::from(segment) | u64::from(used) << 32).to_le_bytes())?;
        }
        for shard in &self.shards {
            lock(shard).places.saved().try_for_each(|slot| out.put(&slot))?;
        }
        out.inner.write_all(&out.sum.to_le_bytes())?;
        out.inner.flush()
    }

    /// Restores what [`save`](Self::save) wrote into a store that is still empty.
    ///
    /// # Errors
    /// [`NotSaved`]; then the store is still empty.
    pub fn load(&mut self, saved: impl Read) -> Result<(), NotSaved> {
        let Some(disk) = &self.disk else { return Ok(()) };
        let mut saved = Summed { inner: saved, sum: 0 };
        if saved.take()? != MAGIC {
            return Err(NotSaved::Damaged);
        }
        let head = Head::read(&mut saved)?;
        if head.segment_bytes != disk.segment_bytes {
            return Err(NotSaved::OtherSegments);
        }
        let (mut written, mut is_written) = (Vec::new(), vec![false; disk.segments() as usize]);
        for _ in 0..head.segments {
            let segment = saved.number()?;
            let (segment, used) = (SegmentId(segment as u32), (segment >> 32) as u32);
            // `capacity` may be smaller than it was.
            if let Some(is_written) = is_written.get_mut(segment.0 as usize) {
                *is_written = true;
                written.push((segment, used));
            }
        }
        let mut places: Vec<Places> = self.shards.iter().map(|_| Places::default()).collect();
        for _ in 0..head.items {
            let (key, place) = Places::read_saved(saved.take::<SLOT_BYTES>()?);
            if is_written.get((place.offset() / head.segment_bytes) as usize) == Some(&true) {
                let places = &mut places[self.shard_index(key.shard_bits())];
                // `memory` may be smaller than it was.
                if places.has_room(self.places_limit()) {
                    places.put(key, place);
                }
            }
        }
        let sum = saved.sum;
        if saved.take()? != sum.to_le_bytes() {
            return Err(NotSaved::Damaged);
        }
        disk.log().restore(written.into_iter());
        self.shards.iter().zip(places).for_each(|(shard, places)| lock(shard).places = places);
        (self.hash_seed, self.hasher) = (head.hash_seed, KeyHasher::new(head.hash_seed));
        self.last_version.store(head.last_version, Ordering::Relaxed);
        self.flushed_below.store(head.flushed_below, Ordering::Relaxed);
        self.flush_at.store(head.flush_at, Ordering::Relaxed);
        Ok(())
    }
}
