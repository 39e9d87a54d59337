//! Sessions, which make retries harmless. A session executes one command at a time, so parallel commands need
//! several.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use naming_directory::proto::Session;

use crate::ShardId;

/// The free sessions, each with the number of its last command.
#[derive(Debug, Default)]
pub(crate) struct Sessions(Mutex<HashMap<ShardId, Vec<Session>>>);

impl Sessions {
    pub(crate) fn take(&self, shard: ShardId) -> Option<Session> {
        self.all().get_mut(&shard)?.pop()
    }

    /// The last session to return is the next to be used, so that surplus sessions expire.
    pub(crate) fn give_back(&self, shard: ShardId, session: Session) {
        self.all().entry(shard).or_default().push(session);
    }

    /// Drops all sessions of a shard.
    pub(crate) fn forget(&self, shard: ShardId) {
        self.all().remove(&shard);
    }

    fn all(&self) -> MutexGuard<'_, HashMap<ShardId, Vec<Session>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
