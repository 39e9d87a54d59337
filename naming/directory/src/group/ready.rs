//! The actions of a member and their order.

use raft::eraftpb::{self, MessageType};

use super::Group;
use super::message::{Outgoing, decode_change};
use super::reads::ReadId;
use super::store::{Snapshot, entry_from, members_of};
use crate::Position;
use crate::log::{Base, Entry, EntryKind, HardState, Record};

/// The number of election timeouts after which a write counts as hung. The follower then stops answering
/// heartbeats, so that the leader sends no more entries, which would pile up in memory.
pub(super) const HUNG_WRITE_TIMEOUTS: u32 = 50;

/// The next actions. They may be done in any order, and at the same time.
#[derive(Debug, Default)]
#[must_use = "the member waits until its actions are done"]
pub struct Actions {
    /// Messages to send. They promise only durable things.
    pub send: Vec<Outgoing>,
    /// Records to write, with the messages that must wait for them.
    pub persist: Option<Unsynced>,
    /// Entries to apply to the state, in order. They are committed and durable on this member.
    pub committed: Vec<Entry>,
    /// Reads that the current state may answer.
    pub reads: Vec<ReadId>,
    /// Reads that were not confirmed in time, because there is no leader or no majority.
    pub failed_reads: Vec<ReadId>,
    /// Whether to write a snapshot of the state and to [report](Group::snapshot_taken) it.
    pub take_snapshot: bool,
}

/// Records that are not durable yet, and the promises that depend on them.
#[derive(Debug)]
#[must_use = "pass it to `Group::persisted` once it is durable, so that its promises are sent"]
pub struct Unsynced {
    number: u64,
    records: Vec<Record>,
    promised: Vec<Outgoing>,
    installed: Option<Position>,
    must_sync: bool,
}

impl Unsynced {
    /// The records to write, in this order. Without records, the value waits for earlier ones.
    pub fn records(&self) -> &[Record] {
        &self.records
    }

    /// Whether these and all earlier records must be synced. If not, a write is enough. A value without
    /// records is done once all earlier ones are.
    pub fn must_sync(&self) -> bool {
        self.must_sync
    }
}

/// The actions after records became durable.
#[derive(Debug, Default)]
#[must_use = "the promises must be sent"]
pub struct Persisted {
    /// Messages to send.
    pub send: Vec<Outgoing>,
    /// The position of a snapshot that replaces the state. It was announced by a message. Call
    /// [`applied`](Group::applied) afterwards.
    pub install: Option<Position>,
}

impl Actions {
    /// Whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.send.is_empty()
            && self.persist.is_none()
            && self.committed.is_empty()
            && self.reads.is_empty()
            && self.failed_reads.is_empty()
            && !self.take_snapshot
    }
}

impl Group {
    /// Returns the next actions. Call it until they are empty.
    pub fn ready(&mut self) -> Actions {
        self.begin_reads();
        let mut actions = Actions::default();
        if self.raw.has_ready() || !self.records.is_empty() {
            self.collect(&mut actions);
        }
        actions.reads = self.reads.served(self.applied);
        actions.failed_reads = self.reads.failed();
        actions.take_snapshot = self.wants_snapshot();
        self.settle();
        actions
    }

    /// Notes that these and all earlier records are durable.
    pub fn persisted(&mut self, unsynced: Unsynced) -> Persisted {
        let entry = |record: &Record| match record {
            Record::Entry(entry) => Some(entry.position.index),
            _ => None,
        };
        self.tell_commits_unless_more_than(unsynced.records.iter().rev().find_map(entry).unwrap_or(u64::MAX));
        self.raw.on_persist_ready(unsynced.number);
        self.durable = self.durable.max(unsynced.number);
        self.write_ticks = 0;
        self.settle();
        Persisted { send: unsynced.promised, install: unsynced.installed }
    }

    /// Decides whether to announce the commit of `acknowledged` entries at once. If there are more entries,
    /// the next message announces it. A separate announcement costs a message to each follower and an answer.
    pub(super) fn tell_commits_unless_more_than(&mut self, acknowledged: u64) {
        let more = self.raw.raft.raft_log.last_index() > acknowledged;
        self.raw.skip_bcast_commit(more);
    }

    fn collect(&mut self, actions: &mut Actions) {
        let mut ready = self.raw.ready();
        let number = ready.number();
        let (early, promised) = self.take_messages(&mut ready);
        for state in ready.take_read_states() {
            self.reads.confirm(&state.request_ctx, state.index);
        }
        let installed = self.reset(ready.snapshot());
        let records = self.take_records(&mut ready);
        let committed = ready.take_committed_entries();
        let waiting = self.durable < self.ready;
        let states = |record: &Record| matches!(record, Record::HardState(_));
        let must_sync = ready.must_sync() || waiting || records.iter().any(states);
        // The log in memory now has the entries that raft-rs will look for.
        self.raw.advance_append_async(ready);
        self.ready = number;
        let nothing_to_wait_for = records.is_empty() && !waiting;
        let (send, promised): (Vec<_>, Vec<_>) = match self.promised <= self.durable {
            true if nothing_to_wait_for => (early.into_iter().chain(promised).collect(), Vec::new()),
            true => (early, promised),
            false => (Vec::new(), early.into_iter().chain(promised).collect()),
        };
        let outgoing = |messages: Vec<eraftpb::Message>| messages.iter().filter_map(Outgoing::of).collect();
        actions.send = outgoing(send);
        if nothing_to_wait_for {
            self.raw.on_persist_ready(number);
            self.durable = number;
        } else {
            let promised = outgoing(promised);
            actions.persist = Some(Unsynced { number, records, promised, installed, must_sync });
        }
        actions.committed = self.hand_out(&committed);
    }

