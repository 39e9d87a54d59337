//! The disk of the store: one file of fixed length, and the threads that use it. What is where in it is the store's affair, see
//! [`memcached_server::store::disk`].
//!
//! | thread | does |
//! |---|---|
//! | `keys-write` | writes segments, and empties the oldest |
//! | `keys-read` | reads items for workers of the packet path |
//! | `keys-probe` | finds out whether the disk works |
//!
//! Tasks of connections read for themselves: at once if the kernel has the bytes in its page cache, else on a thread that may block.
//!
//! A disk that fails or hangs costs hits. After a read that took longer than [`PATIENCE`], only what is in the page cache is read for a second.
//! Other items count as missing. A disk that cannot be opened is not used until the next start.

mod health;

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, BufReader, BufWriter, IoSliceMut};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use fabric_store::space;
use memcached_server::session::Server;
use memcached_server::store::Store;
use memcached_server::store::disk::{Job, Reading, Stretch, Wanted};
use node_budget::atomic_file;
use node_part::config::ByteSize;
use parking_lot::Mutex;
use rustix::io::{Errno, ReadWriteFlags, preadv2};
use tokio::sync::Semaphore;

pub(crate) use health::Health;

use super::StoreClock;

const ITEMS: &str = "smartswitch-keys";
/// The file with the places of all items. It exists only while the node is stopped.
const INDEX: &str = "smartswitch-keys-index";
/// The file is allocated in steps of so many bytes.
const STEP: u64 = 64 << 20;
/// How long a client waits for the disk.
const PATIENCE: Duration = Duration::from_secs(1);
/// Reads that the disk does at a time.
const MAX_READS: usize = 64;
/// Reads that wait for these. What more clients ask for counts as missing.
const MAX_WAITING: usize = 256;
/// The longest time that the node may be stopped. After that its items are dropped, because clients could not update them.
const MAX_ABSENCE: Duration = Duration::from_secs(60 * 60);
/// How long the writer waits after an error.
const PAUSE: Duration = Duration::from_secs(1);

/// The disk cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    /// The filesystem refuses.
    #[error("`disk` in [embedded]: {path}: {problem}")]
    #[allow(missing_docs, reason = "the message says it")]
    Io { path: PathBuf, problem: io::Error },
    /// Another program holds the file.
    #[error("`disk` in [embedded]: another node uses {0}")]
    InUse(PathBuf),
    /// The node would change items while their old values stay valid on disk.
    #[error(
        "`disk` in [embedded]: {0}; a later start would serve the old items there, so repair the disk, delete the folder, or wait an hour"
    )]
    KeepsItems(String),
}

/// Checks that the filesystem has the capacity. The error is a warning of the form `problem; remedy`.
pub(crate) fn check_space(folder: &Path, capacity: ByteSize) -> Result<(), String> {
    space::check(folder, &[ITEMS], capacity.0, None)
}

