//! A member of a Raft group. No I/O: events go in, actions come out.
//!
//! The consensus algorithm is raft-rs. None of its types leave this module. The module checks all input,
//! because raft-rs panics on invalid messages, and its types make it hard to do things in the wrong order.
//!
//! # The loop of a shell
//!
//! | event | call |
//! |---|---|
//! | a tick passed | [`Group::tick`] |
//! | a peer sent a message | [`Incoming::decode`], [`Group::step`] |
//! | a command or a read | [`Group::propose`], [`Group::read_index`] |
//! | a change of members or of the leader | [`Group::change_members`], [`Group::transfer_leader`] |
//! | after any of these | [`Group::ready`], until its [`Actions`] are empty |
//! | records are durable | [`Group::persisted`] |
//! | entries are applied to the state | [`Group::applied`] |
//! | a snapshot of the state is durable | [`Group::snapshot_taken`] |
//!
//! # Promises are durable first
//!
//! Some messages are promises: that this member has certain entries, or that it votes for a node. These
//! messages are inside [`Unsynced`] together with the records to write. Only [`Group::persisted`] returns
//! them. The appends of a leader promise nothing, so the leader sends them while its own disk still writes
//! (Ongaro's thesis, section 10.2.1). There is one exception: while its term or vote is not durable yet, they
//! wait as well. Otherwise a single voter could forget the term in a crash and reuse it for other entries.
//! Entries are applied only when they are committed *and* durable on this member.
//!
//! A heartbeat response promises no entries either, so a follower sends it while its disk writes. Otherwise a
//! slow sync on the followers would make the leader step down for lack of a quorum.
//!
//! # Deterministic
//!
//! A function of the [seed](Config::seed) and the term replaces the random election timeouts of raft-rs. So a
//! simulation with the same seed is the same run.
//!
//! # Bounded
//!
//! [`Config`] limits proposals, uncommitted bytes, open messages, open reads and the length of the log.
//! Beyond a limit there is an error. A follower that is behind the log gets a snapshot.

use std::collections::VecDeque;

use naming::NodeId;
use prost::bytes::Bytes;
use raft::eraftpb::MessageType;
use raft::{RawNode, StateRole};

use crate::Position;
use crate::log::{Base, HardState, Log, Members, Record};

mod backoff;
mod change;
mod config;
mod error;
mod message;
mod reads;
mod ready;
mod status;
mod store;
#[cfg(test)]
mod tests;

pub use change::MemberChange;
pub use config::{Config, Retired};
pub use error::{ChangeError, Keeps, OpenError, ProposeError, StepError, TooManyReads, TransferError};
pub use message::{Incoming, MAX_MESSAGE_LEN, MessageError, Outgoing};
pub use reads::ReadId;
pub use ready::{Actions, Persisted, Unsynced};
pub use status::{Progress, Role, Status};

use backoff::ElectionBackoff;
use reads::Reads;
use store::{Snapshot, Store};

/// A member of a Raft group.
pub struct Group {
    config: Config,
    raw: RawNode<Store>,
    reads: Reads,
    backoff: ElectionBackoff,
    /// The members from each of these entries on. The first item belongs to the base.
    members: VecDeque<(u64, Members)>,
    /// The last entry of the state at the start.
    restored: u64,
    /// The last entry of the state.
    applied: u64,
    /// Records to write with the next ones.
    records: Vec<Record>,
    /// Numbers of raft-rs's `Ready`s: the last one, the last one with a new term or vote, and the last
    /// durable one.
    ready: u64,
    promised: u64,
    durable: u64,
    /// The number of ticks that the current write to the disk has taken.
    write_ticks: u32,
    /// The last written hard state.
    written: HardState,
    /// The leader and the term of the open reads.
    leader: (u64, u64),
    /// The last entry of the snapshot that is being installed.
    installing: u64,
    snapshot_asked: bool,
    /// The number of names in the state.
    names: u64,
}

impl Group {
    /// Opens a member with its durable log and a durable snapshot at `applied`. A new group also begins with
    /// a snapshot, at its [first entry](Position::FIRST). Only a new member has none.
    ///
    /// # Errors
    /// If the log does not continue from the snapshot.
    pub fn open(config: Config, mut log: Log, applied: Position) -> Result<Self, OpenError> {
        config.check()?;
        if log.term(applied.index) != Some(applied.term) {
            let (first, last) = (log.first_index(), log.last_index());
            return Err(OpenError::NotTogether { snapshot: applied, first, last });
        }
        log.restart(applied.index);
        let base = log.base().clone();
        let hard_state = log.hard_state();
        let store = Store { log, snapshot: None, wanted: std::cell::Cell::new(false) };
        let raw = RawNode::new(
            &config.to_raft(base.position.index),
            store,
            &slog::Logger::root(slog::Discard, slog::o!()),
        )
        .map_err(|error| OpenError::Settings(error.to_string()))?;
        let mut group = Self {
            raw,
            reads: Reads::new(&config),
            backoff: ElectionBackoff::new(hard_state.term),
            members: VecDeque::from([(base.position.index, base.members)]),
            restored: applied.index,
            applied: base.position.index,
            records: Vec::new(),
            ready: 0,
            promised: 0,
            durable: 0,
            write_ticks: 0,
            written: hard_state,
            leader: (0, 0),
            installing: 0,
            snapshot_asked: false,
            names: 0,
            config,
        };
        group.note_restored();
        group.settle();
        Ok(group)
    }

