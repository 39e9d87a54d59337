//! The index: which chunk is where, and which is not published yet. In RocksDB, see [`row`](super::row).
//!
//! Writes are not synced one by one. A killed process loses none. After a power failure the last rows may be missing
//! or wrong, and digests reveal that.

use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use naming::{Name, NameRef};
use rocksdb::{
    BlockBasedOptions, Cache, DB, DBCompressionType, Options, ReadOptions, WriteBatch, WriteOptions,
};

use super::row::{CONTENT, Content, NAME, PIN, PROBE, RegionId, Row, STORE, UNPUBLISHED, named, place};
use crate::Stored;

/// Memory for rows before they are written to a file. Also decides how long the write-ahead log becomes.
const WRITE_BUFFER: usize = 4 << 20;
const MAX_WAL: u64 = 16 << 20;
const CACHE: usize = 32 << 20;
/// The number of RocksDB's own log files, and their length.
const INFO_LOGS: (usize, usize) = (2, 1 << 20);
/// Errors that do not mean that the index is damaged.
const NOT_DAMAGE: [&str; 7] = [
    // A thread still uses it.
    "lock hold by current process",
    "While lock file",
    "Too many open files",
    "Permission denied",
    "No space left",
    "Read-only file system",
    "Cannot allocate memory",
];

pub(crate) struct Index {
    path: PathBuf,
    /// `None` once it is closed.
    db: Mutex<Option<Arc<DB>>>,
    /// Held by whoever changes rows after reading others. Has the first place that may be unpublished.
    changing: Mutex<Vec<u8>>,
}

/// Whether the index must be thrown away after this error of [`Index::reopen`].
pub(super) fn is_damage(problem: &io::Error) -> bool {
    let text = problem.to_string();
    !NOT_DAMAGE.iter().any(|known| text.contains(known))
}

/// Whether an error says that rows are damaged.
pub(super) fn is_corruption(problem: &io::Error) -> bool {
    let problem = problem.get_ref().and_then(|problem| problem.downcast_ref::<rocksdb::Error>());
    problem.is_some_and(|problem| problem.kind() == rocksdb::ErrorKind::Corruption)
}

