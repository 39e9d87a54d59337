//! Responses to admin requests about views.
//!
//! Clients send a request about a partition of a view to the leader of its source. That broker may not have the view's own topic, and
//! clients would retry its `NOT_LEADER_OR_FOLLOWER` until they time out.

use bytes::Bytes;
use kafka_protocol::messages::write_txn_markers_request::WritableTxnMarkerTopic;
use kafka_protocol::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use kafka_protocol::messages::{
    ApiKey, DeleteRecordsResponse, DescribeConfigsResponse, DescribeProducersResponse, RequestHeader,
    WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};
use kafka_protocol::protocol::Decodable as _;

use crate::codes::{INVALID_TOPIC, NOT_LEADER, TOPIC_REFUSED};
use crate::topics::settings::{POLICY, TOPIC};
use crate::view::{ByTopic, Policy, Views};

/// Requests whose responses are changed.
pub(crate) const REQUESTS: [ApiKey; 3] =
    [ApiKey::DeleteRecords, ApiKey::DescribeProducers, ApiKey::DescribeConfigs];

/// Records cannot be deleted from a view. Its own topic is empty, so the request has changed nothing.
pub(crate) fn refuse_deletion(response: &mut DeleteRecordsResponse, views: &ByTopic) {
    let topics = response.topics.iter_mut().filter(|topic| views.contains_key(topic.name.as_str()));
    for partition in topics.flat_map(|topic| &mut topic.partitions) {
        if partition.error_code != TOPIC_REFUSED {
            (partition.error_code, partition.low_watermark) = (INVALID_TOPIC, -1);
        }
    }
}

/// Returns the response to `abortTransaction` in a view, or `None` for any other request for markers. It must not reach a broker: a marker
/// in the view's own topic would turn the view off.
pub(crate) fn refuse_abort(
    version: i16,
    mut request: Bytes,
    views: &ByTopic,
) -> Option<WriteTxnMarkersResponse> {
    RequestHeader::decode(&mut request, ApiKey::WriteTxnMarkers.request_header_version(version)).ok()?;
    // Admin clients send one marker.
    let [marker]: [_; 1] =
        WriteTxnMarkersRequest::decode(&mut request, version).ok()?.markers.try_into().ok()?;
    if !marker.topics.iter().any(|topic| views.contains_key(topic.name.as_str())) {
        return None;
    }
    let partition = |index| {
        WritableTxnMarkerPartitionResult::default().with_partition_index(index).with_error_code(INVALID_TOPIC)
    };
    let topic = |WritableTxnMarkerTopic { name, partition_indexes, .. }| {
        let partitions = partition_indexes.into_iter().map(partition).collect();
        WritableTxnMarkerTopicResult::default().with_name(name).with_partitions(partitions)
    };
    let result = WritableTxnMarkerResult::default().with_producer_id(marker.producer_id);
    let result = result.with_topics(marker.topics.into_iter().map(topic).collect());
    Some(WriteTxnMarkersResponse::default().with_markers(vec![result]))
}

/// A view has no producers.
pub(crate) fn show_no_producers(response: &mut DescribeProducersResponse, views: &ByTopic) {
    let topics = response.topics.iter_mut().filter(|topic| views.contains_key(topic.name.as_str()));
    for partition in topics.flat_map(|topic| &mut topic.partitions) {
        if partition.error_code == NOT_LEADER {
            (partition.error_code, partition.error_message) = (0, None);
        }
    }
}

/// A view has the `cleanup.policy` of its source.
pub(crate) fn show_policies(response: &mut DescribeConfigsResponse, views: &Views) {
    for topic in response.results.iter_mut().filter(|result| result.resource_type == TOPIC) {
        if let Some(Policy::Known(value, origin)) = views.policy(&topic.resource_name)
            && let Some(setting) = topic.configs.iter_mut().find(|setting| &*setting.name == POLICY)
        {
            (setting.value, setting.config_source) = (Some(value.into()), origin);
            setting.synonyms.clear();
        }
    }
}
