//! The directory that the client follows. Shards, sessions and log positions are valid for one directory only.

use naming_directory::DirectoryId;
use tokio::sync::watch;

use super::Client;
use crate::Error;

impl Client {
    /// The identity of the directory that the client follows. `None` until the client has reached a directory.
    pub fn identity(&self) -> watch::Receiver<Option<DirectoryId>> {
        self.0.fence.watch()
    }

    /// Waits until the client has left the directory that it follows at the time of this call, or else its first one.
    pub fn replaced(&self) -> impl Future<Output = ()> + use<> {
        self.has_left(self.followed())
    }

    pub(crate) fn has_left(&self, mut directory: Option<DirectoryId>) -> impl Future<Output = ()> + use<> {
        let client = self.clone();
        async move {
            let is_other =
                |now: &Option<DirectoryId>| now.is_some_and(|now| *directory.get_or_insert(now) != now);
            // The client owns the sender.
            _ = client.identity().wait_for(is_other).await;
        }
    }

    pub(crate) fn followed(&self) -> Option<DirectoryId> {
        self.0.fence.followed()
    }

    /// Fails if the client has left the directory in which a request began.
    pub(crate) fn still_follows(&self, directory: Option<DirectoryId>) -> Result<(), Error> {
        if directory.is_some() && directory != self.followed() { Err(Error::Replaced) } else { Ok(()) }
    }
}
