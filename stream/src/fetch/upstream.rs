//! The requests to brokers and peers, their responses, and the jobs that apply views.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{FetchRequest, FetchResponse};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::cache::Watermarks;
use super::routing::Server;
use super::{ConsumerId, PartitionKey, TopicKey, group_by_topic};
use crate::batch::batches;
use crate::ranges::{Amount, Chunk, Failures, Log};

/// Identifies an [`UpstreamRequest`] or a [`FilterJob`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub(super) u64);

/// A log, and an offset in it.
pub(super) type Position = (Log, i64);

/// The records of a log from an offset on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Read {
    /// The name of the topic with the records.
    pub topic: Arc<str>,
    /// The partition, with the view and the isolation level.
    pub log: Log,
    /// The first offset.
    pub offset: i64,
    /// Maximum number of bytes, unless the first batch is longer.
    pub(super) max_bytes: u64,
    /// Whether the log is a view that ends at a record that it cannot evaluate.
    pub(super) stops_at_errors: bool,
}

impl Read {
    pub(super) fn position(&self) -> Position {
        (self.log, self.offset)
    }

    /// Returns the same read without its view.
    pub(super) fn of_source(&self) -> Self {
        Self { log: Log { view: 0, ..self.log }, stops_at_errors: false, ..self.clone() }
    }

    /// Returns the partition as requests name it. They have the topic's id, so that no server answers from another topic of that name.
    pub(super) fn partition_key(&self) -> PartitionKey {
        (TopicKey::Id(Uuid::from_u128(self.log.topic)), self.log.partition)
    }

    pub(super) fn at(&self, offset: i64) -> Self {
        Self { offset, ..self.clone() }
    }
}

/// A fetch request for a broker or a peer.
#[derive(Debug)]
pub struct UpstreamRequest {
    /// The id for the outcome.
    pub id: RequestId,
    /// The receiver.
    pub server: Server,
    /// The id of the view that a peer has to apply. It is 0 for a broker.
    pub view: u64,
    /// The consumer whose backlog is read. It is `None` for a request in the node's own name.
    pub owner: Option<RequestOwner>,
    /// The message.
    pub message: FetchRequest,
}

/// The consumer whose quota a request counts in.
#[derive(Debug)]
pub struct RequestOwner {
    /// The consumer.
    pub consumer: ConsumerId,
    /// The client id for the request's header.
    pub client_id: Option<StrBytes>,
    /// Whether the request is sent on the consumer's own connection, and so by its user. Otherwise it is sent by the node's user.
    pub uses_own_connection: bool,
}

/// The reason why a request has no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpstreamFailure {
    /// The server cannot be read. The consumers that wait get an error.
    Unreachable,
    /// The owner's connection has ended, or the peer is avoided from now on. The consumers that wait try again in another way.
    Aborted,
}

/// Records of a source that a view has to be applied to.
#[derive(Debug)]
pub struct FilterJob {
    /// The id for the outcome.
    pub id: RequestId,
    /// The part of the view that is wanted.
    pub read: Read,
    /// The source from that offset on. It is `None` if the offset is outside of the source's log.
    pub source: Option<Chunk>,
}

/// The response of a broker or a peer, with the records of each partition in a chunk of its own.
#[derive(Debug)]
pub struct UpstreamResponse {
    pub(super) error_code: i16,
    pub(super) session_id: i32,
    /// The time for which the server refuses further requests, because of a quota.
    pub throttle: Duration,
    /// The bytes of all records.
    pub record_bytes: usize,
    pub(super) partitions: Vec<(PartitionKey, PartitionReply)>,
}

/// One partition of an [`UpstreamResponse`].
#[derive(Debug)]
pub(super) struct PartitionReply {
    pub(super) error_code: i16,
    /// The broker that should be read in place of the leader (KIP-392).
    pub(super) preferred_replica: Option<i32>,
    /// `None` if a peer does not know them.
    pub(super) watermarks: Option<Watermarks>,
    /// The complete batches. If there is none, `next` has no meaning.
    pub(super) chunk: Chunk,
}

impl UpstreamResponse {
    /// Converts a message that was decoded from a buffer of `buffer_bytes`.
    ///
    /// A peer's `filtered` has an item for each partition: the records that it has looked at, and the failures.
    pub fn new(message: FetchResponse, buffer_bytes: usize, filtered: Vec<(Amount, Failures)>) -> Self {
        let all = message.responses.iter().flat_map(|topic| &topic.partitions);
        let record_bytes = all.map(|data| data.records.as_ref().map_or(0, Bytes::len)).sum();
        let mut filtered = filtered.into_iter();
        let mut partitions = Vec::new();
        for topic in message.responses {
            let key = TopicKey::of(&topic.topic, topic.topic_id);
            for data in topic.partitions {
                let partition = (key.clone(), data.partition_index);
                partitions.push((partition, PartitionReply::new(data, filtered.next(), buffer_bytes)));
            }
        }
        Self {
            error_code: message.error_code,
            session_id: message.session_id,
            throttle: Duration::from_millis(message.throttle_time_ms.try_into().unwrap_or(0)),
            record_bytes,
            partitions,
        }
    }
}

