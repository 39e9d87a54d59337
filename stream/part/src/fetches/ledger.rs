//! The reads that consumers wait for, and the requests that serve them.

use std::collections::{HashMap, HashSet};

use futures_util::FutureExt as _;
use stream::polls::{Polls, Position};
use tokio::sync::oneshot;

use super::routing::Route;
use super::{Fetch, Outcome, Wanted};
use crate::codes::{NOT_LEADER, UNKNOWN};

/// Maximum number of failed reads that are remembered.
const MAX_FAILED: usize = 65_536;

/// The reads in progress. Its lock is taken before all others.
#[derive(Default)]
pub(super) struct Ledger {
    pub(super) polls: HashMap<Route, Polls<Wanted>>,
    /// The first outcome for a position goes to all who wait for it, whichever request has brought it.
    waiting: HashMap<Position, (Fetch, oneshot::Sender<Outcome>)>,
    /// The answer to the consumer may have left before its read failed. The next answer waits for a new try.
    failed: HashSet<Position>,
}

impl Ledger {
    pub(super) fn is_awaited(&self, position: Position) -> bool {
        self.waiting.contains_key(&position)
    }

    /// Returns the topic ids and numbers of the partitions for which a broker's response is awaited.
    pub(super) fn awaited_from_brokers(&self) -> HashSet<(u128, i32)> {
        let logs = self.waiting.keys().map(|(log, _)| log).filter(|log| log.view == 0);
        logs.map(|log| (log.topic, log.partition)).collect()
    }

    pub(super) fn has_failed(&self, position: Position) -> bool {
        self.failed.contains(&position)
    }

    /// Returns the next outcome for a position. The caller makes sure that [`Self::finish`] follows.
    pub(super) fn wait(&mut self, position: Position) -> Fetch {
        let (fetch, _) = self.waiting.entry(position).or_insert_with(|| {
            let (sender, outcome) = oneshot::channel();
            (outcome.map(|outcome| outcome.unwrap_or(Err(NOT_LEADER))).boxed().shared(), sender)
        });
        fetch.clone()
    }

    /// Wakes all who wait for a position. Later readers find the records in memory.
    pub(super) fn finish(&mut self, position: Position, outcome: Outcome) {
        if self.failed.len() >= MAX_FAILED {
            self.failed.clear();
        }
        match outcome {
            // A view that fails must not delay the other topics of its consumers.
            Ok(_) | Err(UNKNOWN) => self.failed.remove(&position),
            Err(_) => self.failed.insert(position),
        };
        if let Some((_, sender)) = self.waiting.remove(&position) {
            _ = sender.send(outcome);
        }
    }
}
