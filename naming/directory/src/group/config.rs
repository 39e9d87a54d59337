//! Settings of a member.

use naming::NodeId;

use super::backoff;
use super::error::OpenError;
use super::message::{Incoming, MAX_MESSAGE_LEN};
use crate::Position;

/// The last state of a member when its node deleted the replica. All of it was promised.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retired {
    /// The term.
    pub term: u64,
    /// The last entry of the log.
    pub last: Position,
}

impl Retired {
    /// Whether to refuse a message because its sender does not know yet that this node deleted its replica.
    /// The sender would still count the node's votes and acknowledgements.
    pub fn precludes(&self, message: &Incoming) -> bool {
        (1..self.term).contains(&message.term())
    }
}

/// Settings of a member. Times are in ticks. The shell decides how long a tick is, for example 50 ms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// The member.
    pub id: NodeId,
    /// A random number for this start. It spreads elections, and distinguishes the reads of this run from
    /// earlier ones.
    pub seed: u64,
    /// The state of an earlier replica on this node. The member neither votes nor leads before it has caught
    /// up with it.
    pub retired: Retired,
    /// The time without a leader before an election begins. The real time is up to twice as long. It doubles with each
    /// further election that fails.
    pub election_ticks: u32,
    /// The time between two heartbeats of a leader.
    pub heartbeat_ticks: u32,
    /// The time after which an idle leader proposes an empty command, if a lease or a session has to expire.
    pub pass_time_ticks: u32,
    /// The time after which an unanswered round of reads is sent again.
    pub read_retry_ticks: u32,
    /// The time after which an unconfirmed read fails.
    pub read_timeout_ticks: u32,
    /// The limit for open reads.
    pub max_reads: usize,
    /// The limit for the length of a proposal.
    pub max_proposal_bytes: usize,
    /// The limit for the total length of uncommitted proposals.
    pub max_uncommitted_bytes: u64,
    /// The approximate limit for the entries in a message, in bytes.
    pub max_append_bytes: u64,
    /// The limit for unconfirmed messages with entries to a follower.
    pub max_inflight: usize,
    /// The approximate limit for the committed entries that are returned at a time, in bytes.
    pub max_committed_bytes: u64,
    /// The number of entries after which a snapshot is requested. If the state has more
    /// [names](super::Group::note_names), their number counts, so that snapshots do not cost more than the
    /// entries.
    pub snapshot_entries: u64,
    /// The length of the log after which a snapshot is requested.
    pub snapshot_bytes: usize,
    /// The number of entries to keep before a snapshot, for followers that are slightly behind.
    pub retained_entries: u64,
    /// The limit for their total length.
    pub retained_bytes: usize,
    /// The length of the log at which proposals are refused, because the snapshot is overdue.
    pub max_log_bytes: usize,
    /// The number of entries that a learner may lack to become a voter.
    pub max_promotion_lag: u64,
}

impl Config {
    /// The settings for ticks of 50 ms and a local network.
    pub fn new(id: NodeId, seed: u64) -> Self {
        Self {
            id,
            seed,
            retired: Retired::default(),
            election_ticks: 6,
            heartbeat_ticks: 1,
            pass_time_ticks: 20,
            read_retry_ticks: 4,
            read_timeout_ticks: 60,
            max_reads: 1 << 16,
            max_proposal_bytes: crate::catalog::capacity::MAX_COMMAND_LEN,
            max_uncommitted_bytes: 16 << 20,
            max_append_bytes: 1 << 20,
            max_inflight: 64,
            max_committed_bytes: 8 << 20,
            snapshot_entries: 100_000,
            snapshot_bytes: 128 << 20,
            retained_entries: 5_000,
            retained_bytes: 32 << 20,
            max_log_bytes: 1 << 30,
            max_promotion_lag: 1_000,
        }
    }

    /// Checks that peers accept the largest message. Half of it is reserved for the envelopes of entries.
    pub(super) fn check(&self) -> Result<(), OpenError> {
        let largest = self.max_uncommitted_bytes + self.max_append_bytes + self.max_proposal_bytes as u64;
        if largest <= MAX_MESSAGE_LEN as u64 / 2 {
            return Ok(());
        }
        let limit = MAX_MESSAGE_LEN / 2;
        let problem = format!(
            "the limits for uncommitted bytes, messages and proposals are up to {largest}, more than {limit}"
        );
        Err(OpenError::Settings(problem))
    }

    pub(super) fn to_raft(self, applied: u64) -> raft::Config {
        raft::Config {
            id: self.id.get(),
            election_tick: self.election_ticks as usize,
            heartbeat_tick: self.heartbeat_ticks as usize,
            applied,
            max_size_per_msg: self.max_append_bytes,
            max_inflight_msgs: self.max_inflight,
            check_quorum: true,
            pre_vote: true,
            min_election_tick: self.election_ticks as usize,
            max_election_tick: 2 * self.election_ticks as usize * backoff::MAX_FACTOR,
            read_only_option: raft::ReadOnlyOption::Safe,
            skip_bcast_commit: false,
            batch_append: true,
            priority: 0,
            max_uncommitted_size: self.max_uncommitted_bytes.max(self.max_append_bytes),
            max_committed_size_per_ready: self.max_committed_bytes,
        }
    }

    /// The election timeout in `term`. It is a function of the seed and the term, so that members rarely
    /// start elections at the same time and simulations are repeatable.
    pub(super) fn election_timeout(&self, term: u64) -> usize {
        let mut mixed = self.seed ^ self.id.get().rotate_left(32) ^ term.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        // The finalizer of SplitMix64.
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^= mixed >> 31;
        let ticks = u64::from(self.election_ticks);
        (ticks + mixed % ticks) as usize
    }
}
