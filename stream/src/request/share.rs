//! Messages of share groups in versions that the crate `kafka-protocol` does not have.
//!
//! Version 2 (KIP-1206, KIP-1222) only inserts fields of a fixed size, which the node does not need. It decodes the rest as version 1, and
//! puts those bytes back when it encodes the message.

use std::ops::RangeInclusive;

use bytes::Bytes;
use kafka_protocol::messages::{ApiKey, ShareAcknowledgeResponse, ShareFetchRequest};
use kafka_protocol::protocol::{Decodable, Encodable};

use super::Field::{self, Fixed, Text};
use super::{Rest, is_whole};

/// The versions of `ShareFetch` and `ShareAcknowledge` that the node reads. Version 0 was a preview in Kafka 4.0.
pub const SHARE_VERSIONS: RangeInclusive<i16> = 1..=2;
/// The version that the crate has. A response to `ShareFetch` has this layout in version 2 too.
pub const SHARE_LAYOUT: i16 = 1;

/// `ShareAcquireMode` and `IsRenewAck` follow the group, the member, the epoch and five limits.
const IN_FETCH: Insertion = Insertion { after: &[Text, Text, Fixed(24)], len: 2 };
/// `AcquisitionLockTimeoutMs` follows the throttle time, the error code and its message.
const IN_ACKNOWLEDGE_REPLY: Insertion = Insertion { after: &[Fixed(6), Text], len: 4 };

/// The body of a `ShareFetch` request.
#[derive(Debug, PartialEq)]
pub struct ShareFetch {
    /// The fields of version 1.
    pub request: ShareFetchRequest,
    inserted: Vec<u8>,
}

impl ShareFetch {
    /// Returns `None` if the request is damaged, or has an unknown version.
    pub fn decode(version: i16, body: &[u8]) -> Option<Self> {
        if !is_whole(ApiKey::ShareFetch, version, body) {
            return None;
        }
        let (request, inserted) = IN_FETCH.decode(version, body)?;
        Some(Self { request, inserted })
    }

    /// Encodes the body in the version in which it was decoded. Returns `None` if a field is too long for Kafka.
    pub fn encode(&self) -> Option<Vec<u8>> {
        IN_FETCH.encode(&self.request, &self.inserted)
    }
}

/// The body of a broker's response to `ShareAcknowledge`.
#[derive(Debug)]
pub struct ShareAcknowledgeReply {
    /// The fields of version 1.
    pub response: ShareAcknowledgeResponse,
    inserted: Vec<u8>,
}

impl ShareAcknowledgeReply {
    /// Returns `None` if the response is damaged, or has an unknown version.
    pub fn decode(version: i16, body: &[u8]) -> Option<Self> {
        let (response, inserted) = IN_ACKNOWLEDGE_REPLY.decode(version, body)?;
        Some(Self { response, inserted })
    }

    /// Encodes the body in the version in which it was decoded. Returns `None` if a field is too long for Kafka.
    pub fn encode(&self) -> Option<Vec<u8>> {
        IN_ACKNOWLEDGE_REPLY.encode(&self.response, &self.inserted)
    }
}

/// The bytes that version 2 inserts into a message.
struct Insertion {
    after: &'static [Field],
    len: usize,
}

impl Insertion {
    /// Returns the message without the inserted bytes, and those bytes.
    fn decode<M: Decodable>(&self, version: i16, body: &[u8]) -> Option<(M, Vec<u8>)> {
        if !SHARE_VERSIONS.contains(&version) {
            return None;
        }
        let (front, rest) = self.split(body)?;
        let (inserted, back) = rest.split_at_checked(if version == SHARE_LAYOUT { 0 } else { self.len })?;
        let message = M::decode(&mut Bytes::from([front, back].concat()), SHARE_LAYOUT).ok()?;
        Some((message, inserted.to_vec()))
    }

    fn encode(&self, message: &impl Encodable, inserted: &[u8]) -> Option<Vec<u8>> {
        let mut body = Vec::new();
        message.encode(&mut body, SHARE_LAYOUT).ok()?;
        let (front, back) = self.split(&body)?;
        Some([front, inserted, back].concat())
    }

