//! A cluster's metadata, and the decisions on which broker to ask and which response to believe.
//!
//! A broker that is cut off from its cluster still answers, with its last metadata. So no broker is believed against the others.
//! [`Roster`] compares the brokers' lists of each other, and orders the brokers. [`Lookup`] gets the next [`Metadata`] from them.

mod lookup;
mod roster;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::metadata_response::{
    MetadataResponse, MetadataResponsePartition, MetadataResponseTopic,
};

use crate::codes;
use crate::ranges::Log;

pub use lookup::{Lookup, Step};
pub use roster::{Roster, Standing};

/// A broker that has not answered within this time is late, and the next one is asked too.
pub const HEDGE_DELAY: Duration = Duration::from_secs(1);

/// A broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broker {
    /// Host and port.
    pub address: Arc<str>,
    /// `broker.rack`, if it is set.
    pub rack: Option<Arc<str>>,
}

/// The leader of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leader<'m> {
    /// The id of the topic.
    pub topic_id: u128,
    /// The leader epoch.
    pub epoch: i32,
    /// The broker.
    pub broker: &'m Broker,
}

impl Leader<'_> {
    /// Returns the log of the partition under this leader.
    pub fn log(&self, partition: i32, committed: bool, view: u64) -> Log {
        Log { topic: self.topic_id, partition, epoch: self.epoch, committed, view }
    }
}

/// The brokers of a cluster, and the topics that the node has asked for.
#[derive(Clone, Debug, Default)]
pub struct Metadata {
    /// The id of the cluster.
    pub id: String,
    /// The live brokers, by their ids.
    pub brokers: BTreeMap<i32, Broker>,
    /// The id of the broker that creates topics.
    pub controller: i32,
    /// Brokers that have left the cluster, but still have replicas of these topics.
    pub missing: BTreeMap<i32, Broker>,
    /// The topics by their names. The partitions of each are sorted by their numbers.
    pub topics: HashMap<String, MetadataResponseTopic>,
    /// The names of topics by their ids. It may have the ids of topics that `topics` has lost since.
    names: HashMap<u128, String>,
    /// Topics that the node may not see.
    pub refused: HashSet<String>,
}

impl From<MetadataResponse> for Metadata {
    fn from(response: MetadataResponse) -> Self {
        let brokers = response.brokers.into_iter().map(|broker| {
            let address = format!("{}:{}", broker.host, broker.port).into();
            (broker.node_id.0, Broker { address, rack: broker.rack.map(|rack| rack.as_str().into()) })
        });
        let mut metadata = Self {
            id: response.cluster_id.map_or_else(String::new, |id| id.to_string()),
            brokers: brokers.collect(),
            controller: response.controller_id.0,
            ..Self::default()
        };
        for mut topic in response.topics {
            let Some(name) = topic.name.as_ref().map(|name| name.to_string()) else { continue };
            topic.partitions.sort_unstable_by_key(|partition| partition.partition_index);
            match ResponseError::try_from_code(topic.error_code) {
                None => metadata.insert_topic(name, topic),
                Some(ResponseError::TopicAuthorizationFailed) => _ = metadata.refused.insert(name),
                Some(_) => {}
            }
        }
        metadata
    }
}

impl Metadata {
    /// Returns the id of a topic, and one of its partitions.
    pub fn partition(&self, topic: &str, index: i32) -> Option<(u128, &MetadataResponsePartition)> {
        let topic = self.topics.get(topic)?;
        let place = topic.partitions.binary_search_by_key(&index, |found| found.partition_index).ok()?;
        Some((topic.topic_id.as_u128(), &topic.partitions[place]))
    }

    fn insert_topic(&mut self, name: String, topic: MetadataResponseTopic) {
        self.names.insert(topic.topic_id.as_u128(), name.clone());
        self.topics.insert(name, topic);
    }

    /// Returns the id of the topic with this name.
    pub fn topic_id(&self, name: &str) -> Option<u128> {
        Some(self.topics.get(name)?.topic_id.as_u128())
    }

    /// Returns the name of the topic with this id.
    pub fn topic_name(&self, id: u128) -> Option<&str> {
        let name = self.names.get(&id)?;
        (self.topics.get(name)?.topic_id.as_u128() == id).then_some(name)
    }

    /// Returns whether the topic exists, or the brokers refuse to tell the node.
    pub fn knows(&self, topic: &str) -> bool {
        self.topics.contains_key(topic) || self.refused.contains(topic)
    }

