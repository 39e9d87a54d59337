//! The messages by which a node learns who fetches a *span*: a large range of an object.
//!
//! A tree has one root, so racks that read different ranges would all read them through that node. Instead, the first reader of a span
//! fetches it from the origin. The arbiter notes that, and tells later readers.

use std::ops::Range;

use naming::{Name, NodeId};
use prost::Message;

use crate::chunk::CHUNK_LEN;
use crate::claim::{Malformed, Source, WireSource, decode_names};

/// The shortest span. A shorter range follows the tree, and is looked up only if it is a gap, or if holders have lacked bytes.
pub const MIN_SPAN: u64 = 2 * CHUNK_LEN;

/// The longest part that common clients request in order to read all of it.
pub const MAX_PART_BYTES: u64 = 64 * CHUNK_LEN;

/// Whether a range has the length of a *part*: one of the spans in which a client downloads a large object.
pub(crate) fn is_part(range: &Range<u64>) -> bool {
    (MIN_SPAN..=MAX_PART_BYTES).contains(&range.end.saturating_sub(range.start))
}

/// Asks the arbiter where a node should get a large byte range. The answer is a [`Location`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Query {
    /// The object's [names](crate::claim::Demand::names).
    pub names: Vec<Name>,
    /// The bytes.
    pub range: Range<u64>,
    /// Whether a client's read begins here. Otherwise the node continues a read, or asks for a child.
    pub is_new_read: bool,
    /// Whether the receiver [owns](crate::pool) the range, and is only asked for a parent.
    pub is_pooled: bool,
    /// Whether the node accepts different sources for the two stripes, if other nodes want the range too.
    pub may_stripe: bool,
}

/// The sources of a span. The default is the tree alone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Location {
    /// A node that probably has the span.
    pub peer: Option<Source>,
    /// The order of the sources.
    pub order: Order,
}

/// The order in which a node tries the sources of a span. The origin is always last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum Order {
    /// The tree, then the peer.
    TreeFirst = 0,
    /// The peer, then the tree.
    PeerFirst = 1,
    /// Only the peer. Other nodes may wait for this one, so it must wait for none.
    NoTree = 2,
}

#[derive(Clone, PartialEq, Message)]
struct WireQuery {
    #[prost(bytes = "vec", repeated, tag = "1")]
    names: Vec<Vec<u8>>,
    #[prost(uint64, tag = "2")]
    start: u64,
    #[prost(uint64, tag = "3")]
    end: u64,
    #[prost(bool, tag = "4")]
    is_new_read: bool,
    #[prost(bool, tag = "5")]
    is_pooled: bool,
    #[prost(bool, tag = "6")]
    may_stripe: bool,
}

#[derive(Clone, PartialEq, Message)]
struct WireLocation {
    #[prost(message, optional, tag = "1")]
    peer: Option<WireSource>,
    #[prost(enumeration = "Order", tag = "2")]
    order: i32,
}

impl Query {
    /// Returns the bytes for the arbiter.
    pub fn encode(&self) -> Vec<u8> {
        let names = self.names.iter().map(|name| name.as_bytes().to_vec()).collect();
        WireQuery {
            names,
            start: self.range.start,
            end: self.range.end,
            is_new_read: self.is_new_read,
            is_pooled: self.is_pooled,
            may_stripe: self.may_stripe,
        }
        .encode_to_vec()
    }

    /// Reads the query of another node.
    ///
    /// # Errors
    /// If the bytes are no query.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let WireQuery { names, start, end, is_new_read, is_pooled, may_stripe } =
            WireQuery::decode(bytes).or(Err(Malformed))?;
        let range = (start < end).then_some(start..end).ok_or(Malformed)?;
        Ok(Self { names: decode_names(&names)?, range, is_new_read, is_pooled, may_stripe })
    }
}

impl Location {
    /// Returns the id of the peer.
    pub fn node(self) -> Option<NodeId> {
        self.peer?.node()
    }

    /// Returns the bytes of an arbiter's answer.
    pub fn encode(self) -> Vec<u8> {
        WireLocation { peer: self.peer.map(Into::into), order: self.order.into() }.encode_to_vec()
    }

    /// Reads an arbiter's answer.
    ///
    /// # Errors
    /// If the bytes are no location.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let WireLocation { peer, order } = WireLocation::decode(bytes).or(Err(Malformed))?;
        Ok(Self { peer: peer.map(Into::into), order: order.try_into().or(Err(Malformed))? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_read_back_and_damaged_ones_do_not_panic() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..2000 {
            let (names, end) = (vec!["/web/a".parse().unwrap()], random.u64(1..));
            let query = Query {
                names,
                range: random.u64(..end)..end,
                is_new_read: random.bool(),
                is_pooled: random.bool(),
                may_stripe: random.bool(),
            };
            let peer =
                NodeId::new(random.u64(..3)).map(if random.bool() { Source::Holder } else { Source::Parent });
            let location = Location { peer, order: random.i32(0..3).try_into().unwrap() };
            assert_eq!(Location::decode(&location.encode()), Ok(location));
            let mut bytes = query.encode();
            assert_eq!(Query::decode(&bytes), Ok(query));
            let position = random.usize(..bytes.len());
            bytes[position] = random.u8(..);
            assert!(Query::decode(&bytes).ok().is_none_or(|query| !query.range.is_empty()));
            _ = Location::decode(&bytes);
        }
    }
}
