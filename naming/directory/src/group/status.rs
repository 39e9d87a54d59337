//! The status of a member.

use naming::NodeId;
use raft::StateRole;

use super::Group;
use crate::log::Members;

/// The role of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the field's terms")]
pub enum Role {
    Leader,
    Follower,
    Candidate,
}

/// The status of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The member.
    pub id: NodeId,
    /// The role.
    pub role: Role,
    /// Its term.
    pub term: u64,
    /// The known leader.
    pub leader: Option<NodeId>,
    /// The last index in the log.
    pub last_index: u64,
    /// The last known committed index.
    pub committed: u64,
    /// The last index in the state.
    pub applied: u64,
    /// The length of the log in bytes.
    pub log_bytes: usize,
    /// The members of the group at the last returned entry.
    pub members: Members,
    /// The progress of the other members, if this member leads. Ordered by id.
    pub progress: Vec<Progress>,
}

/// The progress of another member as the leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The member.
    pub node: NodeId,
    /// The last entry that is certainly durable on the member.
    pub matched: u64,
    /// Whether the leader heard from the member within about an election timeout.
    pub active: bool,
    /// Whether the member is receiving a snapshot.
    pub snapshot: bool,
}

impl Group {
    /// The status of this member.
    pub fn status(&self) -> Status {
        let raft = &self.raw.raft;
        let role = match raft.state {
            StateRole::Leader => Role::Leader,
            StateRole::Follower => Role::Follower,
            StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
        };
        Status {
            id: self.config.id,
            role,
            term: raft.term,
            leader: self.leader(),
            last_index: raft.raft_log.last_index(),
            committed: raft.raft_log.committed,
            applied: self.applied,
            log_bytes: self.log().bytes(),
            members: self.members().clone(),
            progress: self.progress(),
        }
    }

    fn progress(&self) -> Vec<Progress> {
        if !self.leads() {
            return Vec::new();
        }
        let others = self.raw.raft.prs().iter().filter(|(id, _)| **id != self.config.id.get());
        let mut progress: Vec<Progress> = others
            .filter_map(|(id, progress)| {
                Some(Progress {
                    node: NodeId::new(*id)?,
                    matched: progress.matched,
                    active: progress.recent_active,
                    snapshot: progress.state == raft::ProgressState::Snapshot,
                })
            })
            .collect();
        progress.sort_unstable_by_key(|progress| progress.node);
        progress
    }
}
