//! The messages between a node that reads an object and the object's arbiter, with their encoding.

use naming::{Name, NameRef, NodeId, Rack};
use prost::Message;

/// The most nodes in each list of a claim.
pub const MAX_LISTED: usize = 16;
/// The most names in a claim.
const MAX_NAMES: usize = 2;

/// Where a node gets the bytes of a stripe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// The origin.
    Origin,
    /// A node that fetches the bytes that it lacks.
    Parent(NodeId),
    /// A node that sends only bytes that it has cached.
    Holder(NodeId),
}

/// An arbiter's answer: the source of each [stripe](crate::Stripe).
pub type Assignment = [Source; 2];

impl Source {
    /// Returns the node, unless the source is the origin.
    pub fn node(self) -> Option<NodeId> {
        match self {
            Self::Origin => None,
            Self::Parent(node) | Self::Holder(node) => Some(node),
        }
    }
}

/// The facts about a read that do not change while it lasts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Demand {
    /// The names under which the directory may list the object. The first one selects the arbiter and the tree.
    pub names: Vec<Name>,
    /// Whether the two stripes may come from different nodes, because the node probably reads the whole object. Otherwise the arbiter
    /// allows that only if nodes request the same large ranges.
    pub may_stripe: bool,
    /// The node through which this one reaches the origin, such as the node that has a folder.
    pub origin_node: Option<NodeId>,
    /// The origin's rack, if the operator has named it.
    pub origin_rack: Option<Rack>,
}

/// A node's report to the arbiter, which is also its request for sources.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Claim {
    /// The object, and how it may be read.
    pub demand: Demand,
    /// A hash of the version that the node reads, if the names lack the version and the node knows it.
    pub version: Option<u64>,
    /// The first byte that the node reads.
    pub start: u64,
    /// The progress of each stripe.
    pub stripes: [Progress; 2],
    /// Whether the node has received any bytes.
    pub has_bytes: bool,
    /// Whether the node has stopped reading.
    pub is_done: bool,
    /// Nodes that did not answer, or broke off.
    pub failed: Vec<NodeId>,
    /// Nodes that did not have the wanted bytes.
    pub lacking: Vec<NodeId>,
    /// Nodes from which earlier reads had a low throughput.
    pub slow: Vec<NodeId>,
}

/// The progress of one stripe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The present source. `None`: the node needs one.
    pub source: Option<Source>,
    /// The highest byte that the node has reached.
    pub position: u64,
    /// The bytes per second that the source has delivered lately.
    pub throughput: u64,
    /// The bytes per second that the source delivers at most. `None` if the node has hardly waited for it.
    pub ceiling: Option<u64>,
}

/// Bytes that are no valid message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the message to or from an arbiter is malformed")]
pub struct Malformed;

