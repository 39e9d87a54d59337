//! Backups of the whole directory, one shard after the other.

use naming::Name;
use naming_directory::DirectoryId;
use naming_directory::backup::{Part, header};
use naming_directory_transport::wire::Malformed;

use super::{Client, Snapshot};
use crate::Error;

/// A running backup. The caller reads the file part by part, at its own pace. At most one chunk of a remote
/// shard is in memory. Each shard contains everything that was acknowledged before the backup began.
pub struct Backup {
    client: Client,
    directory: DirectoryId,
    next: Next,
    /// The number of finished shards.
    shards: u32,
}

/// The next part of the file.
enum Next {
    Header(Box<Snapshot>),
    Shard(Box<Snapshot>),
    Chunk(Box<Snapshot>),
    /// The shard that begins with this name.
    From(Name),
    End,
    Error(Error),
    Nothing,
}

impl Backup {
    /// Begins a backup with the first shard.
    ///
    /// # Errors
    /// If the directory does not answer.
    pub async fn begin(client: Client) -> Result<Self, Error> {
        let first = client.snapshot(Name::root().as_name()).await?;
        let directory = client.followed().unwrap_or(DirectoryId::LEGACY);
        Ok(Self { client, directory, next: Next::Header(Box::new(first)), shards: 0 })
    }

    /// The next part of the file. `None` after the last part: then the backup is complete, unless there was
    /// an error. Before an error the file gets a last part with the reason, for readers that only have the
    /// file.
    ///
    /// # Errors
    /// If a shard does not answer, or if a member stops to send its snapshot.
    pub async fn next(&mut self) -> Option<Result<Vec<u8>, Error>> {
        loop {
            let (part, next) = match std::mem::replace(&mut self.next, Next::Nothing) {
                Next::Header(first) => {
                    self.next = Next::Shard(first);
                    return Some(Ok(header(self.directory)));
                }
                Next::Shard(snapshot) => (Some(Part::Shard(snapshot.shard())), Next::Chunk(snapshot)),
                Next::Chunk(mut snapshot) => match snapshot.next().await {
                    Ok(Some(chunk)) => (Some(Part::Chunk(chunk)), Next::Chunk(snapshot)),
                    Ok(None) => {
                        self.shards += 1;
                        let until = snapshot.range().until();
                        (None, until.map_or(Next::End, |until| Next::From(until.to_name())))
                    }
                    Err(error) => (Some(Part::Failed(error.to_string())), Next::Error(error)),
                },
                Next::From(name) => match self.snapshot_from(&name).await {
                    Ok(snapshot) => (None, Next::Shard(Box::new(snapshot))),
                    Err(error) => (Some(Part::Failed(error.to_string())), Next::Error(error)),
                },
                Next::End => (Some(Part::End(self.shards)), Next::Nothing),
                Next::Error(error) => return Some(Err(error)),
                Next::Nothing => return None,
            };
            self.next = next;
            if let Some(part) = part {
                return Some(Ok(part.encode()));
            }
        }
    }

    async fn snapshot_from(&self, name: &Name) -> Result<Snapshot, Error> {
        let snapshot = self.client.snapshot(name.as_name()).await?;
        self.client.still_follows(Some(self.directory))?;
        // Shards are never merged, so the next shard begins where this one ends.
        if snapshot.range().from() != name.as_name() {
            return Err(Malformed("a shard does not begin where the last one ends").into());
        }
        Ok(snapshot)
    }
}
