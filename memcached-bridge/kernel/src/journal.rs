//! A file with the addresses of all connections whose clients may still wait. It lets the next process tell them of a stop or a crash.
//!
//! The file is an array of records, and a free record is all zeros. It is never synced, because it only has to outlive the process.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read as _};
use std::net::SocketAddrV4;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use crate::connections::flow;

/// The name of the file in the node's data folder.
const FILE: &str = "kernel-connections";
/// A record has the connection's [`flow`], and then the time of its reset.
const RECORD_BYTES: usize = 16;
/// Maximum number of bytes that are read. A node writes fewer.
const MAX_BYTES: u64 = 1 << 20;

/// A connection in the journal.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) client: SocketAddrV4,
    pub(crate) server: SocketAddrV4,
    /// The Unix time of the reset, in seconds. It is 0 while the connection is open.
    pub(crate) reset_at: u32,
    slot: usize,
}

/// The journal. If its file cannot be used, it stores nothing and reports a [`fault`](Self::fault).
#[derive(Default)]
pub(crate) struct Journal {
    path: PathBuf,
    file: Option<File>,
    error: Option<io::Error>,
    slots: usize,
    free: Vec<usize>,
}

impl Journal {
    pub(crate) fn exists(folder: &Path) -> bool {
        folder.join(FILE).exists()
    }

    /// Opens or creates the journal. Also returns the records that earlier processes have left.
    pub(crate) fn open(folder: Option<&Path>) -> (Self, Vec<Record>) {
        let mut journal = Self { path: folder.unwrap_or(Path::new("")).join(FILE), ..Self::default() };
        let folder = folder.ok_or_else(|| io::Error::other("the node has no data folder"));
        match folder.and_then(fs::create_dir_all).and_then(|()| journal.load()) {
            Ok(records) => (journal, records),
            Err(error) => (Self { error: Some(error), ..journal }, Vec::new()),
        }
    }

    fn load(&mut self) -> io::Result<Vec<Record>> {
        let file = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&self.path)?;
        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => io::Error::other("another node uses it"),
            TryLockError::Error(error) => error,
        })?;
        let (mut bytes, mut records) = (Vec::new(), Vec::new());
        (&file).take(MAX_BYTES).read_to_end(&mut bytes)?;
        for (slot, bytes) in bytes.as_chunks().0.iter().enumerate() {
            match Record::decode(slot, *bytes) {
                Some(record) => records.push(record),
                None => self.free.push(slot),
            }
        }
        self.slots = bytes.len() / RECORD_BYTES;
        self.file = Some(file);
        Ok(records)
    }

    /// Describes why the file cannot be written, and the remedy.
    pub(crate) fn fault(&self) -> Option<String> {
        let (path, error) = (self.path.display(), self.error.as_ref()?);
        Some(format!(
            "`kernel_path` cannot write {path}: {error}. Clients may miss their reset after a restart. \
             Set `data` in `[node]` to a writable folder that no other node uses, and restart the node"
        ))
    }

    /// Records an open connection.
    pub(crate) fn add(&mut self, client: SocketAddrV4, server: SocketAddrV4) -> Record {
        let slot = self.free.pop().unwrap_or(self.slots);
        self.slots = self.slots.max(slot + 1);
        let record = Record { client, server, reset_at: 0, slot };
        self.update(&record);
        record
    }

    pub(crate) fn update(&mut self, record: &Record) {
        self.write(
            record.slot,
            &[&flow(record.client, record.server)[..], &record.reset_at.to_be_bytes()].concat(),
        );
    }

    pub(crate) fn remove(&mut self, record: &Record) {
        self.write(record.slot, &[0; RECORD_BYTES]);
        self.free.push(record.slot);
    }

    fn write(&mut self, slot: usize, bytes: &[u8]) {
        if let Some(file) = &self.file {
            self.error = file.write_all_at(bytes, (slot * RECORD_BYTES) as u64).err();
        }
    }
}

impl Record {
    /// Returns `None` for a free or incomplete record.
    fn decode(slot: usize, bytes: [u8; RECORD_BYTES]) -> Option<Self> {
        let bits = u128::from_be_bytes(bytes);
        let address = |ip: u32, port: u16| (ip != 0 && port != 0).then(|| SocketAddrV4::new(ip.into(), port));
        Some(Self {
            client: address((bits >> 96) as u32, (bits >> 48) as u16)?,
            server: address((bits >> 64) as u32, (bits >> 32) as u16)?,
            reset_at: bits as u32,
            slot,
        })
    }
}
