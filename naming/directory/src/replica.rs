//! A replica of a shard: a [member](Group) of its Raft group with the [state](Catalog) that results from the
//! log. A shell drives one replica per shard. The [group's](crate::group) docs describe how.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use naming::{NameRef, NodeId};
use prost::Message;
use prost::bytes::Bytes;

use crate::catalog::snapshot::SnapshotWriter;
use crate::catalog::{ApplyError, Catalog, Changes, LeaderClock};
use crate::group::{
    ChangeError, Config, Group, Incoming, MemberChange, OpenError, Outgoing, Persisted, ProposeError, ReadId,
    StepError, TooManyReads, TransferError, Unsynced,
};
use crate::log::{Base, Entry, EntryKind, Log};
use crate::{Position, proto};

/// An idle leader with nothing to expire lets time pass once in so many times `pass_time_ticks`. The next leader loses the time since.
const IDLE_INTERVALS: u32 = 20;

/// The caller's id of a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// The output of a replica.
#[derive(Debug, Default)]
#[must_use = "the replica waits until its output is handled"]
pub struct Output {
    /// Messages to send.
    pub send: Vec<Outgoing>,
    /// Records to write. Pass them to [`Replica::persisted`] once they are durable.
    pub persist: Option<Unsynced>,
    /// Replies to proposals.
    pub replies: Vec<(RequestId, proto::Reply)>,
    /// Proposals with an unknown outcome. With a session they can be repeated at the next leader.
    pub abandoned: Vec<RequestId>,
    /// Reads that the current state may answer.
    pub reads: Vec<ReadId>,
    /// Reads that could not be confirmed in time.
    pub failed_reads: Vec<ReadId>,
    /// Changes for watchers.
    pub changes: Vec<Arc<Changes>>,
    /// New shards that were split off. This node is a member of their groups.
    pub split: Vec<SplitOff>,
    /// A snapshot of the state to write. Then call [`Replica::snapshot_taken`].
    pub snapshot: Option<SnapshotWriter>,
}

/// A new shard. All its replicas begin with this state and log.
#[derive(Debug)]
pub struct SplitOff {
    /// The state.
    pub state: Catalog,
    /// The log. It has the members of the old shard.
    pub log: Log,
}

/// A replica of a shard.
#[derive(Debug)]
pub struct Replica {
    group: Group,
    state: Catalog,
    /// The clock of the last term in which this replica led.
    clock: Option<(u64, LeaderClock)>,
    /// Open proposals by their index, with their term.
    waiting: BTreeMap<u64, (u64, RequestId)>,
    /// Open proposals whose index was reused in a later term.
    lost: Vec<RequestId>,
    /// States of announced snapshots by their index. They are installed once the log is durable.
    incoming: BTreeMap<u64, Catalog>,
    idle_ticks: u32,
    pass_time_ticks: u32,
}

impl Output {
    /// Whether there is no output.
    pub fn is_empty(&self) -> bool {
        self.send.is_empty()
            && self.persist.is_none()
            && self.replies.is_empty()
            && self.abandoned.is_empty()
            && self.reads.is_empty()
            && self.failed_reads.is_empty()
            && self.changes.is_empty()
            && self.split.is_empty()
            && self.snapshot.is_none()
    }
}

impl Replica {
    /// Opens a replica with the log and the last snapshot from its disk.
    ///
    /// # Errors
    /// If the log does not continue from the state.
    pub fn open(config: Config, log: Log, state: Catalog) -> Result<Self, OpenError> {
        let group = Group::open(config, log, state.position())?;
        Ok(Self {
            group,
            state,
            clock: None,
            waiting: BTreeMap::new(),
            lost: Vec::new(),
            incoming: BTreeMap::new(),
            idle_ticks: 0,
            pass_time_ticks: config.pass_time_ticks,
        })
    }

    /// The current state. A linearizable read must wait for [`Output::reads`].
    pub fn state(&self) -> &Catalog {
        &self.state
    }

    /// The member of the Raft group.
    pub fn group(&self) -> &Group {
        &self.group
    }

