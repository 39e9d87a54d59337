//! The state machine of a shard.
//!
//! # Deterministic
//! Replicas that applied the same entries have the same state and gave the same replies. [`Catalog::apply`]
//! depends on nothing but the entry and the state: there is no clock (time is [replicated](time)), no
//! randomness, no hash map and no floating point, and capacities are [constants](capacity). Replicas compare
//! the checksums of their states.
//!
//! # Releases
//! During an upgrade replicas run different releases. The state has a *version*. New actions stay
//! unsupported, even on new releases, until a log entry [raises](crate::proto::RaiseVersion) the version. A
//! replica that does not know the version stops with [`ApplyError::TooNew`]. Error texts may differ between
//! releases, so the state never contains them.
//!
//! # Tables
//!
//! | module | contents | key |
//! |---|---|---|
//! | `nodes` | locations and leases of nodes | `/node/<id>` |
//! | `copies` | digests and holders of immutable names | name |
//! | [`records`] | the operator's decisions, since version 2 | text |
//! | `sessions` | last replies to clients | client |
//!
//! A shard contains a [range](NameRange) of names and refuses commands for other names. A split makes two
//! shards of one.

use std::ops::Bound;
use std::sync::Arc;

use naming::{Name, NameRef};
use prost::bytes::Bytes;

use crate::{Position, proto};

pub mod capacity;
mod changes;
mod checksum;
mod chunk;
mod command;
mod copies;
pub mod event;
mod execute;
mod middle;
mod nodes;
mod range;
pub mod records;
mod refusal;
mod release;
mod sessions;
pub mod snapshot;
mod split;
mod table;
pub mod time;

#[cfg(test)]
pub(crate) mod tests;

pub use changes::{Changes, Gap};
pub use checksum::Checksum;
pub use copies::{Copies, HeardCopies};
pub use event::{Change, Event};
pub use middle::divides_nodes;
pub use nodes::Node;
pub use range::NameRange;
pub use release::incarnation;
pub use time::{LeaderClock, ReplicatedTime};

use changes::History;
use chunk::Chunk;
use copies::CopyTable;
use nodes::Nodes;
use sessions::Sessions;
use table::Table;

/// The newest version of the state machine that this release knows. A release that adds an action or a field counts it up, and
/// refuses the addition while the state has a lower version. A shard is raised only when it first needs the addition.
pub const VERSION: u32 = 2;

/// The state of a shard. Clones share the large parts. A [`snapshot`] is written from a clone.
#[derive(Clone, Debug)]
pub struct Catalog {
    version: u32,
    range: NameRange,
    position: Position,
    time: ReplicatedTime,
    nodes: Nodes,
    copies: CopyTable,
    sessions: Sessions,
    records: Table<Name, proto::Record>,
    history: History,
    history_bytes: usize,
}

/// The result of a log entry.
#[derive(Debug)]
pub struct Applied {
    /// The reply to the proposer.
    pub reply: proto::Reply,
    /// The changes for watchers. May be empty.
    pub changes: Arc<Changes>,
    /// The new shard if the entry was a split.
    pub split: Option<Box<Catalog>>,
}

/// The reason why a replica cannot continue.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// The group has raised the version beyond this release.
    #[error(
        "entry {at} raises the directory to version {version}, this release knows {VERSION}: upgrade this node"
    )]
    TooNew {
        /// The position of the entry.
        at: Position,
        /// The new version.
        version: u32,
    },
}

impl Catalog {
    /// Creates the empty state of a shard at the beginning of its log. It remembers `history_bytes` bytes of
    /// changes for watchers.
    pub fn new(range: NameRange, position: Position, history_bytes: usize) -> Self {
        Self {
            version: 1,
            range,
            position,
            time: ReplicatedTime::default(),
            nodes: Nodes::new(),
            copies: CopyTable::new(),
            sessions: Sessions::new(),
            records: Table::new(Chunk::Records),
            history: History::new(history_bytes, position),
            history_bytes,
        }
    }

    /// The names that the shard contains.
    pub fn range(&self) -> &NameRange {
        &self.range
    }

    /// The last entry that was applied.
    pub fn position(&self) -> Position {
        self.position
    }

    /// The replicated time.
    pub fn time(&self) -> ReplicatedTime {
        self.time
    }

