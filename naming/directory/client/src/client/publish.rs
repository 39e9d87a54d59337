//! Publishes and withdraws copies of immutable names, in batches. Ten thousand blocks cost the directory a
//! few log entries.

use naming::{Digest, Name, NodeId};
use naming_directory::catalog::capacity::{MAX_BATCH, MAX_COMMAND_LEN};
use naming_directory::proto::command::Action;
use naming_directory::proto::reply::Outcome;
use naming_directory::proto::{self, CopyRefusal};
use tokio::time::Instant;

use super::{Client, Target, bytes_of, unexpected};
use crate::{Error, ShardId};

/// The limit for the length of a batch. The other half of the command is for its envelope.
const MAX_BATCH_LEN: usize = MAX_COMMAND_LEN / 2;
/// The length of a copy without its name.
const COPY_LEN: usize = 64;

/// A copy of immutable content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Copy {
    /// The name. It contains a version.
    pub name: Name,
    /// The digest of the content.
    pub digest: Digest,
    /// The length of the content in bytes.
    pub length: u64,
}

/// The result of a publication.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Published {
    /// The number of new copies.
    pub added: u64,
    /// The number of refused copies.
    pub refused: u64,
    /// The first refused copies of each batch.
    pub refusals: Vec<RefusedCopy>,
}

/// A copy that was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusedCopy {
    /// The name of the copy.
    pub name: Name,
    /// The reason.
    pub reason: CopyRefusal,
}

impl Client {
    /// Publishes copies that `node` holds in its current `epoch`.
    ///
    /// # Errors
    /// If the directory refuses the command or does not answer. Some of the copies may be published then.
    /// Publishing them again is harmless.
    pub async fn publish(&self, node: NodeId, epoch: u64, mut copies: Vec<Copy>) -> Result<Published, Error> {
        copies.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        copies.dedup_by(|one, other| one.name == other.name);
        let mut published = Published::default();
        let mut rest = &copies[..];
        let mut deadline = Instant::now() + self.0.settings.timeout;
        while let Some(first) = rest.first() {
            let batch = self.batch(rest, |copy| &copy.name, COPY_LEN).await?;
            let wire = batch.iter().map(|copy| proto::Copy {
                name: bytes_of(copy.name.as_name()),
                digest: copy.digest.as_bytes().to_vec().into(),
                length: copy.length,
            });
            let action = Action::Publish(proto::Publish { node: node.get(), epoch, copies: wire.collect() });
            match self.execute_within(Target::Name(first.name.as_name()), &action, deadline).await? {
                Some(Outcome::Published(outcome)) => published.add(batch, &outcome),
                Some(_) => return Err(unexpected()),
                None => continue,
            }
            rest = &rest[batch.len()..];
            deadline = Instant::now() + self.0.settings.timeout;
        }
        Ok(published)
    }

    /// Withdraws the copies of `node` under these names. Returns how many there were.
    ///
    /// # Errors
    /// As [`Self::publish`].
    pub async fn withdraw(&self, node: NodeId, mut names: Vec<Name>) -> Result<u64, Error> {
        names.sort_unstable();
        names.dedup();
        let (mut removed, mut rest) = (0, &names[..]);
        let mut deadline = Instant::now() + self.0.settings.timeout;
        while let Some(first) = rest.first() {
            let batch = self.batch(rest, |name| name, 0).await?;
            let wire = batch.iter().map(|name| bytes_of(name.as_name())).collect();
            let action = Action::Withdraw(proto::Withdraw { node: node.get(), names: wire });
            match self.execute_within(Target::Name(first.as_name()), &action, deadline).await? {
                Some(Outcome::Withdrawn(withdrawn)) => removed += u64::from(withdrawn.removed),
                Some(_) => return Err(unexpected()),
                None => continue,
            }
            rest = &rest[batch.len()..];
            deadline = Instant::now() + self.0.settings.timeout;
        }
        Ok(removed)
    }

    /// Withdraws all copies that `node` published up to and including `epoch`, in every shard.
    ///
    /// # Errors
    /// As [`Self::publish`].
    pub async fn retire_holder(&self, node: NodeId, epoch: u64) -> Result<(), Error> {
        let mut from = Some(Name::root());
        while let Some(name) = from {
            let retire = proto::RetireHolder { node: node.get(), epoch };
            self.execute(Target::Name(name.as_name()), Action::RetireHolder(retire)).await?;
            // Another request may have made the client forget the shard meanwhile.
            let deadline = Instant::now() + self.0.settings.timeout;
            from = self.shard(Target::Name(name.as_name()), deadline).await?.until.clone();
        }
        Ok(())
    }

    /// The first items that belong to one shard and fit into one command.
    async fn batch<'a, T>(
        &self,
        items: &'a [T],
        name: impl Fn(&T) -> &Name,
        extra: usize,
    ) -> Result<&'a [T], Error> {
        let deadline = Instant::now() + self.0.settings.timeout;
        let Some(first) = items.first() else { return Ok(items) };
        let shard: ShardId = self.shard(Target::Name(name(first).as_name()), deadline).await?.id;
        let shards = self.shards();
        let mut len = 0;
        let fits = |item: &&T| {
            len += name(item).as_bytes().len() + extra;
            let same = shards.find(name(item).as_name()).is_some_and(|found| found.id == shard);
            same && len <= MAX_BATCH_LEN
        };
        let count = items.iter().take(MAX_BATCH).take_while(fits).count();
        Ok(&items[..count.max(1)])
    }
}

impl Published {
    fn add(&mut self, batch: &[Copy], outcome: &proto::Published) {
        self.added += u64::from(outcome.added);
        self.refused += u64::from(outcome.refused);
        self.refusals.extend(outcome.refusals.iter().filter_map(|refusal| {
            let copy = batch.get(refusal.place as usize)?;
            Some(RefusedCopy { name: copy.name.clone(), reason: refusal.reason() })
        }));
    }
}
