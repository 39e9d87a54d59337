//! Events, which describe the state of a name. Listings and watches consist of events.

use std::net::SocketAddr;

use naming::{Digest, Location, Name, NameRef, NodeId};

use super::nodes;
use crate::proto;
use crate::proto::event::{self as wire, Change as Wire};

/// The new state of a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The name.
    pub name: Name,
    /// The new state.
    pub change: Change,
}

/// The kinds of changes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the variants' docs say it")]
pub enum Change {
    /// A node is alive, with this location and epoch. The event has the node's name.
    NodeUp { location: Location, epoch: u64 },
    /// A node's lease has ended, or the node was removed. The event has the node's name.
    /// In a listing, `down_ms` is the replicated time since the end of the lease. In a watch it is 0.
    NodeDown { node: NodeId, epoch: u64, down_ms: u64 },
    /// A node has a copy.
    Copy { node: NodeId, digest: Digest, length: u64 },
    /// A node has no copy any more.
    CopyGone { node: NodeId },
    /// A node has no copies any more in the whole shard. The event has the first name of the shard.
    HolderRetired { node: NodeId },
    /// The names from this one on are in another shard now.
    Split,
    /// A record has this value. The event has the name of all records.
    Record(Box<proto::Record>),
}

impl Event {
    pub(super) fn new(name: &Name, change: Change) -> Self {
        Self { name: name.clone(), change }
    }

    /// Whether a watcher of `prefix` needs the event.
    pub fn concerns(&self, prefix: NameRef<'_>) -> bool {
        match self.change {
            Change::HolderRetired { .. } => true,
            Change::Record(_) => self.name.as_name() == prefix,
            // Some names under the prefix may be behind the split.
            Change::Split => {
                prefix.starts_with(self.name.as_name()) || self.name.as_name() <= prefix || {
                    self.name.as_name().starts_with(prefix)
                }
            }
            _ => self.name.as_name().starts_with(prefix),
        }
    }

    /// The approximate memory in bytes.
    pub(super) fn weight(&self) -> usize {
        let record = match &self.change {
            Change::Record(record) => record.key.len() + record.value.len(),
            _ => 0,
        };
        size_of::<Self>() + self.name.as_bytes().len() + record
    }
}

/// An error in the content of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid directory message: {0}")]
pub struct Malformed(pub &'static str);

/// Converts an event to a message.
pub fn event_to(event: &Event) -> proto::Event {
    let change = match &event.change {
        Change::NodeUp { location, epoch } => Wire::NodeUp(wire::NodeUp {
            node: location.node.get(),
            rack: location.rack.as_str().to_owned(),
            addresses: location.addresses.iter().map(SocketAddr::to_string).collect(),
            epoch: *epoch,
        }),
        Change::NodeDown { node, epoch, down_ms } => {
            Wire::NodeDown(wire::NodeDown { node: node.get(), epoch: *epoch, down_ms: *down_ms })
        }
        Change::Copy { node, digest, length } => Wire::Copy(wire::Copy {
            node: node.get(),
            digest: digest.as_bytes().to_vec().into(),
            length: *length,
        }),
        Change::CopyGone { node } => Wire::CopyGone(wire::CopyGone { node: node.get() }),
        Change::HolderRetired { node } => Wire::HolderRetired(wire::HolderRetired { node: node.get() }),
        Change::Split => Wire::Split(wire::Split {}),
        Change::Record(record) => Wire::Record((**record).clone()),
    };
    proto::Event { name: event.name.as_bytes().to_vec().into(), change: Some(change) }
}

/// Converts a message to an event.
///
/// # Errors
/// If a part of the message is missing or invalid.
pub fn event_of(message: proto::Event) -> Result<Event, Malformed> {
    let node = |number| NodeId::new(number).ok_or(Malformed("event without a node"));
    let name = NameRef::from_bytes(&message.name).map_err(|_| Malformed("event without a name"))?.to_name();
    let change = match message.change.ok_or(Malformed("unknown kind of event"))? {
        Wire::NodeUp(up) => Change::NodeUp {
            epoch: up.epoch,
            location: nodes::location(up.node, &up.rack, &up.addresses)
                .map_err(|_| Malformed("invalid location of a node"))?,
        },
        Wire::NodeDown(down) => {
            Change::NodeDown { node: node(down.node)?, epoch: down.epoch, down_ms: down.down_ms }
        }
        Wire::Copy(copy) => {
            Change::Copy { node: node(copy.node)?, digest: digest_of(&copy.digest)?, length: copy.length }
        }
        Wire::CopyGone(gone) => Change::CopyGone { node: node(gone.node)? },
        Wire::HolderRetired(retired) => Change::HolderRetired { node: node(retired.node)? },
        Wire::Split(wire::Split {}) => Change::Split,
        Wire::Record(record) if record.is_valid() => Change::Record(Box::new(record)),
        Wire::Record(_) => return Err(Malformed("invalid record")),
    };
    Ok(Event { name, change })
}

/// Converts bytes to a digest.
///
/// # Errors
/// If there are not 32 bytes.
pub fn digest_of(bytes: &[u8]) -> Result<Digest, Malformed> {
    let bytes = bytes.try_into().map_err(|_| Malformed("a digest must have 32 bytes"))?;
    Ok(Digest::from_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use prost::Message;

    fn node() -> impl Strategy<Value = NodeId> {
        (1..u64::MAX).prop_map(|number| NodeId::new(number).unwrap())
    }

    fn change() -> impl Strategy<Value = Change> {
        let location = (node(), prop::collection::vec(any::<std::net::Ipv4Addr>(), 0..3)).prop_map(
            |(node, addresses)| {
                let addresses = addresses.into_iter().map(|address| (address, 6363).into()).collect();
                Location { node, rack: "/row1/r2".parse().unwrap(), addresses }
            },
        );
        prop_oneof![
            (location, any::<u64>()).prop_map(|(location, epoch)| Change::NodeUp { location, epoch }),
            (node(), any::<u64>()).prop_map(|(node, epoch)| Change::NodeDown {
                node,
                epoch,
                down_ms: epoch / 2
            }),
            (node(), any::<[u8; 32]>(), any::<u64>()).prop_map(|(node, digest, length)| Change::Copy {
                node,
                digest: Digest::from_bytes(digest),
                length
            }),
            node().prop_map(|node| Change::CopyGone { node }),
            node().prop_map(|node| Change::HolderRetired { node }),
            Just(Change::Split),
        ]
    }

    proptest! {
        #[test]
        fn events_come_back(change in change()) {
            let event = Event { name: "/a/b".parse().unwrap(), change };
            let bytes = event_to(&event).encode_to_vec();
            prop_assert_eq!(event_of(proto::Event::decode(&bytes[..]).unwrap()), Ok(event));
        }

        #[test]
        fn any_bytes_are_an_event_or_not(bytes in prop::collection::vec(any::<u8>(), 0..60)) {
            if let Ok(message) = proto::Event::decode(&bytes[..]) {
                let _ = event_of(message);
            }
        }
    }
}