#[derive(Clone, PartialEq, Message)]
struct WireClaim {
    #[prost(bytes = "vec", repeated, tag = "1")]
    names: Vec<Vec<u8>>,
    #[prost(bool, tag = "2")]
    may_stripe: bool,
    #[prost(uint64, tag = "3")]
    origin_node: u64,
    #[prost(string, optional, tag = "4")]
    origin_rack: Option<String>,
    #[prost(uint64, tag = "5")]
    start: u64,
    #[prost(message, repeated, tag = "6")]
    stripes: Vec<WireProgress>,
    #[prost(bool, tag = "7")]
    has_bytes: bool,
    #[prost(bool, tag = "8")]
    is_done: bool,
    #[prost(uint64, repeated, tag = "9")]
    failed: Vec<u64>,
    #[prost(uint64, repeated, tag = "10")]
    lacking: Vec<u64>,
    #[prost(uint64, repeated, tag = "11")]
    slow: Vec<u64>,
    #[prost(fixed64, optional, tag = "12")]
    version: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct WireProgress {
    #[prost(message, optional, tag = "1")]
    source: Option<WireSource>,
    #[prost(uint64, tag = "2")]
    position: u64,
    #[prost(uint64, tag = "3")]
    throughput: u64,
    #[prost(uint64, optional, tag = "4")]
    ceiling: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct WireSource {
    /// 0 for the origin.
    #[prost(uint64, tag = "1")]
    node: u64,
    #[prost(bool, tag = "2")]
    is_holder: bool,
}

#[derive(Clone, PartialEq, Message)]
struct WireSources {
    #[prost(message, repeated, tag = "1")]
    sources: Vec<WireSource>,
}

impl From<Source> for WireSource {
    fn from(source: Source) -> Self {
        Self { node: source.node().map_or(0, NodeId::get), is_holder: matches!(source, Source::Holder(_)) }
    }
}

impl From<WireSource> for Source {
    fn from(wire: WireSource) -> Self {
        NodeId::new(wire.node).map_or(Self::Origin, if wire.is_holder { Self::Holder } else { Self::Parent })
    }
}

impl Claim {
    /// Returns the bytes for the arbiter.
    pub fn encode(&self) -> Vec<u8> {
        let ids = |nodes: &[NodeId]| nodes.iter().copied().map(NodeId::get).collect();
        let progress = |Progress { source, position, throughput, ceiling }| WireProgress {
            source: source.map(Into::into),
            position,
            throughput,
            ceiling,
        };
        let wire = WireClaim {
            names: self.demand.names.iter().map(|name| name.as_bytes().to_vec()).collect(),
            may_stripe: self.demand.may_stripe,
            origin_node: self.demand.origin_node.map_or(0, NodeId::get),
            origin_rack: self.demand.origin_rack.as_ref().map(|rack| rack.as_str().to_owned()),
            version: self.version,
            start: self.start,
            stripes: self.stripes.map(progress).into(),
            has_bytes: self.has_bytes,
            is_done: self.is_done,
            failed: ids(&self.failed),
            lacking: ids(&self.lacking),
            slow: ids(&self.slow),
        };
        wire.encode_to_vec()
    }

    /// Reads the claim of another node. Lists are cut at [`MAX_LISTED`].
    ///
    /// # Errors
    /// If the bytes are no claim.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let wire = WireClaim::decode(bytes).map_err(|_| Malformed)?;
        let ids = |ids: Vec<u64>| ids.into_iter().filter_map(NodeId::new).take(MAX_LISTED).collect();
        let stripes: [WireProgress; 2] = wire.stripes.try_into().map_err(|_| Malformed)?;
        Ok(Self {
            demand: Demand {
                names: decode_names(&wire.names)?,
                may_stripe: wire.may_stripe,
                origin_node: NodeId::new(wire.origin_node),
                origin_rack: wire.origin_rack.map(|rack| rack.parse()).transpose().map_err(|_| Malformed)?,
            },
            version: wire.version,
            start: wire.start,
            stripes: stripes.map(|WireProgress { source, position, throughput, ceiling }| Progress {
                source: source.map(Into::into),
                position,
                throughput,
                ceiling,
            }),
            has_bytes: wire.has_bytes,
            is_done: wire.is_done,
            failed: ids(wire.failed),
            lacking: ids(wire.lacking),
            slow: ids(wire.slow),
        })
    }

    /// Whether the node must not get `node` as a source.
    pub fn avoids(&self, node: NodeId) -> bool {
        self.failed.contains(&node) || self.lacking.contains(&node)
    }
}

pub(crate) fn decode_names(names: &[Vec<u8>]) -> Result<Vec<Name>, Malformed> {
    let name = |name: &Vec<u8>| NameRef::from_bytes(name).map(|name| name.to_name()).ok();
    let names: Option<Vec<Name>> = names.iter().take(MAX_NAMES).map(name).collect();
    names.filter(|names| !names.is_empty()).ok_or(Malformed)
}

/// Returns the bytes of an arbiter's answer.
pub fn encode_sources(sources: Assignment) -> Vec<u8> {
    WireSources { sources: sources.map(Into::into).into() }.encode_to_vec()
}

/// Reads an arbiter's answer.
///
/// # Errors
/// If the bytes do not have two sources.
pub fn decode_sources(bytes: &[u8]) -> Result<Assignment, Malformed> {
    let wire = WireSources::decode(bytes).map_err(|_| Malformed)?;
    <[WireSource; 2]>::try_from(wire.sources).map(|sources| sources.map(Into::into)).map_err(|_| Malformed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(random: &mut fastrand::Rng) -> Source {
        WireSource { node: random.u64(..3), is_holder: random.bool() }.into()
    }

    fn claim(random: &mut fastrand::Rng) -> Claim {
        let mut nodes = || (0..random.usize(..3)).filter_map(|_| NodeId::new(random.u64(..))).collect();
        let (failed, lacking, slow) = (nodes(), nodes(), nodes());
        Claim {
            demand: Demand {
                names: vec![format!("/files/a/v={}", random.u32(..)).parse().unwrap()],
                may_stripe: random.bool(),
                origin_node: NodeId::new(random.u64(..3)),
                origin_rack: random.bool().then(Rack::default),
            },
            version: random.bool().then(|| random.u64(..)),
            start: random.u64(..),
            stripes: [(); 2].map(|()| Progress {
                source: random.bool().then(|| source(random)),
                position: random.u64(..),
                throughput: random.u64(..),
                ceiling: random.bool().then(|| random.u64(..2)),
            }),
            has_bytes: random.bool(),
            is_done: random.bool(),
            failed,
            lacking,
            slow,
        }
    }

    #[test]
    fn messages_read_back_and_damaged_ones_do_not_panic() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..2000 {
            let (claim, sources) = (claim(&mut random), [source(&mut random), source(&mut random)]);
            assert_eq!(decode_sources(&encode_sources(sources)), Ok(sources));
            let mut bytes = claim.encode();
            assert_eq!(Claim::decode(&bytes), Ok(claim));
            let position = random.usize(..bytes.len());
            bytes[position] = random.u8(..);
            if let Ok(damaged) = Claim::decode(&bytes) {
                assert_eq!(Claim::decode(&damaged.encode()), Ok(damaged));
            }
        }
        assert_eq!((Claim::decode(&[]), decode_sources(&[])), (Err(Malformed), Err(Malformed)));
    }
}
