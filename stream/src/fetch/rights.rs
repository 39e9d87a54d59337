//! Checks that a client may read a topic, on the client's own connection to its broker.
//!
//! A check is a fetch request for a partition that does not exist. A broker looks at the right `Read` before it looks for the partition.
//! So the error code tells the right, and the size of the response does not depend on the topic.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{FetchRequest, FetchResponse};

use super::TopicKey;
use super::session::CLOSE_EPOCH;
use crate::codes;

/// How long a right is valid, from the time at which its check was sent.
const RIGHT_TTL: Duration = Duration::from_secs(5);
/// A right of this age is renewed in the background, so that no request has to wait for it.
const RENEWAL_AGE: Duration = Duration::from_secs(3);
/// A partition that no topic has.
const ABSENT_PARTITION: i32 = i32::MAX;
/// The last version of a fetch request that has the names of topics. The next one has their ids.
const LAST_VERSION_WITH_NAMES: i16 = 12;

/// A request that checks the rights to some topics.
#[derive(Debug)]
pub struct RightsCheck {
    /// Either all are names, or all are ids.
    topics: Vec<TopicKey>,
    sent: Instant,
}

impl RightsCheck {
    /// Returns the version in which the request has to be sent.
    pub fn version(&self) -> i16 {
        LAST_VERSION_WITH_NAMES + i16::from(matches!(self.topics.first(), Some(TopicKey::Id(_))))
    }

    /// Returns the request.
    pub fn message(&self) -> FetchRequest {
        let topic = |key: &TopicKey| {
            let partition = FetchPartition::default().with_partition(ABSENT_PARTITION);
            FetchTopic::default()
                .with_topic(key.name())
                .with_topic_id(key.id())
                .with_partitions(vec![partition])
        };
        FetchRequest::default()
            .with_session_epoch(CLOSE_EPOCH)
            .with_topics(self.topics.iter().map(topic).collect())
    }
}

/// The result of the last check of a topic.
struct Verdict {
    /// The time at which the check was sent.
    checked: Instant,
    /// The error code for the client, or `None` if it may read the topic.
    refusal: Option<i16>,
}

/// The rights of one connection.
///
/// For a request, send each [`missing_check`](Self::missing_check) and wait for it. Then [`verdict`](Self::verdict) knows all its topics.
#[derive(Default)]
pub struct Rights {
    verdicts: HashMap<TopicKey, Verdict>,
}

impl Rights {
    /// Returns whether a request that has arrived at `arrived` may read a topic, or the error code for it. Returns `None` if that is unknown.
    pub fn verdict(&self, topic: &TopicKey, arrived: Instant) -> Option<Result<(), i16>> {
        let Verdict { checked, refusal } = self.verdicts.get(topic)?;
        match refusal {
            None => (arrived < *checked + RIGHT_TTL).then_some(Ok(())),
            // A refusal is not reused, because the right may have been given since.
            Some(code) => (arrived <= *checked).then_some(Err(*code)),
        }
    }

    /// Returns a check that a request has to wait for, because some of its topics have no verdict.
    pub fn missing_check(&self, topics: &[TopicKey], arrived: Instant, now: Instant) -> Option<RightsCheck> {
        check_of(topics.iter().filter(|topic| self.verdict(topic, arrived).is_none()), now)
    }

    /// Returns a check of all these topics, if one of their rights expires soon.
    pub fn renewal(&self, topics: &[TopicKey], now: Instant) -> Option<RightsCheck> {
        let is_due = |verdict: &Verdict| verdict.refusal.is_none() && now >= verdict.checked + RENEWAL_AGE;
        if !topics.iter().filter_map(|topic| self.verdicts.get(topic)).any(is_due) {
            return None;
        }
        check_of(topics.iter(), now)
    }

    /// Notes the broker's response to a check. A broker that throttles the client answers for no topic, so the check has to be repeated.
    pub fn handle_response(&mut self, check: RightsCheck, response: &FetchResponse) {
        self.verdicts.retain(|_, verdict| check.sent < verdict.checked + 2 * RIGHT_TTL);
        let mut error_codes = HashMap::new();
        for topic in &response.responses {
            error_codes.extend(
                topic
                    .partitions
                    .first()
                    .map(|data| (TopicKey::of(&topic.topic, topic.topic_id), data.error_code)),
            );
        }
        for topic in check.topics {
            let refusal = match error_codes.get(&topic) {
                Some(&codes::UNKNOWN_TOPIC) => None,
                None if response.throttle_time_ms > 0 => continue,
                // No broker of Apache Kafka answers like this, so it proves no right.
                None | Some(0) => Some(codes::UNKNOWN),
                Some(code) => Some(*code),
            };
            self.verdicts.insert(topic, Verdict { checked: check.sent, refusal });
        }
    }
}

/// Returns a check of the first topic, and of those that are named in the same way.
fn check_of<'t>(topics: impl Iterator<Item = &'t TopicKey>, now: Instant) -> Option<RightsCheck> {
    let mut topics: Vec<TopicKey> = topics.cloned().collect();
    let first = std::mem::discriminant(topics.first()?);
    topics.retain(|topic| std::mem::discriminant(topic) == first);
    Some(RightsCheck { topics, sent: now })
}