    /// Returns the leader of a partition.
    pub fn leader(&self, topic: &str, partition: i32) -> Option<Leader<'_>> {
        let (topic_id, found) = self.partition(topic, partition)?;
        Some(Leader { topic_id, epoch: found.leader_epoch, broker: self.brokers.get(&found.leader_id.0)? })
    }

    /// Returns the error code for a partition that has no [leader](Self::leader).
    pub fn why_no_leader(&self, topic: &str, partition: i32) -> i16 {
        match self.partition(topic, partition) {
            Some(_) => codes::NOT_LEADER,
            None if self.refused.contains(topic) => codes::TOPIC_REFUSED,
            None => codes::UNKNOWN_TOPIC,
        }
    }

    /// Returns a broker if its replica of the partition is in sync.
    pub fn replica_in_sync(&self, topic: &str, partition: i32, broker: i32) -> Option<&Broker> {
        let (_, found) = self.partition(topic, partition)?;
        if !found.isr_nodes.contains(&broker.into()) {
            return None;
        }
        self.brokers.get(&broker)
    }

    /// Returns the topics that `newer` lacks, or in which it has other leaders or replicas.
    pub fn changed_topics(&self, newer: &Self) -> HashSet<&str> {
        let has_same_brokers = self.brokers == newer.brokers;
        let changed = self
            .topics
            .iter()
            .filter(|(name, topic)| !has_same_brokers || newer.topics.get(*name) != Some(topic));
        changed.map(|(name, _)| name.as_str()).collect()
    }

    /// Returns whether a live broker has this address.
    pub fn lists(&self, address: &str) -> bool {
        self.brokers.values().any(|broker| &*broker.address == address)
    }

    /// Returns whether `topic` may be newer than the topic of that name here: it has another id, more partitions or a higher leader epoch.
    pub fn is_outdated_by(&self, topic: &MetadataResponseTopic) -> bool {
        // A topic with an error, such as one that a client may not see, has no id.
        if topic.error_code != 0 {
            return false;
        }
        let own = topic.name.as_ref().and_then(|name| self.topics.get(name.as_str()));
        own.is_some_and(|own| own.topic_id != topic.topic_id) || self.has_older(topic)
    }

    /// Returns whether the same topic has fewer partitions or a lower leader epoch here. Epochs begin anew in a recreated topic.
    fn has_older(&self, topic: &MetadataResponseTopic) -> bool {
        let name = topic.name.as_ref().map_or("", |name| name.as_str());
        if self.topics.get(name).is_none_or(|own| own.topic_id != topic.topic_id) {
            return false;
        }
        topic.partitions.iter().any(|other| match self.partition(name, other.partition_index) {
            // A negative epoch is an unknown one.
            Some((_, own)) => (0..other.leader_epoch).contains(&own.leader_epoch),
            None => true,
        })
    }

    /// Returns whether any topic is older here than in `other`.
    fn is_behind(&self, other: &Self) -> bool {
        other.topics.values().any(|topic| self.has_older(topic))
    }

    /// Returns whether each topic of `other` is here too, with the same id.
    pub fn has_topics_of(&self, other: &Self) -> bool {
        let is_here = |(name, topic): (&String, &MetadataResponseTopic)| {
            self.topics.get(name).is_some_and(|own| own.topic_id == topic.topic_id)
        };
        other.topics.iter().all(is_here)
    }

    fn has_same_topics(&self, other: &Self) -> bool {
        self.topics.len() == other.topics.len() && self.has_topics_of(other)
    }

    /// Replaces each topic that is older here by that of `known`.
    fn keep_newer_topics(&mut self, known: &Self) {
        for (name, topic) in &known.topics {
            if self.has_older(topic) {
                self.insert_topic(name.clone(), topic.clone());
            }
        }
    }

    /// Takes the addresses of replicas that are no longer listed from `known`.
    fn keep_missing_brokers(&mut self, known: &Self) {
        let partitions = self.topics.values().flat_map(|topic| &topic.partitions);
        let replicas = partitions.flat_map(|partition| &partition.replica_nodes).map(|id| id.0);
        let missing = replicas.filter(|id| !self.brokers.contains_key(id));
        self.missing = missing
            .filter_map(|id| Some((id, known.brokers.get(&id).or(known.missing.get(&id))?.clone())))
            .collect();
    }
}
