//! Registered nodes with their locations and leases.
//!
//! A node registers at its start and then renews its lease. Each start is a new *epoch*. Its number is the
//! log index of the registration, so epochs rise even if the node was removed in between.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use naming::{Location, Name, NodeId, space};
use prost::Message;
use prost::bytes::Bytes;

use super::ReplicatedTime;
use super::capacity::MAX_ADDRESSES;
use super::chunk::Chunk;
use super::command;
use super::event::{Change, Event};
use super::refusal::{self, Reason};
use super::table::{Table, Value};
use crate::proto;
use crate::proto::reply::Outcome;
use crate::proto::state;

/// A checked registration. Fields that need no conversion stay in the message.
pub(super) struct Register<'a> {
    pub(super) location: Location,
    message: &'a proto::RegisterNode,
}

impl<'a> Register<'a> {
    pub(super) fn parse(message: &'a proto::RegisterNode) -> Result<Self, Reason> {
        let location = location(message.node, &message.rack, &message.addresses)?;
        command::lease(message.lease_ms)?;
        Ok(Self { location, message })
    }
}

/// Checks the location of a node in a command, a snapshot or an event. A node without addresses is alone.
pub(super) fn location(node: u64, rack: &str, addresses: &[String]) -> Result<Location, Reason> {
    if addresses.len() > MAX_ADDRESSES {
        return Err(refusal::malformed(format!("the node has more than {MAX_ADDRESSES} addresses")));
    }
    let addresses: Result<_, _> = addresses.iter().map(|text| text.parse()).collect();
    Ok(Location {
        addresses: addresses.map_err(|_| refusal::malformed("an address is not `address:port`"))?,
        node: command::node(node)?,
        rack: rack.parse().map_err(|error| refusal::malformed(format!("{error}")))?,
    })
}

/// A registered node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// The location.
    pub location: Location,
    /// The epoch. Rises with each start.
    pub epoch: u64,
    /// The end of the lease.
    pub expires: ReplicatedTime,
    pub(super) incarnation: u64,
}

impl Node {
    /// Returns the event that announces the node.
    pub fn up(&self) -> Event {
        Event {
            name: self.name(),
            change: Change::NodeUp { location: self.location.clone(), epoch: self.epoch },
        }
    }

    /// Returns the event that lists the node as down, if its lease has ended by `now`.
    pub fn down(&self, now: ReplicatedTime) -> Option<Event> {
        let down_ms = now.0.checked_sub(self.expires.0)?;
        let change = Change::NodeDown { node: self.location.node, epoch: self.epoch, down_ms };
        Some(Event { name: self.name(), change })
    }

    pub(super) fn name(&self) -> Name {
        space::node(self.location.node)
    }
}

impl Value for Node {
    fn to_bytes(&self) -> Vec<u8> {
        let addresses = self.location.addresses.iter().map(SocketAddr::to_string).collect();
        let message = state::Node {
            node: self.location.node.get(),
            rack: self.location.rack.as_str().to_owned(),
            addresses,
            incarnation: self.incarnation,
            epoch: self.epoch,
            expires_ms: self.expires.0,
        };
        message.encode_to_vec()
    }

    fn from_bytes(bytes: Bytes) -> Option<Self> {
        let message = state::Node::decode(bytes).ok()?;
        Some(Self {
            location: location(message.node, &message.rack, &message.addresses).ok()?,
            epoch: message.epoch,
            expires: ReplicatedTime(message.expires_ms),
            incarnation: message.incarnation,
        })
    }
}

/// The table of nodes, keyed by the name `/node/<id>`.
#[derive(Clone, Debug)]
pub(super) struct Nodes {
    pub(super) table: Table<Name, Node>,
    /// The ends of all valid leases.
    deadlines: BTreeSet<(ReplicatedTime, NodeId)>,
}

impl Nodes {
    pub(super) fn new() -> Self {
        Self { table: Table::new(Chunk::Nodes), deadlines: BTreeSet::new() }
    }

    /// Restores the leases from the table after a snapshot or a split.
    pub(super) fn of(table: Table<Name, Node>, now: ReplicatedTime) -> Self {
        let running = table.iter().filter(|(_, node)| node.expires > now);
        let deadlines = running.map(|(_, node)| (node.expires, node.location.node)).collect();
        Self { table, deadlines }
    }

    pub(super) fn register(
        &mut self,
        name: Name,
        Register { location, message }: Register<'_>,
        now: ReplicatedTime,
        index: u64,
        events: &mut Vec<Event>,
    ) -> Result<Outcome, Reason> {
        self.table.admit(&name)?;
        let old = self.table.get(&name);
        let epoch = match old {
            Some(old) if old.incarnation == message.incarnation => old.epoch,
            Some(old) => index.max(old.epoch + 1),
            None => index,
        };
        let node =
            Node { location, epoch, expires: now.after(message.lease_ms), incarnation: message.incarnation };
        let news =
            old.is_none_or(|old| old.location != node.location || old.epoch != epoch || old.expires <= now);
        if news {
            events.push(node.up());
        }
        self.put(name, node, now);
        Ok(Outcome::Registered(proto::Registered { epoch }))
    }

    pub(super) fn renew(
        &mut self,
        nodes: &[(NodeId, u64)],
        lease_ms: u64,
        now: ReplicatedTime,
        events: &mut Vec<Event>,
    ) -> Outcome {
        let mut stale = Vec::new();
        for &(id, epoch) in nodes {
            let name = space::node(id);
            let Some(node) = self.table.get(&name).filter(|node| node.epoch == epoch) else {
                stale.push(id.get());
                continue;
            };
            let node = Node { expires: now.after(lease_ms), ..node.clone() };
            if !self.lives(id, now) {
                events.push(node.up());
            }
            self.put(name, node, now);
        }
        Outcome::Renewed(proto::Renewed { stale })
    }

    pub(super) fn remove(&mut self, name: &Name, events: &mut Vec<Event>) -> Result<Outcome, Reason> {
        let node = self.table.remove(name).ok_or_else(refusal::not_found)?;
        self.deadlines.remove(&(node.expires, node.location.node));
        events.push(Event::new(
            name,
            Change::NodeDown { node: node.location.node, epoch: node.epoch, down_ms: 0 },
        ));
        Ok(Outcome::Done(proto::Done {}))
    }

    /// Whether [`expire`](Self::expire) would end a lease.
    pub(super) fn has_expired(&self, now: ReplicatedTime) -> bool {
        self.deadlines.first().is_some_and(|(expires, _)| *expires <= now)
    }

    /// Adds an event for each lease that has ended by `now`.
    pub(super) fn expire(&mut self, now: ReplicatedTime, events: &mut Vec<Event>) {
        while let Some((_, id)) = self.deadlines.first().copied().filter(|(expires, _)| *expires <= now) {
            self.deadlines.pop_first();
            let name = space::node(id);
            let epoch = self.table.get(&name).map_or(0, |node| node.epoch);
            events.push(Event::new(&name, Change::NodeDown { node: id, epoch, down_ms: 0 }));
        }
    }

    fn lives(&self, id: NodeId, now: ReplicatedTime) -> bool {
        self.table.get(&space::node(id)).is_some_and(|node| node.expires > now)
    }

    fn put(&mut self, name: Name, node: Node, now: ReplicatedTime) {
        if let Some(old) = self.table.get(&name) {
            self.deadlines.remove(&(old.expires, old.location.node));
        }
        if node.expires > now {
            self.deadlines.insert((node.expires, node.location.node));
        }
        self.table.put(name, node);
    }
}
