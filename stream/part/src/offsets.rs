//! Asks leaders where partitions begin and end.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::future::join_all;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{BrokerId, ListOffsetsRequest};
use stream::tails::OffsetAndEpoch;

use crate::cluster::{Cluster, topic_name};

/// The version in which the node asks for offsets.
const LIST_OFFSETS: i16 = 7;

/// An end of a log, with the timestamp that stands for it.
#[derive(Clone, Copy)]
pub(crate) enum End {
    Earliest = -2,
    Latest = -1,
}

/// The name of a topic, and the number of a partition.
pub(crate) type Partition = (String, i32);

impl Cluster {
    /// Returns an end of each partition whose leader tells it, with the leader epoch at that offset.
    pub(crate) async fn offsets(
        &self,
        partitions: &[Partition],
        end: End,
    ) -> HashMap<Partition, OffsetAndEpoch> {
        let mut by_broker: HashMap<_, HashMap<&str, Vec<_>>> = HashMap::new();
        let metadata = self.metadata();
        for (topic, index) in partitions {
            let Some(leader) = metadata.leader(topic, *index) else { continue };
            let partition =
                ListOffsetsPartition::default().with_partition_index(*index).with_timestamp(end as i64);
            by_broker.entry(&leader.broker.address).or_default().entry(topic).or_default().push(partition);
        }
        let mut questions = Vec::new();
        for (broker, topics) in by_broker {
            let topic = |(name, partitions)| {
                ListOffsetsTopic::default().with_name(topic_name(name)).with_partitions(partitions)
            };
            // The id -1 is a consumer's, which sees only records that all replicas have.
            let request = ListOffsetsRequest::default().with_replica_id(BrokerId(-1));
            let request = request.with_topics(topics.into_iter().map(topic).collect());
            questions
                .push(async move { self.ask(broker, LIST_OFFSETS, &request, Duration::ZERO).await.ok() });
        }
        let mut offsets = HashMap::new();
        for topic in join_all(questions).await.into_iter().flatten().flat_map(|answer| answer.topics) {
            let found = topic.partitions.iter().filter(|found| found.error_code == 0);
            offsets.extend(found.map(|found| {
                ((topic.name.to_string(), found.partition_index), (found.offset, found.leader_epoch))
            }));
        }
        offsets
    }

    /// Returns an end of one partition.
    pub(crate) async fn offset(&self, topic: &str, partition: i32, end: End) -> Option<OffsetAndEpoch> {
        self.offsets(&[(topic.to_owned(), partition)], end).await.into_values().next()
    }
}
