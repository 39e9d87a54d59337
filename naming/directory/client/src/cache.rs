//! A local table of the copies under a prefix, fed by [watches](crate::watch). It resolves names without a
//! request.
//!
//! ```text
//!  watch of a shard ──► listing, changes ──► Table: one part for each shard ──► resolve, list
//! ```
//!
//! # Guarantees
//! - *No change is lost.* After an interruption the watch delivers the missed changes or a new listing. Meanwhile the
//!   cache answers with the last known state.
//! - *An answer may be stale.* A message takes time, and a replica may be behind its leader, usually by a fraction of a
//!   second.
//! - *A full cache does not lie.* If an answer may be incomplete, it is [`Unknown::NotKept`]. Removed names make room for
//!   new ones. A name that found no room stays unknown until the next listing of its shard.
//!
//! | module | contents |
//! |---|---|
//! | `table` | the parts, and answers from them: no I/O, no clock |
//! | `lost` | the names that found no room |
//! | `part` | the names of one shard |

use std::sync::Arc;

use naming::{Name, NameRef};
use naming_directory::catalog::Event;
use parking_lot::RwLock;

use crate::client::Copies;
use crate::watch::Seen;
use crate::{Client, Error};

mod lost;
mod part;
mod table;
#[cfg(test)]
mod tests;

pub use part::Size;
use table::Table;

/// A local table of the copies under a prefix. [`Client::cache`] creates it. Clones share the table. The watches
/// end after the last clone was dropped, each with its next message.
#[derive(Clone)]
pub struct Cache(Arc<RwLock<Table>>);

/// The reason for a missing answer. The directory has an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unknown {
    /// The name is not under the cached prefix.
    #[error("the name is not under the cached prefix")]
    Elsewhere,
    /// The name's shard is not listed yet.
    #[error("the name's shard is not listed yet")]
    Unlisted,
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
        let table = Arc::new(RwLock::new(Table::new(prefix.clone(), capacity)));
        let feed = Arc::downgrade(&table);
        self.watch(prefix, move |seen| feed.upgrade().map(|table| take(&table, seen)).is_some()).await?;
        Ok(Cache(table))
    }
}

impl Cache {
    /// Resolves a name from the cache.
    ///
    /// # Errors
    /// If the cache has no answer. [`Client::resolve`] has one.
    pub fn resolve(&self, name: NameRef<'_>) -> Result<Option<Copies>, Unknown> {
        self.0.read().resolve(name)
    }

    /// Lists the names under `prefix`, as events.
    ///
    /// # Errors
    /// If the cache does not know all of them. [`Client::list`] does.
    pub fn list(&self, prefix: NameRef<'_>) -> Result<Vec<Event>, Unknown> {
        self.0.read().list(prefix)
    }
}

/// Processes a message from a watch. A large listing does not block readers and other watches.
fn take(table: &RwLock<Table>, seen: Seen) {
    let table = || table.write();
    match seen {
        Seen::Changes { from, events } => table().change(from, events),
        Seen::Listing { from, until, events } => {
            let mut coming = table().begin(from, until, events);
            loop {
                let room = table().reserve(&coming);
                if !coming.take(room) {
                    break;
                }
            }
            let old = table().replace(coming);
            drop(old);
        }
    }
}
