//! Incremental fetch sessions (KIP-227).
//!
//! The server remembers the partitions of a session. A request lists only those whose offsets have changed, and a response only those
//! with records, errors or new watermarks. [`Session`] is the client's side, and [`SessionCache`] is the server's.

mod cache;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use kafka_protocol::messages::{FetchRequest, FetchResponse, TopicName};

pub use self::cache::SessionCache;

/// The id that stands for no session.
const NO_SESSION: i32 = 0;
/// The epoch of a full request that opens a session. It also closes the session that it names.
const OPEN: i32 = 0;
/// The epoch of a full request that opens no session. It also closes the session that it names.
const CLOSE: i32 = -1;

/// The partitions that a response lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listing {
    /// All partitions of the request. A missing partition has failed.
    Full,
    /// The partitions that have changed.
    Incremental,
    /// None, because the server has lost the session. The request has to be repeated.
    Lost,
}

/// The client's side of a session.
///
/// Call [`Self::compress`] for a request, and then [`Self::handle_response`]. If no response arrives, the next request opens a new session.
#[derive(Debug, Default)]
pub struct Session {
    id: i32,
    /// The epoch of the next request.
    epoch: i32,
    /// The epoch of the last request.
    sent_epoch: i32,
    /// The topics that the server remembers, by name and id. A request has only one of the two.
    topics: BTreeMap<(TopicName, u128), Topic>,
    refusals: u32,
}

#[derive(Debug)]
struct Topic {
    /// The name and id, in the form that removes partitions from the session.
    forgotten: ForgottenTopic,
    partitions: BTreeMap<i32, FetchPartition>,
}

impl Topic {
    fn of(topic: &FetchTopic) -> Self {
        Self {
            forgotten: ForgottenTopic::default()
                .with_topic(topic.topic.clone())
                .with_topic_id(topic.topic_id),
            partitions: topic.partitions.iter().map(|asked| (asked.partition, asked.clone())).collect(),
        }
    }
}

impl Session {
    /// Turns a full request, which names each topic once, into the next request of the session.
    ///
    /// A request for a single partition opens no session. Clients that fetch each partition separately would use up the server's slots.
    pub fn compress(&mut self, request: &mut FetchRequest) {
        let key = |topic: &FetchTopic| (topic.topic.clone(), topic.topic_id.as_u128());
        let topics = request.topics.iter().map(|topic| (key(topic), Topic::of(topic))).collect();
        let mut old = std::mem::replace(&mut self.topics, topics);
        self.sent_epoch = std::mem::replace(&mut self.epoch, OPEN);
        if self.id == NO_SESSION && matches!(&request.topics[..], [topic] if topic.partitions.len() == 1) {
            (self.sent_epoch, self.refusals) = (CLOSE, 0);
        }
        (request.session_id, request.session_epoch) = (self.id, self.sent_epoch);
        if matches!(self.sent_epoch, OPEN | CLOSE) {
            return;
        }
        request.topics.retain_mut(|topic| {
            if let Some(old) = old.get_mut(&key(topic)) {
                topic
                    .partitions
                    .retain(|asked| old.partitions.remove(&asked.partition).as_ref() != Some(asked));
            }
            !topic.partitions.is_empty()
        });
        let removed = old.into_values().filter(|topic| !topic.partitions.is_empty());
        request.forgotten_topics_data = removed
            .map(|topic| topic.forgotten.with_partitions(topic.partitions.into_keys().collect()))
            .collect();
    }

    /// Advances the session, and returns which partitions the response lists.
    pub fn handle_response(&mut self, response: &FetchResponse) -> Listing {
        if self.sent_epoch == CLOSE {
            return Listing::Full;
        }
        let was_full = self.sent_epoch == OPEN;
        if response.error_code != 0 {
            // After other errors the session may still exist, so the next request names it in order to close it.
            if was_full || response.error_code == cache::NOT_FOUND {
                self.id = NO_SESSION;
            }
            return if was_full { Listing::Full } else { Listing::Lost };
        }
        self.id = response.session_id;
        if self.id != NO_SESSION {
            (self.epoch, self.refusals) = (next_epoch(self.sent_epoch), 0);
        } else if response.throttle_time_ms <= 0 {
            self.refusals = self.refusals.saturating_add(1);
        }
        if was_full { Listing::Full } else { Listing::Incremental }
    }

    /// Returns how many times in a row the server has declined to open the session.
    pub fn refusals(&self) -> u32 {
        self.refusals
    }

    /// Returns the request that frees the session's slot at the server, if it has one.
    pub fn close(self) -> Option<FetchRequest> {
        (self.id != NO_SESSION)
            .then(|| FetchRequest::default().with_session_id(self.id).with_session_epoch(CLOSE))
    }
}

/// Returns the epoch after `epoch`. Epochs wrap around to 1.
fn next_epoch(epoch: i32) -> i32 {
    epoch.checked_add(1).unwrap_or(1)
}
