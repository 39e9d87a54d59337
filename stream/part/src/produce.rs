//! Passes records of producers on, without holding them.
//!
//! Nobody can write to a view, or against a rule for hosts.
//! A request may have records for several topics, so the node cannot refuse it as a whole. It changes the first
//! letter of such a topic on the way. The broker does not know that topic and refuses its records, and the node gives the reply the right
//! name and reason. The id of a topic is replaced in the same way.

use std::io::{self, ErrorKind};

use kafka_protocol::messages::ProduceResponse;
use kafka_protocol::protocol::StrBytes;
use stream::hosts::HostRules;
use tokio::io::{AsyncBufRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::cluster::{topic_id, topic_name};
use crate::codes;
use crate::connection::pass;
use crate::rights::HIDDEN;
use crate::view::View;

/// The last version that names topics, and the one that has their ids instead.
pub(crate) const VERSION: i16 = 12;
pub(crate) const BY_ID: i16 = 13;
/// From this version on, lengths are of variable size.
const FLEXIBLE: i16 = 9;
/// The first version with transactions.
const TRANSACTIONAL: i16 = 3;
/// The first letter of a refused topic becomes this, plus its place in [`Produced::refusals`]. No topic has such a letter.
const LETTER: u8 = 1;
const MAX_REFUSALS: usize = 30;

/// What the broker's reply needs.
#[derive(Default)]
pub(crate) struct Produced {
    /// Whether there is a reply. Producers may want none.
    pub(crate) has_reply: bool,
    pub(crate) refusals: Vec<Refusal>,
}

/// A topic as a request names it.
pub(crate) enum Target {
    Name(String),
    Id(u128),
}

/// A topic to which the client cannot write.
pub(crate) struct Refusal {
    topic: String,
    /// The id of the topic, if the request has one.
    id: Option<u128>,
    code: i16,
    reason: String,
}

impl Refusal {
    pub(crate) fn of_view(View { topic, source, .. }: &View) -> Self {
        let reason = format!("{topic} is a view of {source}: write to {source}");
        Self { topic: topic.clone(), id: None, code: codes::INVALID_TOPIC, reason }
    }

    pub(crate) fn of_host(topic: &str, rules: &HostRules) -> Self {
        let reason = if rules.are_hidden() {
            HIDDEN.to_owned()
        } else {
            format!("this host may not write to {topic}")
        };
        Self { topic: topic.to_owned(), id: None, code: codes::TOPIC_REFUSED, reason }
    }

    /// The node cannot apply rules for hosts without the name of the topic.
    pub(crate) fn of_unknown_id(code: i16) -> Self {
        let reason = "the node cannot find out the name of this topic".to_owned();
        Self { topic: String::new(), id: None, code, reason }
    }
}

/// A message on its way to the broker.
struct Passing<'a, R, W> {
    from: &'a mut R,
    to: &'a mut W,
    /// Bytes that are left of the message.
    left: usize,
    is_flexible: bool,
}

