//! Ties the empty topic of a view to one life of its source.
//!
//! Brokers keep the committed offsets of a view with the view's own topic, and clients keep leader epochs by that topic's id. Both are
//! wrong for a source that was deleted and created again. So the view's topic has a [`Mark`] of its source, and is replaced if it is outlived.

use std::collections::HashMap;
use std::fmt;

use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use naming::Digest;
use uuid::Uuid;

use crate::codes;
use crate::metadata::Metadata;

/// The setting that stores a [`Mark`]. Topics have no field for applications, and a number as large as a mark acts like this setting's default.
pub const MARK_SETTING: &str = "flush.messages";
/// The first digit of a mark.
const MARK_PREFIX: &str = "7";
/// The numbers of digits for the parts of a mark.
const TOPIC_DIGITS: usize = 5;
const NAME_DIGITS: usize = 5;
const ID_DIGITS: usize = 8;

/// Ties the topic of a view to a source. Its text is the digit 7, and the last digits of a hash of each part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    /// The id of the view's topic. A tool that copies settings to another topic or cluster must not tie that to this source.
    topic: u64,
    source_name: u64,
    source_id: u64,
}

impl Mark {
    /// Returns the mark that ties the two topics together. Returns `None` if the metadata lacks one of them.
    fn of(view: &str, source: &str, metadata: &Metadata) -> Option<Self> {
        Some(Self {
            topic: short_hash(&metadata.topic_id(view)?.to_be_bytes(), TOPIC_DIGITS),
            source_name: short_hash(source.as_bytes(), NAME_DIGITS),
            source_id: short_hash(&metadata.topic_id(source)?.to_be_bytes(), ID_DIGITS),
        })
    }

    /// Reads a value of [`MARK_SETTING`]. Returns `None` if it is no mark.
    pub fn parse(value: &str) -> Option<Self> {
        let digits = value.strip_prefix(MARK_PREFIX)?;
        if digits.len() != TOPIC_DIGITS + NAME_DIGITS + ID_DIGITS
            || !digits.bytes().all(|byte| byte.is_ascii_digit())
        {
            return None;
        }
        let (topic, source) = digits.split_at(TOPIC_DIGITS);
        let (name, id) = source.split_at(NAME_DIGITS);
        Some(Self {
            topic: topic.parse().ok()?,
            source_name: name.parse().ok()?,
            source_id: id.parse().ok()?,
        })
    }
}

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { topic, source_name, source_id } = self;
        write!(f, "{MARK_PREFIX}{topic:0TOPIC_DIGITS$}{source_name:0NAME_DIGITS$}{source_id:0ID_DIGITS$}")
    }
}

/// Returns the BLAKE3 hash as a big-endian number, cut to its last decimal `digits`.
fn short_hash(bytes: &[u8], digits: usize) -> u64 {
    let modulus = 10_u64.pow(digits as u32);
    Digest::of(bytes).as_bytes().iter().fold(0, |rest, byte| (rest << 8 | u64::from(*byte)) % modulus)
}

/// The result of asking a broker for the mark of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reading {
    /// The topic has this mark.
    Marked(Mark),
    /// The topic has no mark.
    Unmarked,
    /// The node may not read the settings of the topic.
    Hidden,
    /// The request has failed.
    Failed,
}

/// The relation between the topic of a view and its source. Consumers can read the view only while it is current.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lifetime {
    /// The topic belongs to the source, which has this id.
    Current(u128),
    /// One of the two topics does not exist, or the node has not read the mark yet.
    Unknown,
    /// The topic belongs to an earlier source of the same name. The node replaces it.
    Outlived,
    /// The topic belongs to a source of another name. Another node may serve it, so only the operator may delete it.
    Foreign,
}

#[derive(Clone, Copy, Debug)]
struct Binding {
    /// The id of the view's topic.
    topic_id: u128,
    /// The last result that was not [`Reading::Failed`], if there was one.
    reading: Reading,
    /// The first source that the node has seen beside this topic. It counts while the topic has no mark.
    first_seen: Option<Mark>,
}

impl Binding {
    fn source(&self) -> Option<Mark> {
        match self.reading {
            Reading::Marked(mark) => Some(mark),
            Reading::Unmarked | Reading::Hidden => self.first_seen,
            Reading::Failed => None,
        }
    }
}

/// The sources to which the topics of views belong, by the names of the views.
#[derive(Clone, Debug, Default)]
pub struct ViewTopics(HashMap<String, Binding>);

