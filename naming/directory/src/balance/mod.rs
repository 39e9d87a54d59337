//! Decides where replicas and leaders should be. No I/O, no clock, no memory.
//!
//! [`next_step`] takes a [`View`] of all nodes and shards and returns the next step, if any improves the
//! placement. The leader of the [first shard](crate::ShardId::FIRST) calls it in a loop, with a new view each
//! time. A replica moves in three steps: add a learner, let it catch up, and swap it with a voter in one
//! joint change. The view shows unfinished moves, so any leader can continue them.
//!
//! # Goals, the most important first
//!
//! 1. A voter that has been silent for long is replaced if another node is available.
//! 2. A group has the configured number of voters, or the next odd number that the nodes allow.
//! 3. No two voters of a group share a rack if there are enough racks.
//! 4. All nodes have about the same number of replicas.
//! 5. All nodes lead about the same number of groups.
//!
//! Each finished move improves one goal and harms no more important one. So the moves come to an end, and no
//! move undoes another.
//!
//! # Safety rules
//!
//! - A voter leaves only in the same change in which another one joins, so the number of voters never falls.
//!   Only a [departure] can shrink a group.
//! - A group is left alone while it changes its members, has no leader, or has no majority that its leader hears. Such a
//!   group could not commit another change.
//! - Only one replica moves at a time.
//! - The first shard moves only to replace a dead voter and to spread over racks, because other nodes know where it is.
//!
//! # Replacing a voter that is not dead
//!
//! A wrong guess is safe. The change is a log entry that majorities of the old and the new voters accept. The
//! replaced voter has acknowledged nothing that they lack, and the new voter has caught up first. Waiting
//! longer only saves unnecessary copying.

use std::collections::{BTreeMap, BTreeSet};

use naming::{NodeId, Rack};

use crate::ShardId;

mod decide;
pub mod departure;
mod score;
#[cfg(test)]
mod tests;

pub use decide::next_step;

/// The state of the directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct View {
    /// All known nodes, including all members of groups.
    pub nodes: BTreeMap<NodeId, Node>,
    /// All groups.
    pub shards: BTreeMap<ShardId, Shard>,
}

/// The state of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// The rack. `None`: unknown.
    pub rack: Option<Rack>,
    /// Whether the node answers.
    pub standing: Standing,
    /// Whether the node accepts new replicas. It keeps its present ones in any case.
    pub accepts: bool,
}

/// The availability of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The node answers.
    Here,
    /// The node does not answer, but may return.
    Silent,
    /// The node has been silent for so long that it should be replaced.
    Gone,
}

/// The state of a group as its leader reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shard {
    /// The number of names, a measure for the cost of a move.
    pub names: u64,
    /// The leader, if it answers.
    pub leader: Option<NodeId>,
    /// The voters.
    pub voters: BTreeSet<NodeId>,
    /// The learners.
    pub learners: BTreeMap<NodeId, Learner>,
    /// Whether a change of voters is in progress.
    pub joint: bool,
    /// Members that the leader hears and that have almost the whole log, including the leader.
    pub current: BTreeSet<NodeId>,
    /// Former members that still have a replica. They get no new one before they have deleted it.
    pub strays: BTreeMap<NodeId, Stray>,
    /// Nodes whose release cannot read the shard's version. They get no replica of it.
    pub too_old: BTreeSet<NodeId>,
}

/// The state of a learner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Learner {
    /// Somebody else added the learner and will decide about it.
    Foreign,
    /// The learner is catching up.
    Coming,
    /// The learner has caught up.
    Ready,
    /// The learner makes no progress.
    Stuck,
}

/// The state of a replica on a node that is not a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stray {
    /// The node may be a new member, or was told to delete the replica a moment ago.
    Fresh,
    /// The node should be told to delete the replica.
    Due,
}

/// The next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// The group.
    pub shard: ShardId,
    /// The action.
    pub action: Action,
    /// The reason for the action.
    pub reason: Reason,
}

/// An action in a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Make the voter the leader.
    Lead(NodeId),
    /// Add the node as a learner.
    Add(NodeId),
    /// Make the learner a voter, in place of another one if given.
    Promote {
        /// The learner.
        node: NodeId,
        /// The voter that it replaces.
        instead_of: Option<NodeId>,
    },
    /// Remove the learner, or a departing voter.
    Drop(NodeId),
    /// Tell the former member to delete its replica.
    Retire(NodeId),
}

/// The reason for an action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the texts say it")]
pub enum Reason {
    Dead,
    Few,
    Racks,
    Replicas,
    Leaders,
    Leftover,
}

impl std::fmt::Display for Reason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Dead => "a voter is silent",
            Self::Few => "the shard has too few voters",
            Self::Racks => "voters share a rack",
            Self::Replicas => "a node has more replicas than others",
            Self::Leaders => "a node leads more shards than others",
            Self::Leftover => "a move was interrupted",
        })
    }
}

impl std::fmt::Display for Action {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Lead(node) => write!(f, "make node {node} the leader"),
            Self::Add(node) => write!(f, "add node {node} as a learner"),
            Self::Promote { node, instead_of: None } => write!(f, "make node {node} a voter"),
            Self::Promote { node, instead_of: Some(old) } => {
                write!(f, "make node {node} a voter in place of {old}")
            }
            Self::Drop(node) => write!(f, "remove the member on node {node}"),
            Self::Retire(node) => write!(f, "delete the former replica on node {node}"),
        }
    }
}

impl View {
    fn here(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.standing == Standing::Here)
    }

    fn accepts(&self, node: NodeId) -> bool {
        self.here(node) && self.nodes.get(&node).is_some_and(|node| node.accepts)
    }

    fn gone(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.standing == Standing::Gone)
    }

    fn rack(&self, node: NodeId) -> Option<&Rack> {
        self.nodes.get(&node)?.rack.as_ref()
    }
}

impl Shard {
    /// Whether the group has a majority and no change of members in progress.
    fn is_able(&self) -> bool {
        let current = self.voters.intersection(&self.current).count();
        self.leader.is_some() && !self.joint && current * 2 > self.voters.len()
    }
}