    /// Advances the time by a tick.
    pub fn tick(&mut self) {
        self.reads.tick();
        if self.durable < self.ready {
            self.write_ticks = self.write_ticks.saturating_add(1);
        }
        if self.leads() || self.may_campaign() {
            self.raw.tick();
        } else if !self.may_vote() {
            // This member starts no election, but it must still notice that its leader is silent.
            self.raw.raft.election_elapsed += 1;
        }
        self.leave_joint();
        self.settle();
    }

    /// The number of next ticks that bring no heartbeat and no election. A server may sleep through them, and
    /// makes up for them before it passes on a message. A message may lower the number.
    ///
    /// A follower sleeps through several heartbeats, because each of them wakes it anyway. A long sleep ends a
    /// heartbeat before the least election timeout, so that a process that was stalled does not campaign at once.
    pub fn quiet_ticks(&self) -> u32 {
        let raft = &self.raw.raft;
        let (heartbeat, election) = (raft.heartbeat_timeout(), raft.election_timeout());
        let (timeout, most) = match raft.state {
            // A single member has nobody to send heartbeats to.
            StateRole::Leader if raft.prs().iter().len() == 1 => (election, election),
            StateRole::Leader => (election, heartbeat.saturating_sub(raft.heartbeat_elapsed())),
            StateRole::Follower => {
                let short_of_least = election.saturating_sub(heartbeat + raft.election_elapsed);
                (raft.randomized_election_timeout(), short_of_least.max(heartbeat))
            }
            StateRole::Candidate | StateRole::PreCandidate => (raft.randomized_election_timeout(), heartbeat),
        };
        timeout.saturating_sub(raft.election_elapsed).min(most).saturating_sub(1) as u32
    }

    /// Handles a message from a peer.
    ///
    /// # Errors
    /// If the message does not fit this member's log, or is for another member. It has no effect then.
    pub fn step(&mut self, message: Incoming) -> Result<(), StepError> {
        self.check(&message)?;
        match message.kind() {
            MessageType::MsgReadIndex if self.raw.raft.pending_read_count() >= self.config.max_reads => {
                // The peer repeats the read.
                return Ok(());
            }
            // A member that cannot lead refuses the leadership. The leader will notice.
            MessageType::MsgTimeoutNow if !self.may_campaign() => return Ok(()),
            // This node may have been a member before and have deleted its replica. The candidate may be from
            // that time and would count this node as a voter without newer entries.
            _ if message.wants_vote() && !self.may_vote() => return Ok(()),
            _ => {}
        }
        if message.kind() == MessageType::MsgAppendResponse {
            self.tell_commits_unless_more_than(message.message.index);
        }
        let stepped = self.raw.step(message.message);
        self.settle();
        match stepped {
            // The sender may have been removed.
            Ok(()) | Err(raft::Error::StepPeerNotFound) => Ok(()),
            Err(error) => Err(StepError::Refused(error.to_string())),
        }
    }

    /// Proposes a command and returns its position. If an entry with the same index *and* term is applied, it
    /// is this command. If an entry with the same index and another term is applied, the command never will
    /// be.
    ///
    /// # Errors
    /// If the proposal is refused.
    ///
    /// # Panics
    /// If the command is empty. Empty entries are reserved for new leaders.
    pub fn propose(&mut self, command: &Bytes) -> Result<Position, ProposeError> {
        assert!(!command.is_empty(), "an empty command");
        let refused = self.refusal(command.len()).or_else(|| {
            let proposed = self.raw.propose(Vec::new(), command.to_vec());
            proposed.is_err().then_some(ProposeError::Overloaded)
        });
        if let Some(error) = refused {
            return Err(error);
        }
        Ok(self.last_position())
    }

    /// Starts a linearizable read. Once [`Actions::reads`] contains `id`, the state is at least as new as
    /// every answer before this call.
    ///
    /// # Errors
    /// If there are too many open reads.
    pub fn read_index(&mut self, id: ReadId) -> Result<(), TooManyReads> {
        self.reads.ask(id)
    }

