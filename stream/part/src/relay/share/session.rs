//! Tracks the partitions of a share session, and keeps refused topics out of the broker's side of it.
//!
//! A request lists only the partitions that have changed. Filtering responses would not do: the broker would count a delivery for each
//! record that the node removes, and discard the record after a few of them.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use kafka_protocol::messages::share_fetch_response::{
    LeaderIdAndEpoch, PartitionData, ShareFetchableTopicResponse,
};
use kafka_protocol::messages::{ShareFetchRequest, ShareFetchResponse};
use kafka_protocol::protocol::StrBytes;

use crate::BoxError;
use crate::cluster::topic_id;

/// The epoch of a request that opens a session.
const FIRST_EPOCH: i32 = 0;
/// Maximum number of partitions in a session.
const MAX_PARTITIONS: usize = 20_000;

/// The error for each partition of a topic.
pub(super) struct Refusal {
    pub(super) code: i16,
    pub(super) message: String,
}

/// The refused topics by their ids.
pub(super) type Refusals = BTreeMap<u128, Refusal>;

/// A share session, as the client sees it. For each request, call `add_partitions`, `withhold` and `finish` in this order.
pub(super) struct ShareSession {
    /// The ids of the group and of the member.
    owner: [String; 2],
    topics: BTreeMap<u128, SessionTopic>,
    /// The topics and partitions that the current request removes. They stay until its response, which may have results for them.
    forgotten: Vec<(u128, i32)>,
}

#[derive(Default)]
struct SessionTopic {
    name: Option<String>,
    partitions: BTreeSet<i32>,
    /// Whether the broker's session lacks this topic, because the node has refused it.
    is_withheld: bool,
}

impl ShareSession {
    /// Returns the session of a request. `None` if it was not opened on this connection, so that the node does not know its partitions.
    pub(super) fn open_or_resume(current: Option<Self>, request: &ShareFetchRequest) -> Option<Self> {
        let group = request.group_id.as_ref().map_or("", |group| group.as_str());
        let member = request.member_id.as_deref().unwrap_or_default();
        if request.share_session_epoch == FIRST_EPOCH {
            let owner = [group.to_owned(), member.to_owned()];
            return Some(Self { owner, topics: BTreeMap::new(), forgotten: Vec::new() });
        }
        current.filter(|session| session.owner == [group, member])
    }

    /// Adds the partitions that a request lists, and notes those that it removes.
    pub(super) fn add_partitions(&mut self, request: &ShareFetchRequest) -> Result<(), BoxError> {
        for listed in &request.topics {
            let topic = self.topics.entry(listed.topic_id.as_u128()).or_default();
            topic.partitions.extend(listed.partitions.iter().map(|partition| partition.partition_index));
        }
        // A broker ignores this list in the request that opens a session.
        if request.share_session_epoch != FIRST_EPOCH {
            for topic in &request.forgotten_topics_data {
                self.forgotten
                    .extend(topic.partitions.iter().map(|index| (topic.topic_id.as_u128(), *index)));
            }
        }
        let count: usize = self.topics.values().map(|topic| topic.partitions.len().max(1)).sum();
        if count > MAX_PARTITIONS {
            return Err(format!("a share session has more than {MAX_PARTITIONS} partitions").into());
        }
        Ok(())
    }

    /// Returns the id of each topic, and its name, which the caller fills in. An id never gets another name.
    pub(super) fn topic_names(&mut self) -> impl Iterator<Item = (u128, &mut Option<String>)> {
        self.topics.iter_mut().map(|(id, topic)| (*id, &mut topic.name))
    }

    /// Changes a request so that it removes newly refused topics from the broker's session, and restores those that are allowed again.
    pub(super) fn withhold(&mut self, request: &mut ShareFetchRequest, refusals: &Refusals) {
        request.topics.retain(|listed| !refusals.contains_key(&listed.topic_id.as_u128()));
        for (id, topic) in &mut self.topics {
            let is_refused = refusals.contains_key(id);
            if is_refused == topic.is_withheld {
                continue;
            }
            topic.is_withheld = is_refused;
            if !is_refused {
                list_partitions(request, *id, topic.partitions.clone());
            } else if request.share_session_epoch > FIRST_EPOCH {
                let forgotten = ForgottenTopic::default()
                    .with_topic_id(topic_id(*id).topic_id)
                    .with_partitions(topic.partitions.iter().copied().collect());
                request.forgotten_topics_data.push(forgotten);
            }
        }
    }

    /// Adds the refusals to the broker's response, and removes the partitions that the request has forgotten.
    ///
    /// # Errors
    /// If the response has records of a topic that the node has not allowed. The member has then changed its session on another connection.
    pub(super) fn finish(
        &mut self,
        response: &mut ShareFetchResponse,
        refusals: &Refusals,
    ) -> Result<(), BoxError> {
        for returned in &response.responses {
            let is_allowed =
                self.topics.get(&returned.topic_id.as_u128()).is_some_and(|topic| !topic.is_withheld);
            let mut records = returned.partitions.iter().filter_map(|partition| partition.records.as_ref());
            if !is_allowed && records.any(|records| !records.is_empty()) {
                return Err("a share session has a topic that was added on another connection".into());
            }
        }
        for (id, topic) in &self.topics {
            let Some(refusal) = refusals.get(id) else { continue };
            let refused = ShareFetchableTopicResponse::default()
                .with_topic_id(topic_id(*id).topic_id)
                .with_partitions(refusal.for_partitions(&topic.partitions));
            response.responses.push(refused);
        }
        for (id, index) in std::mem::take(&mut self.forgotten) {
            if let Some(topic) = self.topics.get_mut(&id) {
                topic.partitions.remove(&index);
            }
        }
        self.topics.retain(|_, topic| !topic.partitions.is_empty());
        Ok(())
    }
}