    /// Splits a body at the position of the insertion.
    fn split<'b>(&self, body: &'b [u8]) -> Option<(&'b [u8], &'b [u8])> {
        let mut rest = Rest { bytes: body, is_flexible: true };
        rest.fields(self.after)?;
        body.split_at_checked(body.len() - rest.bytes.len())
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::share_fetch_request::{
        AcknowledgementBatch, FetchPartition, FetchTopic, ForgottenTopic,
    };
    use kafka_protocol::messages::{ShareGroupHeartbeatRequest, TopicName};
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    /// Returns a request, and its bytes. In version 2, both added fields are 1.
    fn fetch(version: i16, member: &str, partitions: usize) -> (ShareFetchRequest, Vec<u8>) {
        let batch = AcknowledgementBatch::default().with_acknowledge_types(vec![1, 4]);
        let partition = FetchPartition::default().with_acknowledgement_batches(vec![batch]);
        let request = ShareFetchRequest::default()
            .with_member_id(Some(member.to_owned().into()))
            .with_batch_size(i32::from_be_bytes(*b"SIZE"))
            .with_topics(vec![FetchTopic::default().with_partitions(vec![partition; partitions])])
            .with_forgotten_topics_data(vec![ForgottenTopic::default().with_partitions(vec![7])]);
        let mut body = Vec::new();
        request.encode(&mut body, SHARE_LAYOUT).unwrap();
        if version == 2 {
            let end = body.windows(4).position(|bytes| bytes == b"SIZE").unwrap() + 4;
            body.splice(end..end, [1, 1]);
        }
        (request, body)
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_fetch_keeps_its_bytes(version in SHARE_VERSIONS, member in "[a-z]{0,200}", partitions in 0..200usize) {
            let (request, body) = fetch(version, &member, partitions);
            let decoded = ShareFetch::decode(version, &body).unwrap();
            prop_assert_eq!(&decoded.request, &request);
            prop_assert_eq!(ShareFetch::decode(version, &body[..body.len() - 1]), None);
            prop_assert_eq!([0, 3].map(|unknown| ShareFetch::decode(unknown, &body)), [None, None]);
            prop_assert_eq!(decoded.encode(), Some(body));
        }

        #[test]
        fn a_huge_count_anywhere_in_a_fetch_reserves_no_memory(version in SHARE_VERSIONS, at: prop::sample::Index) {
            let (_, mut body) = fetch(version, "member", 2);
            let at = at.index(body.len());
            body.splice(at..=at, [0xff, 0xff, 0xff, 0x07]);
            let allocated = allocation_counter::measure(|| drop(ShareFetch::decode(version, &body)));
            prop_assert!(allocated.bytes_max < 1 << 16);
        }
    }

    #[test]
    fn a_tag_has_at_most_31_bits() {
        let with_tag = |last_byte: u8| {
            let (_, mut body) = fetch(SHARE_LAYOUT, "member", 1);
            // The request ends with its number of tagged fields. It gets one empty field, with a tag of five bytes.
            body.pop();
            body.extend([1, 0xff, 0xff, 0xff, 0xff, last_byte, 0]);
            body
        };
        let greatest = with_tag(0x07);
        assert_eq!(ShareFetch::decode(SHARE_LAYOUT, &greatest).unwrap().encode(), Some(greatest));
        assert_eq!(ShareFetch::decode(SHARE_LAYOUT, &with_tag(0x08)), None);
    }

    #[test]
    fn a_heartbeat_must_have_the_topics_that_it_announces() {
        let topics = vec![TopicName("topic".into()); 2];
        let heartbeat = ShareGroupHeartbeatRequest::default().with_subscribed_topic_names(Some(topics));
        let mut body = Vec::new();
        heartbeat.encode(&mut body, 1).unwrap();
        assert!(is_whole(ApiKey::ShareGroupHeartbeat, 1, &body));
        let name = body.windows(5).position(|bytes| bytes == b"topic").unwrap();
        body[name - 2] = 0x7f;
        assert!(!is_whole(ApiKey::ShareGroupHeartbeat, 1, &body));
    }

    #[test]
    fn a_reply_keeps_its_lock_timeout() {
        // No throttle time, error 42 with the message `no`, a timeout, no topics, no endpoints and no tagged fields.
        let body = b"\0\0\0\0\0\x2a\x03noLOCK\x01\x01\0";
        let reply = ShareAcknowledgeReply::decode(2, body).unwrap();
        assert_eq!(reply.response.error_code, 42);
        assert_eq!(reply.encode().unwrap(), body);
    }
}
