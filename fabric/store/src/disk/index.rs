//! The index: which chunk is where, and which is not published yet. In RocksDB, see [`row`](super::row).
//!
//! Writes are not synced one by one. A killed process loses none. After a power failure the last rows may be missing
//! or wrong, and their hashes reveal that.

use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use fabric_chunk::PageChecksums;
use naming::{Name, NameRef};
use node_budget::limit;
use parking_lot::{Mutex, MutexGuard};
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DB, DBCompressionType, IterateBounds as _,
    LruCacheOptions, Options, PrefixRange, ReadOptions, WriteBatch, properties,
};

use super::integrity::is_paged;
use super::row::{
    CHECKSUMS, CONTENT, Content, PIN, PROBE, PUBLICATION, RegionId, Row, SCRUBBER, STORE, Scrubbed,
    UNPUBLISHED, name_key, named, place,
};
use crate::{Chunk, Stored, space};

/// Memory for rows before they are written to a file. Also decides how long the write-ahead log becomes.
const WRITE_BUFFER: usize = 4 << 20;
/// The size of a write buffer's Bloom filter, relative to the buffer. It spares the search for the former row of a new chunk.
const WRITE_FILTER_RATIO: f64 = 0.02;
const MAX_WAL: u64 = 16 << 20;
/// The least and the greatest size of the block cache. It also holds the filters and the indexes of RocksDB's files.
const CACHE: (u64, u64) = (16 << 20, 32 << 20);
/// The length of RocksDB's files, and how many of them are open.
const TABLE: u64 = 32 << 20;
const MAX_OPEN_FILES: i32 = 256;
/// The memory of a compaction and of the open files, roughly.
const WORKING_MEMORY: u64 = 12 << 20;
/// The rows of a region that are handled at a time, and the bytes of their names. A region may have 150,000 rows.
pub(super) const PAGE_ROWS: usize = 4096;
const PAGE_BYTES: usize = 1 << 20;
/// The number of RocksDB's own log files, and their length.
const INFO_LOGS: (usize, usize) = (2, 1 << 20);
/// Errors that do not mean that the index is damaged.
const NOT_DAMAGE: [&str; 8] = [
    // A thread still uses it.
    "lock hold by current process",
    "While lock file",
    "Too many open files",
    "Permission denied",
    "No space left",
    "Disk quota exceeded",
    "Read-only file system",
    "Cannot allocate memory",
];

pub(crate) struct Index {
    path: PathBuf,
    /// The capacity of the store.
    capacity: u64,
    /// `None` once it is closed.
    db: Mutex<Option<Arc<DB>>>,
    /// Held by whoever changes rows after reading others. Has the first place that may be unpublished.
    changing: Mutex<Vec<u8>>,
    /// The bytes in the write buffers and the block cache. The writer notes them, because RocksDB may wait for a disk that hangs.
    memory: AtomicU64,
}

/// What errors have shown about the index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Condition {
    #[default]
    Sound,
    /// An operation failed. The disk or one of the index's files may be the cause.
    Suspect,
    Damaged,
}

impl Condition {
    pub(super) fn after(problem: &io::Error) -> Self {
        match problem.get_ref().and_then(|problem| problem.downcast_ref::<rocksdb::Error>()) {
            Some(cause) if cause.kind() == rocksdb::ErrorKind::Corruption => Self::Damaged,
            Some(_) if is_damage(problem) => Self::Suspect,
            _ => Self::Sound,
        }
    }
}

/// Whether the index must be thrown away after this error on a disk that works.
pub(super) fn is_damage(problem: &io::Error) -> bool {
    let text = problem.to_string();
    !NOT_DAMAGE.iter().any(|known| text.contains(known))
}

/// Returns the most memory that RocksDB takes for a store of this capacity.
pub(super) fn max_memory(capacity: u64) -> u64 {
    // One write buffer is filled while another is written, and a write may exceed either.
    cache_bytes(capacity) + 3 * write_buffer_bytes() + WORKING_MEMORY
}

fn cache_bytes(capacity: u64) -> u64 {
    limit::capped((capacity >> 13).clamp(CACHE.0, CACHE.1), 128)
}

fn write_buffer_bytes() -> u64 {
    limit::capped(WRITE_BUFFER as u64, 256)
}

