//! Splits a shard.

use naming::NameRef;

use super::changes::History;
use super::chunk::Chunk;
use super::nodes::Nodes;
use super::refusal::{self, Reason};
use super::table::Table;
use super::{Catalog, records};

impl Catalog {
    /// Keeps the names before `at` and returns a state with the others. Both halves keep all sessions, so
    /// that neither executes an old command again.
    pub(super) fn split(&mut self, at: NameRef<'_>) -> Result<Self, Reason> {
        let (left, right) = self.range.split(at).ok_or_else(|| refusal::wrong_shard(&self.range))?;
        let name = at.to_name();
        let nodes = self.nodes.table.split_off(&name);
        let mut records = Table::new(Chunk::Records);
        if right.contains(records::name().as_name()) {
            std::mem::swap(&mut records, &mut self.records);
        }
        let right = Self {
            version: self.version,
            range: right,
            position: self.position,
            time: self.time,
            nodes: Nodes::of(nodes, self.time),
            copies: self.copies.split_off(at),
            sessions: self.sessions.clone(),
            records,
            history: History::new(self.history_bytes, self.position),
            history_bytes: self.history_bytes,
        };
        self.nodes = Nodes::of(self.nodes.table.clone(), self.time);
        self.range = left;
        Ok(right)
    }
}