/// The open file of a store.
pub(crate) struct Disk {
    folder: PathBuf,
    file: File,
    health: Arc<Health>,
    /// Until when the disk is not waited for, in nanoseconds of the store's clock.
    slow_until: AtomicU64,
    /// Permits for reads that are under way.
    reads: Arc<Semaphore>,
    /// Permits for reads that wait for one of [`reads`](Self::reads).
    waiting: Semaphore,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl Disk {
    /// Gives `store` a disk, with the items of the last run if that ended in order. `None` if the disk is full or fails; the health
    /// then says why.
    pub(super) fn open(
        (folder, capacity): &(PathBuf, ByteSize),
        store: Store,
    ) -> Result<(Option<Self>, Arc<Health>, Store), DiskError> {
        let (folder, health) = (folder.clone(), Arc::new(Health::new(folder.clone())));
        let (file, length) = match allocate(&folder, *capacity) {
            Ok(allocated) => allocated,
            Err(problem) if problem.kind() == io::ErrorKind::ResourceBusy => {
                return Err(DiskError::InUse(folder));
            }
            Err(problem) => {
                let index = folder.join(INDEX);
                let is_hidden = |error: io::Error| error.kind() == io::ErrorKind::PermissionDenied;
                let may_be_valid = age(&index).map_or_else(is_hidden, |age| age <= MAX_ABSENCE);
                if space::remove(&index).is_err() && may_be_valid {
                    return Err(DiskError::KeepsItems(format!("{}: {problem}", folder.display())));
                }
                health.fail(format_args!("{problem}; it is opened again at the next start"));
                return Ok((None, health, store));
            }
        };
        let mut store = store.with_disk(length);
        if let Err(error) = restore(&mut store, &folder) {
            tracing::warn!("{}: {error}; the disk cache starts empty", folder.join(INDEX).display());
        }
        let (slow_until, threads) = (AtomicU64::new(0), Mutex::default());
        let (reads, waiting) = (Arc::new(Semaphore::new(MAX_READS)), Semaphore::new(MAX_WAITING));
        let disk = Self { folder, file, health: Arc::clone(&health), slow_until, reads, waiting, threads };
        Ok((Some(disk), health, store))
    }

    /// Lets the store answer requests, and starts the threads, which end when it is closed.
    pub(super) fn begin(self: &Arc<Self>, server: &Arc<Server>, clock: StoreClock) -> Result<(), DiskError> {
        let failed = |problem| DiskError::Io { path: self.folder.clone(), problem };
        // The index is out of date as soon as an item changes.
        let index = self.folder.join(INDEX);
        let is_valid = age(&index).is_ok_and(|age| age <= MAX_ABSENCE);
        match space::remove(&index).and_then(|()| File::open(&self.folder)?.sync_all()) {
            Err(error) if is_valid => return Err(failed(error)),
            Err(error) => self.health.fail(error),
            Ok(()) => {}
        }
        let (health, file) = (Arc::downgrade(&self.health), File::open(self.folder.join(ITEMS)));
        match file {
            Ok(file) => {
                let probes = thread::Builder::new().name("keys-probe".to_owned());
                probes.spawn(move || health::watch(&health, &file)).map_err(failed)?;
            }
            Err(error) => self.health.fail(error),
        }
        server.store.begin(clock.now());
        let spawn = |name: &str, run: fn(&Self, &Store, StoreClock)| {
            let (disk, server) = (Arc::clone(self), Arc::clone(server));
            thread::Builder::new().name(name.to_owned()).spawn(move || run(&disk, &server.store, clock))
        };
        let threads = [spawn("keys-write", Self::write), spawn("keys-read", Self::read)];
        let threads = threads.into_iter().collect::<io::Result<Vec<_>>>().map_err(failed)?;
        self.threads.lock().extend(threads);
        Ok(())
    }

    fn write(&self, store: &Store, clock: StoreClock) {
        while let Some(job) = store.next_job() {
            let result = match job {
                Job::Write { segment, offset, bytes } => {
                    let mut written = self.file.write_all_at(&bytes, offset);
                    if store.is_closed() {
                        // So that little is left to sync at the end.
                        written = written.and_then(|()| self.file.sync_data());
                    }
                    drop(bytes);
                    store.wrote(segment, written.is_ok());
                    written
                }
                Job::Empty { segment, offset, length } => {
                    let mut records = vec![0; length];
                    let read = self.file.read_exact_at(&mut records, offset);
                    store.empty(segment, read.is_ok().then_some(&records), clock.now());
                    read
                }
            };
            if let Err(error) = result {
                self.health.fail(error);
                thread::sleep(PAUSE);
            }
        }
    }

    fn read(&self, store: &Store, clock: StoreClock) {
        while let Some(wanted) = store.next_request() {
            if let Some(mut reading) = store.read_from_disk(wanted) {
                self.fill(&mut reading);
                store.restore(&reading, clock.now());
            }
        }
    }

    /// Brings an item back to memory, or finds that it is gone. `false` if the disk takes too long.
    pub(super) async fn load(
        self: &Arc<Self>,
        wanted: Wanted,
        server: &Arc<Server>,
        clock: StoreClock,
    ) -> bool {
        let Some(mut reading) = server.store.read_from_disk(wanted) else { return true };
        if self.fill_at_once(&mut reading) {
            server.store.restore(&reading, clock.now());
            return true;
        }
        if clock.now().at.0 < self.slow_until.load(Ordering::Relaxed) {
            return false;
        }
        let Ok(waits) = self.waiting.try_acquire() else { return false };
        let (disk, server) = (Arc::clone(self), Arc::clone(server));
        let read = async {
            let place = Arc::clone(&self.reads).acquire_owned().await;
            drop(waits);
            let read = tokio::task::spawn_blocking(move || {
                disk.fill(&mut reading);
                server.store.restore(&reading, clock.now());
                drop(place);
            });
            _ = read.await;
        };
        if tokio::time::timeout(PATIENCE, read).await.is_ok() {
            return true;
        }
        let until = clock.now().at + PAUSE;
        self.slow_until.fetch_max(until.0, Ordering::Relaxed);
        self.health.fail("reading takes too long");
        false
    }

    /// Reads bytes for a client that lists all items. `None` if the disk fails or takes too long.
    pub(super) async fn read_stretch(self: &Arc<Self>, stretch: Stretch) -> Option<Vec<u8>> {
        let disk = Arc::clone(self);
        let read = async {
            let place = Arc::clone(&self.reads).acquire_owned().await;
            let read = tokio::task::spawn_blocking(move || {
                let mut records = vec![0; stretch.length];
                let read = disk.file.read_exact_at(&mut records, stretch.offset);
                drop(place);
                read.map(|()| records)
            });
            read.await
        };
        match tokio::time::timeout(PATIENCE, read).await {
            Ok(Ok(Ok(records))) => Some(records),
            Ok(Ok(Err(error))) => {
                self.health.fail(error);
                None
            }
            Ok(Err(_)) | Err(_) => None,
        }
    }

    /// Reads what the kernel has in memory. Returns whether the record is whole.
    fn fill_at_once(&self, reading: &mut Reading) -> bool {
        self.fill_with(reading, |bytes, offset| {
            preadv2(&self.file, &mut [IoSliceMut::new(bytes)], offset, ReadWriteFlags::NOWAIT)
        })
    }

    fn fill(&self, reading: &mut Reading) {
        self.fill_with(reading, |bytes, offset| {
            let read = preadv2(&self.file, &mut [IoSliceMut::new(bytes)], offset, ReadWriteFlags::empty());
            if let Some(error) = read.err().filter(|error| *error != Errno::INTR) {
                self.health.fail(error);
            }
            read
        });
    }

    fn fill_with(
        &self,
        reading: &mut Reading,
        read: impl Fn(&mut [u8], u64) -> Result<usize, Errno>,
    ) -> bool {
        loop {
            let (start, missing) = (reading.bytes.len(), reading.missing());
            if missing == 0 {
                return true;
            }
            let offset = reading.offset();
            reading.bytes.resize(start + missing, 0);
            let read = read(&mut reading.bytes[start..], offset);
            reading.bytes.truncate(start + read.unwrap_or(0));
            if !matches!(read, Ok(1..)) && read != Err(Errno::INTR) {
                return false;
            }
        }
    }

    /// Writes all items to disk, as many as it takes until `deadline`, so that the next start has them.
    pub(super) fn close(&self, store: &Store, clock: StoreClock, deadline: Instant) {
        store.close(clock.now(), deadline);
        for thread in self.threads.lock().drain(..) {
            // It has said what went wrong.
            _ = thread.join();
        }
        match self.save(store) {
            Ok(()) => {
                tracing::info!(items = store.disk_usage().map_or(0, |usage| usage.items), "keys are on disk")
            }
            Err(error) => {
                tracing::warn!(%error, "{}: the next start begins without items", self.folder.display());
            }
        }
        // After an upgrade this process lives on beside the next owner.
        _ = self.file.unlock();
    }

    fn save(&self, store: &Store) -> io::Result<()> {
        self.file.sync_data()?;
        atomic_file::replace(&self.folder.join(INDEX), atomic_file::DEFAULT_MODE, |file| {
            store.save(BufWriter::new(file))
        })
    }
}

/// Opens and locks the file, and gives it its space. Returns it with its length. The error is `ResourceBusy` if another node has it.
fn allocate(folder: &Path, capacity: ByteSize) -> io::Result<(File, u64)> {
    fs::create_dir_all(folder)?;
    let file =
        OpenOptions::new().read(true).write(true).create(true).truncate(false).open(folder.join(ITEMS))?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => return Err(io::ErrorKind::ResourceBusy.into()),
        Err(TryLockError::Error(problem)) => return Err(problem),
    }
    for path in [folder.join(ITEMS), folder.join(INDEX), atomic_file::temporary_path(&folder.join(INDEX))] {
        node_budget::private_file::restrict(&path)?;
    }
    // Saved items stay, even if the filesystem is below its floor.
    let saved = if folder.join(INDEX).exists() { file.metadata()?.len() } else { 0 };
    let (wanted, usable) = (capacity.0 / STEP, space::usable(folder, &[ITEMS], None)?.max(saved) / STEP);
    let count = space::allocate(&file, 0, STEP, 0..wanted.min(usable))?;
    file.set_len(count * STEP)?;
    if count == 0 {
        return Err(io::Error::other("the filesystem is full"));
    }
    if count < wanted {
        tracing::warn!(
            "{} has less space than `capacity`: {} are used",
            folder.display(),
            ByteSize(count * STEP)
        );
    }
    Ok((file, count * STEP))
}

/// Returns the time since the index was saved.
fn age(index: &Path) -> io::Result<Duration> {
    Ok(fs::metadata(index)?.modified()?.elapsed().unwrap_or_default())
}

/// Reads what the last run has saved.
fn restore(store: &mut Store, folder: &Path) -> io::Result<()> {
    let index = folder.join(INDEX);
    let age = match age(&index) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        age => age?,
    };
    if age > MAX_ABSENCE {
        return Err(io::Error::other(format!("the node was stopped for {} minutes", age.as_secs() / 60)));
    }
    store.load(BufReader::new(File::open(&index)?)).map_err(io::Error::other)?;
    tracing::info!(items = store.disk_usage().map_or(0, |usage| usage.items), "found keys on disk");
    Ok(())
}
