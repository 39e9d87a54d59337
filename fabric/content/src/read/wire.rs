//! The messages of a run between nodes: a request, and then a header in front of each frame.

use fabric_chunk::MAX_CHUNK;
use naming::{Digest, NameRef, NodeId};
use prost::Message;

use super::Intent;
use crate::outside::PeerRead;
use crate::{Object, Stripe};

/// Maximum length of an object: that of a file in Linux. Positions then leave room for sums.
const MAX_LENGTH: u64 = i64::MAX as u64;

#[derive(Clone, PartialEq, Message)]
struct WireRead {
    #[prost(bytes = "vec", tag = "1")]
    name: Vec<u8>,
    #[prost(uint64, tag = "2")]
    length: u64,
    #[prost(uint64, tag = "3")]
    start: u64,
    #[prost(uint64, tag = "4")]
    end: u64,
    #[prost(bool, optional, tag = "5")]
    is_odd_stripe: Option<bool>,
    #[prost(enumeration = "Intent", tag = "6")]
    intent: i32,
    #[prost(bool, tag = "7")]
    may_fetch: bool,
    #[prost(bytes = "vec", tag = "8")]
    trace: Vec<u8>,
    #[prost(uint64, tag = "9")]
    owner: u64,
    #[prost(bytes = "vec", tag = "10")]
    ticket: Vec<u8>,
}

/// Encodes a request, with its place in a `trace`.
pub fn encode_read(read: &PeerRead, trace: Vec<u8>) -> Vec<u8> {
    let (owner, ticket) =
        read.pooled.clone().map(|(owner, ticket)| (owner.get(), ticket)).unwrap_or_default();
    let wire = WireRead {
        name: read.object.name.as_bytes().to_vec(),
        length: read.object.length,
        start: read.range.start,
        end: read.range.end,
        is_odd_stripe: read.stripe.map(|stripe| stripe == Stripe::Odd),
        intent: read.intent.into(),
        may_fetch: read.may_fetch,
        trace,
        owner,
        ticket,
    };
    wire.encode_to_vec()
}

/// Decodes a request and its place in a trace. `None` unless its range lies inside its object.
pub fn decode_read(bytes: &[u8]) -> Option<(PeerRead, Vec<u8>)> {
    let wire = WireRead::decode(bytes)
        .ok()
        .filter(|wire| [wire.start, wire.end, wire.length, MAX_LENGTH].is_sorted())?;
    let read = PeerRead {
        object: Object { name: NameRef::from_bytes(&wire.name).ok()?.to_name(), length: wire.length },
        range: wire.start..wire.end,
        stripe: wire.is_odd_stripe.map(|is_odd| Stripe::BOTH[usize::from(is_odd)]),
        intent: wire.intent(),
        may_fetch: wire.may_fetch,
        pooled: NodeId::new(wire.owner).map(|owner| (owner, wire.ticket)),
    };
    Some((read, wire.trace))
}

/// Announces a [`Frame`](super::Frame). The numbers are big-endian, in eight and four bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameHeader {
    /// The position of the frame in its object.
    pub start: u64,
    /// The number of bytes that follow.
    pub len: usize,
    /// The digest of those bytes.
    pub digest: Digest,
}

impl FrameHeader {
    /// Returns the bytes for the peer.
    pub fn encode(&self) -> Vec<u8> {
        [&self.start.to_be_bytes()[..], &(self.len as u32).to_be_bytes(), self.digest.as_bytes()].concat()
    }

    /// Decodes a header. `None` if its frame would be longer than a chunk.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (start, rest) = bytes.split_first_chunk()?;
        let (len, digest) = rest.split_first_chunk()?;
        let (start, len) = (u64::from_be_bytes(*start), u32::from_be_bytes(*len) as usize);
        (len <= MAX_CHUNK).then_some(Self { start, len, digest: Digest::from_bytes(digest.try_into().ok()?) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_read_back_and_damaged_ones_stay_within_their_limits() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..2000 {
            let (length, stripe) =
                (random.u64(1..MAX_LENGTH), random.choice(Stripe::BOTH).filter(|_| random.bool()));
            let object = Object { name: "/files/a/v=1".parse().unwrap(), length };
            let read = PeerRead {
                object,
                range: random.u64(..length)..length,
                stripe,
                intent: Intent::Seek,
                may_fetch: random.bool(),
                pooled: NodeId::new(random.u64(..3)).map(|owner| (owner, vec![2])),
            };
            let header =
                FrameHeader { start: length, len: random.usize(..=MAX_CHUNK), digest: Digest::of(b"") };
            let mut bytes = [encode_read(&read, vec![1]), header.encode()];
            assert_eq!(
                (decode_read(&bytes[0]), FrameHeader::decode(&bytes[1])),
                (Some((read, vec![1])), Some(header))
            );
            for bytes in &mut bytes {
                *random.choice(bytes).unwrap() = random.u8(..);
            }
            assert!(decode_read(&bytes[0]).is_none_or(|(read, _)| read.range.end <= read.object.length));
            assert!(FrameHeader::decode(&bytes[1]).is_none_or(|header| header.len <= MAX_CHUNK));
        }
    }
}
