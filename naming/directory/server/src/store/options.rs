//! The settings of RocksDB.

use std::path::Path;

use node_budget::limit;
use rocksdb::{
    BlockBasedOptions, Cache, ColumnFamilyDescriptor, DB, DBCompressionType, DBRecoveryMode, Options,
};

use super::StoreError;

/// RocksDB's folder in the store.
pub(super) const FOLDER: &str = "db";

pub(super) const META: &str = "meta";
pub(super) const LOG: &str = "log";
pub(super) const STATE: &str = "state";

/// The memory for log entries before they are written to a file. Most are deleted earlier.
const LOG_BUFFER: usize = 64 << 20;
/// The memory for chunks before they are written to a file.
const STATE_BUFFER: usize = 16 << 20;
/// The memory of all write buffers. Each column family fills one while another is written.
pub(crate) const MAX_WRITE_BUFFER_BYTES: u64 = 2 * (LOG_BUFFER + 2 * STATE_BUFFER) as u64;
/// Smaller write buffers are not flushed early, because each flush leaves files.
pub(super) const MIN_FLUSH_BYTES: u64 = 3 << 20;
/// The limit for write-ahead logs. Beyond it, RocksDB flushes the column family that holds the oldest one,
/// which is `meta`.
const MAX_WAL: u64 = 256 << 20;
/// The block cache. Almost nothing is read twice.
const CACHE: usize = 8 << 20;
/// The number of RocksDB's own log files, and their length.
const INFO_LOGS: (usize, usize) = (3, 1 << 20);

pub(super) fn open(path: &Path) -> Result<DB, StoreError> {
    let cache = Cache::new_lru_cache(limit::scaled_len(CACHE));
    let families = [(META, STATE_BUFFER), (LOG, LOG_BUFFER), (STATE, STATE_BUFFER)]
        .map(|(name, buffer)| ColumnFamilyDescriptor::new(name, family(buffer, &cache)));
    DB::open_cf_descriptors(&database(), path.join(FOLDER), families).map_err(|problem| {
        let path = path.to_owned();
        // RocksDB has no error codes for these cases.
        let says = |text: &str| problem.as_ref().contains(text);
        match () {
            () if says("While lock file") || says("lock hold") => StoreError::InUse { path },
            () if says("No space left") => StoreError::Write(problem),
            () => StoreError::Open { path, problem },
        }
    })
}

fn database() -> Options {
    let mut options = Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    options.set_paranoid_checks(true);
    options.set_max_total_wal_size(MAX_WAL);
    // Synced data is in the write-ahead log, so a stop need not wait for a flush.
    options.set_avoid_unnecessary_blocking_io(true);
    options.set_max_background_jobs(2);
    options.set_keep_log_file_num(INFO_LOGS.0);
    options.set_max_log_file_size(INFO_LOGS.1);
    options.set_bytes_per_sync(1 << 20);
    options
}

fn family(buffer: usize, cache: &Cache) -> Options {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(cache);
    let mut options = Options::default();
    options.set_block_based_table_factory(&blocks);
    options.set_write_buffer_size(limit::scaled_len(buffer));
    options.set_compression_type(DBCompressionType::None);
    options
}
