//! Restores and lost disks: all nodes must end up in the newest directory, and no replica may hear from another one.
//!
//! Each node has the product's [`Fence`] and [`Client`], and three begin with a real replica. A partition separates node 1 from the two
//! other voters, which keep their quorum and some of the clients. Node 1 restores the same backup twice, and the partition heals at a
//! random time. Finally node 1 loses its disk, and founds an empty directory. Messages get lost, repeated and delayed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use naming::{Location, NodeId, Rack};
use naming_directory::catalog::snapshot::SnapshotWriter;
use naming_directory::catalog::{Catalog, NameRange};
use naming_directory::group::Incoming;
use naming_directory::{Bytes, DirectoryId, Position};
use naming_directory_client::client::LEASE;
use naming_directory_client::{Client, Settings};
use naming_directory_transport::identity::{Fence, Membership};
use naming_directory_transport::wire::Request;
use naming_directory_transport::{Channel, Receive, Transport};
use prost::Message;
use test_kit::random::Random;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use crate::host::restore;
use crate::member::{Member, Outcome, RAFT_HEADER, TICK, nodes};
use crate::network::Network;

/// The number of nodes.
const NODES: u64 = 7;
/// The number of voters of the first directory.
const VOTERS: u64 = 3;
/// The time within which all nodes must have followed a new directory, which is four leases.
const SETTLE_TICKS: usize = 800;

#[derive(Clone)]
struct Packet {
    from: NodeId,
    to: NodeId,
    channel: Channel,
    message: Bytes,
    /// Counts the restores and foundings before the sender's start. The simulation tells directories apart by this, and not by stamps.
    era: u32,
    has_arrived: bool,
}

struct Port {
    node: NodeId,
    era: u32,
    packets: UnboundedSender<Packet>,
}

impl Transport for Port {
    fn send(&self, to: NodeId, channel: Channel, message: Bytes) -> bool {
        self.packets
            .send(Packet { from: self.node, to, channel, message, era: self.era, has_arrived: false })
            .is_ok()
    }
}

struct Node {
    era: u32,
    fence: Arc<Fence>,
    stored: Membership,
    client: Client,
    member: Option<Member>,
    _registration: JoinSet<()>,
}

struct World {
    random: Random,
    network: Network,
    packets: (UnboundedSender<Packet>, UnboundedReceiver<Packet>),
    nodes: BTreeMap<NodeId, Node>,
    era: u32,
}

impl World {
    /// Starts or restarts a node. `replica` has its directory, its state and the number of voters.
    fn start(&mut self, node: NodeId, replica: Option<(DirectoryId, Catalog, u64)>) -> Outcome {
        let (era, seed) = (self.era, self.random.next());
        let fence = Fence::new(Arc::new(Port { node, era, packets: self.packets.0.clone() }));
        let directory = replica.as_ref().map(|(directory, ..)| *directory);
        let stored = fence.open_store(Membership { followed: directory, replicas: directory });
        let open = |(_, state, voters)| Member::open(node, fence.server_transport(), state, voters, seed);
        let member = replica.map(open).transpose()?;
        let settings = Settings { seed, ..Settings::of_node(nodes(VOTERS)) };
        let client = Client::with_fence(node, Arc::clone(&fence), settings);
        let (mut registration, registrant) = (JoinSet::new(), client.clone());
        let location = Location { node, rack: Rack::default(), addresses: Vec::new() };
        registration
            .spawn(async move { registrant.stay_registered(&location, seed, LEASE, drop, |_| ()).await });
        self.nodes.insert(node, Node { era, fence, stored, client, member, _registration: registration });
        Ok(())
    }

    /// Makes node 1 the only voter of a directory.
    fn start_over(&mut self, directory: DirectoryId, state: Catalog) -> Outcome {
        self.era += 1;
        self.start(NodeId::FIRST, Some((directory, state, 1)))
    }

    fn transmit(&mut self, packet: &Packet) {
        for micros in self.network.pass(packet.from, packet.to, &mut self.random) {
            let (packets, packet) = (self.packets.0.clone(), Packet { has_arrived: true, ..packet.clone() });
            tokio::spawn(async move {
                sleep(Duration::from_micros(micros)).await;
                drop(packets.send(packet));
            });
        }
    }

