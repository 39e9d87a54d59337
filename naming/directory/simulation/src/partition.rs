//! Partial partitions: each node reaches only some members, and must keep its registration.
//!
//! Each simulated node runs the production directory [`Client`] in simulated time.
//! Three nodes also run a Raft replica, and route requests like a directory server.
//! In each period, one follower loses its link to the leader. Every node without a replica keeps its link
//! to only one of the two other members. Links break in one or both directions, and messages get lost, repeated and delayed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use naming::{Location, NodeId, Rack};
use naming_directory::catalog::{Catalog, NameRange};
use naming_directory::group::Incoming;
use naming_directory::{Bytes, Position};
use naming_directory_client::client::{LEASE, Liveness};
use naming_directory_client::{Client, Settings};
use naming_directory_transport::wire::Request;
use naming_directory_transport::{Channel, Receive, Transport};
use prost::Message;
use test_kit::random::Random;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::{Instant, sleep, timeout_at};

use crate::member::{Member, Outcome, RAFT_HEADER, TICK, nodes};
use crate::network::Network;

/// The number of nodes.
const NODES: u64 = 8;
/// The number of nodes with a replica.
const MEMBERS: u64 = 3;
/// The duration of a partition, which is two leases.
const PERIOD_TICKS: u32 = 400;
/// The number of periods in a run. The first one has no partition.
const PERIODS: u32 = 5;

#[derive(Clone)]
struct Packet {
    from: NodeId,
    to: NodeId,
    channel: Channel,
    message: Bytes,
}

enum Event {
    Sent(Packet),
    Arrived(Packet),
    /// A node believes that its lease lasts until this time.
    Extended(NodeId, Instant),
}

/// The transport of a node.
struct Port(NodeId, UnboundedSender<Event>);

impl Transport for Port {
    fn send(&self, to: NodeId, channel: Channel, message: Bytes) -> bool {
        self.1.send(Event::Sent(Packet { from: self.0, to, channel, message })).is_ok()
    }
}

struct World {
    random: Random,
    network: Network,
    events: UnboundedSender<Event>,
    members: BTreeMap<NodeId, Member>,
    clients: BTreeMap<NodeId, Client>,
    /// The end of each node's lease by its own clock.
    leases: BTreeMap<NodeId, Instant>,
    forwards: bool,
}

impl World {
    fn start(&mut self, node: NodeId) -> Outcome {
        let (seed, events) = (self.random.next(), self.events.clone());
        if node.get() <= MEMBERS {
            let (port, state) =
                (Arc::new(Port(node, events.clone())), Catalog::new(NameRange::all(), Position::FIRST, 0));
            self.members.insert(node, Member::open(node, port, state, MEMBERS, seed)?);
        }
        let settings = Settings { seed, ..Settings::of_node(nodes(MEMBERS)) };
        let client = Client::new(node, Arc::new(Port(node, events.clone())), settings);
        self.clients.insert(node, client.clone());
        let location = Location { node, rack: Rack::default(), addresses: Vec::new() };
        let extended = move |lease: &Liveness| drop(events.send(Event::Extended(node, lease.until())));
        tokio::spawn(async move { client.stay_registered(&location, 1, LEASE, drop, extended).await });
        Ok(())
    }

    fn handle(&mut self, event: Event) -> Outcome {
        match event {
            Event::Sent(packet) => {
                for micros in self.network.pass(packet.from, packet.to, &mut self.random) {
                    let (events, packet) = (self.events.clone(), packet.clone());
                    tokio::spawn(async move {
                        sleep(Duration::from_micros(micros)).await;
                        drop(events.send(Event::Arrived(packet)));
                    });
                }
            }
            Event::Arrived(Packet { from, to, channel: Channel::Response, message }) => {
                self.clients[&to].receive(from, Channel::Response, message);
            }
            Event::Arrived(Packet { from, to, channel, message }) => {
                let member = self.members.get_mut(&to).ok_or("a node without a replica got a request")?;
                if channel == Channel::Raft {
                    member.replica.step(Incoming::decode(&message[RAFT_HEADER.len()..])?)?;
                } else {
                    let mut request = Request::decode(message)?;
                    if !self.forwards {
                        request.silent.clear();
                    }
                    member.request(from, request);
                }
                member.settle()?;
            }
            Event::Extended(node, until) => _ = self.leases.insert(node, until),
        }
        Ok(())
    }

    fn leader(&self) -> Option<&Member> {
        self.members.values().find(|member| member.replica.group().term_led().is_some())
    }

    /// Replaces the partition with a new one.
    fn partition(&mut self) {
        self.network.heal_links();
        let Some(leader) = self.leader().map(|leader| leader.node) else { return };
        let mut followers: Vec<NodeId> = nodes(MEMBERS).filter(|member| *member != leader).collect();
        let stranded = followers.swap_remove(self.random.below(followers.len()));
        self.cut(stranded, leader);
        for node in nodes(NODES).skip(self.members.len()) {
            let unreachable = if self.random.one_in(4) { followers[0] } else { leader };
            self.cut(node, unreachable);
            self.cut(node, stranded);
        }
    }

    fn cut(&mut self, one: NodeId, other: NodeId) {
        let directions = self.random.below(3);
        if directions != 1 {
            self.network.cut(one, other);
        }
        if directions != 2 {
            self.network.cut(other, one);
        }
    }

    /// Returns the nodes whose lease has ended by their own clock. Fails if the directory has dropped any other node.
    fn lapsed(&self) -> Outcome<Vec<NodeId>> {
        let holds = |node: &NodeId| self.leases.get(node).is_some_and(|until| *until > Instant::now());
        let (holding, lapsed): (Vec<_>, Vec<_>) = nodes(NODES).partition(holds);
        let states = self.members.values().map(|member| member.replica.state());
        let newest = states.max_by_key(|state| state.position().index).ok_or("there is no member")?;
        match holding.iter().find(|node| newest.live_nodes().all(|live| live.location.node != **node)) {
            Some(node) => {
                Err(format!("the directory dropped node {node} before the end of its lease").into())
            }
            None => Ok(lapsed),
        }
    }
}

/// Runs the partitions of a seed, and returns the nodes that were without a lease at some time. Without `forwards`,
/// followers only redirect.
///
/// # Errors
/// If a replica fails, or if the directory ends a lease before its holder does.
pub fn run(seed: u64, forwards: bool) -> Outcome<BTreeSet<NodeId>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build()?;
    runtime.block_on(play(seed, forwards))
}

async fn play(seed: u64, forwards: bool) -> Outcome<BTreeSet<NodeId>> {
    let (events, mut queue) = unbounded_channel();
    let (network, members, clients, leases) = Default::default();
    let mut world = World { random: Random::new(seed), network, events, members, clients, leases, forwards };
    world.network.set_weather(10, 10, 10);
    nodes(NODES).try_for_each(|node| world.start(node))?;
    let (began, mut lapsed) = (Instant::now(), BTreeSet::new());
    for tick in 1..PERIODS * PERIOD_TICKS {
        while let Ok(Some(event)) = timeout_at(began + TICK * tick, queue.recv()).await {
            world.handle(event)?;
        }
        world.members.values_mut().try_for_each(Member::tick)?;
        if tick.is_multiple_of(PERIOD_TICKS) {
            world.partition();
        }
        if tick >= PERIOD_TICKS {
            lapsed.extend(world.lapsed()?);
        }
    }
    Ok(lapsed)
}
