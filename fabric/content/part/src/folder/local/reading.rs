//! Files that are being read. They stay open, so that readers get the old version to its end when a file is replaced.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use fabric_content::chunk::CHUNK_LEN;
use naming::{Name, NameRef};
use parking_lot::{Mutex, MutexGuard};

use super::version::Version;

/// How long a file stays open after its last use. Its readers may pause or read from copies meanwhile, also on other nodes. A removed
/// file takes its space on disk for so long.
const LIFETIME: Duration = Duration::from_secs(600);
/// Pause between two looks for files to close.
const PAUSE: Duration = Duration::from_secs(10);
/// Files that are open at a time. Files of one chunk are closed first, then those that were unused for longest.
pub(super) const MAX_OPEN: usize = 1024;

/// A path and a version.
type Key = (Name, u64);

#[derive(Default)]
pub(super) struct Reading(Mutex<HashMap<Key, Open>>);

struct Open {
    version: Arc<Version>,
    used: Instant,
}

impl Reading {
    pub(super) fn find(&self, path: NameRef<'_>, version: u64) -> Option<Arc<Version>> {
        let mut files = self.files();
        let open = files.get_mut(&(path.to_name(), version))?;
        open.used = Instant::now();
        Some(Arc::clone(&open.version))
    }

    /// Keeps a file open. Must be called on a tokio runtime, which closes it.
    pub(super) fn keep(self: &Arc<Self>, path: NameRef<'_>, version: u64, file: &Arc<Version>) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let mut files = self.files();
        if files.len() >= MAX_OPEN {
            let least = files.iter().min_by_key(|(_, open)| (open.version.length() > CHUNK_LEN, open.used));
            if let Some(key) = least.map(|(key, _)| key.clone()) {
                files.remove(&key);
            }
        }
        if files.is_empty() {
            runtime.spawn(close_unused(Arc::downgrade(self)));
        }
        files.insert((path.to_name(), version), Open { version: Arc::clone(file), used: Instant::now() });
    }

    fn files(&self) -> MutexGuard<'_, HashMap<Key, Open>> {
        self.0.lock()
    }
}

/// Closes files until none is left.
async fn close_unused(reading: Weak<Reading>) {
    loop {
        tokio::time::sleep(PAUSE).await;
        let Some(reading) = reading.upgrade() else { return };
        let mut files = reading.files();
        files.retain(|_, open| open.used.elapsed() < LIFETIME);
        if files.is_empty() {
            return;
        }
    }
}
