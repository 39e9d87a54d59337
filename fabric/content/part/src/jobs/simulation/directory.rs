//! The records of a simulated directory. A change reaches all connected nodes at once.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fabric_content::job_log::Cursor;
use futures_util::future::BoxFuture;
use naming_directory_part::{Record, RecordError};
use node_part::BoxError;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::jobs::outside::Log;

pub(super) struct Directory {
    records: Mutex<BTreeMap<String, Record>>,
    mirrors: Vec<Mirror>,
}

/// A node's copy of the records, and its position in the log. Both outlast a restart.
#[derive(Default)]
struct Mirror {
    records: watch::Sender<BTreeMap<String, Record>>,
    is_current: watch::Sender<bool>,
    cursor: Mutex<Cursor>,
}

impl Directory {
    /// Returns an empty directory for `count` nodes. None of them is connected.
    pub(super) fn new(count: usize) -> Self {
        Self { records: Mutex::default(), mirrors: (0..count).map(|_| Mirror::default()).collect() }
    }

    pub(super) fn connect(&self, node: usize) {
        self.mirrors[node].records.send_replace(self.records.lock().clone());
        self.mirrors[node].is_current.send_replace(true);
    }

    pub(super) fn disconnect(&self, node: usize) {
        self.mirrors[node].is_current.send_replace(false);
    }

    fn put(&self, key: &str, version: u64, value: Bytes) -> Result<u64, RecordError> {
        let mut records = self.records.lock();
        if records.get(key).map_or(0, |record| record.version) != version {
            return Err(RecordError::Conflict);
        }
        records.insert(key.to_owned(), Record { version: version + 1, value });
        for mirror in self.mirrors.iter().filter(|mirror| *mirror.is_current.borrow()) {
            mirror.records.send_replace(records.clone());
        }
        Ok(version + 1)
    }
}

/// The directory, as one node reaches it.
pub(super) struct NodeLog {
    pub(super) directory: Arc<Directory>,
    pub(super) node: usize,
}

impl NodeLog {
    fn mirror(&self) -> &Mirror {
        &self.directory.mirrors[self.node]
    }
}

impl Log for NodeLog {
    fn has_fabric(&self) -> bool {
        true
    }

    fn watch(&self) -> watch::Receiver<BTreeMap<String, Record>> {
        self.mirror().records.subscribe()
    }

    fn is_current(&self) -> watch::Receiver<bool> {
        self.mirror().is_current.subscribe()
    }

    fn get<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<Option<Record>, RecordError>> {
        Box::pin(ready(Ok(self.directory.records.lock().get(key).cloned())))
    }

    fn put<'a>(
        &'a self,
        key: &'a str,
        version: u64,
        value: Bytes,
    ) -> BoxFuture<'a, Result<u64, RecordError>> {
        Box::pin(ready(self.directory.put(key, version, value)))
    }

    fn backoff(&self, _: Instant) -> Duration {
        Duration::from_millis(10)
    }

    fn load_cursor(&self) -> BoxFuture<'_, Cursor> {
        Box::pin(ready(self.mirror().cursor.lock().clone()))
    }

    fn save_cursor(&self, cursor: &Cursor) -> BoxFuture<'_, Result<(), BoxError>> {
        *self.mirror().cursor.lock() = cursor.clone();
        Box::pin(ready(Ok(())))
    }
}