    /// Returns the messages that need only a durable term and vote, and those that need all records to be durable.
    fn take_messages(&self, ready: &mut raft::Ready) -> (Vec<eraftpb::Message>, Vec<eraftpb::Message>) {
        let (mut early, mut promised) = (ready.take_messages(), ready.take_persisted_messages());
        // raft-rs holds back all messages of a follower.
        if self.write_ticks / HUNG_WRITE_TIMEOUTS < self.config.election_ticks {
            early.extend(
                promised.extract_if(.., |message| message.msg_type() == MessageType::MsgHeartbeatResponse),
            );
        }
        (early, promised)
    }

    /// The records to write.
    fn take_records(&mut self, ready: &mut raft::Ready) -> Vec<Record> {
        let mut records = std::mem::take(&mut self.records);
        let state = self.hard_state();
        let changed = (state.term, state.vote) != (self.written.term, self.written.vote);
        // The commit index alone is not worth a write, because the leader sends it again. But it must be
        // written with entries: a member that has the end of a change of members must also know that the
        // beginning is committed.
        let accompanied = !ready.entries().is_empty() || !records.is_empty();
        if changed || (accompanied && state != self.written) {
            // The hard state comes first. So a torn write never leaves an entry from a later term.
            self.keep(Record::HardState(state), &mut records);
            self.written = state;
        }
        if changed {
            self.promised = ready.number();
        }
        for entry in ready.take_entries() {
            self.keep(Record::Entry(entry_from(entry)), &mut records);
        }
        records
    }

    /// Writes the commit index at once after a change of members. Otherwise a restarted member of an idle
    /// group might need votes from the old members, which may have deleted their replicas.
    fn note_commit(&mut self) {
        let state = HardState { commit: self.hard_state().commit, ..self.written };
        if state != self.written {
            self.write(Record::HardState(state));
            self.written = state;
        }
    }

    fn hard_state(&self) -> HardState {
        let state = self.raw.raft.hard_state();
        HardState { term: state.term, vote: state.vote, commit: state.commit }
    }

    /// Adds a record to the log in memory and to the records to write.
    fn keep(&mut self, record: Record, records: &mut Vec<Record>) {
        self.write(record);
        records.append(&mut self.records);
    }

    /// Replaces the log by the snapshot that a leader sent.
    fn reset(&mut self, snapshot: &eraftpb::Snapshot) -> Option<Position> {
        let metadata = snapshot.metadata.as_ref().filter(|metadata| metadata.index > 0)?;
        // The metadata was checked by `decode`.
        let members = metadata.conf_state.as_ref().and_then(members_of).unwrap_or_default();
        let position = Position::new(metadata.term, metadata.index);
        self.members = [(position.index, members.clone())].into();
        self.installing = position.index;
        self.write(Record::Reset(Base { position, members: members.clone() }));
        let store = self.raw.mut_store();
        store.snapshot = Some(Snapshot { position, members });
        store.wanted.set(false);
        Some(position)
    }

    /// Returns the committed entries that the state lacks. Applies changes of members.
    fn hand_out(&mut self, committed: &[eraftpb::Entry]) -> Vec<Entry> {
        let mut entries = Vec::with_capacity(committed.len());
        for entry in committed {
            let Some(entry) = self.log().entry(entry.index).cloned() else { continue };
            if entry.kind == EntryKind::Members {
                self.change(&entry);
            }
            if entry.position.index > self.restored {
                entries.push(entry);
            }
        }
        // Entries up to the restored state count as applied.
        let restored = committed.last().map_or(0, |last| last.index.min(self.restored));
        self.applied(restored);
        self.note_restored();
        entries
    }

    fn change(&mut self, entry: &Entry) {
        // The change was checked when the entry arrived.
        let Ok(change) = decode_change(&entry.data) else { return };
        // A change that does not fit is ignored by all members alike.
        let Ok(state) = self.raw.apply_conf_change(&change) else { return };
        let Some(members) = members_of(&state) else { return };
        let votes = members.voters.contains(&self.config.id) || members.outgoing.contains(&self.config.id);
        self.members.push_back((entry.position.index, members));
        self.note_commit();
        if self.leads() && !votes {
            // This member was removed and must not lead.
            let term = self.raw.raft.term;
            self.raw.raft.become_follower(term, raft::INVALID_ID);
        }
    }

    fn begin_reads(&mut self) {
        let leader = (self.raw.raft.leader_id, self.raw.raft.term);
        if leader != self.leader {
            self.leader = leader;
            self.reads.leader_changed();
        }
        // raft-rs drops reads until the leader has committed an entry in its term.
        let answered = leader.0 != 0 && (!self.leads() || self.raw.raft.commit_to_current_term());
        if answered && let Some(context) = self.reads.begin_round() {
            self.raw.read_index(context);
        }
    }

    fn wants_snapshot(&mut self) -> bool {
        let news = self.applied.saturating_sub(self.snapshot_index());
        let store = self.raw.store();
        let due = store.wanted.get()
            || news >= self.config.snapshot_entries.max(self.names)
            || store.log.bytes() >= self.config.snapshot_bytes;
        let asks = due && news > 0 && self.applied >= self.restored && !self.snapshot_asked;
        self.snapshot_asked |= asks;
        asks
    }
}
