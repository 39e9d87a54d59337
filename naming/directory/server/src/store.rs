//! The disk of a node: one RocksDB for all its groups.
//!
//! | column family | key | value |
//! |---|---|---|
//! | `meta` | shard, kind, number | base of the log, hard state, finished snapshots |
//! | `log` | shard, index | an entry, as a [`Record`] |
//! | `state` | shard, generation, number | a chunk of a snapshot |
//!
//! Numbers are big-endian, so that keys are in order. Every value is a [frame] with a checksum, because
//! RocksDB does not check all data.
//!
//! # Durability
//! [`Store::write`] writes the records of all groups as one atomic batch, with one sync (`fdatasync`). After
//! a crash the torn end of the write-ahead log is cut off. Damage before the end is an error
//! (`kTolerateCorruptedTailRecords`). With RocksDB's default, everything behind the damage would silently be
//! lost.
//!
//! Chunks of snapshots bypass the write-ahead log. Their column family is flushed before `meta` gets an entry
//! for the snapshot. A snapshot without an entry does not exist.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use naming::NodeId;
use naming_directory::group::Retired;
use naming_directory::log::Record;
use naming_directory::{DirectoryId, ShardId, frame};
use naming_directory_transport::identity::Membership;
use parking_lot::Mutex;
use rocksdb::{ColumnFamily, DB, FlushOptions, WriteBatch, WriteOptions, properties};

use crate::settings::TRIM;

mod error;
mod identity;
mod keys;
mod load;
mod options;
pub(crate) mod replace;
mod snapshots;
#[cfg(test)]
mod tests;

pub use error::StoreError;
pub(crate) use identity::Identity;
pub use load::Loaded;
pub use naming_directory_transport::beginning::{Founders, StoreId};
pub(crate) use options::MAX_WRITE_BUFFER_BYTES;
pub(crate) use snapshots::{Generation, Kept};

use keys::{Key, Meta};

/// The greatest valid number of a shard: the keys of a shard end before those of the next number.
pub(crate) const MAX_SHARD: ShardId = ShardId(u64::MAX - 1);

/// The disk of a node.
pub struct Store {
    path: PathBuf,
    db: DB,
    /// The content of the identity file.
    identity: Mutex<Identity>,
    /// The last index in each shard's log.
    last: Mutex<HashMap<ShardId, u64>>,
    /// The newest generation of snapshots of each shard.
    generations: Mutex<HashMap<ShardId, Generation>>,
    /// The bytes in RocksDB's write buffers. The writer notes them, because the driver must not wait for RocksDB.
    write_buffers: AtomicU64,
    /// The earliest time of the next flush of buffers that are not full.
    next_flush: Mutex<Instant>,
}

/// The size of a written batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Written {
    /// The number of records.
    pub records: u64,
    /// The length of the batch in bytes.
    pub bytes: u64,
    /// Whether the batch was synced.
    pub synced: bool,
}

impl Store {
    /// Opens the store of `node`. Creates it if the directory is missing or empty.
    ///
    /// # Errors
    /// If the store belongs to another node or a later release, is in use or damaged, or cannot be read or
    /// written.
    pub fn open(path: &Path, node: NodeId) -> Result<Self, StoreError> {
        let identity = identity::check(path, node)?;
        replace::restrict_all(path)?;
        // A store that has begun asks no other node. With a new database it would vote, although it has forgotten its promises.
        let current = path.join(options::FOLDER).join("CURRENT");
        if identity.begun && matches!(current.try_exists(), Ok(false)) {
            return Err(StoreError::NoDatabase { path: path.to_owned() });
        }
        let identity = Mutex::new(identity);
        let db = options::open(path)?;
        let (path, last, generations) = (path.to_owned(), Mutex::default(), Mutex::default());
        let (write_buffers, next_flush) = (AtomicU64::new(0), Mutex::new(Instant::now() + TRIM));
        Ok(Self { path, db, identity, last, generations, write_buffers, next_flush })
    }

