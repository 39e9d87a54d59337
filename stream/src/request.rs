//! Checks of requests before they are decoded.
//!
//! The crate `kafka-protocol` reserves memory for as many items as a list says it has. A request of 30 bytes can say that it has four
//! billion.

mod share;

use kafka_protocol::messages::ApiKey;

pub use self::share::{SHARE_LAYOUT, SHARE_VERSIONS, ShareAcknowledgeReply, ShareFetch};

/// The last version of `Fetch` that is checked. Versions 17 and 18 only add fields for brokers that replicate.
pub const LAST_FETCH: i16 = 16;
/// The last version of `OffsetCommit` and `OffsetFetch` that the node reads. The next one has ids in place of the names of topics.
pub const LAST_COMMIT: i16 = 9;
/// The last version of `TxnOffsetCommit` that is checked.
pub const LAST_TXN_COMMIT: i16 = 5;
/// The last version of `WriteTxnMarkers` that is checked.
pub const LAST_MARKERS: i16 = 1;

/// Returns the version in which a message of the request `key` is decoded and encoded. Some versions have the layout of an earlier one.
pub fn layout(key: i16, version: i16) -> i16 {
    match (ApiKey::try_from(key), version) {
        (Ok(ApiKey::Fetch), 17..=18) => LAST_FETCH,
        // It only allows one more special timestamp (KIP-1023).
        (Ok(ApiKey::ListOffsets), 11) => 10,
        _ => version,
    }
}

/// A field of a message.
enum Field {
    /// Of so many bytes.
    Fixed(usize),
    /// With its length in front.
    Text,
    /// Items with these fields.
    List(Vec<Field>),
    /// Numbers of four bytes.
    Numbers,
    /// Items that each have their length in front.
    Texts,
}

/// The rest of a message.
struct Rest<'a> {
    bytes: &'a [u8],
    /// Whether lengths are of variable size, and each structure ends with tagged fields.
    is_flexible: bool,
}

/// Returns whether the body of a request has all items that its lists announce. False for requests that nodes do not decode.
pub fn is_whole(key: ApiKey, version: i16, body: &[u8]) -> bool {
    use Field::{Fixed, List, Text};
    let since = |first: i16, len: usize| if version >= first { len } else { 0 };
    let topics = |partition: usize| List(vec![Text, List(vec![Fixed(partition)])]);
    let commits = |partition: usize| List(vec![Text, List(vec![Fixed(partition), Text])]);
    let (flexible_from, fields) = match key {
        ApiKey::Fetch if version <= LAST_FETCH => {
            let topic = || if version >= 13 { Fixed(16) } else { Text };
            let partition = 16 + since(9, 4) + since(12, 4) + since(5, 8);
            let mut fields = vec![
                Fixed(17 + since(7, 8) - since(15, 4)),
                List(vec![topic(), List(vec![Fixed(partition)])]),
            ];
            // Topics that a fetch session no longer has.
            fields.extend((version >= 7).then(|| List(vec![topic(), Field::Numbers])));
            fields.extend((version >= 11).then_some(Text));
            (12, fields)
        }
        ApiKey::ListOffsets => {
            (6, vec![Fixed(4 + since(2, 1)), topics(12 + since(4, 4)), Fixed(since(10, 4))])
        }
        ApiKey::OffsetForLeaderEpoch => (4, vec![Fixed(since(3, 4)), topics(12)]),
        ApiKey::OffsetCommit if (2..=LAST_COMMIT).contains(&version) => {
            // The group's instance, or the time of retention.
            let fourth = if version >= 7 { Text } else { Fixed(8 - since(5, 8)) };
            (8, vec![Text, Fixed(4), Text, fourth, commits(12 + since(6, 4))])
        }
        ApiKey::TxnOffsetCommit if version < 3 => (3, vec![Text, Text, Fixed(10), commits(12 + since(2, 4))]),
        ApiKey::TxnOffsetCommit if version <= LAST_TXN_COMMIT => {
            (3, vec![Text, Text, Fixed(14), Text, Text, commits(16)])
        }
        ApiKey::WriteTxnMarkers if version == LAST_MARKERS => {
            (1, vec![List(vec![Fixed(11), List(vec![Text, Field::Numbers]), Fixed(4)])])
        }
        ApiKey::ShareGroupHeartbeat if version == 1 => (0, vec![Text, Text, Fixed(4), Text, Field::Texts]),
        ApiKey::ShareFetch if SHARE_VERSIONS.contains(&version) => {
            // Two offsets, and a list of single bytes, which is encoded like a text.
            let acknowledgements = List(vec![Fixed(16), Text]);
            let fetched = List(vec![Fixed(16), List(vec![Fixed(4), acknowledgements])]);
            let forgotten = List(vec![Fixed(16), Field::Numbers]);
            (0, vec![Text, Text, Fixed(24 + since(2, 2)), fetched, forgotten])
        }
        _ => return false,
    };
    Rest { bytes: body, is_flexible: version >= flexible_from }.structure(&fields).is_some()
}