impl Index {
    /// Returns an index that is still closed.
    pub(super) fn new(path: PathBuf, capacity: u64) -> Self {
        Self { path, capacity, db: Mutex::default(), changing: Mutex::default(), memory: AtomicU64::new(0) }
    }

    /// Returns RocksDB's memory in bytes, as of the last chunks that were added.
    pub(super) fn memory(&self) -> u64 {
        self.memory.load(Ordering::Relaxed)
    }

    /// Opens the index, or opens it again: after some errors RocksDB writes no more, even if the disk is well.
    pub(super) fn reopen(&self) -> io::Result<()> {
        let mut db = self.db.lock();
        drop(db.take());
        *db = Some(Arc::new(self.open()?));
        Ok(())
    }

    /// Throws away all rows, and notes the id of the store.
    pub(super) fn clear(&self, id: u64) -> io::Result<()> {
        let mut db = self.db.lock();
        drop(db.take());
        space::remove(&self.path)?;
        let new = self.open()?;
        new.put(STORE, id.to_be_bytes()).map_err(io::Error::other)?;
        *db = Some(Arc::new(new));
        self.change().clear();
        Ok(())
    }

    fn open(&self) -> io::Result<DB> {
        fs::create_dir_all(&self.path)?;
        DB::open(&options(self.capacity), &self.path).map_err(io::Error::other)
    }

    /// Reads all rows.
    pub(super) fn verify(&self) -> io::Result<()> {
        range(&*self.db()?, Vec::new(), vec![u8::MAX]).try_for_each(|row| row.map(drop))
    }

    /// Frees the space of deleted rows.
    pub(super) fn compact(&self) -> io::Result<()> {
        self.db()?.compact_range(None::<&[u8]>, None::<&[u8]>);
        Ok(())
    }

    /// Replaces RocksDB by a read-only view of its present rows, which needs no lock. Lookups go on meanwhile. After an error the
    /// index is closed.
    pub(super) fn freeze(&self) -> io::Result<()> {
        let writable = self.db()?;
        // A compaction would delete files while they are being opened.
        writable.cancel_all_background_work(true);
        let mut options = options(self.capacity);
        options.create_if_missing(false);
        // Open files stay readable when the next owner deletes them.
        options.set_max_open_files(-1);
        let view = DB::open_for_read_only(&options, &self.path, false).map(Arc::new);
        *self.db.lock() = view.clone().ok();
        while Arc::strong_count(&writable) > 1 {
            std::thread::sleep(super::threads::CLOSE_STEP);
        }
        view.map(drop).map_err(io::Error::other)
    }

    /// Closes RocksDB, as soon as nobody uses it.
    pub(super) fn close(&self) {
        let db = self.db.lock().take();
        drop(db);
    }

    fn db(&self) -> io::Result<Arc<DB>> {
        let db = self.db.lock();
        db.clone().ok_or_else(|| io::Error::other("the store is closed"))
    }

