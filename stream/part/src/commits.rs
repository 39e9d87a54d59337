//! Committed offsets of views: a group that has read all matches shows no lag.

use bytes::Bytes;
use kafka_protocol::messages::{
    ApiKey, OffsetCommitRequest, OffsetFetchResponse, RequestHeader, TxnOffsetCommitRequest,
};
use kafka_protocol::protocol::{Decodable as _, StrBytes};
use stream::committed;

use crate::connection::encode;
use crate::reads::Reads;
use crate::view::Views;

/// Requests that commit offsets.
pub(crate) const REQUESTS: [ApiKey; 2] = [ApiKey::OffsetCommit, ApiKey::TxnOffsetCommit];

/// Returns a commit with the offsets of views in the form of [`committed`], and its length in front. `None` if it cannot be decoded. It can
/// pass as it is then, because nodes understand both forms.
pub(crate) fn pack(key: ApiKey, version: i16, mut request: Bytes, views: &Views) -> Option<Bytes> {
    let header_version = key.request_header_version(version);
    let header = RequestHeader::decode(&mut request, header_version).ok()?;
    let pack = |topic: &str, partition: i32, offset: &mut i64, metadata: &mut Option<StrBytes>| {
        if let Some(end) = views.end_at_brokers(topic, partition)
            && let Some(packed) = committed::pack(*offset, end, metadata.as_deref().unwrap_or_default())
        {
            (*offset, *metadata) = (end, Some(packed.into()));
        }
    };
    if key == ApiKey::OffsetCommit {
        let mut commit = OffsetCommitRequest::decode(&mut request, version).ok()?;
        for topic in &mut commit.topics {
            for one in &mut topic.partitions {
                pack(
                    &topic.name,
                    one.partition_index,
                    &mut one.committed_offset,
                    &mut one.committed_metadata,
                );
            }
        }
        return encode(&header, header_version, &commit, version).ok();
    }
    let mut commit = TxnOffsetCommitRequest::decode(&mut request, version).ok()?;
    for topic in &mut commit.topics {
        for one in &mut topic.partitions {
            pack(&topic.name, one.partition_index, &mut one.committed_offset, &mut one.committed_metadata);
        }
    }
    encode(&header, header_version, &commit, version).ok()
}

/// Unpacks each offset in a view. Raises it to the end of what was filtered, if no record in between matches.
pub(crate) fn show(response: &mut OffsetFetchResponse, reads: &Reads) {
    let (views, fetches) = (reads.views.served(), &reads.fetches);
    let show = |topic: &str,
                partition: i32,
                (offset, epoch, metadata): (&mut i64, &mut i32, &mut Option<StrBytes>)| {
        let Some(view) = views.get(topic) else { return };
        if let Some((real, own)) = metadata.as_deref().and_then(|text| committed::unpack(*offset, text)) {
            (*offset, *metadata) = (real, Some(own.to_owned().into()));
        }
        if let Some(higher) = fetches.skip_unmatched(view, partition, *offset) {
            // The committed epoch may have ended before the new offset, which clients would take for a truncated log.
            (*offset, *epoch) = (higher, -1);
        }
    };
    for topic in &mut response.topics {
        for one in &mut topic.partitions {
            let commit = (&mut one.committed_offset, &mut one.committed_leader_epoch, &mut one.metadata);
            show(&topic.name, one.partition_index, commit);
        }
    }
    // Answers have several groups from version 8 on.
    for topic in response.groups.iter_mut().flat_map(|group| &mut group.topics) {
        // From version 10 on, they have the id of a topic in place of its name.
        let by_id = fetches.cluster.topic_name(topic.topic_id.as_u128());
        let name = by_id.as_deref().filter(|_| topic.name.is_empty()).unwrap_or(&topic.name);
        for one in &mut topic.partitions {
            let commit = (&mut one.committed_offset, &mut one.committed_leader_epoch, &mut one.metadata);
            show(name, one.partition_index, commit);
        }
    }
}
