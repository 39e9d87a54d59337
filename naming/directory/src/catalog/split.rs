//! Splits a shard.

use naming::NameRef;

use super::Catalog;
use super::changes::History;
use super::nodes::Nodes;
use super::refusal::{self, Reason};

impl Catalog {
    /// Keeps the names before `at` and returns a state with the others. Both halves keep all sessions, so
    /// that neither executes an old command again.
    pub(super) fn split(&mut self, at: NameRef<'_>) -> Result<Self, Reason> {
        let (left, right) = self.range.split(at).ok_or_else(|| refusal::wrong_shard(&self.range))?;
        let name = at.to_name();
        let nodes = self.nodes.table.split_off(&name);
        let right = Self {
            version: self.version,
            range: right,
            position: self.position,
            time: self.time,
            nodes: Nodes::of(nodes, self.time),
            copies: self.copies.split_off(at),
            sessions: self.sessions.clone(),
            history: History::new(self.history_bytes, self.position),
            history_bytes: self.history_bytes,
        };
        self.nodes = Nodes::of(self.nodes.table.clone(), self.time);
        self.range = left;
        Ok(right)
    }
}
