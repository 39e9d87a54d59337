//! Errors of a member.

use naming::NodeId;

use crate::Position;

/// The reason why a member cannot start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum OpenError {
    #[error(
        "the snapshot of the state is at entry {snapshot}, the log has entries {first} to {last}: they do \
         not belong to the same member's directory; restore both from one backup, or remove the member from \
         its group and add it again with an empty directory"
    )]
    NotTogether { snapshot: Position, first: u64, last: u64 },
    #[error("invalid settings: {0}")]
    Settings(String),
}

/// The reason why a proposal was refused. It is certainly not executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum ProposeError {
    #[error("this member is not the leader{}", ask(*.leader))]
    NotLeader { leader: Option<NodeId> },
    #[error("the leadership is being transferred; try again in a moment")]
    Transferring,
    #[error("the proposal has {len} bytes, more than the limit of {limit}: divide it")]
    TooLarge { len: usize, limit: usize },
    #[error("too many uncommitted proposals; try again in a moment")]
    Overloaded,
    #[error("the log has {bytes} bytes and waits for a snapshot; check that the disk is not full")]
    LogFull { bytes: usize },
    #[error("unknown command: upgrade this node")]
    Unknown,
}

/// The reason why a member keeps its replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keeps {
    /// This leader counts the node as a member.
    Led(NodeId),
    /// The replica has this entry, later than the removal of the node.
    Later(u64),
}

/// The reason why a change of members was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum ChangeError {
    #[error("this member is not the leader{}", ask(*.leader))]
    NotLeader { leader: Option<NodeId> },
    #[error("another change is in progress; try again in a moment")]
    Busy,
    #[error("node {0} is the leader: transfer the leadership first")]
    LeaderItself(NodeId),
    #[error("node {0} is not a learner: add it as a learner first, so that it has the log when it votes")]
    NotALearner(NodeId),
    #[error("node {0} has no replica yet: wait until it has received the snapshot")]
    NoReplica(NodeId),
    #[error("node {node} is {behind} entries behind: wait until it has caught up")]
    Behind { node: NodeId, behind: u64 },
    #[error("node {0} is already a member")]
    Present(NodeId),
    #[error("node {0} is not a member")]
    Absent(NodeId),
    #[error("node {0} occurs twice, or there is nothing to change")]
    Contradiction(NodeId),
    #[error("no voter would remain")]
    NoVoters,
    #[error("too many uncommitted proposals; try again in a moment")]
    Overloaded,
}

/// The reason why the leadership cannot be transferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum TransferError {
    #[error("this member is not the leader{}", ask(*.leader))]
    NotLeader { leader: Option<NodeId> },
    #[error("node {0} is not a voter")]
    NotAVoter(NodeId),
}

/// An error because of too many open reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{limit} reads are open; try again in a moment")]
pub struct TooManyReads {
    /// The limit.
    pub limit: usize,
}

/// The reason why a message from a peer was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum StepError {
    #[error("a message for node {to} arrived at node {id}")]
    Misdelivered { to: NodeId, id: NodeId },
    #[error(
        "leader {leader} says that this member acknowledged entries up to {acknowledged}, but its log ends at {last}: it lost part \
         of its log, and with it its vote; remove it from the group and add it again with an empty directory"
    )]
    LostLog { leader: NodeId, acknowledged: u64, last: u64 },
    #[error("node {from} acknowledges entry {index}, but the log ends at {last}")]
    BeyondTheLog { from: NodeId, index: u64, last: u64 },
    #[error("{0}")]
    Refused(String),
}

fn ask(leader: Option<NodeId>) -> String {
    leader.map_or_else(
        || ", and knows no leader; try again in a moment".to_owned(),
        |leader| format!("; ask node {leader}"),
    )
}
