//! Committed offsets of views: a group that has read all matches shows no lag.

use std::collections::BTreeSet;

use bytes::Bytes;
use kafka_protocol::messages::{
    ApiKey, OffsetCommitRequest, OffsetFetchResponse, RequestHeader, TxnOffsetCommitRequest,
};
use kafka_protocol::protocol::{Decodable as _, StrBytes};
use stream::committed;
use stream::metadata::Metadata;
use stream::view_topics::Lifetime;

use crate::cluster::{Cluster, METADATA, metadata_request};
use crate::codes::UNSTABLE_OFFSET;
use crate::connection::encode;
use crate::reads::Reads;
use crate::view::{ByTopic, View, Views};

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

/// The committed offset of one partition of a view, in a response of any version.
struct Commit<'r> {
    view: &'r View,
    partition: i32,
    offset: &'r mut i64,
    epoch: &'r mut i32,
    metadata: &'r mut Option<StrBytes>,
    error_code: &'r mut i16,
}

/// Unpacks each offset in a view. Raises it to the end of what was filtered, if no record in between matches.
///
/// Removes an offset whose source was deleted, as brokers do. If the node cannot tell to which source it belongs, the client has to ask again.
pub(crate) async fn show(response: &mut OffsetFetchResponse, reads: &Reads) {
    let views = reads.views.served();
    let cluster = &reads.fetches.cluster;
    let commits = commits_of_views(response, &views, &cluster.metadata());
    confirm_sources(cluster, commits.iter().map(|commit| commit.view.source.as_str()).collect()).await;
    let known = cluster.metadata();
    for Commit { view, partition, offset, epoch, metadata, error_code } in commits {
        let lifetime = reads.views.lifetime(view, &known);
        if !matches!(lifetime, Lifetime::Current(_)) {
            *offset = -1;
            *epoch = -1;
            let is_source_deleted = known.knows(&view.topic) && !known.knows(&view.source);
            if lifetime != Lifetime::Outlived && !is_source_deleted {
                *error_code = UNSTABLE_OFFSET;
            }
            continue;
        }
        if let Some((real, own)) = metadata.as_deref().and_then(|text| committed::unpack(*offset, text)) {
            (*offset, *metadata) = (real, Some(own.to_owned().into()));
        }
        if let Some(later) = reads.fetches.skip_unmatched(view, partition, (*offset, *epoch)) {
            (*offset, *epoch) = later;
        }
    }
}

/// Refreshes the metadata if a broker has other ids for the sources. A group may start right after its source was created again.
async fn confirm_sources(cluster: &Cluster, sources: BTreeSet<&str>) {
    if sources.is_empty() {
        return;
    }
    let Ok(response) = cluster.ask_any(METADATA, &metadata_request(sources.iter().copied())).await else {
        return;
    };
    let latest = Metadata::from(response);
    let known = cluster.metadata();
    if sources.iter().any(|source| latest.topic_id(source) != known.topic_id(source)) {
        _ = cluster.refresh().await;
    }
}

fn commits_of_views<'r>(
    response: &'r mut OffsetFetchResponse,
    views: &'r ByTopic,
    known: &Metadata,
) -> Vec<Commit<'r>> {
    // The partitions have another type from version 8 on, with the same fields.
    macro_rules! commit {
        ($view:expr, $one:expr) => {
            Commit {
                view: $view,
                partition: $one.partition_index,
                offset: &mut $one.committed_offset,
                epoch: &mut $one.committed_leader_epoch,
                metadata: &mut $one.metadata,
                error_code: &mut $one.error_code,
            }
        };
    }
    let mut commits = Vec::new();
    for topic in &mut response.topics {
        let Some(view) = views.get(topic.name.as_str()) else { continue };
        commits.extend(topic.partitions.iter_mut().map(|one| commit!(view, one)));
    }
    for topic in response.groups.iter_mut().flat_map(|group| &mut group.topics) {
        // From version 10 on, a response has the id of a topic in place of its name.
        let name = known.topic_name(topic.topic_id.as_u128()).unwrap_or(&topic.name);
        let Some(view) = views.get(name) else { continue };
        commits.extend(topic.partitions.iter_mut().map(|one| commit!(view, one)));
    }
    commits.retain(|commit| *commit.offset >= 0);
    commits
}
