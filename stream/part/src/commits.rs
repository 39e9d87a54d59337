//! Shows the committed offsets of views without the lag of records that do not match.

use kafka_protocol::messages::OffsetFetchResponse;

use crate::reads::Reads;

/// Raises each offset in a view to the end of what was filtered, if no record in between matches.
pub(crate) fn raise(response: &mut OffsetFetchResponse, reads: &Reads) {
    let (views, fetches) = (reads.views.served(), &reads.fetches);
    let raise = |topic: &str, partition: i32, offset: &mut i64, epoch: &mut i32| {
        if let Some(higher) = views.get(topic).and_then(|view| fetches.skip(view, partition, *offset)) {
            // The committed epoch may have ended before the new offset, which clients would take for a truncated log.
            (*offset, *epoch) = (higher, -1);
        }
    };
    for topic in &mut response.topics {
        for found in &mut topic.partitions {
            raise(
                &topic.name,
                found.partition_index,
                &mut found.committed_offset,
                &mut found.committed_leader_epoch,
            );
        }
    }
    // Answers have several groups from version 8 on, and ids in place of names from version 10 on.
    for topic in response.groups.iter_mut().flat_map(|group| &mut group.topics) {
        let name =
            fetches.cluster.topic_name(topic.topic_id.as_u128()).unwrap_or_else(|| topic.name.to_string());
        for found in &mut topic.partitions {
            raise(
                &name,
                found.partition_index,
                &mut found.committed_offset,
                &mut found.committed_leader_epoch,
            );
        }
    }
}