impl ViewTopics {
    /// Notes the mark of a view's topic. `metadata` must have been read before the mark.
    pub fn note(&mut self, view: &str, source: &str, metadata: &Metadata, reading: Reading) {
        let Some(topic_id) = metadata.topic_id(view) else { return };
        let new = Binding { topic_id, reading: Reading::Failed, first_seen: None };
        let binding = self.0.entry(view.to_owned()).or_insert(new);
        if binding.topic_id != topic_id {
            *binding = new;
        }
        binding.first_seen = binding.first_seen.or_else(|| Mark::of(view, source, metadata));
        binding.reading = match reading {
            Reading::Marked(mark) if mark.topic != short_hash(&topic_id.to_be_bytes(), TOPIC_DIGITS) => {
                Reading::Unmarked
            }
            Reading::Failed => binding.reading,
            reading => reading,
        };
    }

    /// Returns the relation between the two topics in `metadata`.
    pub fn lifetime(&self, view: &str, source: &str, metadata: &Metadata) -> Lifetime {
        let binding = self.0.get(view).filter(|binding| Some(binding.topic_id) == metadata.topic_id(view));
        let Some(bound) = binding.and_then(Binding::source) else {
            return Lifetime::Unknown;
        };
        let (Some(source_id), Some(current)) = (metadata.topic_id(source), Mark::of(view, source, metadata))
        else {
            return Lifetime::Unknown;
        };
        if bound.source_name != current.source_name {
            Lifetime::Foreign
        } else if bound.source_id != current.source_id {
            Lifetime::Outlived
        } else {
            Lifetime::Current(source_id)
        }
    }

    /// Returns the mark that has to be written to the topic of a view, if that is current and has none.
    pub fn missing_mark(&self, view: &str, source: &str, metadata: &Metadata) -> Option<Mark> {
        match (self.lifetime(view, source, metadata), self.0.get(view)?.reading) {
            (Lifetime::Current(_), Reading::Unmarked) => Mark::of(view, source, metadata),
            _ => None,
        }
    }

    /// Gives a view in a broker's response the partitions of its source, with their leaders and leader epochs.
    pub fn show(&self, view: &str, source: &str, metadata: &Metadata, topic: &mut MetadataResponseTopic) {
        // Clients never accept a lower epoch for the same id, so an id must not be shown with the epochs of another source.
        // Old versions of the message have no ids.
        let is_same_topic =
            topic.topic_id.is_nil() || metadata.topic_id(view) == Some(topic.topic_id.as_u128());
        match (self.lifetime(view, source, metadata), metadata.topics.get(source)) {
            (Lifetime::Current(_), Some(source)) if is_same_topic => {
                // A group can commit offsets only for partitions that the view's own topic has.
                let count = topic.partitions.len();
                topic.partitions = source.partitions.iter().take(count).cloned().collect();
            }
            _ => {
                let is_refused = metadata.refused.contains(source);
                topic.error_code =
                    if is_refused { codes::TOPIC_REFUSED } else { codes::LEADER_NOT_AVAILABLE };
                // The brokers would lead clients to the empty topic.
                topic.partitions.clear();
                // Java notes the id even with an error, and would then keep its old epochs under that id.
                topic.topic_id = Uuid::nil();
            }
        }
    }