    /// Whether the replica has neither state nor log, and so waits for a leader's snapshot.
    pub fn is_empty(&self) -> bool {
        self.state.position().index == 0 && self.group.log().last_index() == 0
    }

    /// Advances the time by a tick. `now` is the time of a monotonic clock with a constant origin.
    pub fn tick(&mut self, now: Duration) {
        self.group.tick();
        self.idle_ticks = self.idle_ticks.saturating_add(1);
        if self.should_pass_time(now) {
            let action = proto::command::Action::PassTime(proto::PassTime {});
            let command = proto::Command { action: Some(action), ..proto::Command::default() };
            // May fail: only a leader can submit commands. An overloaded leader has other commands that carry
            // the time.
            let _ = self.submit(command, now);
        }
    }

    /// Whether an empty command is worth its write to the disks of all replicas.
    fn should_pass_time(&self, now: Duration) -> bool {
        if self.idle_ticks < self.pass_time_ticks {
            return false;
        }
        match self.clock {
            Some((led, clock)) if led == self.group.term() => {
                self.state.has_work_at(clock.stamp(now))
                    || self.idle_ticks >= self.pass_time_ticks.saturating_mul(IDLE_INTERVALS)
            }
            // The first command of a term starts its clock.
            _ => true,
        }
    }

    /// Handles a message from a peer.
    ///
    /// # Errors
    /// If the message does not fit, or if it announces a snapshot. For that there is [`Self::step_snapshot`].
    pub fn step(&mut self, message: Incoming) -> Result<(), StepError> {
        if let Some(position) = message.snapshot() {
            return Err(StepError::Refused(format!("missing snapshot of entry {position}")));
        }
        self.group.step(message)
    }

    /// Handles a message that announces a snapshot. `state` was restored from the snapshot, which must be
    /// durable.
    ///
    /// # Errors
    /// If the state is not the announced one, or if the message does not fit.
    pub fn step_snapshot(&mut self, message: Incoming, state: Catalog) -> Result<(), StepError> {
        let position = state.position();
        if message.snapshot() != Some(position) {
            return Err(StepError::Refused(format!("wrong snapshot for entry {position}")));
        }
        self.group.step(message)?;
        // A log that already has the entry needs no snapshot.
        if self.group.takes_snapshot(position) {
            self.incoming.insert(position.index, state);
        }
        Ok(())
    }

    /// Proposes a command. The replica adds the time.
    ///
    /// # Errors
    /// If the proposal is refused. Then it is certainly not executed.
    pub fn propose(
        &mut self,
        id: RequestId,
        command: proto::Command,
        now: Duration,
    ) -> Result<(), ProposeError> {
        if command.action.is_none() {
            // The action is from a later release. The encoded log entry would lack it.
            return Err(ProposeError::Unknown);
        }
        let position = self.submit(command, now)?;
        let lost = self.waiting.insert(position.index, (position.term, id));
        self.lost.extend(lost.map(|(_, id)| id));
        Ok(())
    }

    /// Proposes to split the shard at `at`. [`Output::split`] reports the new shard.
    ///
    /// # Errors
    /// If the proposal is refused.
    pub fn split(&mut self, at: NameRef<'_>, now: Duration) -> Result<Position, ProposeError> {
        let split = proto::Split { at: Bytes::copy_from_slice(at.as_bytes()) };
        let action = Some(proto::command::Action::Split(split));
        self.submit(proto::Command { action, ..proto::Command::default() }, now)
    }

    /// Starts a linearizable read.
    ///
    /// # Errors
    /// If there are too many open reads.
    pub fn read(&mut self, id: ReadId) -> Result<(), TooManyReads> {
        self.group.read_index(id)
    }

    /// Proposes a change of members.
    ///
    /// # Errors
    /// If the proposal is refused.
    pub fn change_members(&mut self, changes: &[MemberChange]) -> Result<Position, ChangeError> {
        self.group.change_members(changes)
    }