impl Index {
    /// Returns an index that is still closed.
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path, db: Mutex::default(), changing: Mutex::default() }
    }

    /// Opens the index, or opens it again: after some errors RocksDB writes no more, even if the disk is well.
    pub(super) fn reopen(&self) -> io::Result<()> {
        let mut db = self.db.lock().unwrap_or_else(PoisonError::into_inner);
        drop(db.take());
        *db = Some(Arc::new(DB::open(&options(), &self.path).map_err(io::Error::other)?));
        Ok(())
    }

    /// Throws away all rows, and notes the id of the store.
    pub(super) fn clear(&self, id: u64) -> io::Result<()> {
        let mut db = self.db.lock().unwrap_or_else(PoisonError::into_inner);
        drop(db.take());
        match fs::remove_dir_all(&self.path) {
            Err(problem) if problem.kind() != io::ErrorKind::NotFound => return Err(problem),
            _ => {}
        }
        let new = DB::open(&options(), &self.path).map_err(io::Error::other)?;
        new.put(STORE, id.to_be_bytes()).map_err(io::Error::other)?;
        *db = Some(Arc::new(new));
        self.change().clear();
        Ok(())
    }

    /// Closes RocksDB, as soon as nobody uses it.
    pub(super) fn close(&self) {
        let db = self.db.lock().unwrap_or_else(PoisonError::into_inner).take();
        drop(db);
    }

    fn db(&self) -> io::Result<Arc<DB>> {
        let db = self.db.lock().unwrap_or_else(PoisonError::into_inner);
        db.clone().ok_or_else(|| io::Error::other("the store is closed"))
    }

    fn change(&self) -> MutexGuard<'_, Vec<u8>> {
        self.changing.lock().unwrap_or_else(PoisonError::into_inner)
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

    /// Adds chunks whose bytes are on disk. A chunk that was published, and `stays` where it was, need not be published
    /// again. Returns the former places of these chunks.
    pub(super) fn add(
        &self,
        chunks: &[(Name, Row)],
        stays: impl Fn(RegionId) -> bool,
    ) -> io::Result<Vec<Row>> {
        let db = self.db()?;
        let _changing = self.change();
        let (mut batch, mut former) = (WriteBatch::default(), Vec::new());
        for (name, row) in chunks {
            let mut is_published = false;
            if let Some(old) = row_of(&db, name.as_name())? {
                let unpublished = db.get_pinned(old.key(UNPUBLISHED)).map_err(io::Error::other)?.is_some();
                is_published = !unpublished && old.digest == row.digest && stays(old.region);
                forget(&mut batch, &old);
                former.push(old);
            }
            batch.put(named(name.as_name()), row.to_bytes());
            batch.put(row.key(CONTENT), row.content(name.as_name()));
            if !is_published {
                batch.put(row.key(UNPUBLISHED), name.as_bytes());
            }
        }
        db.write(batch).map_err(io::Error::other)?;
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
            forget(&mut batch, row);
            db.write(batch).map_err(io::Error::other)?;
        }
        Ok(row)
    }

    /// Returns the names in regions that are about to go. They need not be published any more.
    pub(super) fn leave(&self, regions: &[RegionId]) -> io::Result<Vec<Name>> {
        let db = self.db()?;
        let _changing = self.change();
        let (mut batch, mut names) = (WriteBatch::default(), Vec::new());
        for region in regions {
            for content in contents(&db, region.sequence, 0, region.sequence) {
                let content = content?;
                if row_of(&db, content.name.as_name())?.is_some_and(|row| content.is_at(&row)) {
                    batch.delete(place(UNPUBLISHED, region.sequence, content.offset));
                    names.push(content.name);
                }
            }
        }
        db.write(batch).map_err(io::Error::other)?;
        Ok(names)
    }

    /// Deletes the rows of regions, and syncs that, so that no row leads to content of a later time.
    pub(super) fn forget(&self, regions: &[RegionId]) -> io::Result<()> {
        let db = self.db()?;
        let _changing = self.change();
        let mut batch = WriteBatch::default();
        for region in regions {
            for content in contents(&db, region.sequence, 0, region.sequence) {
                let content = content?;
                if row_of(&db, content.name.as_name())?.is_some_and(|row| content.is_at(&row)) {
                    batch.delete(named(content.name.as_name()));
                }
                batch.delete(place(CONTENT, region.sequence, content.offset));
                batch.delete(place(UNPUBLISHED, region.sequence, content.offset));
            }
        }
        let mut synced = WriteOptions::default();
        synced.set_sync(true);
        db.write_opt(batch, &synced).map_err(io::Error::other)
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
                    stored.push(Stored { name: name.to_name(), digest: row.digest, length: row.length });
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

    /// Returns the first chunks whose names begin with `prefix`, and come `after` a name.
    pub(super) fn list(
        &self,
        prefix: NameRef<'_>,
        after: Option<&Name>,
        limit: usize,
    ) -> io::Result<Vec<Stored>> {
        let db = self.db()?;
        let from = after.map_or_else(|| named(prefix), |after| [named(after.as_name()), vec![0]].concat());
        let mut stored = Vec::new();
        for item in range(&db, from, vec![NAME + 1]) {
            let (key, value) = item?;
            let name = NameRef::from_bytes(&key[1..]).map_err(io::Error::other)?;
            if stored.len() == limit || !name.starts_with(prefix) {
                break;
            }
            if let Some(Row { digest, length, .. }) = Row::from_bytes(&value) {
                stored.push(Stored { name: name.to_name(), digest, length });
            }
        }
        Ok(stored)
    }

    /// Whether a chunk is on disk, and marked as published.
    pub(super) fn is_published(&self, name: NameRef<'_>) -> io::Result<bool> {
        let db = self.db()?;
        let Some(row) = row_of(&db, name)? else { return Ok(false) };
        Ok(db.get_pinned(row.key(UNPUBLISHED)).map_err(io::Error::other)?.is_none())
    }

    /// Calls `each` with the content of all regions from a place on, in order, until it returns `false`.
    pub(super) fn contents(
        &self,
        (sequence, offset): (u64, u32),
        mut each: impl FnMut(Content) -> bool,
    ) -> io::Result<()> {
        let db = self.db()?;
        for content in contents(&db, sequence, offset, u64::MAX) {
            if !each(content?) {
                break;
            }
        }
        Ok(())
    }

    /// Returns the content of one region. Does not pass the deleted rows of the regions behind it.
    pub(super) fn region(&self, sequence: u64) -> io::Result<Vec<Content>> {
        contents(&*self.db()?, sequence, 0, sequence).collect()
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

    /// Writes a row that means nothing.
    pub(super) fn probe(&self, number: u64) -> io::Result<()> {
        self.db()?.put(PROBE, number.to_be_bytes()).map_err(io::Error::other)?;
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
fn forget(batch: &mut WriteBatch, row: &Row) {
    batch.delete(row.key(CONTENT));
    batch.delete(row.key(UNPUBLISHED));
}

/// Returns the content of regions from a place to the end of region `last`. Skips damaged rows.
fn contents(db: &DB, sequence: u64, offset: u32, last: u64) -> impl Iterator<Item = io::Result<Content>> {
    let end = last.checked_add(1).map_or(vec![CONTENT + 1], |next| place(CONTENT, next, 0));
    let rows = range(db, place(CONTENT, sequence, offset), end);
    rows.filter_map(|row| row.map(|(key, value)| Content::from_bytes(&key, &value)).transpose())
}

type KeyValue = (Box<[u8]>, Box<[u8]>);

fn range(db: &DB, from: Vec<u8>, end: Vec<u8>) -> impl Iterator<Item = io::Result<KeyValue>> {
    let mut options = ReadOptions::default();
    options.set_iterate_range(from..end);
    db.iterator_opt(rocksdb::IteratorMode::Start, options).map(|item| item.map_err(io::Error::other))
}

fn options() -> Options {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(&Cache::new_lru_cache(CACHE));
    blocks.set_bloom_filter(10.0, false);
    let mut options = Options::default();
    options.create_if_missing(true);
    options.set_block_based_table_factory(&blocks);
    options.set_write_buffer_size(WRITE_BUFFER);
    options.set_max_total_wal_size(MAX_WAL);
    options.set_compression_type(DBCompressionType::None);
    options.set_max_background_jobs(2);
    options.set_keep_log_file_num(INFO_LOGS.0);
    options.set_max_log_file_size(INFO_LOGS.1);
    options.set_bytes_per_sync(1 << 20);
    options
}