    /// Returns whether the topic of a view may be deleted. Each witness is the metadata of one broker, and the mark that it has named afterwards.
    ///
    /// That takes the word of two brokers, or of the only one, and none may contradict.
    pub fn is_outlived_for_all(
        &self,
        view: &str,
        source: &str,
        metadata: &Metadata,
        witnesses: &[(Metadata, Reading)],
    ) -> bool {
        let agrees = |(own, reading): &(Metadata, Reading)| {
            let mut topics = self.clone();
            topics.note(view, source, own, *reading);
            own.topic_id(view) == metadata.topic_id(view)
                && own.topic_id(source) == metadata.topic_id(source)
                && topics.lifetime(view, source, own) == Lifetime::Outlived
        };
        witnesses.len() >= metadata.brokers.len().clamp(1, 2) && witnesses.iter().all(agrees)
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::metadata_response::{MetadataResponseBroker, MetadataResponsePartition};
    use kafka_protocol::messages::{MetadataResponse, TopicName};
    use proptest::prelude::*;

    use super::*;

    fn topic(name: &'static str, id: u128) -> MetadataResponseTopic {
        MetadataResponseTopic::default()
            .with_name(Some(TopicName(name.into())))
            .with_topic_id(Uuid::from_u128(id))
            .with_partitions(vec![MetadataResponsePartition::default().with_leader_epoch(id as i32)])
    }

    /// Returns three brokers, with these ids of `view` and `source`. Each topic has its id as its leader epoch.
    fn metadata(view: u128, source: u128) -> Metadata {
        let brokers = (0..3).map(|id| MetadataResponseBroker::default().with_node_id(id.into())).collect();
        let topics = vec![topic("view", view), topic("source", source), topic("other", 99)];
        MetadataResponse::default().with_brokers(brokers).with_topics(topics).into()
    }

    fn marked(source: u128) -> Reading {
        Reading::Marked(Mark::of("view", "source", &metadata(1, source)).unwrap())
    }

    fn noted(metadata: &Metadata, reading: Reading) -> ViewTopics {
        let mut topics = ViewTopics::default();
        topics.note("view", "source", metadata, reading);
        topics
    }

    #[test]
    fn stored_marks_keep_their_meaning() {
        assert_eq!(Mark::of("view", "source", &metadata(1, 2)).unwrap().to_string(), "7253605997558931921");
        assert_eq!(["9223372036854775807", "7", "7+00000000000000000"].map(Mark::parse), [None; 3]);
    }

    #[test]
    fn a_topic_belongs_to_its_mark_or_else_to_the_first_source_that_was_seen() {
        let (old, new) = (metadata(1, 2), metadata(1, 3));
        assert_eq!(noted(&new, marked(2)).lifetime("view", "source", &new), Lifetime::Outlived);
        for reading in [Reading::Unmarked, Reading::Hidden] {
            let mut topics = noted(&old, reading);
            assert_eq!(topics.lifetime("view", "source", &old), Lifetime::Current(2));
            assert_eq!(topics.missing_mark("view", "source", &old).is_some(), reading == Reading::Unmarked);
            assert_eq!(topics.lifetime("view", "other", &old), Lifetime::Foreign);
            topics.note("view", "source", &new, reading);
            assert_eq!(topics.lifetime("view", "source", &new), Lifetime::Outlived);
            assert_eq!(topics.missing_mark("view", "source", &new), None);
            assert_eq!(topics.lifetime("view", "source", &metadata(4, 3)), Lifetime::Unknown);
        }
    }

    #[test]
    fn a_failed_request_or_a_copied_mark_decides_nothing() {
        let known = metadata(4, 3);
        assert_eq!(noted(&known, Reading::Failed).lifetime("view", "source", &known), Lifetime::Unknown);
        let copied = noted(&known, marked(2));
        assert_eq!(copied.lifetime("view", "source", &known), Lifetime::Current(3));
        assert!(copied.missing_mark("view", "source", &known).is_some());
    }

    #[test]
    fn a_topic_is_deleted_only_on_the_word_of_two_brokers() {
        let known = metadata(1, 3);
        let topics = noted(&known, marked(2));
        let agrees = || (known.clone(), marked(2));
        let may_delete = |witnesses: &[_]| topics.is_outlived_for_all("view", "source", &known, witnesses);
        assert!(may_delete(&[agrees(), agrees()]) && !may_delete(&[agrees()]));
        for other in [(metadata(1, 2), marked(2)), (metadata(4, 3), marked(2)), (known.clone(), marked(3))] {
            assert!(!may_delete(&[agrees(), agrees(), other]));
        }
    }

    #[test]
    fn the_id_of_a_view_is_shown_only_with_the_epochs_of_its_own_source() {
        let topics = noted(&metadata(1, 2), marked(2));
        let epoch = |known: Metadata, id_at_broker| {
            let mut shown = topic("view", id_at_broker);
            topics.show("view", "source", &known, &mut shown);
            assert_eq!(shown.error_code != 0, shown.topic_id.as_u128() != id_at_broker);
            shown.partitions.first().map(|partition| partition.leader_epoch).ok_or(shown.error_code)
        };
        assert_eq!([epoch(metadata(1, 2), 1), epoch(metadata(1, 2), 0)], [Ok(2); 2]);
        assert_eq!(
            [epoch(metadata(1, 3), 1), epoch(metadata(1, 2), 4)],
            [Err(codes::LEADER_NOT_AVAILABLE); 2]
        );
    }

    proptest! {
        #[test]
        fn a_mark_is_a_value_of_its_setting(text in "7[0-9]{18}", other in "7?\\PC{0,19}") {
            prop_assert!(text.parse::<i64>().is_ok());
            prop_assert_eq!(Mark::parse(&text).unwrap().to_string(), text);
            prop_assert!(Mark::parse(&other).is_none_or(|mark| mark.to_string() == other));
        }
    }
}