impl Rest<'_> {
    /// Skips the fields of a structure, and its tagged fields.
    fn structure(&mut self, fields: &[Field]) -> Option<()> {
        self.fields(fields)?;
        if self.is_flexible {
            for _ in 0..self.varint()? {
                // A tag has 31 bits. `kafka-protocol` would count the field of a longer one, but not encode it.
                i32::try_from(self.varint()?).ok()?;
                let len = self.varint()?;
                self.skip(len)?;
            }
        }
        Some(())
    }

    fn fields(&mut self, fields: &[Field]) -> Option<()> {
        for field in fields {
            match field {
                Field::Fixed(len) => self.skip(*len)?,
                Field::Text => {
                    let len = if self.is_flexible { self.varint()?.saturating_sub(1) } else { self.short()? };
                    self.skip(len)?;
                }
                Field::Numbers => {
                    let count = self.count()?;
                    self.skip(count.checked_mul(4)?)?;
                }
                Field::Texts => {
                    for _ in 0..self.count()? {
                        self.fields(&[Field::Text])?;
                    }
                }
                Field::List(item) => {
                    for _ in 0..self.count()? {
                        // An item that takes no bytes would be counted without an end.
                        let before = self.bytes.len();
                        self.structure(item)?;
                        if self.bytes.len() == before {
                            return None;
                        }
                    }
                }
            }
        }
        Some(())
    }

    fn skip(&mut self, len: usize) -> Option<()> {
        self.bytes = self.bytes.get(len..)?;
        Some(())
    }

    /// A length of two bytes. A negative one is that of nothing.
    fn short(&mut self) -> Option<usize> {
        let len = i16::from_be_bytes(*self.bytes.first_chunk()?);
        self.skip(2)?;
        Some(usize::try_from(len).unwrap_or(0))
    }

    /// The length of a list.
    fn count(&mut self) -> Option<usize> {
        if self.is_flexible { Some(self.varint()?.saturating_sub(1)) } else { self.long() }
    }

    fn long(&mut self) -> Option<usize> {
        let len = i32::from_be_bytes(*self.bytes.first_chunk()?);
        self.skip(4)?;
        Some(usize::try_from(len).unwrap_or(0))
    }

    fn varint(&mut self) -> Option<usize> {
        let mut value = 0;
        for shift in (0..35).step_by(7) {
            let byte = *self.bytes.first()?;
            self.skip(1)?;
            value |= usize::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Some(value);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
    use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
    use kafka_protocol::messages::offset_commit_request::OffsetCommitRequestTopic;
    use kafka_protocol::messages::offset_for_leader_epoch_request::{
        OffsetForLeaderPartition, OffsetForLeaderTopic,
    };
    use kafka_protocol::messages::txn_offset_commit_request::TxnOffsetCommitRequestTopic;
    use kafka_protocol::messages::write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
    use kafka_protocol::messages::{
        FetchRequest, ListOffsetsRequest, OffsetCommitRequest, OffsetForLeaderEpochRequest, TopicName,
        TxnOffsetCommitRequest, WriteTxnMarkersRequest,
    };
    use kafka_protocol::protocol::{Encodable, StrBytes};

    use super::*;

    /// Whole requests pass, shorter ones do not, and neither do lists that say they are longer.
    fn check(key: ApiKey, version: i16, request: &impl Encodable) {
        let mut body = BytesMut::new();
        request.encode(&mut body, version).unwrap();
        assert!(is_whole(key, version, &body), "{key:?} {version}");
        assert!(!is_whole(key, version, &body[..body.len() - 1]), "{key:?} {version}, cut off");
        let name = body.windows(5).position(|bytes| bytes == b"topic").unwrap();
        // In front of the first name are its length and the length of the list.
        let flexible_from = match key {
            ApiKey::Fetch => 12,
            ApiKey::ListOffsets => 6,
            ApiKey::OffsetCommit => 8,
            ApiKey::TxnOffsetCommit => 3,
            ApiKey::WriteTxnMarkers => 1,
            _ => 4,
        };
        let lengths = if version >= flexible_from { 2 } else { 6 };
        body[name - lengths] = 0x7f;
        assert!(!is_whole(key, version, &body), "{key:?} {version}, too many topics");
    }

    #[test]
    fn lists_must_be_as_long_as_they_say() {
        let name = || TopicName(StrBytes::from_static_str("topic"));
        for version in 4..=12 {
            let topic =
                FetchTopic::default().with_topic(name()).with_partitions(vec![FetchPartition::default(); 2]);
            let mut request = FetchRequest::default().with_topics(vec![topic]);
            if version >= 7 {
                request.forgotten_topics_data =
                    vec![ForgottenTopic::default().with_topic(name()).with_partitions(vec![1])];
            }
            check(ApiKey::Fetch, version, &request);
        }
        for version in 13..=LAST_FETCH {
            // The id begins with a zero and `topic`, like a name behind its length.
            let topic =
                FetchTopic::default().with_topic_id("00746f70696300000000000000000000".parse().unwrap());
            let topic = topic.with_partitions(vec![FetchPartition::default(); 2]);
            check(ApiKey::Fetch, version, &FetchRequest::default().with_topics(vec![topic]));
        }
        for version in 1..=10 {
            let topic = ListOffsetsTopic::default()
                .with_name(name())
                .with_partitions(vec![ListOffsetsPartition::default()]);
            check(ApiKey::ListOffsets, version, &ListOffsetsRequest::default().with_topics(vec![topic]));
        }
        for version in 2..=LAST_COMMIT {
            let topic = OffsetCommitRequestTopic::default()
                .with_name(name())
                .with_partitions(vec![Default::default(); 2]);
            check(ApiKey::OffsetCommit, version, &OffsetCommitRequest::default().with_topics(vec![topic]));
        }
        for version in 0..=LAST_TXN_COMMIT {
            let topic = TxnOffsetCommitRequestTopic::default()
                .with_name(name())
                .with_partitions(vec![Default::default(); 2]);
            check(
                ApiKey::TxnOffsetCommit,
                version,
                &TxnOffsetCommitRequest::default().with_topics(vec![topic]),
            );
        }
        let topic = WritableTxnMarkerTopic::default().with_name(name()).with_partition_indexes(vec![1, 2]);
        let markers = vec![WritableTxnMarker::default().with_topics(vec![topic])];
        check(
            ApiKey::WriteTxnMarkers,
            LAST_MARKERS,
            &WriteTxnMarkersRequest::default().with_markers(markers),
        );
        for version in 2..=4 {
            let topic = OffsetForLeaderTopic::default()
                .with_topic(name())
                .with_partitions(vec![OffsetForLeaderPartition::default()]);
            check(
                ApiKey::OffsetForLeaderEpoch,
                version,
                &OffsetForLeaderEpochRequest::default().with_topics(vec![topic]),
            );
        }
    }
}
