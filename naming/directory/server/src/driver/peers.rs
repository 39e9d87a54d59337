//! Raft messages between nodes. All messages to one node are sent as one packet.
//!
//! Each message has a header: the shard's id in 8 bytes and the length in 4 bytes, both big-endian.

use std::collections::BTreeMap;

use naming::NodeId;
use naming_directory::group::Incoming;
use naming_directory::{Bytes, ShardId};

use crate::store::MAX_SHARD;

/// The length at which a packet is sent and a new one begins.
const ENOUGH: usize = 1 << 20;

/// Packets to send.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    nodes: BTreeMap<NodeId, Vec<u8>>,
}

impl Outbox {
    /// Adds a message. Returns the node's packet if it is full.
    pub(crate) fn push(&mut self, to: NodeId, shard: ShardId, message: &[u8]) -> Option<Bytes> {
        let bytes = self.nodes.entry(to).or_default();
        bytes.extend(shard.0.to_be_bytes());
        bytes.extend((message.len() as u32).to_be_bytes());
        bytes.extend(message);
        (bytes.len() >= ENOUGH).then(|| std::mem::take(bytes).into())
    }

    /// Calls `send` for each packet.
    pub(crate) fn flush(&mut self, mut send: impl FnMut(NodeId, Bytes)) {
        for (to, bytes) in self.nodes.iter_mut().filter(|(_, bytes)| !bytes.is_empty()) {
            send(*to, std::mem::take(bytes).into());
        }
    }
}

/// Decodes a packet from `from`. Returns `None` if it is malformed or contains a message from another node.
pub(crate) fn decode(from: NodeId, bytes: &Bytes) -> Option<Vec<(ShardId, Incoming)>> {
    let (mut rest, mut messages) = (&bytes[..], Vec::new());
    while !rest.is_empty() {
        let (shard, behind) = rest.split_first_chunk::<8>()?;
        let (len, behind) = behind.split_first_chunk::<4>()?;
        let (message, behind) = behind.split_at_checked(u32::from_be_bytes(*len) as usize)?;
        let message = Incoming::decode(message).ok().filter(|message| message.from() == from)?;
        let shard = Some(ShardId(u64::from_be_bytes(*shard))).filter(|shard| *shard <= MAX_SHARD)?;
        messages.push((shard, message));
        rest = behind;
    }
    Some(messages)
}

#[cfg(test)]
mod tests {

    use naming_directory::Position;
    use naming_directory::group::{Config, Group};
    use naming_directory::log::{Base, Log, Members};

    use super::*;

    fn node(number: u64) -> NodeId {
        NodeId::new(number).unwrap()
    }

    /// What node 1 says to node 2 when it wants to lead.
    fn message() -> Vec<u8> {
        let base = Base { position: Position::FIRST, members: Members::of_voters([node(1), node(2)]) };
        let mut group = Group::open(Config::new(node(1), 0), Log::begin(base), Position::FIRST).unwrap();
        loop {
            group.tick();
            if let Some(message) = group.ready().send.pop() {
                return message.bytes;
            }
        }
    }

    #[test]
    fn messages_of_several_groups_come_as_one() {
        let (mut outbox, mut sent, message) = (Outbox::default(), Vec::new(), message());
        for shard in [5, 6] {
            assert_eq!(outbox.push(node(2), ShardId(shard), &message), None);
        }
        outbox.flush(|_, packet| sent.push(packet));
        outbox.flush(|_, packet| sent.push(packet));
        assert_eq!(sent.len(), 1);
        let decoded = decode(node(1), &sent[0]).unwrap();
        assert_eq!(decoded.iter().map(|(shard, _)| shard.0).collect::<Vec<_>>(), [5, 6]);
        // In the name of another node, or not whole.
        assert!(decode(node(3), &sent[0]).is_none());
        assert!((1..sent[0].len()).all(|len| {
            let cut = decode(node(1), &sent[0].slice(..len));
            cut.is_none_or(|messages| messages.len() == 1)
        }));
    }
}
