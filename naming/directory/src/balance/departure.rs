//! Selects the steps that take a departing node out of all groups.
//!
//! Another node takes each vote if there is one. Otherwise the group shrinks. Either happens only if a majority of the
//! remaining voters runs. Several nodes may depart at once, because each change names the voters that it expects.

use std::collections::BTreeMap;

use naming::NodeId;

use super::score::Loads;
use super::{Action, Shard, Stray, View, decide};
use crate::ShardId;

/// The departure of one node.
#[derive(Clone, Debug)]
pub struct Departure {
    node: NodeId,
    /// The number of voters that each group had when the node was first seen among them.
    sizes: BTreeMap<ShardId, usize>,
}

/// The next step of a departure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Take this action.
    Act(Action),
    /// Remove the node without a successor.
    Shrink,
    /// Wait for a member to catch up, or for another change to end.
    Wait,
}

/// The reason why a node cannot depart safely.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum Obstacle {
    #[error(
        "shard {0} has no quorum: start a majority of its voters, which `smartswitch directory status` lists"
    )]
    NoQuorum(ShardId),
    #[error(
        "the node is the last voter of shard {0}, and no other node accepts shards: add a node first, or simply stop this one to \
         end the fleet"
    )]
    LastVoter(ShardId),
    #[error(
        "shard {shard} would lose its quorum, because voter {silent} does not answer: start that node, or run \
         `smartswitch directory remove-node {silent}` first"
    )]
    SilentVoter { shard: ShardId, silent: NodeId },
}

impl Departure {
    /// Begins the departure of `node`.
    pub fn new(node: NodeId) -> Self {
        Self { node, sizes: BTreeMap::new() }
    }

    /// Returns the next step and its group, or `None` if the node is a member of no group.
    ///
    /// # Errors
    /// If any group cannot do without the node. No step is taken in the other groups then.
    pub fn next_step(&mut self, view: &View) -> Result<Option<(ShardId, Next)>, Obstacle> {
        let (loads, mut first) = (Loads::of(view), None);
        for (&id, shard) in &view.shards {
            let next = if shard.leader.is_none() {
                return Err(Obstacle::NoQuorum(id));
            } else if shard.joint {
                // The node may be among the old voters, whose majority is still needed.
                Next::Wait
            } else if shard.learners.contains_key(&self.node) {
                Next::Act(Action::Drop(self.node))
            } else if shard.voters.contains(&self.node) {
                self.hand_over(view, &loads, id, shard)?
            } else {
                continue;
            };
            first.get_or_insert((id, next));
        }
        Ok(first)
    }

    fn hand_over(
        &mut self,
        view: &View,
        loads: &Loads,
        id: ShardId,
        shard: &Shard,
    ) -> Result<Next, Obstacle> {
        let needs_successor = shard.voters.len() <= *self.sizes.entry(id).or_insert(shard.voters.len());
        let learner = shard.learners.keys().copied().find(|learner| view.accepts(*learner));
        let successor = learner
            .or_else(|| decide::best(view, loads, shard, Some(self.node)))
            .or_else(|| shard.strays.keys().copied().find(|stray| view.accepts(*stray)))
            .filter(|_| needs_successor);

        let others = || shard.voters.iter().copied().filter(|voter| *voter != self.node);
        let remaining = || others().chain(successor);
        let is_majority = |count: usize| 2 * count > remaining().count();
        if !is_majority(remaining().filter(|voter| view.here(*voter)).count()) {
            return Err(match others().find(|voter| !view.here(*voter)) {
                Some(silent) => Obstacle::SilentVoter { shard: id, silent },
                None => Obstacle::LastVoter(id),
            });
        }
        if let Some(new) = successor.filter(|_| learner.is_none()) {
            return Ok(match shard.strays.get(&new) {
                Some(Stray::Fresh) => Next::Wait,
                Some(Stray::Due) => Next::Act(Action::Retire(new)),
                None => Next::Act(Action::Add(new)),
            });
        }
        let is_current = |node: &NodeId| view.here(*node) && shard.current.contains(node);
        if !successor.iter().all(is_current) || !is_majority(remaining().filter(is_current).count()) {
            return Ok(Next::Wait);
        }
        // A leader cannot remove itself, so it transfers its leadership first. It prefers a voter that accepts shards, because
        // any other voter may be departing too.
        let leads = shard.leader == Some(self.node);
        let next_leader = others().filter(is_current).min_by_key(|voter| !view.accepts(*voter));
        Ok(match (next_leader, successor) {
            (Some(voter), _) if leads => Next::Act(Action::Lead(voter)),
            // The only voter stays until its successor votes, and so can lead.
            (_, Some(node)) => Next::Act(Action::Promote { node, instead_of: (!leads).then_some(self.node) }),
            (_, None) => Next::Shrink,
        })
    }
}