impl PartitionReply {
    fn new(data: PartitionData, filtered: Option<(Amount, Failures)>, buffer_bytes: usize) -> Self {
        let watermarks = Watermarks::of(&data);
        let records = data.records.unwrap_or_default();
        let mut kept = Amount::default();
        let mut next = 0;
        for batch in batches(&records) {
            kept += Amount { records: batch.records() as u64, bytes: batch.byte_len() as u64 };
            next = batch.next_offset();
        }
        let len = kept.bytes as usize;
        // A slice keeps the whole buffer in memory, but counts only with its own length.
        let batches = if len >= buffer_bytes - buffer_bytes / 8 {
            records.slice(..len)
        } else {
            Bytes::copy_from_slice(&records[..len])
        };
        let aborted = data.aborted_transactions.unwrap_or_default().into_iter();
        let aborted = aborted.map(|aborted| (aborted.producer_id.0, aborted.first_offset)).collect();
        let (source, failures) = filtered.unwrap_or((kept, Failures::default()));
        Self {
            error_code: data.error_code,
            preferred_replica: (data.preferred_read_replica.0 >= 0).then_some(data.preferred_read_replica.0),
            watermarks,
            chunk: Chunk { batches, next, aborted, source, kept, failures },
        }
    }
}

/// Returns reads as the topics of a request.
pub(super) fn fetch_topics<'r>(
    reads: impl IntoIterator<Item = (&'r PartitionKey, &'r Read)>,
) -> Vec<FetchTopic> {
    let partitions = reads.into_iter().map(|((topic, index), read)| {
        let partition = FetchPartition::default()
            .with_partition(*index)
            .with_current_leader_epoch(read.log.epoch)
            .with_fetch_offset(read.offset)
            .with_partition_max_bytes(wire_bytes(read.max_bytes));
        (topic.clone(), partition)
    });
    let topic = |(key, partitions): (TopicKey, _)| {
        FetchTopic::default().with_topic(key.name()).with_topic_id(key.id()).with_partitions(partitions)
    };
    group_by_topic(partitions).into_iter().map(topic).collect()
}

/// Returns a number of bytes as a message has it.
pub(super) fn wire_bytes(bytes: u64) -> i32 {
    bytes.try_into().unwrap_or(i32::MAX)
}

/// Returns a duration as a message has it, rounded up.
pub(super) fn wire_millis(duration: Duration) -> i32 {
    duration.as_micros().div_ceil(1000).try_into().unwrap_or(i32::MAX)
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::fetch_response::FetchableTopicResponse;
    use kafka_protocol::protocol::{Decodable as _, Encodable as _};

    use super::*;
    use crate::batch::gap_before;

    /// Returns whether the records of the first partition keep the buffer of their response alive.
    fn keeps_buffer(records: Vec<u8>, empty_partitions: usize) -> bool {
        let mut partitions = vec![PartitionData::default(); 1 + empty_partitions];
        partitions[0].records = Some(records.into());
        let topic = FetchableTopicResponse::default().with_partitions(partitions);
        let mut buffer = Vec::new();
        FetchResponse::default().with_responses(vec![topic]).encode(&mut buffer, 13).unwrap();
        let buffer = Bytes::from(buffer);
        let message = FetchResponse::decode(&mut buffer.clone(), 13).unwrap();
        let response = UpstreamResponse::new(message, buffer.len(), Vec::new());
        assert!(!response.partitions[0].1.chunk.batches.is_empty());
        !buffer.is_unique()
    }

    #[test]
    fn records_share_the_buffer_of_a_response_only_if_they_fill_it() {
        let batch = gap_before((1, -1));
        assert!(keeps_buffer(batch.repeat(100), 0));
        // Without a fetch session, a response lists all partitions.
        assert!(!keeps_buffer(batch.to_vec(), 1500));
        // A broker cuts the last batch off at the limit of the request.
        let mut cut_off = batch.repeat(2);
        cut_off.truncate(batch.len() * 7 / 4);
        assert!(!keeps_buffer(cut_off, 0));
        assert!(!keeps_buffer(batch.repeat(100), 50));
    }
}