    fn change(&self) -> MutexGuard<'_, Vec<u8>> {
        self.changing.lock()
    }

    /// Returns the id of the store that the index belongs to.
    pub(super) fn id(&self) -> io::Result<Option<u64>> {
        let id = self.db()?.get(STORE).map_err(io::Error::other)?;
        Ok(id.and_then(|id| id.try_into().ok()).map(u64::from_be_bytes))
    }

    /// Returns the place of a chunk.
    pub(super) fn get(&self, name: NameRef<'_>) -> io::Result<Option<Row>> {
        row_of(&*self.db()?, name)
    }

    /// Returns for each name whether it has a row. That is fastest for neighbours in ascending order, such as the chunks of a file.
    pub(super) fn has_each<'a>(&self, names: impl Iterator<Item = NameRef<'a>>) -> io::Result<Vec<bool>> {
        let db = self.db()?;
        let keys: Vec<Vec<u8>> = names.map(named).collect();
        let Some(last) = keys.iter().max() else { return Ok(Vec::new()) };
        let mut options = ReadOptions::default();
        // Without this end, RocksDB would pass all deleted rows behind the names.
        options.set_iterate_upper_bound([last.as_slice(), &[0]].concat());
        let mut rows = db.raw_iterator_opt(options);
        let mut found = Vec::with_capacity(keys.len());
        // The iterator is at the first row after this key.
        let mut passed: Option<&[u8]> = None;
        for key in keys.iter().map(Vec::as_slice) {
            let is_placed =
                passed.is_some_and(|passed| passed < key) && rows.key().is_none_or(|next| key <= next);
            if !is_placed {
                rows.seek(key);
            }
            let is_there = rows.key() == Some(key);
            found.push(is_there && rows.value().and_then(Row::from_bytes).is_some());
            if is_there {
                rows.next();
            }
            rows.status().map_err(io::Error::other)?;
            passed = Some(key);
        }
        Ok(found)
    }

    /// Returns the first name below `prefix` whose bytes are not less than `start`.
    pub(super) fn first_from(&self, prefix: NameRef<'_>, start: &[u8]) -> io::Result<Option<Name>> {
        let db = self.db()?;
        let end = PrefixRange(named(prefix)).into_bounds().1.unwrap_or_default();
        let mut options = ReadOptions::default();
        options.set_iterate_range(name_key(start)..end);
        for item in rows(&db, options) {
            let (key, _) = item?;
            if let Ok(name) = NameRef::from_bytes(&key[1..]) {
                return Ok(Some(name.to_name()));
            }
        }
        Ok(None)
    }

    /// Returns the checksums of a chunk's pages, if it has any.
    pub(super) fn checksums(&self, row: &Row) -> io::Result<Option<PageChecksums>> {
        if !is_paged(row.length as usize) {
            return Ok(None);
        }
        let stored = self.db()?.get(row.key(CHECKSUMS)).map_err(io::Error::other)?;
        Ok(stored.map(|bytes| PageChecksums(bytes.into())))
    }

    /// Adds chunks whose bytes are on disk. A chunk that was published, and `stays` where it was, need not be published
    /// again. Returns the former places of these chunks.
    pub(super) fn add(
        &self,
        chunks: &[(Name, Row, Chunk)],
        stays: impl Fn(RegionId) -> bool,
    ) -> io::Result<Vec<Row>> {
        let db = self.db()?;
        let _changing = self.change();
        let mut batch = WriteBatch::default();
        let mut former = Vec::new();
        let mut to_publish = Vec::new();
        for (name, row, chunk) in chunks {
            let mut is_published = false;
            if let Some(old) = row_of(&db, name.as_name())? {
                let unpublished = db.get_pinned(old.key(UNPUBLISHED)).map_err(io::Error::other)?.is_some();
                is_published = !unpublished && old.integrity.describes(chunk) && stays(old.region);
                forget(&mut batch, old.region, old.offset, old.length);
                former.push(old);
            }
            batch.put(named(name.as_name()), row.to_bytes());
            if !is_published {
                to_publish.push((name, row));
            }
        }
        // These rows are keyed by disk offset, and RocksDB inserts ascending keys without a search. So each kind of row has its own loop.
        for (name, row, _) in chunks {
            batch.put(row.key(CONTENT), row.content(name.as_name()));
        }
        for (_, row, chunk) in chunks {
            if is_paged(chunk.bytes.len()) {
                batch.put(row.key(CHECKSUMS), &chunk.checksums().0);
            }
        }
        for (name, row) in to_publish {
            batch.put(row.key(UNPUBLISHED), name.as_bytes());
        }
        db.write(batch).map_err(io::Error::other)?;
        let sizes = [properties::SIZE_ALL_MEM_TABLES, properties::BLOCK_CACHE_USAGE];
        let bytes = sizes.into_iter().filter_map(|size| db.property_int_value(size).ok()?).sum();
        self.memory.store(bytes, Ordering::Relaxed);
        Ok(former)
    }

    /// Removes a chunk. With `only`, it is removed only if it is still there. Returns its place.
    pub(super) fn remove(&self, name: NameRef<'_>, only: Option<&Row>) -> io::Result<Option<Row>> {
        let db = self.db()?;
        let _changing = self.change();
        let row = row_of(&db, name)?.filter(|row| only.is_none_or(|only| only == row));
        if let Some(row) = &row {
            let mut batch = WriteBatch::default();
            batch.delete(named(name));
            forget(&mut batch, row.region, row.offset, row.length);
            db.write(batch).map_err(io::Error::other)?;
        }
        Ok(row)
    }

    /// Returns the names of a [page](Self::page) that is about to go. They need not be published any more.
    pub(super) fn leave(&self, page: Vec<Content>) -> io::Result<Vec<Name>> {
        let db = self.db()?;
        let _changing = self.change();
        let (mut batch, mut names) = (WriteBatch::default(), Vec::new());
        for content in page {
            if row_of(&db, content.name.as_name())?.is_some_and(|row| content.is_at(&row)) {
                batch.delete(place(UNPUBLISHED, content.region.sequence, content.offset));
                names.push(content.name);
            }
        }
        db.write(batch).map_err(io::Error::other)?;
        Ok(names)
    }

    /// Deletes the rows of a [page](Self::page).
    pub(super) fn forget(&self, page: &[Content]) -> io::Result<()> {
        let db = self.db()?;
        let _changing = self.change();
        let mut batch = WriteBatch::default();
        for content in page {
            if row_of(&db, content.name.as_name())?.is_some_and(|row| content.is_at(&row)) {
                batch.delete(named(content.name.as_name()));
            }
            forget(&mut batch, content.region, content.offset, content.length);
        }
        db.write(batch).map_err(io::Error::other)
    }

    /// Returns the oldest chunks that are not published.
    pub(super) fn unpublished(&self, limit: usize) -> io::Result<Vec<Stored>> {
        let db = self.db()?;
        let mut first = self.change();
        let from = if first.is_empty() { place(UNPUBLISHED, 0, 0) } else { first.clone() };
        let (mut stored, mut void) = (Vec::new(), WriteBatch::default());
        for item in range(&db, from, vec![UNPUBLISHED + 1]) {
            let (key, name) = item?;
            if stored.is_empty() {
                // The next search begins here, because RocksDB passes deleted rows slowly.
                *first = key.to_vec();
            }
            let name = NameRef::from_bytes(&name).unwrap_or_default();
            match row_of(&db, name)? {
                Some(row) if *key == row.key(UNPUBLISHED) => {
                    stored.push(row.describe(name));
                }
                _ => void.delete(key),
            }
            if stored.len() >= limit {
                break;
            }
        }
        db.write(void).map_err(io::Error::other)?;
        Ok(stored)
    }

    pub(super) fn mark_published(&self, names: &[Name]) -> io::Result<()> {
        let db = self.db()?;
        let _changing = self.change();
        let mut batch = WriteBatch::default();
        for name in names {
            if let Some(row) = row_of(&db, name.as_name())? {
                batch.delete(row.key(UNPUBLISHED));
            }
        }
        db.write(batch).map_err(io::Error::other)
    }

    /// Whether the chunks were published under this marker.
    pub(super) fn has_publication(&self, marker: &Name) -> io::Result<bool> {
        Ok(self.db()?.get(PUBLICATION).map_err(io::Error::other)?.as_deref() == Some(marker.as_bytes()))
    }

    pub(super) fn set_publication(&self, marker: &Name) -> io::Result<()> {
        self.db()?.put(PUBLICATION, marker.as_bytes()).map_err(io::Error::other)
    }

    /// Marks a page of chunks as not published, from a region's sequence and an offset on. Returns where the next page begins.
    pub(super) fn mark_unpublished(&self, (sequence, offset): (u64, u32)) -> io::Result<Option<(u64, u32)>> {
        let db = self.db()?;
        let mut first = self.change();
        let (mut batch, mut next) = (WriteBatch::default(), None);
        for content in contents(&db, sequence, offset, u64::MAX) {
            let Content { region, offset, name, .. } = content?;
            if batch.len() >= PAGE_ROWS || batch.size_in_bytes() >= PAGE_BYTES {
                next = Some((region.sequence, offset));
                break;
            }
            batch.put(place(UNPUBLISHED, region.sequence, offset), name.as_bytes());
        }
        db.write(batch).map_err(io::Error::other)?;
        *first = place(UNPUBLISHED, sequence, offset).min(std::mem::take(&mut *first));
        Ok(next)
    }

    /// Returns the first chunks whose names begin with `prefix`, and come `after` a name. Each comes with its row.
    pub(super) fn list(
        &self,
        prefix: NameRef<'_>,
        after: Option<&Name>,
        limit: usize,
    ) -> io::Result<Vec<(Stored, Row)>> {
        let db = self.db()?;
        let from = after.map_or_else(|| named(prefix), |after| [named(after.as_name()), vec![0]].concat());
        let mut stored = Vec::new();
        // Without this end, RocksDB would pass all deleted rows behind the prefix.
        let end = PrefixRange(named(prefix)).into_bounds().1.unwrap_or_default();
        let mut options = ReadOptions::default();
        options.set_iterate_range(from..end);
        for item in rows(&db, options).take(limit) {
            let (key, value) = item?;
            if let Some((name, row)) = NameRef::from_bytes(&key[1..]).ok().zip(Row::from_bytes(&value)) {
                stored.push((row.describe(name), row));
            }
        }
        Ok(stored)
    }

    /// Whether any chunk whose name begins with `prefix` is `chosen`.
    pub(super) fn any_below(
        &self,
        prefix: NameRef<'_>,
        chosen: impl Fn(NameRef<'_>, &Row) -> bool,
    ) -> io::Result<bool> {
        let (db, end) = (self.db()?, PrefixRange(named(prefix)).into_bounds().1.unwrap_or_default());
        for item in range(&db, named(prefix), end) {
            let (key, value) = item?;
            let chunk = NameRef::from_bytes(&key[1..]).ok().zip(Row::from_bytes(&value));
            if chunk.is_some_and(|(name, row)| chosen(name, &row)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether a chunk is on disk, and marked as published.
    pub(super) fn is_published(&self, name: NameRef<'_>) -> io::Result<bool> {
        let db = self.db()?;
        let Some(row) = row_of(&db, name)? else { return Ok(false) };
        Ok(db.get_pinned(row.key(UNPUBLISHED)).map_err(io::Error::other)?.is_none())
    }

    /// Calls `each` with the content of all regions, in order, until it fails.
    pub(super) fn contents(&self, mut each: impl FnMut(Content) -> io::Result<()>) -> io::Result<()> {
        contents(&*self.db()?, 0, 0, u64::MAX).try_for_each(|content| content.and_then(&mut each))
    }

    /// Returns the first chunks of a region from an offset on: at most `limit`, and none only at the region's end.
    pub(super) fn page(&self, sequence: u64, offset: u32, limit: usize) -> io::Result<Vec<Content>> {
        let (db, mut page, mut bytes) = (self.db()?, Vec::new(), 0);
        for content in contents(&db, sequence, offset, sequence).take(limit) {
            let content = content?;
            bytes += content.name.as_bytes().len();
            page.push(content);
            if bytes >= PAGE_BYTES {
                break;
            }
        }
        Ok(page)
    }

    /// Notes the space that a pin takes, and its end.
    pub(super) fn put_pin(&self, prefix: &Name, bytes: u64, until: u64) -> io::Result<()> {
        let value = [bytes, until].map(u64::to_be_bytes).concat();
        self.db()?.put([&[PIN], prefix.as_bytes()].concat(), value).map_err(io::Error::other)
    }

    pub(super) fn remove_pins<'a>(&self, prefixes: impl Iterator<Item = &'a Name>) -> io::Result<()> {
        let mut batch = WriteBatch::default();
        prefixes.for_each(|prefix| batch.delete([&[PIN], prefix.as_bytes()].concat()));
        if batch.is_empty() { Ok(()) } else { self.db()?.write(batch).map_err(io::Error::other) }
    }

    /// Returns the prefix, the space and the end of each pin. Skips damaged rows.
    pub(super) fn pins(&self) -> io::Result<Vec<(Name, u64, u64)>> {
        let pin = |(key, value): KeyValue| {
            let (&[bytes, until], []) = value.as_chunks() else { return None };
            let prefix = NameRef::from_bytes(&key[1..]).ok()?.to_name();
            Some((prefix, u64::from_be_bytes(bytes), u64::from_be_bytes(until)))
        };
        range(&*self.db()?, vec![PIN], vec![PIN + 1]).filter_map(|row| row.map(pin).transpose()).collect()
    }

    /// Returns how far the scrubber has come. `None` if it has noted nothing.
    pub(super) fn scrubbed(&self) -> io::Result<Option<Scrubbed>> {
        let row = self.db()?.get(SCRUBBER).map_err(io::Error::other)?;
        Ok(row.and_then(|bytes| Scrubbed::from_bytes(&bytes)))
    }

    pub(super) fn set_scrubbed(&self, scrubbed: Scrubbed) -> io::Result<()> {
        self.db()?.put(SCRUBBER, scrubbed.to_bytes()).map_err(io::Error::other)
    }

    /// Writes a row that means nothing.
    pub(super) fn probe(&self) -> io::Result<()> {
        self.db()?.put(PROBE, []).map_err(io::Error::other)?;
        self.sync()
    }

    /// Returns when all rows would survive a power failure.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.db()?.flush_wal(true).map_err(io::Error::other)
    }
}

fn row_of(db: &DB, name: NameRef<'_>) -> io::Result<Option<Row>> {
    let row = db.get_pinned(named(name)).map_err(io::Error::other)?;
    Ok(row.and_then(|bytes| Row::from_bytes(&bytes)))
}

/// Deletes the rows of a place.
fn forget(batch: &mut WriteBatch, region: RegionId, offset: u32, length: u32) {
    for kind in [CONTENT, UNPUBLISHED].into_iter().chain(is_paged(length as usize).then_some(CHECKSUMS)) {
        batch.delete(place(kind, region.sequence, offset));
    }
}

/// Returns the content of regions from a place to the end of region `last`. Skips damaged rows.
fn contents(db: &DB, sequence: u64, offset: u32, last: u64) -> impl Iterator<Item = io::Result<Content>> {
    let end = last.checked_add(1).map_or(vec![CONTENT + 1], |next| place(CONTENT, next, 0));
    let rows = range(db, place(CONTENT, sequence, offset), end);
    rows.filter_map(|row| row.map(|(key, value)| Content::from_bytes(&key, &value)).transpose())
}

type KeyValue = (Box<[u8]>, Box<[u8]>);

/// Returns rows that are read once, and so stay out of the cache.
fn range(db: &DB, from: Vec<u8>, end: Vec<u8>) -> impl Iterator<Item = io::Result<KeyValue>> {
    let mut options = ReadOptions::default();
    options.set_iterate_range(from..end);
    options.fill_cache(false);
    rows(db, options)
}

fn rows(db: &DB, options: ReadOptions) -> impl Iterator<Item = io::Result<KeyValue>> {
    db.iterator_opt(rocksdb::IteratorMode::Start, options).map(|item| item.map_err(io::Error::other))
}

fn options(capacity: u64) -> Options {
    let mut cache = LruCacheOptions::default();
    cache.set_capacity(cache_bytes(capacity) as usize);
    // The files of earlier releases have filters and indexes in one piece, and a shard must hold those.
    cache.set_num_shard_bits(1);
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(&Cache::new_lru_cache_opts(&cache));
    blocks.set_bloom_filter(10.0, false);
    // Filters and indexes would otherwise take memory for each chunk.
    blocks.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    blocks.set_partition_filters(true);
    blocks.set_cache_index_and_filter_blocks(true);
    let mut options = Options::default();
    options.create_if_missing(true);
    options.set_block_based_table_factory(&blocks);
    options.set_max_open_files(MAX_OPEN_FILES);
    options.set_max_file_opening_threads(2);
    options.set_target_file_size_base(TABLE);
    options.set_max_bytes_for_level_base(2 * TABLE);
    options.set_compaction_readahead_size(256 << 10);
    options.set_max_manifest_file_size(WRITE_BUFFER);
    options.set_write_buffer_size(write_buffer_bytes() as usize);
    options.set_memtable_prefix_bloom_ratio(WRITE_FILTER_RATIO);
    options.set_memtable_whole_key_filtering(true);
    options.set_max_total_wal_size(MAX_WAL);
    options.set_compression_type(DBCompressionType::None);
    options.set_max_background_jobs(2);
    options.set_keep_log_file_num(INFO_LOGS.0);
    options.set_max_log_file_size(INFO_LOGS.1);
    options.set_bytes_per_sync(1 << 20);
    options
}