    /// Transfers the leadership to another voter.
    ///
    /// # Errors
    /// If this replica is not the leader, or if the node is not a voter.
    pub fn transfer_leader(&mut self, to: NodeId) -> Result<(), TransferError> {
        self.group.transfer_leader(to)
    }

    /// Notes whether a snapshot has arrived at a peer.
    pub fn report_snapshot(&mut self, peer: NodeId, delivered: bool) {
        self.group.report_snapshot(peer, delivered);
    }

    /// Notes that a snapshot of this position is durable.
    pub fn snapshot_taken(&mut self, position: Position) {
        self.group.snapshot_taken(position);
    }

    /// Frees the memory of old changes and log entries before their limits are reached. Call it every few minutes.
    pub fn trim(&mut self) {
        self.state.trim_changes();
        self.group.trim_log();
    }

    /// Notes that records are durable. Returns the messages that had to wait for them.
    pub fn persisted(&mut self, unsynced: Unsynced) -> Vec<Outgoing> {
        let Persisted { send, install } = self.group.persisted(unsynced);
        if let Some(position) = install {
            let later = self.incoming.split_off(&(position.index + 1));
            if let Some(state) = std::mem::replace(&mut self.incoming, later).remove(&position.index) {
                self.state = state;
                self.group.applied(position.index);
            }
        }
        send
    }

    /// Returns the next output. Call it after every event until the output is empty.
    ///
    /// # Errors
    /// If this release cannot execute an entry. Then the replica must not be used any more.
    pub fn poll(&mut self) -> Result<Output, ApplyError> {
        self.group.note_names(self.state.names() as u64);
        let actions = self.group.ready();
        let mut output = Output {
            send: actions.send,
            persist: actions.persist,
            reads: actions.reads,
            failed_reads: actions.failed_reads,
            ..Output::default()
        };
        let last = actions.committed.last().map(|entry| entry.position.index);
        for entry in actions.committed {
            self.apply(entry, &mut output)?;
        }
        if let Some(last) = last {
            self.group.applied(last);
        }
        self.abandon(&mut output);
        if actions.take_snapshot {
            output.snapshot = Some(SnapshotWriter::new(&self.state));
        }
        Ok(output)
    }

    fn submit(&mut self, mut command: proto::Command, now: Duration) -> Result<Position, ProposeError> {
        let term = self.group.term();
        let clock = match self.clock {
            Some((led, clock)) if led == term => clock,
            _ => LeaderClock::new(self.state.time(), now),
        };
        command.time_ms = clock.stamp(now).0;
        let position = self.group.propose(&Bytes::from(command.encode_to_vec()))?;
        self.clock = Some((term, clock));
        self.idle_ticks = 0;
        Ok(position)
    }

    fn apply(&mut self, entry: Entry, output: &mut Output) -> Result<(), ApplyError> {
        let position = entry.position;
        let request = self.waiting.remove(&position.index);
        if entry.kind == EntryKind::Members || entry.data.is_empty() {
            self.state.skip(position);
        } else {
            let applied = self.state.apply(position, entry.data)?;
            if !applied.changes.events.is_empty() {
                output.changes.push(applied.changes);
            }
            if let Some(state) = applied.split {
                let members = self.group.members_at(position.index).clone();
                output.split.push(SplitOff { state: *state, log: Log::begin(Base { position, members }) });
            }
            if let Some((_, id)) = request.filter(|(term, _)| *term == position.term) {
                output.replies.push((id, applied.reply));
                return Ok(());
            }
        }
        // Another leader's entry took the place of the proposal.
        output.abandoned.extend(request.map(|(_, id)| id));
        Ok(())
    }

    /// Reports open proposals as abandoned once this replica is no longer the leader of their term.
    fn abandon(&mut self, output: &mut Output) {
        let term = self.group.term_led();
        let lost = self.waiting.extract_if(.., |_, (proposed, _)| Some(*proposed) != term);
        output.abandoned.extend(lost.map(|(_, (_, id))| id).chain(self.lost.drain(..)));
    }
}

#[cfg(test)]
mod tests;