impl Refusal {
    /// Returns the result for each partition. It also refuses the partition's acknowledgements, which the broker has not seen.
    fn for_partitions(&self, indexes: &BTreeSet<i32>) -> Vec<PartitionData> {
        let message = StrBytes::from_string(self.message.clone());
        let result = PartitionData::default()
            .with_error_code(self.code)
            .with_error_message(Some(message))
            .with_acknowledge_error_code(self.code)
            .with_current_leader(LeaderIdAndEpoch::default().with_leader_id(-1).with_leader_epoch(-1))
            .with_records(Some(bytes::Bytes::new()));
        indexes.iter().map(|index| result.clone().with_partition_index(*index)).collect()
    }
}

/// Adds those partitions of a topic to a request that it does not list yet.
fn list_partitions(request: &mut ShareFetchRequest, id: u128, mut missing: BTreeSet<i32>) {
    let listed = request.topics.iter().position(|topic| topic.topic_id.as_u128() == id);
    let mut topic = match listed {
        Some(position) => request.topics.swap_remove(position),
        None => FetchTopic::default().with_topic_id(topic_id(id).topic_id),
    };
    for partition in &topic.partitions {
        missing.remove(&partition.partition_index);
    }
    topic
        .partitions
        .extend(missing.into_iter().map(|index| FetchPartition::default().with_partition_index(index)));
    request.topics.push(topic);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(epoch: i32, topics: &[u128]) -> ShareFetchRequest {
        let mut request = ShareFetchRequest::default().with_share_session_epoch(epoch);
        for id in topics {
            list_partitions(&mut request, *id, BTreeSet::from([0, 1]));
        }
        request
    }

    fn forgotten(id: u128) -> Vec<ForgottenTopic> {
        vec![ForgottenTopic::default().with_topic_id(topic_id(id).topic_id).with_partitions(vec![0, 1])]
    }

    /// Returns the request for the broker, and the topics that the client sees refused.
    fn relay(
        session: &mut ShareSession,
        mut request: ShareFetchRequest,
        refused: &[u128],
    ) -> (ShareFetchRequest, Vec<u128>) {
        let refusals = refused.iter().map(|id| (*id, Refusal { code: 29, message: String::new() })).collect();
        let mut response = ShareFetchResponse::default();
        session.add_partitions(&request).unwrap();
        session.withhold(&mut request, &refusals);
        session.finish(&mut response, &refusals).unwrap();
        (request, response.responses.iter().map(|topic| topic.topic_id.as_u128()).collect())
    }

    fn open() -> ShareSession {
        ShareSession::open_or_resume(None, &request(0, &[])).unwrap()
    }

    #[test]
    fn the_broker_s_session_has_a_topic_only_while_it_is_allowed() {
        let session = &mut open();
        assert_eq!(relay(session, request(0, &[7, 8]), &[8]), (request(0, &[7]), vec![8]));
        assert_eq!(relay(session, request(1, &[]), &[]), (request(1, &[8]), vec![]));
        let removal = request(2, &[]).with_forgotten_topics_data(forgotten(7));
        assert_eq!(relay(session, request(2, &[]), &[7]), (removal, vec![7]));
        assert_eq!(relay(session, request(3, &[7]), &[7]), (request(3, &[]), vec![7]));
        assert_eq!(relay(session, request(4, &[7]), &[]), (request(4, &[7]), vec![]));
    }

    #[test]
    fn a_topic_that_the_client_forgets_is_not_restored() {
        let session = &mut open();
        relay(session, request(0, &[7]), &[7]);
        relay(session, request(1, &[]).with_forgotten_topics_data(forgotten(7)), &[7]);
        assert_eq!(relay(session, request(2, &[]), &[]), (request(2, &[]), vec![]));
    }

    #[test]
    fn a_session_from_another_connection_shows_no_records() {
        let other = request(1, &[]).with_member_id(Some("other".into()));
        assert!(ShareSession::open_or_resume(None, &other).is_none());
        assert!(ShareSession::open_or_resume(Some(open()), &other).is_none());
        let partition = PartitionData::default().with_records(Some("records".into()));
        let topic = ShareFetchableTopicResponse::default().with_partitions(vec![partition]);
        let mut response = ShareFetchResponse::default().with_responses(vec![topic]);
        assert!(open().finish(&mut response, &Refusals::new()).is_err());
    }

    #[test]
    fn a_session_cannot_grow_without_end() {
        let mut session = open();
        let topics: Vec<u128> = (0..MAX_PARTITIONS as u128 / 2).collect();
        assert!(session.add_partitions(&request(1, &topics)).is_ok());
        assert!(session.add_partitions(&request(2, &[u128::MAX])).is_err());
    }
}