    /// Transfers the leadership to another voter. The transfer fails silently if the voter does not take over
    /// within an election timeout.
    ///
    /// # Errors
    /// If this member is not the leader, or if the node is not a voter.
    pub fn transfer_leader(&mut self, to: NodeId) -> Result<(), TransferError> {
        if !self.leads() {
            return Err(TransferError::NotLeader { leader: self.leader() });
        }
        if !self.members().voters.contains(&to) {
            return Err(TransferError::NotAVoter(to));
        }
        self.raw.transfer_leader(to.get());
        self.settle();
        Ok(())
    }

    /// Notes whether the snapshot of [`Outgoing::snapshot`] has arrived at its peer.
    pub fn report_snapshot(&mut self, peer: NodeId, delivered: bool) {
        let status = if delivered { raft::SnapshotStatus::Finish } else { raft::SnapshotStatus::Failure };
        self.raw.report_snapshot(peer.get(), status);
    }

    /// Notes that the state has all entries up to this index, or the installed snapshot.
    ///
    /// # Panics
    /// If the entries were not returned before.
    pub fn applied(&mut self, index: u64) {
        if index > self.applied {
            self.applied = index;
            self.raw.advance_apply_to(index);
            self.leave_joint();
            self.settle();
        }
    }

    /// Notes the number of names in the state.
    pub fn note_names(&mut self, names: u64) {
        self.names = names;
    }

    /// Notes that a snapshot of this position is durable. Followers that are far behind get it, and the log
    /// before it is compacted.
    ///
    /// # Panics
    /// If the state never was at this position.
    pub fn snapshot_taken(&mut self, position: Position) {
        assert!(position.index <= self.applied, "a snapshot of {position}, behind {}", self.applied);
        self.snapshot_asked = false;
        if position.index > self.snapshot_index() {
            self.keep_snapshot(position);
            let Config { retained_entries, retained_bytes, .. } = self.config;
            self.compact(self.log().before_last(position.index, retained_entries, retained_bytes));
        }
    }

    /// Requests an early snapshot if it would shorten the log, and cost no more than the entries since the last one.
    pub(crate) fn trim_log(&mut self) {
        let news = self.applied.saturating_sub(self.snapshot_index());
        let entries = self.applied.saturating_sub(self.log().base().position.index);
        if news >= self.names.max(1) && entries > self.config.retained_entries {
            self.raw.store().wanted.set(true);
        }
    }

    /// Whether the log will be replaced by this snapshot, which was just announced.
    pub fn takes_snapshot(&self, position: Position) -> bool {
        let metadata = self.raw.snap().and_then(|snapshot| snapshot.metadata.as_ref());
        metadata.is_some_and(|metadata| (metadata.term, metadata.index) == (position.term, position.index))
    }

    /// The term.
    pub fn term(&self) -> u64 {
        self.raw.raft.term
    }

    /// The term, if this member is the leader.
    pub fn term_led(&self) -> Option<u64> {
        self.leads().then(|| self.term())
    }

    /// The known leader.
    pub fn leader(&self) -> Option<NodeId> {
        NodeId::new(self.raw.raft.leader_id)
    }

    /// Returns the state to remember when this node deletes its replica. `through` is the entry that removed
    /// it, or 0.
    ///
    /// # Errors
    /// Without `through`, if the node is a member as far as it knows. With `through`, if it has later entries
    /// or hears a leader, because it may be a member again. Its own list of members does not count then:
    /// a learner that has missed its removal would keep that list and its leader for ever.
    pub fn give_up(&self, through: u64) -> Result<Retired, Keeps> {
        let (is_member, last) = (self.members().all().contains(&self.config.id), self.log().last_index());
        let is_led = if through == 0 { is_member } else { self.hears_leader() };
        match self.leader() {
            Some(leader) if is_led => Err(Keeps::Led(leader)),
            _ if through != 0 && last > through => Err(Keeps::Later(last)),
            _ => Ok(self.retired()),
        }
    }

    /// Whether a leader was heard within an election timeout. Leaders only send messages to members,
    /// including members that do not know yet that they are.
    pub fn hears_leader(&self) -> bool {
        let raft = &self.raw.raft;
        self.leader().is_some() && raft.election_elapsed < raft.randomized_election_timeout()
    }

    /// The log.
    pub fn log(&self) -> &Log {
        &self.raw.store().log
    }

    /// The members at the last returned entry.
    pub fn members(&self) -> &Members {
        self.members_at(u64::MAX)
    }

