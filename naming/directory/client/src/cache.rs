//! A local table of the copies under a prefix, fed by [watches](crate::watch). It resolves names without a
//! request.
//!
//! ```text
//!  watch of a shard ──► listing, changes ──► Table: one part for each shard ──► resolve, list
//! ```
//!
//! # Guarantees
//! - *No change is lost.* After an interruption the watch delivers the missed changes or a new listing. Meanwhile the
//!   cache answers with the last known state, unless it is older than the caller accepts.
//! - *An answer may be stale.* A message takes time, and a replica may be behind its leader, usually by a fraction of a
//!   second. Messages from a replica without a leader do not count as fresh.
//! - *A full cache does not lie.* If an answer may be incomplete, it is [`Unknown::NotKept`]. Removed names make room for
//!   new ones. A name that found no room stays unknown until the next listing of its shard.
//!
//! | module | contents |
//! |---|---|
//! | `table` | the parts, and answers from them: no I/O, no clock |
//! | `lost` | the names that found no room |
//! | `part` | the names of one shard |

use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use naming::{Name, NameRef};
use naming_directory::catalog::Event;
use tokio::time::Instant;

use crate::client::Copies;
use crate::watch::Seen;
use crate::{Client, Error};

mod lost;
mod part;
mod table;
#[cfg(test)]
mod tests;

pub use part::Size;
use table::{Age, Table};

/// A local table of the copies under a prefix. [`Client::cache`] creates it. Clones share the table. The watches
/// end after the last clone was dropped, each with its next message.
#[derive(Clone)]
pub struct Cache(Arc<Shared>);

struct Shared {
    table: RwLock<Table>,
}

/// The reason for a missing answer. The directory has an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unknown {
    /// The name is not under the cached prefix.
    #[error("the name is not under the cached prefix")]
    Elsewhere,
    /// The name's shard is not listed yet.
    #[error("the name's shard is not listed yet")]
    Unlisted,
    /// The answer is older than the caller accepts.
    #[error("the answer is {0:?} old, older than the limit of the request")]
    TooOld(Duration),
    /// The answer may be incomplete, because the cache is full.
    #[error("the cache is full: raise its capacity")]
    NotKept,
}

impl Client {
    /// Creates a cache of the names under `prefix`.
    ///
    /// The `capacity` limits the cached data only. A new listing of a shard needs several times the memory of
    /// the cached names until it is processed, and the old names stay until then.
    ///
    /// # Errors
    /// If the directory does not answer the first requests. Later requests are repeated until it answers.
    pub async fn cache(&self, prefix: Name, capacity: Size) -> Result<Cache, Error> {
        let shared = Arc::new(Shared { table: RwLock::new(Table::new(prefix.clone(), capacity)) });
        let feed = Arc::downgrade(&shared);
        let seen = move |seen| feed.upgrade().is_some_and(|shared| shared.take(seen));
        self.watch(prefix, seen).await?;
        Ok(Cache(shared))
    }
}

impl Cache {
    /// Resolves a name from the cache. The answer is not older than `max_age`. A quiet shard sends a
    /// message every second, so `max_age` should be at least twice as long. [`Duration::MAX`] accepts
    /// any age.
    ///
    /// # Errors
    /// If the cache has no answer. [`Client::resolve`] has one.
    pub fn resolve(&self, name: NameRef<'_>, max_age: Duration) -> Result<Option<Copies>, Unknown> {
        self.0.table().resolve(name, age(max_age))
    }

    /// Lists the names under `prefix`, as events. No part of the list is older than `max_age`.
    ///
    /// # Errors
    /// If the cache does not know all of them. [`Client::list`] does.
    pub fn list(&self, prefix: NameRef<'_>, max_age: Duration) -> Result<Vec<Event>, Unknown> {
        self.0.table().list(prefix, age(max_age))
    }

    /// Whether all shards are listed.
    pub fn is_complete(&self) -> bool {
        self.0.table().is_complete()
    }

    /// The size of the cached data.
    pub fn size(&self) -> Size {
        self.0.table().size()
    }
}

impl Shared {
    /// Processes a message from a watch. A large listing does not block readers and other watches.
    fn take(&self, seen: Seen) -> bool {
        // Taking the lock may take a while.
        let now = Instant::now().into_std();
        match seen {
            Seen::Listing { .. } => self.take_listing(seen),
            Seen::Changes { .. } => self.table_mut().change(seen, now),
        }
        true
    }

    fn take_listing(&self, listing: Seen) {
        let coming = self.table_mut().begin(listing);
        let Some(mut coming) = coming else { return };
        loop {
            let room = self.table_mut().reserve(&coming);
            if !coming.take(room) {
                break;
            }
        }
        let old = self.table_mut().replace(coming);
        drop(old);
    }

    fn table(&self) -> RwLockReadGuard<'_, Table> {
        self.table.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn table_mut(&self) -> RwLockWriteGuard<'_, Table> {
        self.table.write().unwrap_or_else(PoisonError::into_inner)
    }
}

fn age(max: Duration) -> Age {
    Age { now: Instant::now().into_std(), max }
}
