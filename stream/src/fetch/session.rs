//! The client's side of an incremental fetch session (KIP-227), and the rules that both sides share.
//!
//! The server remembers the partitions of a session. A request lists only those that have changed, and a response only those with records,
//! errors or new watermarks.

use std::collections::BTreeMap;

use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::ForgottenTopic;

use super::upstream::{UpstreamResponse, fetch_topics};
use super::{PartitionKey, Read, TopicKey, group_by_topic};
use crate::codes;

/// The id that stands for no session.
pub(super) const NO_SESSION: i32 = 0;
/// The epoch of a full request that opens a session. It also closes the session that it names.
pub(super) const OPEN_EPOCH: i32 = 0;
/// The epoch of a full request that opens no session. It also closes the session that it names.
pub(super) const CLOSE_EPOCH: i32 = -1;

/// Returns whether a request with this epoch lists all its partitions.
pub(super) fn is_full(epoch: i32) -> bool {
    epoch == OPEN_EPOCH || epoch == CLOSE_EPOCH
}

/// Returns the epoch after `epoch`. Epochs wrap around to 1.
pub(super) fn next_epoch(epoch: i32) -> i32 {
    epoch.checked_add(1).unwrap_or(1)
}

/// The partitions that a response lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Listing {
    /// All partitions of the request. A missing partition has failed.
    Full,
    /// The partitions that have changed.
    Incremental,
    /// None, because the server has lost the session. The request has to be repeated.
    Lost,
}

/// The client's side of a session. If a request gets no response, the next one opens a new session.
#[derive(Debug, Default)]
pub(super) struct ClientSession {
    id: i32,
    /// The epoch of the next request.
    epoch: i32,
    /// The epoch of the last request, or `None` before the first one.
    sent_epoch: Option<i32>,
    /// The reads of the last request, including those that only the server's session has.
    sent: BTreeMap<PartitionKey, Read>,
    /// The changes since the last request. `None` removes a partition.
    changes: BTreeMap<PartitionKey, Option<Read>>,
    /// How many times in a row the server has declined to open a session.
    refusals: u32,
}

impl ClientSession {
    /// Adds or replaces the read of a partition in the next request.
    pub(super) fn set(&mut self, key: PartitionKey, read: Read) {
        self.changes.insert(key, Some(read));
    }

    /// Removes a partition from the next request.
    pub(super) fn remove(&mut self, key: PartitionKey) {
        self.changes.insert(key, None);
    }

    /// Returns the reads of the last request.
    pub(super) fn sent(&self) -> &BTreeMap<PartitionKey, Read> {
        &self.sent
    }

    pub(super) fn refusals(&self) -> u32 {
        self.refusals
    }

    /// Returns the next request, with only the fields of the session and the partitions.
    pub(super) fn next_request(&mut self) -> FetchRequest {
        let mut changed = Vec::new();
        let mut forgotten = Vec::new();
        for (key, change) in std::mem::take(&mut self.changes) {
            match change {
                Some(read) => {
                    self.sent.insert(key.clone(), read);
                    changed.push(key);
                }
                None if self.sent.remove(&key).is_some() => forgotten.push(key),
                None => {}
            }
        }
        let mut epoch = std::mem::replace(&mut self.epoch, OPEN_EPOCH);
        // The server has few slots for sessions. They would be wasted on a single partition, and on a poller that is merged at once.
        if self.id == NO_SESSION && (self.sent.len() == 1 || self.sent_epoch.is_none()) {
            epoch = CLOSE_EPOCH;
            self.refusals = 0;
        }
        self.sent_epoch = Some(epoch);
        let request = FetchRequest::default().with_session_id(self.id).with_session_epoch(epoch);
        if is_full(epoch) {
            return request.with_topics(fetch_topics(&self.sent));
        }
        let forgotten_topic = |(key, partitions): (TopicKey, _)| {
            ForgottenTopic::default()
                .with_topic(key.name())
                .with_topic_id(key.id())
                .with_partitions(partitions)
        };
        request
            .with_topics(fetch_topics(changed.iter().filter_map(|key| self.sent.get_key_value(key))))
            .with_forgotten_topics_data(group_by_topic(forgotten).into_iter().map(forgotten_topic).collect())
    }

    /// Advances the session, and returns which partitions the response lists.
    pub(super) fn handle_response(&mut self, response: &UpstreamResponse) -> Listing {
        let Some(sent_epoch @ OPEN_EPOCH..) = self.sent_epoch else { return Listing::Full };
        let was_full = sent_epoch == OPEN_EPOCH;
        if response.error_code != 0 {
            // After other errors the session may still exist, so the next request names it in order to close it.
            if was_full || response.error_code == codes::SESSION_NOT_FOUND {
                self.id = NO_SESSION;
            }
            return if was_full { Listing::Full } else { Listing::Lost };
        }
        self.id = response.session_id;
        if self.id != NO_SESSION {
            self.epoch = next_epoch(sent_epoch);
            self.refusals = 0;
        } else if response.throttle.is_zero() {
            self.refusals = self.refusals.saturating_add(1);
        }
        if was_full { Listing::Full } else { Listing::Incremental }
    }

    /// Returns the request that frees the session's slot at the server, if it has one.
    pub(super) fn close(self) -> Option<FetchRequest> {
        (self.id != NO_SESSION)
            .then(|| FetchRequest::default().with_session_id(self.id).with_session_epoch(CLOSE_EPOCH))
    }
}
