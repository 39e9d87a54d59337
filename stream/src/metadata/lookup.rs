//! One refresh of the metadata. Asks a single broker as a rule, and all of them if its response is in doubt.

use std::cmp::Reverse;
use std::time::Instant;

use super::{HEDGE_DELAY, Metadata, Roster, Standing};

/// The caller's next action.
#[derive(Debug)]
pub enum Step {
    /// Send the Metadata request to these addresses.
    Ask(Vec<String>),
    /// Wait until a request ends, or until this time.
    Wait(Option<Instant>),
    /// Believe this metadata, and drop the remaining requests.
    Believe(Metadata),
    /// No broker answers. The text names one, with its failure.
    Fail(String),
}

#[derive(Debug)]
struct Response {
    address: String,
    metadata: Metadata,
    /// The index of the first response with exactly these topics. It spares a large cluster the comparison of each pair of brokers.
    first_equal: usize,
}

impl Response {
    fn is_behind(&self, other: &Self) -> bool {
        self.first_equal != other.first_equal && self.metadata.is_behind(&other.metadata)
    }

    fn has_same_topics(&self, other: &Self) -> bool {
        self.first_equal == other.first_equal || self.metadata.has_same_topics(&other.metadata)
    }
}

/// One refresh of the metadata.
///
/// Call [`Self::poll`] until it returns [`Step::Believe`] or [`Step::Fail`]. When a request ends, note its outcome in the [`Roster`], and
/// call [`Self::handle_outcome`]. The caller must end each request with a timeout.
#[derive(Debug, Default)]
pub struct Lookup {
    asks_all: bool,
    asked: Vec<String>,
    /// The requests under way, each with the time at which it is late.
    pending: Vec<(String, Instant)>,
    responses: Vec<Response>,
}

impl Lookup {
    /// Returns a lookup that compares all brokers, even if the first response raises no doubt.
    pub fn of_all_brokers() -> Self {
        Self { asks_all: true, ..Self::default() }
    }

    /// Ends the request to an address. `metadata` is `None` if it has failed.
    pub fn handle_outcome(&mut self, address: &str, metadata: Option<Metadata>) {
        self.pending.retain(|(pending, _)| pending != address);
        if let Some(metadata) = metadata {
            let equal = self.responses.iter().position(|other| other.metadata.topics == metadata.topics);
            let first_equal = equal.unwrap_or(self.responses.len());
            self.responses.push(Response { address: address.to_owned(), metadata, first_equal });
        }
    }

    /// Returns the next action. `known` is the metadata that the node has believed so far.
    pub fn poll(&mut self, roster: &mut Roster, known: &Metadata, now: Instant) -> Step {
        for (address, late_at) in &self.pending {
            if *late_at <= now {
                roster.note_late(address);
            }
        }
        let best = self.best(roster);
        if let Some(best) = best {
            let Response { address, metadata, .. } = &self.responses[best];
            let undoes_known = metadata.is_behind(known) || !metadata.has_topics_of(known);
            self.asks_all |= undoes_known || !roster.standing(address).is_trusted();
        }
        let next = self.next_addresses(roster, now);
        if !next.is_empty() {
            self.asked.extend(next.iter().cloned());
            self.pending.extend(next.iter().map(|address| (address.clone(), now + HEDGE_DELAY)));
            return Step::Ask(next);
        }
        let awaited = self.pending.iter().filter(|(address, _)| best.is_none() || !roster.is_late(address));
        if let Some(late_at) = awaited.map(|(_, late_at)| *late_at).filter(|late_at| now < *late_at).min() {
            return Step::Wait(Some(late_at));
        }
        match best {
            Some(best) if self.needs_late_responses(&self.responses[best], roster, known) => Step::Wait(None),
            Some(best) => Step::Believe(self.conclude(best, roster, known)),
            None if self.pending.is_empty() => Step::Fail(self.failure(roster)),
            None => Step::Wait(None),
        }
    }