    /// Whether a command at `time` would end a lease or a session, or purge the copies of a retired node.
    pub(crate) fn has_work_at(&self, time: ReplicatedTime) -> bool {
        self.nodes.has_expired(time) || self.sessions.may_have_expired(time) || self.copies.has_retired()
    }

    /// The version of the state machine.
    pub fn version(&self) -> u32 {
        self.version
    }

    /// The name, the number of items and the capacity of each table.
    pub fn tables(&self) -> impl Iterator<Item = (&'static str, usize, usize)> {
        Chunk::TABLES.into_iter().map(|table| (table.name(), self.len_of(table), table.capacity()))
    }

    /// The number of names with data. A name counts once for each table.
    pub fn names(&self) -> usize {
        self.nodes.table.len() + self.copies.len()
    }

    /// The checksum of the replicated state. Replicas that applied the same entries have the same checksum.
    pub fn checksum(&self) -> Checksum {
        let mut sum = self.nodes.table.checksum();
        sum += self.copies.checksum();
        sum += self.sessions.table.checksum();
        sum += self.records.checksum();
        sum += Checksum::of_item(Chunk::Header, &[], &self.header_bytes());
        sum
    }

    /// All registered nodes, also those whose lease has ended, ordered by id.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.table.iter().map(|(_, node)| node)
    }

    /// The nodes with a valid lease, ordered by id.
    pub fn live_nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes().filter(|node| node.expires > self.time)
    }

    /// The copies of an immutable name.
    pub fn copies(&self, name: NameRef<'_>) -> Option<Copies> {
        self.copies.get(name)
    }

    /// The names with copies under `prefix` and behind `after`, in canonical order.
    pub fn names_with_copies<'a>(
        &'a self,
        prefix: NameRef<'a>,
        after: Option<NameRef<'_>>,
    ) -> impl Iterator<Item = (Name, Copies)> + use<'a> {
        self.copies
            .from(first_of(prefix, after))
            .take_while(move |(name, _)| name.as_name().starts_with(prefix))
    }

    /// The changes after a position, oldest first. [`Event::concerns`] selects those under a prefix.
    ///
    /// # Errors
    /// If the position is too old or from another log.
    pub fn changes_since(&self, position: Position) -> Result<impl Iterator<Item = &Arc<Changes>>, Gap> {
        self.history.since(position)
    }

    /// The approximate memory of the changes that the state remembers.
    pub fn changes_bytes(&self) -> usize {
        self.history.bytes()
    }

    /// Forgets the changes that were already there at the previous call.
    pub(crate) fn trim_changes(&mut self) {
        self.history.trim();
    }

    /// Skips an entry without a command: the first entry of a leader, or a change of members.
    ///
    /// # Panics
    /// If it is not the next entry.
    pub fn skip(&mut self, position: Position) {
        self.advance(position);
    }

    /// Applies an entry.
    ///
    /// # Errors
    /// If this release must not continue. The state does not change then.
    ///
    /// # Panics
    /// If it is not the next entry.
    pub fn apply(&mut self, position: Position, data: Bytes) -> Result<Applied, ApplyError> {
        let mut events = Vec::new();
        let (outcome, split) = self.execute(position, data, &mut events)?;
        let changes = Arc::new(Changes { position, events });
        if !changes.events.is_empty() {
            self.history.push(Arc::clone(&changes));
        }
        Ok(Applied { reply: outcome, changes, split: split.map(Box::new) })
    }

    fn advance(&mut self, position: Position) {
        assert_eq!(position.index, self.position.index + 1, "entry {position} after entry {}", self.position);
        self.position = position;
    }

    fn len_of(&self, table: Chunk) -> usize {
        match table {
            Chunk::Nodes => self.nodes.table.len(),
            Chunk::Authorities | Chunk::Pools | Chunk::Routes | Chunk::Programs | Chunk::Limits => 0,
            Chunk::Holders => self.copies.holders.nodes.len(),
            Chunk::Slots => self.copies.holders.slots.len(),
            Chunk::Copies => self.copies.len(),
            Chunk::Sessions => self.sessions.table.len(),
            Chunk::Records => self.records.len(),
            Chunk::Header | Chunk::End => 1,
        }
    }
}

fn first_of<'a>(prefix: NameRef<'a>, after: Option<NameRef<'a>>) -> Bound<NameRef<'a>> {
    match after {
        Some(after) if after >= prefix => Bound::Excluded(after),
        _ => Bound::Included(prefix),
    }
}
