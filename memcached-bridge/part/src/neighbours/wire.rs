//! The messages about pools on the wire. The numbers of kinds and fields are part of the protocol between nodes.
//!
//! The fuzz target `peers` includes this file, so it uses nothing else of this crate.

use std::collections::BTreeMap;
use std::time::Duration;

use memcached_bridge::coherence::agreement::{Content, Message, Name, Outbox, Value, Version};
use naming::NodeId;
use prost::Message as _;
use prost::bytes::Bytes;

/// A batch of this size takes no further message. A value has at most 1 MiB.
const FULL_BATCH_BYTES: usize = 64 << 10;
/// The longest time in a message. No node has a lease of nearly this length, and writes would wait for it.
const MAX_TIME: Duration = Duration::from_secs(600);

/// The channel that a frame is sent on.
#[derive(Clone, Copy, Debug)]
pub(super) enum Channel {
    /// Promises, recalls and greetings, one in each frame.
    Leases,
    /// Requests for keys, and values, in batches. They have a channel of their own, so that a large value holds up no write.
    Values,
}

/// A message about one pool, or a batch of them.
#[derive(Clone, PartialEq, prost::Message)]
struct Wire {
    #[prost(string, tag = "1")]
    pool: String,
    #[prost(enumeration = "Kind", tag = "2")]
    kind: i32,
    #[prost(fixed64, tag = "3")]
    number: u64,
    #[prost(fixed64, tag = "4")]
    hash: u64,
    #[prost(uint64, tag = "5")]
    lease_us: u64,
    #[prost(uint32, repeated, tag = "6")]
    buckets: Vec<u32>,
    /// `adopts` or `is_provisional`, by kind.
    #[prost(bool, tag = "7")]
    flag: bool,
    #[prost(uint64, tag = "8")]
    epoch: u64,
    #[prost(bytes = "vec", tag = "9")]
    key: Vec<u8>,
    #[prost(fixed64, optional, tag = "10")]
    ticket: Option<u64>,
    #[prost(fixed64, tag = "11")]
    round: u64,
    #[prost(uint64, tag = "12")]
    life_us: u64,
    #[prost(message, optional, tag = "13")]
    item: Option<Item>,
    // Do not reuse tag 14.
    #[prost(message, repeated, tag = "15")]
    batch: Vec<Wire>,
    /// Set in `LeaseOfMissing` and `Fetched` if the server has no item.
    #[prost(bool, tag = "16")]
    is_absent: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Item {
    #[prost(uint32, tag = "1")]
    flags: u32,
    #[prost(uint64, tag = "2")]
    cas: u64,
    #[prost(bytes = "bytes", tag = "3")]
    bytes: Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
enum Kind {
    Unknown = 0,
    Hello = 1,
    Welcome = 2,
    Ask = 3,
    Grant = 4,
    Recall = 5,
    Return = 6,
    Revoke = 7,
    Revoked = 8,
    Request = 9,
    LeaseToFetch = 10,
    LeaseOfMissing = 11,
    LeaseOfValue = 12,
    // Do not reuse kind 13.
    Fetched = 14,
}

/// Returns the frames for the messages about a pool, each with its receiver and channel.
pub(super) fn encode(pool: &str, out: Outbox) -> Vec<(NodeId, Channel, Vec<u8>)> {
    let frame = |wire| Wire { pool: pool.to_owned(), ..wire }.encode_to_vec();
    let batch_frame = |node, batch| (node, Channel::Values, frame(Wire { batch, ..Wire::default() }));
    let (mut frames, mut batches) = (Vec::new(), BTreeMap::<NodeId, (Vec<Wire>, usize)>::new());
    for (node, message) in out {
        let wire = Wire::new(message);
        if wire.kind < Kind::Request.into() {
            frames.push((node, Channel::Leases, frame(wire)));
            continue;
        }
        let (batch, bytes) = batches.entry(node).or_default();
        if *bytes >= FULL_BATCH_BYTES {
            frames.push(batch_frame(node, std::mem::take(batch)));
            *bytes = 0;
        }
        *bytes += wire.encoded_len();
        batch.push(wire);
    }
    frames.extend(batches.into_iter().map(|(node, (batch, _))| batch_frame(node, batch)));
    frames
}

/// Returns the pool and the messages of a frame. It leaves out messages that are incomplete, out of range, or of a kind that only a newer node knows.
pub(super) fn decode(frame: Bytes) -> Result<(String, Vec<Message>), prost::DecodeError> {
    let mut wire = Wire::decode(frame)?;
    let (pool, batch) = (std::mem::take(&mut wire.pool), std::mem::take(&mut wire.batch));
    Ok((pool, std::iter::once(wire).chain(batch).filter_map(Wire::read).collect()))
}

impl Wire {
    fn new(message: Message) -> Self {
        let of = |kind: Kind, number| Self { kind: kind.into(), number, ..Self::default() };
        let timed = |kind, number, lease| Self { lease_us: micros(lease), ..of(kind, number) };
        match message {
            Message::Hello { number, hash, epoch, adopts } => {
                Self { hash, epoch, flag: adopts, ..of(Kind::Hello, number) }
            }
            Message::Welcome { number, is_provisional, lease, buckets } => {
                Self { flag: is_provisional, buckets, ..timed(Kind::Welcome, number, lease) }
            }
            Message::Ask { number, lease, buckets } => Self { buckets, ..timed(Kind::Ask, number, lease) },
            Message::Grant { number, buckets } => Self { buckets, ..of(Kind::Grant, number) },
            Message::Recall { number, buckets } => Self { buckets, ..of(Kind::Recall, number) },
            Message::Return { number } => of(Kind::Return, number),
            Message::Revoke { number, buckets } => Self { buckets, ..of(Kind::Revoke, number) },
            Message::Revoked { number } => of(Kind::Revoked, number),
            Message::Request { number, name } => of(Kind::Request, number).with_name(&name),
            Message::Lease { number, lease, content } => match content {
                Content::Fetch { ticket } => Self { ticket, ..timed(Kind::LeaseToFetch, number, lease) },
                Content::Missing => timed(Kind::LeaseOfMissing, number, lease),
                Content::Value { version, value } => {
                    let kind = if value == Value::Absent { Kind::LeaseOfMissing } else { Kind::LeaseOfValue };
                    timed(kind, number, lease).with_version(version).with_value(value)
                }
            },
            Message::Fetched { ticket, name, value } => {
                let wire = of(Kind::Fetched, ticket).with_name(&name);
                match value {
                    Some((value, life)) => Self { life_us: micros(life), ..wire.with_value(value) },
                    None => wire,
                }
            }
        }
    }

    fn with_name(self, name: &Name) -> Self {
        Self { key: name.key.to_vec(), hash: name.source, ..self }
    }

    fn with_version(self, Version { round, ticket, life }: Version) -> Self {
        Self { round, ticket: Some(ticket), life_us: micros(life), ..self }
    }

    fn with_value(self, value: Value) -> Self {
        match value {
            Value::Stored { flags, cas, bytes } => {
                Self { item: Some(Item { flags, cas, bytes: Bytes::from_owner(bytes) }), ..self }
            }
            Value::Absent => Self { is_absent: true, ..self },
        }
    }

    fn read(self) -> Option<Message> {
        let Self { kind, number, hash, buckets, flag, epoch, key, ticket, round, item, is_absent, .. } = self;
        let (lease, life) = (Duration::from_micros(self.lease_us), Duration::from_micros(self.life_us));
        if lease.max(life) > MAX_TIME {
            return None;
        }
        let name = || Some(Name { key: Box::new(key[..].try_into().ok()?), source: hash });
        let version = ticket.map(|ticket| Version { round, ticket, life });
        let value = match item {
            Some(Item { flags, cas, bytes }) => Some(Value::Stored { flags, cas, bytes: bytes[..].into() }),
            None => is_absent.then_some(Value::Absent),
        };
        let with = |content| Message::Lease { number, lease, content };
        Some(match Kind::try_from(kind).ok()? {
            Kind::Unknown => return None,
            Kind::Hello => Message::Hello { number, hash, epoch, adopts: flag },
            Kind::Welcome => Message::Welcome { number, is_provisional: flag, lease, buckets },
            Kind::Ask => Message::Ask { number, lease, buckets },
            Kind::Grant => Message::Grant { number, buckets },
            Kind::Recall => Message::Recall { number, buckets },
            Kind::Return => Message::Return { number },
            Kind::Revoke => Message::Revoke { number, buckets },
            Kind::Revoked => Message::Revoked { number },
            Kind::Request => Message::Request { number, name: name()? },
            Kind::LeaseToFetch => with(Content::Fetch { ticket }),
            Kind::LeaseOfMissing if is_absent => with(Content::Value { version: version?, value: value? }),
            Kind::LeaseOfMissing => with(Content::Missing),
            Kind::LeaseOfValue => with(Content::Value { version: version?, value: value? }),
            Kind::Fetched => {
                Message::Fetched { ticket: number, name: name()?, value: value.map(|value| (value, life)) }
            }
        })
    }
}

fn micros(time: Duration) -> u64 {
    time.as_micros() as u64
}

#[cfg(test)]
mod tests {
    use memcached_bridge::random::Random;

    use super::*;

    fn messages(value_bytes: usize) -> Vec<Message> {
        let (number, lease, buckets) = (u64::MAX, Duration::from_millis(900), || vec![0, 7, 1 << 18]);
        let name = Name { key: Box::new(b"key"[..].try_into().unwrap()), source: 5 };
        let value = Value::Stored { flags: 1, cas: 2, bytes: vec![b'v'; value_bytes].into() };
        let version = Version { round: 3, ticket: 0, life: lease / 2 };
        let with = |content| Message::Lease { number, lease, content };
        vec![
            Message::Hello { number, hash: 3, epoch: 4, adopts: true },
            Message::Welcome { number, is_provisional: true, lease, buckets: buckets() },
            Message::Ask { number, lease, buckets: buckets() },
            Message::Grant { number, buckets: Vec::new() },
            Message::Recall { number, buckets: buckets() },
            Message::Return { number },
            Message::Revoke { number, buckets: buckets() },
            Message::Revoked { number },
            Message::Request { number, name: name.clone() },
            with(Content::Fetch { ticket: None }),
            with(Content::Fetch { ticket: Some(0) }),
            with(Content::Missing),
            with(Content::Value { version, value: value.clone() }),
            Message::Fetched { ticket: 6, name: name.clone(), value: Some((value, lease)) },
            with(Content::Value { version, value: Value::Absent }),
            Message::Fetched { ticket: 6, name: name.clone(), value: Some((Value::Absent, lease)) },
            Message::Fetched { ticket: 6, name, value: None },
        ]
    }

    fn frames(messages: Vec<Message>) -> Vec<Vec<u8>> {
        let out = messages.into_iter().map(|message| (NodeId::FIRST, message)).collect();
        encode("web", out).into_iter().map(|(_, _, frame)| frame).collect()
    }

    #[test]
    fn messages_come_back_as_they_were() {
        for value_bytes in [0, 1 << 20] {
            let frames = frames(messages(value_bytes));
            assert!(frames.iter().all(|frame| frame.len() < 2 << 20));
            let decoded = frames.into_iter().flat_map(|frame| decode(frame.into()).unwrap().1);
            assert!(decoded.eq(messages(value_bytes)), "values of {value_bytes} bytes");
        }
    }

    #[test]
    fn released_peers_read_a_cached_miss_as_a_value_that_cannot_be_cached() {
        let as_released = |message| Wire { is_absent: false, ..Wire::new(message) }.read();
        let lease = |content| Message::Lease { number: 1, lease: MAX_TIME, content };
        let version = Version { round: 3, ticket: 4, life: MAX_TIME };
        let absent = Content::Value { version, value: Value::Absent };
        assert_eq!(as_released(lease(absent)), Some(lease(Content::Missing)));
        let name = Name { key: Box::new(b"key"[..].try_into().unwrap()), source: 5 };
        let fetched = |value| Message::Fetched { ticket: 6, name: name.clone(), value };
        assert_eq!(as_released(fetched(Some((Value::Absent, MAX_TIME)))), Some(fetched(None)));
    }

    #[test]
    fn a_promise_that_would_hold_writes_for_hours_is_not_read() {
        let ask = Message::Ask { number: 1, lease: 10 * MAX_TIME, buckets: vec![1] };
        assert_eq!(decode(frames(vec![ask]).remove(0).into()).unwrap().1, []);
    }

    #[test]
    fn a_damaged_frame_is_refused_or_read_as_messages_that_are_written_the_same() {
        let whole = frames(messages(9));
        for seed in 0..5000 {
            let mut random = Random(seed);
            let mut frame = whole[random.below(whole.len() as u64) as usize].clone();
            let at = random.below(frame.len() as u64) as usize;
            frame[at] = random.word() as u8;
            for message in decode(frame.into()).map_or(Vec::new(), |(_, messages)| messages) {
                let again = frames(vec![message.clone()]).remove(0);
                assert_eq!(decode(again.into()).unwrap().1, [message], "seed {seed}");
            }
        }
    }
}
