//! The fleet's records at this node: shared configuration, revocations, purges and pins.
//!
//! The node mirrors all records to a file, so they hold when it starts without a directory. It also gives a restored or new directory
//! the records that it lacks. [`naming_directory::mirror`] decides which of two records is the later one.
//!
//! | module | contents |
//! |---|---|
//! | `follow` | the tasks that watch the directory, write records back to it, and save the mirror |
//! | `file` | the mirror's file |

mod file;
mod follow;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use naming_directory::mirror::Mirror;
use naming_directory::proto;
use naming_directory_client::Client;
use tokio::sync::{Notify, watch};

pub use file::{mirror_path, read_mirror};
pub(crate) use follow::keep;
pub use naming_directory::Bytes;
pub use naming_directory::catalog::capacity::MAX_RECORD_LEN;
pub use naming_directory_client::client::RecordError;

/// Maximum time for which a change waits for the disk before it takes effect.
const SAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// A value with its version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Counts the writes of the key, from 1. It can fall when the node follows a restored directory.
    pub version: u64,
    /// The value.
    pub value: Bytes,
}

impl From<&proto::Record> for Record {
    fn from(record: &proto::Record) -> Self {
        Self { version: record.version, value: record.value.clone() }
    }
}

/// The node's knowledge, which may not be on its disk yet.
#[derive(Clone)]
struct Known {
    mirror: Mirror,
    is_current: bool,
}

/// Reads, writes and watches records.
pub struct Records {
    client: Client,
    path: PathBuf,
    known: watch::Sender<Known>,
    /// The records of `known`, once they are saved.
    saved: watch::Sender<BTreeMap<String, Record>>,
    is_current: watch::Sender<bool>,
    /// Signals that a listing lacked some of the mirror's records.
    needs_seeding: Notify,
    file_fault: watch::Sender<Option<String>>,
    seeding_fault: watch::Sender<Option<String>>,
}

impl Records {
    /// Reads the mirror in the node's `data`. A damaged one counts as empty.
    pub(crate) fn open(client: Client, data: &Path) -> Self {
        let path = mirror_path(data);
        let mirror = file::read(&path);
        let fault = mirror.as_ref().err().map(|error| {
            format!(
                "{error}; revocations are not enforced on this node until it reaches the directory, \
                 which replaces the file"
            )
        });
        let mirror = mirror.unwrap_or_default();
        Self {
            client,
            path,
            saved: watch::Sender::new(by_key(&mirror)),
            known: watch::Sender::new(Known { mirror, is_current: false }),
            is_current: watch::Sender::new(false),
            needs_seeding: Notify::new(),
            file_fault: watch::Sender::new(fault),
            seeding_fault: watch::Sender::default(),
        }
    }

    /// Returns all records by key: at first those from the disk, and then each change in the directory.
    pub fn watch(&self) -> watch::Receiver<BTreeMap<String, Record>> {
        self.saved.subscribe()
    }

    /// Returns whether [`Self::watch`] follows the directory. It turns false within three seconds after the contact is lost.
    pub fn is_current(&self) -> watch::Receiver<bool> {
        self.is_current.subscribe()
    }

    /// Reads a record. The read is linearizable.
    ///
    /// # Errors
    /// If the directory does not answer.
    pub async fn get(&self, key: &str) -> Result<Option<Record>, RecordError> {
        self.merge(&self.client.records().await?);
        Ok(self.known.borrow().mirror.get(key).map(Record::from))
    }

    /// Writes a record if it has `expected_version`, which is 0 for an absent one. Returns the new version.
    ///
    /// # Errors
    /// See [`RecordError`].
    pub async fn put(&self, key: &str, expected_version: u64, value: Bytes) -> Result<u64, RecordError> {
        // A restored directory must not compare the version with an outdated record.
        self.seed(Some(key)).await?;
        let version = expected_version.saturating_add(1);
        let record = proto::Record { key: key.to_owned(), version, value, directory: self.directory_tag() };
        self.client.put_record(proto::PutRecord { expected_version, record: Some(record.clone()) }).await?;
        self.merge(&[record]);
        let mut saved = self.watch();
        let is_saved = saved.wait_for(|all| all.get(key).is_some_and(|record| record.version >= version));
        _ = tokio::time::timeout(SAVE_TIMEOUT, is_saved).await;
        Ok(version)
    }

    pub(crate) fn faults(&self) -> Vec<String> {
        [&self.file_fault, &self.seeding_fault].iter().filter_map(|fault| fault.borrow().clone()).collect()
    }

    /// Writes the records that the directory lacks: the one with `key`, or all.
    async fn seed(&self, key: Option<&str>) -> Result<(), RecordError> {
        let listed = self.client.records().await?;
        self.merge(&listed);
        for put in self.missing_from(&listed) {
            if key.is_none() || key == put.record.as_ref().map(|record| record.key.as_str()) {
                self.client.put_record(put).await?;
            }
        }
        Ok(())
    }

    fn missing_from(&self, listed: &[proto::Record]) -> Vec<proto::PutRecord> {
        self.known.borrow().mirror.missing_from(listed, self.directory_tag())
    }

    fn merge(&self, records: &[proto::Record]) {
        let directory = self.directory_tag();
        self.known.send_if_modified(|known| {
            records.iter().fold(false, |changed, record| known.mirror.merge(record, directory) | changed)
        });
    }

    /// Returns a number that differs for each directory, and for each restore of it.
    fn directory_tag(&self) -> u64 {
        self.client.identity().borrow().map_or(0, |identity| identity.id ^ identity.generation)
    }
}

fn by_key(mirror: &Mirror) -> BTreeMap<String, Record> {
    mirror.iter().map(|record| (record.key.clone(), record.into())).collect()
}