    /// Reads the identity of a store without opening it. Returns `None` if there is no store.
    pub(crate) fn identity_at(path: &Path, node: NodeId) -> Result<Option<Identity>, StoreError> {
        identity::find(path, node)
    }

    /// Undoes all writes to a closed store that had no shard. `earlier` is its identity at that time, if it existed.
    pub(crate) fn revert(path: &Path, earlier: Option<&Identity>) -> Result<(), StoreError> {
        let io = |problem| StoreError::Io { path: path.to_owned(), problem };
        let database = path.join(options::FOLDER);
        if database.exists() {
            std::fs::remove_dir_all(database).map_err(io)?;
        }
        match earlier {
            Some(earlier) => identity::write(path, earlier),
            None => identity::remove(path).map_err(io),
        }
    }

    /// The memory of RocksDB's write buffers after the last synced batch.
    pub(crate) fn write_buffer_bytes(&self) -> u64 {
        self.write_buffers.load(Ordering::Relaxed)
    }

    /// The identity of the store.
    pub(crate) fn identity(&self) -> Identity {
        self.identity.lock().clone()
    }

    /// Writes the founders of a directory. Other founders rely on them, so they never change before the
    /// directory begins.
    pub(crate) fn record_founders(&self, founders: &Founders) -> Result<(), StoreError> {
        self.identify(|identity| identity.founders.clone_from(founders))
    }

    /// Writes the identity of a directory that begins in this store.
    pub(crate) fn record_directory(&self, directory: DirectoryId) -> Result<(), StoreError> {
        self.record_membership(Membership { followed: Some(directory), replicas: None })
    }

    /// Writes the directories of the node and of its replicas.
    pub(crate) fn record_membership(&self, membership: Membership) -> Result<(), StoreError> {
        self.identify(|identity| {
            identity.directory = membership.replicas.or(membership.followed);
            identity.successor = membership.followed.filter(|_| membership.is_superseded());
        })
    }

    /// Whether the store ever had a shard. If it had one and is empty now, the node was removed and must not
    /// found a directory.
    pub fn has_begun(&self) -> bool {
        self.identity.lock().begun
    }

    /// Notes that the store has a shard.
    ///
    /// # Errors
    /// If the identity file cannot be written.
    pub fn begin(&self) -> Result<(), StoreError> {
        self.identify(|identity| identity.begun = true)
    }

    /// Notes that the store has a shard of another directory. If this is its first shard, its own founders
    /// are void.
    pub(crate) fn join(&self) -> Result<(), StoreError> {
        self.identify(|identity| {
            if !std::mem::replace(&mut identity.begun, true) {
                identity.founders.clear();
            }
        })
    }

    fn identify(&self, change: impl FnOnce(&mut Identity)) -> Result<(), StoreError> {
        let mut known = self.identity.lock();
        let mut identity = known.clone();
        change(&mut identity);
        if identity != *known {
            identity::write(&self.path, &identity)?;
            *known = identity;
        }
        Ok(())
    }

    /// Writes records of several shards atomically. The records of a shard take effect in order. With `sync`
    /// they are durable on return.
    ///
    /// # Errors
    /// If the write fails. Then the next start may or may not find the records.
    pub fn write<'a>(
        &self,
        records: impl IntoIterator<Item = (ShardId, &'a [Record])>,
        sync: bool,
    ) -> Result<Written, StoreError> {
        let mut batch = WriteBatch::default();
        let mut written = Written { synced: sync, ..Written::default() };
        let mut last = self.last.lock();
        for (shard, records) in records {
            for record in records {
                let last = last.entry(shard).or_default();
                self.put(shard, record, last, &mut batch);
                written.records += 1;
            }
        }
        written.bytes = batch.size_in_bytes() as u64;
        let mut options = WriteOptions::default();
        options.set_sync(sync);
        self.db.write_opt(batch, &options).map_err(StoreError::Write)?;
        if sync {
            self.trim_write_buffers(Instant::now());
        }
        Ok(written)
    }