    fn next_addresses(&self, roster: &Roster, now: Instant) -> Vec<String> {
        let mut unasked = roster.ranked();
        unasked.retain(|address| !self.asked.contains(address));
        let needs_next = self.responses.is_empty() && self.pending.iter().all(|(_, late_at)| *late_at <= now);
        let next = if needs_next { unasked.first().cloned() } else { None };
        unasked.retain(|address| {
            let is_wanted = match roster.standing(address) {
                Standing::Silent => false,
                _ if self.asks_all => true,
                // Only a comparison can settle these standings.
                Standing::Unknown | Standing::Disputed | Standing::Behind => !roster.is_late(address),
                Standing::Current | Standing::Alias | Standing::CutOff => false,
            };
            is_wanted || next.as_ref() == Some(address)
        });
        unasked
    }

    /// Returns the indexes of the responses that may be believed. An alias may lead to a broker that is cut off, so it comes second.
    fn candidates(&self, roster: &Roster) -> Vec<usize> {
        let class = |index: &usize| match roster.standing(&self.responses[*index].address) {
            Standing::Current | Standing::Disputed | Standing::Behind => 0,
            Standing::Unknown | Standing::Alias | Standing::Silent => 1,
            Standing::CutOff => 2,
        };
        let mut indexes: Vec<usize> = (0..self.responses.len()).collect();
        let best_class = indexes.iter().map(class).min();
        indexes.retain(|index| Some(class(index)) == best_class);
        indexes
    }

    /// Returns the index of the response to believe. Leader epochs decide first. Topic ids have no order, so the majority decides on them.
    fn best(&self, roster: &Roster) -> Option<usize> {
        let candidates = self.candidates(roster);
        let ranked = roster.ranked();
        let mut distinct: Vec<&Response> = candidates.iter().map(|index| &self.responses[*index]).collect();
        distinct.sort_by_key(|response| response.first_equal);
        distinct.dedup_by_key(|response| response.first_equal);
        candidates.iter().copied().min_by_key(|index| {
            let response = &self.responses[*index];
            let is_behind = distinct.iter().any(|other| response.is_behind(other));
            let rank = ranked.iter().position(|address| *address == response.address);
            (is_behind, Reverse(self.votes(response, &candidates)), rank)
        })
    }

    /// Counts the candidates that have the same topics as `response`.
    fn votes(&self, response: &Response, candidates: &[usize]) -> usize {
        candidates.iter().filter(|index| self.responses[**index].has_same_topics(response)).count()
    }

    /// Returns whether the best response is so doubtful that a late broker is worth the wait.
    fn needs_late_responses(&self, best: &Response, roster: &Roster, known: &Metadata) -> bool {
        let mut late = self.pending.iter().map(|(address, _)| roster.standing(address));
        if best.metadata.is_behind(known) {
            return late.any(|standing| !matches!(standing, Standing::Silent | Standing::CutOff));
        }
        !roster.standing(&best.address).is_trusted() && late.any(Standing::is_trusted)
    }

    /// Returns the metadata to believe, and tells the roster which brokers are behind it.
    fn conclude(&self, best: usize, roster: &mut Roster, known: &Metadata) -> Metadata {
        let candidates = self.candidates(roster);
        let votes: Vec<usize> =
            self.responses.iter().map(|response| self.votes(response, &candidates)).collect();
        let mut believed = self.responses[best].metadata.clone();
        // Epochs fall if a cluster is restored from a backup. That takes the word of two brokers, or of the only one.
        let is_broker = |index: &&usize| roster.standing(&self.responses[**index].address) != Standing::Alias;
        if candidates.iter().filter(is_broker).count() < 2 && believed.brokers.len() != 1 {
            believed.keep_newer_topics(known);
        }
        believed.keep_missing_brokers(known);
        for (Response { address, metadata, .. }, own_votes) in self.responses.iter().zip(&votes) {
            if metadata.is_behind(&believed) || *own_votes < votes[best] {
                roster.set_behind(address, true);
            } else if metadata.has_same_topics(&believed) {
                roster.set_behind(address, false);
            }
        }
        roster.prune(&believed);
        believed
    }

    fn failure(&self, roster: &Roster) -> String {
        let failure = |address: &String| Some(format!("broker {address}: {}", roster.failure(address)?));
        self.asked.iter().find_map(failure).unwrap_or_else(|| "no broker answers".to_owned())
    }
}
