//! Sessions, which make retries harmless. A session executes one command at a time, so parallel commands need
//! several.

use std::collections::HashMap;

use naming_directory::DirectoryId;
use naming_directory::proto::Session;
use parking_lot::{Mutex, MutexGuard};

use crate::ShardId;

/// A session with the directory in which it was opened.
type Free = (Option<DirectoryId>, Session);

/// The free sessions, each with the number of its last command.
#[derive(Debug, Default)]
pub(crate) struct Sessions(Mutex<HashMap<ShardId, Vec<Free>>>);

impl Sessions {
    /// Takes a free session. Drops those of other directories, where the same number may belong to another client.
    pub(crate) fn take(&self, directory: Option<DirectoryId>, shard: ShardId) -> Option<Session> {
        let mut all = self.all();
        let free = all.get_mut(&shard)?;
        std::iter::from_fn(|| free.pop()).find(|(of, _)| *of == directory).map(|(_, session)| session)
    }

    /// The last session to return is the next to be used, so that surplus sessions expire.
    pub(crate) fn give_back(&self, directory: Option<DirectoryId>, shard: ShardId, session: Session) {
        self.all().entry(shard).or_default().push((directory, session));
    }

    /// Drops all sessions of a shard.
    pub(crate) fn forget(&self, shard: ShardId) {
        self.all().remove(&shard);
    }

    fn all(&self) -> MutexGuard<'_, HashMap<ShardId, Vec<Free>>> {
        self.0.lock()
    }
}