    /// Notes the size of the write buffers, and starts a flush once in a [`TRIM`] unless they are nearly empty.
    fn trim_write_buffers(&self, now: Instant) {
        let families = [self.meta(), self.log(), self.state()];
        let size = |family| self.db.property_int_value_cf(family, properties::SIZE_ALL_MEM_TABLES).ok()?;
        let bytes = families.into_iter().filter_map(size).sum();
        self.write_buffers.store(bytes, Ordering::Relaxed);
        let mut next_flush = self.next_flush.lock();
        if bytes < options::MIN_FLUSH_BYTES || now < *next_flush {
            return;
        }
        *next_flush = now + TRIM;
        let mut options = FlushOptions::default();
        options.set_wait(false);
        // The batch is durable either way. If the disk has failed, the next write says so.
        if let Err(error) = self.db.flush_cfs_opt(&families, &options) {
            tracing::warn!(%error, "flushing the directory's write buffers failed");
        }
    }

    /// Deletes a shard. `retired` is the state of the former replica, which is kept.
    ///
    /// # Errors
    /// If the write fails.
    pub fn forget(&self, shard: ShardId, retired: Option<Retired>) -> Result<(), StoreError> {
        let mut batch = WriteBatch::default();
        let (from, until) = (Key::first(shard), Key::first(ShardId(shard.0 + 1)));
        for family in [self.meta(), self.log(), self.state()] {
            batch.delete_range_cf(family, from.as_ref(), until.as_ref());
        }
        if let Some(Retired { term, last }) = retired {
            let mut value = Vec::new();
            let payload = [term, last.term, last.index].map(u64::to_be_bytes).concat();
            frame::write(&mut value, keys::RETIRED, &payload);
            batch.put_cf(self.meta(), Key::meta(shard, Meta::Retired), value);
        }
        self.last.lock().remove(&shard);
        self.write_synced(batch)
    }

    fn put(&self, shard: ShardId, record: &Record, last: &mut u64, batch: &mut WriteBatch) {
        let mut value = Vec::new();
        record.write(&mut value);
        match record {
            Record::Entry(entry) => {
                let index = entry.position.index;
                // Replaced entries behind this one.
                for stale in index + 1..=*last {
                    batch.delete_cf(self.log(), Key::entry(shard, stale));
                }
                *last = index;
                batch.put_cf(self.log(), Key::entry(shard, index), value);
            }
            Record::HardState(_) => batch.put_cf(self.meta(), Key::meta(shard, Meta::HardState), value),
            Record::Reset(base) => {
                let all = Key::entry(shard, 0)..Key::entry(shard, u64::MAX);
                batch.delete_range_cf(self.log(), all.start.as_ref(), all.end.as_ref());
                *last = base.position.index;
                batch.put_cf(self.meta(), Key::meta(shard, Meta::Base), value);
            }
            Record::Compact(base) => {
                let gone = Key::entry(shard, 0)..Key::entry(shard, base.position.index + 1);
                batch.delete_range_cf(self.log(), gone.start.as_ref(), gone.end.as_ref());
                *last = base.position.index.max(*last);
                batch.put_cf(self.meta(), Key::meta(shard, Meta::Base), value);
            }
        }
    }

    fn write_synced(&self, batch: WriteBatch) -> Result<(), StoreError> {
        let mut options = WriteOptions::default();
        options.set_sync(true);
        self.db.write_opt(batch, &options).map_err(StoreError::Write)
    }

    fn meta(&self) -> &ColumnFamily {
        self.family(options::META)
    }

    fn log(&self) -> &ColumnFamily {
        self.family(options::LOG)
    }

    fn state(&self) -> &ColumnFamily {
        self.family(options::STATE)
    }

    fn family(&self, name: &str) -> &ColumnFamily {
        self.db.cf_handle(name).unwrap_or_else(|| unreachable!("the column family {name} was opened"))
    }
}
