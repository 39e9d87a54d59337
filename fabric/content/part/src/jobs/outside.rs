//! The I/O of [`Jobs`](super::Jobs). All code that purges, logs or replays a purge is above these traits, and so runs in the simulation.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fabric_content::Store;
use fabric_content::job_log::Cursor;
use fabric_quic::pki::files::{self, Readers};
use futures_util::future::BoxFuture;
use naming::NameRef;
use naming_directory_part::{Directory, Record, RecordError};
use node_part::BoxError;
use prost::Message as _;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::http::ClientRequest;
use crate::server::frontend::Frontend;

pub(crate) struct Outside {
    pub(super) store: Arc<dyn Drives>,
    pub(super) origins: Arc<dyn Origins>,
    /// `None` if the node has no directory.
    pub(super) log: Option<Box<dyn Log>>,
}

/// The store, with the state of its drives.
pub(super) trait Drives: Store {
    /// Waits until no drive loads its index.
    fn loaded(&self) -> BoxFuture<'_, ()>;
    /// Whether the store uses all its drives. A drive that is bypassed for lack of space counts as not working.
    fn all_drives_work(&self) -> bool;
}

/// The origins that this node knows.
pub(super) trait Origins: Send + Sync {
    /// Returns a request without credentials for `/ORIGIN/PATH`. `None` if that is no HTTP origin.
    fn request_for<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Option<ClientRequest>>;
    /// Drops the cached metadata of all files below `prefix` that come from a folder origin.
    fn forget_descriptions(&self, prefix: NameRef<'_>);
    /// Whether the node has just started, and still expects the directory's list of origins.
    fn awaits_list(&self) -> bool;
}

/// The fleet's [records](naming_directory_part::Records), one of which is the log, and this node's position in that log.
pub(super) trait Log: Send + Sync {
    /// Whether the node has an endpoint for other nodes by now. Without one it has missed no purge.
    fn has_fabric(&self) -> bool;
    /// Returns the node's mirror of all records.
    fn watch(&self) -> watch::Receiver<BTreeMap<String, Record>>;
    /// Returns whether the mirror follows the directory.
    fn is_current(&self) -> watch::Receiver<bool>;
    /// Reads a record from the directory.
    fn get<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<Option<Record>, RecordError>>;
    /// Writes a record if it has this `version`, which is 0 for an absent one. Returns the new version.
    fn put<'a>(&'a self, key: &'a str, version: u64, value: Bytes)
    -> BoxFuture<'a, Result<u64, RecordError>>;
    /// Returns how long to wait before retrying a write. `began` is the time of its first attempt.
    fn backoff(&self, began: Instant) -> Duration;
    /// Reads the cursor. Without a valid one the node replays the whole log, which costs only cached files.
    fn load_cursor(&self) -> BoxFuture<'_, Cursor>;
    /// Stores the cursor for the node's next start.
    fn save_cursor(&self, cursor: &Cursor) -> BoxFuture<'_, Result<(), BoxError>>;
}

impl Outside {
    /// Returns the I/O of a real node. A node without `data` has no directory.
    pub(crate) fn of_node(
        store: fabric_store::Store,
        frontend: Arc<Frontend>,
        directory: Option<Arc<Directory>>,
        data: Option<PathBuf>,
    ) -> Self {
        let cursor_path = data.unwrap_or_default().join("purged");
        let log = directory.map(|directory| Box::new(DirectoryLog { directory, cursor_path }) as _);
        Self { store: Arc::new(store), origins: frontend, log }
    }
}

impl Drives for fabric_store::Store {
    fn loaded(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.loaded())
    }

    fn all_drives_work(&self) -> bool {
        self.status().drives.iter().all(|drive| drive.bypassed.is_none())
    }
}

impl Origins for Frontend {
    fn request_for<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Option<ClientRequest>> {
        Box::pin(async move {
            match self.web_request(path) {
                Some(request) => Some(request),
                None => self.noted_web_request(path).await,
            }
        })
    }

    fn forget_descriptions(&self, prefix: NameRef<'_>) {
        self.files.forget(prefix);
    }

    fn awaits_list(&self) -> bool {
        self.files.awaits_origins()
    }
}

/// The log in the directory, with the cursor in a file.
struct DirectoryLog {
    directory: Arc<Directory>,
    cursor_path: PathBuf,
}

impl Log for DirectoryLog {
    fn has_fabric(&self) -> bool {
        self.directory.endpoint().is_some()
    }

    fn watch(&self) -> watch::Receiver<BTreeMap<String, Record>> {
        self.directory.records().watch()
    }

    fn is_current(&self) -> watch::Receiver<bool> {
        self.directory.records().is_current()
    }

    fn get<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<Option<Record>, RecordError>> {
        Box::pin(self.directory.records().get(key))
    }

    fn put<'a>(
        &'a self,
        key: &'a str,
        version: u64,
        value: Bytes,
    ) -> BoxFuture<'a, Result<u64, RecordError>> {
        Box::pin(self.directory.records().put(key, version, value))
    }

    fn backoff(&self, began: Instant) -> Duration {
        self.directory.client().backoff(began)
    }

    fn load_cursor(&self) -> BoxFuture<'_, Cursor> {
        let path = self.cursor_path.clone();
        let read = move || Cursor::decode(&std::fs::read(path).ok()?[..]).ok();
        Box::pin(async move { spawn_blocking(read).await.ok().flatten().unwrap_or_default() })
    }

    fn save_cursor(&self, cursor: &Cursor) -> BoxFuture<'_, Result<(), BoxError>> {
        let path = self.cursor_path.clone();
        let bytes = cursor.encode_to_vec();
        let write = move || files::replace(&path, &bytes, Readers::Owner);
        Box::pin(async move { Ok(spawn_blocking(write).await??) })
    }
}