    /// Once the state has caught up with the start, its snapshot may be sent to followers.
    fn note_restored(&mut self) {
        let restored = self.restored;
        if self.applied >= restored
            && restored > self.snapshot_index()
            && let Some(term) = self.log().term(restored)
        {
            self.keep_snapshot(Position::new(term, restored));
        }
    }

    fn keep_snapshot(&mut self, position: Position) {
        let members = self.members_at(position.index).clone();
        let store = self.raw.mut_store();
        store.snapshot = Some(Snapshot { position, members });
        store.wanted.set(false);
    }

    /// The index of the newest snapshot.
    fn snapshot_index(&self) -> u64 {
        self.raw.store().snapshot.as_ref().map_or(0, |snapshot| snapshot.position.index)
    }

    fn compact(&mut self, index: u64) {
        if index <= self.log().base().position.index {
            return;
        }
        let Some(term) = self.log().term(index) else { return };
        let base = Base { position: Position::new(term, index), members: self.members_at(index).clone() };
        self.write(Record::Compact(base));
        while self.members.get(1).is_some_and(|(from, _)| *from <= index) {
            self.members.pop_front();
        }
    }

    /// Adds a record to the log in memory and to the records to write.
    fn write(&mut self, record: Record) {
        let taken = self.raw.mut_store().log.take(record.clone());
        debug_assert!(taken.is_ok(), "{taken:?}");
        self.records.push(record);
    }

    /// The members at an entry. It must have been returned and not compacted.
    pub fn members_at(&self, index: u64) -> &Members {
        let after = self.members.partition_point(|(from, _)| *from <= index);
        &self.members[after.saturating_sub(1)].1
    }

    fn leads(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// Whether raft-rs may start an election. It searches the entries that are not applied yet for changes of
    /// members, but the log does not have them while a snapshot is installed. And a single voter would lead
    /// at once, as if its whole log were durable.
    fn may_campaign(&self) -> bool {
        let alone = self.raw.raft.prs().is_singleton() && self.raw.raft.promotable();
        let log = &self.raw.raft.raft_log;
        self.may_vote() && self.applied >= self.installing && !(alone && log.persisted < log.last_index())
    }

    /// Whether this member has everything that it ever promised, so that its vote is valid. A member that
    /// never had anything may vote: a shard that was split off may need its votes before it has caught up.
    fn may_vote(&self) -> bool {
        self.end() >= self.config.retired.last
    }

    fn end(&self) -> Position {
        let index = self.log().last_index();
        Position::new(self.log().term(index).unwrap_or_default(), index)
    }

    fn retired(&self) -> Retired {
        let had = self.config.retired;
        Retired { term: self.term().max(had.term), last: self.end().max(had.last) }
    }

    fn last_position(&self) -> Position {
        Position::new(self.raw.raft.term, self.raw.raft.raft_log.last_index())
    }

    fn refusal(&self, len: usize) -> Option<ProposeError> {
        let bytes = self.log().bytes();
        match () {
            () if !self.leads() => Some(ProposeError::NotLeader { leader: self.leader() }),
            () if self.raw.raft.lead_transferee.is_some() => Some(ProposeError::Transferring),
            () if len > self.config.max_proposal_bytes => {
                Some(ProposeError::TooLarge { len, limit: self.config.max_proposal_bytes })
            }
            () if bytes >= self.config.max_log_bytes => Some(ProposeError::LogFull { bytes }),
            () => None,
        }
    }

    /// Refuses messages that would make raft-rs panic or misbehave.
    fn check(&self, message: &Incoming) -> Result<(), StepError> {
        let (to, id, from) = (message.to(), self.config.id, message.from());
        if to != id {
            return Err(StepError::Misdelivered { to, id });
        }
        let last = self.raw.raft.raft_log.last_index();
        let wire = &message.message;
        match message.kind() {
            MessageType::MsgHeartbeat if wire.term >= self.term() && wire.commit > last => {
                Err(StepError::LostLog { leader: from, acknowledged: wire.commit, last })
            }
            MessageType::MsgAppendResponse
                if self.term_led() == Some(wire.term) && !wire.reject && wire.index > last =>
            {
                Err(StepError::BeyondTheLog { from, index: wire.index, last })
            }
            _ => Ok(()),
        }
    }

    /// Sets the election timeout for the current term, in place of the one that raft-rs has drawn.
    fn settle(&mut self) {
        self.backoff.observe(self.term(), self.leader().is_some());
        let timeout = self.config.election_timeout(self.term()) * self.backoff.factor();
        if self.raw.raft.randomized_election_timeout() != timeout {
            self.raw.raft.set_randomized_election_timeout(timeout);
        }
    }
}

impl std::fmt::Debug for Group {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Group").field("status", &self.status()).finish_non_exhaustive()
    }
}