    fn deliver(&mut self, Packet { from, to, channel, message, era, .. }: Packet) -> Outcome {
        let node = self.nodes.get_mut(&to).ok_or("a packet went to an unknown node")?;
        let before = node.fence.followed();
        if channel == Channel::Response {
            node.client.receive(from, channel, message);
        } else if node.fence.admits(from, channel, &message)
            && let Some(member) = &mut node.member
        {
            match channel {
                Channel::Raft if era != node.era => {
                    return Err(format!("node {to} took a foreign Raft message").into());
                }
                Channel::Raft => member.replica.step(Incoming::decode(&message[RAFT_HEADER.len()..])?)?,
                _ => member.request(from, Request::decode(message)?),
            }
            member.settle()?;
        }
        if before.zip(node.fence.followed()).is_some_and(|(before, after)| before.supersedes(after)) {
            return Err(format!("node {to} went back to an earlier generation").into());
        }
        Ok(())
    }

    async fn pass(&mut self, ticks: usize) -> Outcome {
        for _ in 0..ticks {
            let end = Instant::now() + TICK;
            while let Ok(Some(packet)) = timeout_at(end, self.packets.1.recv()).await {
                if packet.has_arrived { self.deliver(packet)? } else { self.transmit(&packet) }
            }
            for node in self.nodes.values_mut() {
                // As in the product, a replica runs on for a moment after its node has moved.
                node.member.iter_mut().try_for_each(Member::tick)?;
                if node.fence.report(node.member.is_some()).is_none()
                    && node.fence.open_store(node.stored).is_superseded()
                {
                    node.member = None;
                }
            }
        }
        Ok(())
    }

    async fn pass_a_while(&mut self) -> Outcome {
        let ticks = 1 + self.random.below(300);
        self.pass(ticks).await
    }

    fn first_state(&self) -> Outcome<&Catalog> {
        Ok(self.nodes[&NodeId::FIRST]
            .member
            .as_ref()
            .ok_or("node 1 has stopped its replica")?
            .replica
            .state())
    }

    /// Fails unless all nodes follow `directory` after a while, and are registered at node 1.
    async fn settle_in(&mut self, directory: DirectoryId) -> Outcome {
        self.pass(SETTLE_TICKS).await?;
        for (id, node) in &self.nodes {
            let is_live = self.first_state()?.live_nodes().any(|live| live.location.node == *id);
            if !is_live || node.fence.followed() != Some(directory) {
                return Err(format!("node {id} is not registered in directory {directory}").into());
            }
        }
        Ok(())
    }

    fn partition(&mut self) {
        let is_old =
            |node: &NodeId| *node != NodeId::FIRST && (node.get() <= VOTERS || self.random.one_in(2));
        let (old, new): (Vec<_>, Vec<_>) = nodes(NODES).partition(is_old);
        for one in old {
            for &other in &new {
                self.network.cut(one, other);
                self.network.cut(other, one);
            }
        }
    }
}

/// Runs the restores of a seed. Without `raises_generation`, a restored directory keeps its identity.
///
/// # Errors
/// If directories mix, or if a node does not follow the newest one.
pub fn run(seed: u64, raises_generation: bool) -> Outcome {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build()?;
    runtime.block_on(play(seed, raises_generation))
}

async fn play(seed: u64, raises_generation: bool) -> Outcome {
    let (network, packets, began) = (Network::default(), unbounded_channel(), Instant::now());
    let mut world = World { random: Random::new(seed), network, packets, nodes: BTreeMap::new(), era: 0 };
    world.network.set_weather(10, 10, 10);
    let empty = || Catalog::new(NameRange::all(), Position::FIRST, 0);
    let first = if world.random.one_in(2) { DirectoryId::LEGACY } else { DirectoryId::founded(1) };
    for node in nodes(NODES) {
        world.start(node, (node.get() <= VOTERS).then(|| (first, empty(), VOTERS)))?;
    }
    world.pass_a_while().await?;
    let backup: Vec<_> = SnapshotWriter::new(world.first_state()?).collect();
    world.pass_a_while().await?;
    world.partition();
    let mut restored = first;
    for _ in 0..2 {
        if raises_generation {
            restored = first.restored(began.elapsed());
        }
        world.start_over(restored, restore(&backup)?)?;
        if world.random.one_in(3) {
            world.network.heal_links();
        }
        world.pass_a_while().await?;
    }
    world.network.heal_links();
    world.settle_in(restored).await?;
    world.start_over(DirectoryId::founded(2), empty())?;
    world.settle_in(DirectoryId::founded(2)).await
}