/// Passes the rest of a request on, from the client's id on. `refuse` gets each topic.
pub(crate) async fn produce<F: Future<Output = Option<Refusal>>>(
    from: &mut (impl AsyncBufRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
    len: usize,
    version: i16,
    refuse: impl Fn(Target) -> F,
) -> io::Result<Produced> {
    let mut message = Passing { from, to, left: len, is_flexible: false };
    // The client's id has a length of two bytes in all versions.
    message.text().await?;
    message.is_flexible = version >= FLEXIBLE;
    message.tags().await?;
    if version >= TRANSACTIONAL {
        // The id of the transaction.
        message.text().await?;
    }
    let acknowledgements = i16::from_be_bytes(message.bytes().await?);
    let mut produced = Produced { has_reply: acknowledgements != 0, refusals: Vec::new() };
    let _timeout: [u8; 4] = message.bytes().await?;
    for _ in 0..message.count().await? {
        message.topic(version, &mut produced.refusals, &refuse).await?;
        for _ in 0..message.count().await? {
            let _partition: [u8; 4] = message.bytes().await?;
            let records = message.count().await?;
            message.skip(records).await?;
            message.tags().await?;
        }
        message.tags().await?;
    }
    message.skip(message.left).await?;
    Ok(produced)
}

/// Tells the client why it cannot write to some topics.
pub(crate) fn explain(response: &mut ProduceResponse, refusals: &[Refusal]) {
    for topic in &mut response.responses {
        let letter = match (topic.name.as_bytes(), topic.topic_id.as_bytes()) {
            ([letter, ..], _) => *letter,
            ([], [letter, rest @ ..]) if *rest == [0; 15] => *letter,
            _ => continue,
        };
        let Some(refusal) = letter.checked_sub(LETTER).and_then(|place| refusals.get(usize::from(place)))
        else {
            continue;
        };
        match refusal.id {
            Some(id) => topic.topic_id = topic_id(id).topic_id,
            None => topic.name = topic_name(&refusal.topic),
        }
        for partition in &mut topic.partition_responses {
            partition.error_code = refusal.code;
            partition.error_message = Some(StrBytes::from_string(refusal.reason.clone()));
        }
    }
}

impl<R: AsyncBufRead + Unpin, W: AsyncWrite + Unpin> Passing<'_, R, W> {
    fn take(&mut self, len: usize) -> io::Result<()> {
        let left = self.left.checked_sub(len);
        self.left = left.ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "a request ends early"))?;
        Ok(())
    }

    async fn bytes<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        self.take(N)?;
        let mut bytes = [0; N];
        self.from.read_exact(&mut bytes).await?;
        self.to.write_all(&bytes).await?;
        Ok(bytes)
    }

    async fn skip(&mut self, len: usize) -> io::Result<()> {
        self.take(len)?;
        pass(self.from, self.to, len).await
    }

    /// Passes a number of up to 31 bits. Brokers would read a higher one as another number, and find topics that the node has not seen.
    async fn varint(&mut self) -> io::Result<usize> {
        let mut value = 0;
        for shift in (0..35).step_by(7) {
            let [byte] = self.bytes().await?;
            value |= usize::from(byte & 0x7f) << shift;
            if value > i32::MAX as usize {
                break;
            }
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(io::Error::new(ErrorKind::InvalidData, "a request has a number that is too long"))
    }

    /// Passes the length of a list, or of records. A negative one is that of nothing.
    async fn count(&mut self) -> io::Result<usize> {
        if self.is_flexible {
            return Ok(self.varint().await?.saturating_sub(1));
        }
        Ok(usize::try_from(i32::from_be_bytes(self.bytes().await?)).unwrap_or(0))
    }

    async fn text_len(&mut self) -> io::Result<usize> {
        if self.is_flexible {
            return Ok(self.varint().await?.saturating_sub(1));
        }
        Ok(usize::try_from(i16::from_be_bytes(self.bytes().await?)).unwrap_or(0))
    }

    async fn text(&mut self) -> io::Result<()> {
        let len = self.text_len().await?;
        self.skip(len).await
    }

    async fn tags(&mut self) -> io::Result<()> {
        if self.is_flexible {
            for _ in 0..self.varint().await? {
                self.varint().await?;
                let len = self.varint().await?;
                self.skip(len).await?;
            }
        }
        Ok(())
    }

    /// Passes the name or the id of a topic. A refused one gets another first letter, and an id gets zeros behind it.
    async fn topic<F: Future<Output = Option<Refusal>>>(
        &mut self,
        version: i16,
        refusals: &mut Vec<Refusal>,
        refuse: impl Fn(Target) -> F,
    ) -> io::Result<()> {
        let len = if version >= BY_ID { size_of::<u128>() } else { self.text_len().await? };
        self.take(len)?;
        let mut name = vec![0; len.min(usize::from(u16::MAX))];
        self.from.read_exact(&mut name).await?;
        let id = name.first_chunk().filter(|_| version >= BY_ID).map(|id| u128::from_be_bytes(*id));
        let target = id.map_or_else(|| Target::Name(String::from_utf8_lossy(&name).into_owned()), Target::Id);
        if let (Some(refusal), Some((letter, rest))) = (refuse(target).await, name.split_first_mut()) {
            if refusals.len() == MAX_REFUSALS {
                return Err(io::Error::new(
                    ErrorKind::InvalidData,
                    "a producer writes to too many refused topics",
                ));
            }
            *letter = LETTER + refusals.len() as u8;
            if id.is_some() {
                rest.fill(0);
            }
            refusals.push(Refusal { id, ..refusal });
        }
        self.to.write_all(&name).await
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use bytes::{Bytes, BytesMut};
    use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
    use kafka_protocol::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
    use kafka_protocol::messages::{ApiKey, ProduceRequest, RequestHeader};
    use kafka_protocol::protocol::{Decodable as _, Encodable as _};

    use super::*;
    use crate::codes::INVALID_TOPIC;
    use crate::view::{Options, Rule};

    /// What the broker gets of a request, and what the node remembers.
    async fn passed(version: i16, message: &[u8]) -> io::Result<(Bytes, Produced)> {
        let view = View::new(
            "clicks.errors".to_owned(),
            "clicks".to_owned(),
            "true".to_owned(),
            Rule::predicate("true").unwrap(),
            Options::default(),
        );
        let mut to = Vec::new();
        let found = |target| {
            ready(matches!(target, Target::Name(name) if name == view.topic).then(|| Refusal::of_view(&view)))
        };
        // After the key, the version and the number of the request.
        let produced = produce(&mut &message[8..], &mut to, message.len() - 8, version, found).await?;
        Ok(([&message[..8], &to].concat().into(), produced))
    }

    #[tokio::test]
    async fn records_for_a_view_are_refused_and_others_pass() {
        for version in 3..=VERSION {
            let topic = |topic| {
                let partition =
                    PartitionProduceData::default().with_records(Some(Bytes::from_static(b"records")));
                TopicProduceData::default()
                    .with_name(topic_name(topic))
                    .with_partition_data(vec![partition; 2])
            };
            let topics = vec![topic("clicks"), topic("clicks.errors"), topic("other")];
            let request = ProduceRequest::default().with_acks(-1).with_topic_data(topics.clone());
            let header = ApiKey::Produce.request_header_version(version);
            let mut message = BytesMut::new();
            RequestHeader::default()
                .with_client_id(Some(StrBytes::from_static_str("me")))
                .encode(&mut message, header)
                .unwrap();
            request.encode(&mut message, version).unwrap();

            let (mut passed, produced) = passed(version, &message).await.unwrap();
            RequestHeader::decode(&mut passed, header).unwrap();
            let passed = ProduceRequest::decode(&mut passed, version).unwrap();
            assert!(produced.has_reply);
            assert_eq!(passed.topic_data[0], topics[0]);
            assert_eq!(passed.topic_data[1].name, topic_name("\u{1}licks.errors"));
            assert_eq!(passed.topic_data[2], topics[2]);

            let answer = |topic: &TopicProduceData| {
                let partition = PartitionProduceResponse::default().with_error_code(3);
                TopicProduceResponse::default()
                    .with_name(topic.name.clone())
                    .with_partition_responses(vec![partition])
            };
            let answers = passed.topic_data.iter().map(answer).collect();
            let mut response = ProduceResponse::default().with_responses(answers);
            explain(&mut response, &produced.refusals);
            let errors = response
                .responses
                .iter()
                .map(|topic| (topic.name.to_string(), topic.partition_responses[0].error_code));
            let expected = [("clicks", 3), ("clicks.errors", INVALID_TOPIC), ("other", 3)];
            assert!(errors.eq(expected.map(|(name, error)| (name.to_owned(), error))));
        }
    }

    #[tokio::test]
    async fn a_count_that_brokers_read_in_another_way_ends_the_request() {
        // Brokers find no tagged field behind these counts, so they could find topics in the bytes that follow.
        for highest in [0x08, 0x10] {
            let message = [b"\0\0\x80\x80\x80\x80", &[highest][..], b"\0\x06unseen"].concat();
            let mut to = Vec::new();
            assert!(
                produce(&mut &message[..], &mut to, message.len(), FLEXIBLE, |_| ready(None)).await.is_err()
            );
            assert_eq!(to, message[..7]);
        }
    }

    #[tokio::test]
    async fn lengths_beyond_the_request_are_refused() {
        let mut message = vec![0; 40];
        message[8..10].copy_from_slice(&i16::MAX.to_be_bytes());
        assert!(passed(3, &message).await.is_err());
    }
}
