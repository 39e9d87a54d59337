//! Linearizable reads with ReadIndex (Ongaro's thesis, section 6.4).
//!
//! Reads wait for a common round. In a round the leader notes its commit index, confirms that it still leads,
//! and returns the index. The reads are answered once the state has this entry.
//!
//! raft-rs silently drops a round without a leader, before the leader's first commit, and when the leader
//! steps down. The network may drop it, too. So a round without an answer is repeated. Each try has a new
//! context, because raft-rs would confuse a late request of an old try with the new one.

use std::collections::VecDeque;

use naming::NodeId;

use super::config::Config;
use super::error::TooManyReads;

/// The limit for open rounds.
const MAX_ROUNDS: usize = 4;
/// The length of a round's context: the node, its start and the number of the round.
const CONTEXT_LEN: usize = 24;

/// The caller's id of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadId(pub u64);

#[derive(Clone, Copy, Debug)]
struct Read {
    id: ReadId,
    /// The tick of the request.
    asked: u64,
}

#[derive(Debug)]
struct Round {
    number: u64,
    sent: u64,
    reads: Vec<Read>,
}

#[derive(Debug)]
pub(super) struct Reads {
    id: NodeId,
    seed: u64,
    limit: usize,
    retry_ticks: u64,
    timeout_ticks: u64,
    now: u64,
    next_round: u64,
    /// Reads that are not in a round yet.
    waiting: Vec<Read>,
    rounds: VecDeque<Round>,
    /// Confirmed reads with the index that the state must reach.
    confirmed: Vec<(u64, Read)>,
    failed: Vec<ReadId>,
}

impl Reads {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            id: config.id,
            seed: config.seed,
            limit: config.max_reads,
            retry_ticks: config.read_retry_ticks.into(),
            timeout_ticks: config.read_timeout_ticks.into(),
            now: 0,
            next_round: 0,
            waiting: Vec::new(),
            rounds: VecDeque::new(),
            confirmed: Vec::new(),
            failed: Vec::new(),
        }
    }

    pub(super) fn ask(&mut self, id: ReadId) -> Result<(), TooManyReads> {
        let rounds: usize = self.rounds.iter().map(|round| round.reads.len()).sum();
        if self.waiting.len() + rounds + self.confirmed.len() >= self.limit {
            return Err(TooManyReads { limit: self.limit });
        }
        self.waiting.push(Read { id, asked: self.now });
        Ok(())
    }

    pub(super) fn tick(&mut self) {
        self.now += 1;
        let late = self.rounds.iter().take_while(|round| round.sent + self.retry_ticks <= self.now).count();
        self.give_up(late);
        let expired = |read: &Read| read.asked + self.timeout_ticks <= self.now;
        let in_rounds =
            self.rounds.iter_mut().flat_map(|round| round.reads.extract_if(.., |read| expired(read)));
        let waiting = self.waiting.extract_if(.., |read| expired(read));
        let confirmed = self.confirmed.extract_if(.., |(_, read)| expired(read)).map(|(_, read)| read);
        self.failed.extend(in_rounds.chain(waiting).chain(confirmed).map(|read| read.id));
    }

    /// Starts all open rounds again after a change of the leader.
    pub(super) fn leader_changed(&mut self) {
        self.give_up(self.rounds.len());
    }

    fn give_up(&mut self, rounds: usize) {
        for round in self.rounds.drain(..rounds) {
            self.waiting.extend(round.reads);
        }
    }

    /// Starts a round if there are waiting reads. Returns its context.
    pub(super) fn begin_round(&mut self) -> Option<Vec<u8>> {
        if self.waiting.is_empty() || self.rounds.len() >= MAX_ROUNDS {
            return None;
        }
        self.next_round += 1;
        let round =
            Round { number: self.next_round, sent: self.now, reads: std::mem::take(&mut self.waiting) };
        let context = [self.id.get(), self.seed, round.number].map(u64::to_le_bytes).concat();
        self.rounds.push_back(round);
        Some(context)
    }

    /// Notes that the reads of a round may be answered once the state has entry `index`.
    pub(super) fn confirm(&mut self, context: &[u8], index: u64) {
        let Ok(context) = <&[u8; CONTEXT_LEN]>::try_from(context) else { return };
        let (life, number) = context.split_at(16);
        let own = [self.id.get(), self.seed].map(u64::to_le_bytes).concat();
        let number = number.iter().rev().fold(0, |number, &byte| number << 8 | u64::from(byte));
        let round = self.rounds.iter().position(|round| life == own && round.number == number);
        if let Some(round) = round.and_then(|place| self.rounds.remove(place)) {
            self.confirmed.extend(round.reads.into_iter().map(|read| (index, read)));
        }
    }

    /// The reads that may be answered now that the state has entry `applied`.
    pub(super) fn served(&mut self, applied: u64) -> Vec<ReadId> {
        self.confirmed.extract_if(.., |(index, _)| *index <= applied).map(|(_, read)| read.id).collect()
    }

    /// The reads that took too long.
    pub(super) fn failed(&mut self) -> Vec<ReadId> {
        std::mem::take(&mut self.failed)
    }
}
