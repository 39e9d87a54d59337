//! The start of a node with a new store. The product's [`Beginning`] decides whether it founds the directory, waits to be added,
//! or is refused. No disk is lost in a run, so a refusal is a failure.

use std::collections::{BTreeMap, BTreeSet};

use naming::NodeId;
use naming_directory::catalog::VERSION;
use naming_directory::log::Members;
use naming_directory_transport::beginning::{self, Beginning, Founders, Step, StoreId};
use naming_directory_transport::{control, wire};

use crate::host::{Host, HostEvent};
use crate::network::Micros;
use crate::world::{Context, Event, Shard, World};

/// Longest pause before a new node asks the others again what they know of it.
const MAX_PAUSE_MICROS: usize = 100_000;

/// The identity of a node's store. It is durable.
pub(crate) struct Identity {
    store: StoreId,
    /// The recorded founders.
    founders: Founders,
    /// Whether the store ever had a shard.
    begun: bool,
}

impl Identity {
    pub(crate) fn new(store: StoreId) -> Self {
        Self { store, founders: Founders::new(), begun: false }
    }
}

/// Sends a round of questions, unless the node takes part in the directory or has restarted.
pub(crate) fn ask(world: &mut World, node: NodeId, life: u64) {
    let Some(host) = world.hosts.get(&node).filter(|host| host.life == life) else { return };
    let Some(beginning) = &host.beginning else { return };
    let asked = beginning.waiting().ask;
    let answers = Vec::from_iter(describe_all(world, node, asked));
    let delay = world.ctx.network.delay(&mut world.ctx.random);
    let event = HostEvent::Answers(answers);
    world.ctx.after(delay, Event::Host { host: node, life: Some(life), event });
}

/// Returns the descriptions of those `nodes` that run, and that exchange messages with `from`.
pub(crate) fn describe_all(
    world: &mut World,
    from: NodeId,
    nodes: impl IntoIterator<Item = NodeId>,
) -> BTreeMap<NodeId, wire::Description> {
    let Context { network, random, .. } = &mut world.ctx;
    let mut answers = BTreeMap::new();
    for node in nodes {
        let Some(host) = world.hosts.get(&node).filter(|host| host.up) else { continue };
        let is_lost =
            network.pass(from, node, random).is_empty() || network.pass(node, from, random).is_empty();
        if node == from || !is_lost {
            answers.insert(node, host.describe());
        }
    }
    answers
}

impl Host {
    /// Begins to ask other nodes, unless the store ever had a shard.
    pub(crate) fn begin(&mut self, ctx: &mut Context) {
        if self.identity.begun {
            return;
        }
        let peers = &ctx.settings.founders;
        let founders = if peers.contains(&self.id) { peers.clone() } else { BTreeSet::new() };
        let recorded = self.identity.founders.clone();
        self.beginning = Some(Beginning::new(self.id, self.identity.store, recorded, &founders, peers));
        ctx.after(0, Event::Ask { host: self.id, life: self.life });
    }

    /// Handles the answers to a round of questions.
    pub(crate) fn take_answers(
        &mut self,
        answers: &[(NodeId, wire::Description)],
        ctx: &mut Context,
    ) -> Result<(), String> {
        let Some(beginning) = &mut self.beginning else { return Ok(()) };
        let mut step = beginning.round(answers);
        if let Step::Record(founders) = step {
            self.identity.founders = founders.clone();
            step = beginning.recorded(founders);
        }
        match step {
            Step::Wait | Step::Record(_) => {
                let pause = ctx.random.below(MAX_PAUSE_MICROS) as Micros;
                ctx.after(pause, Event::Ask { host: self.id, life: self.life });
                Ok(())
            }
            Step::Found(founders) => {
                ctx.note(|| format!("node {} founds the directory", self.id));
                self.found(Members::of_voters(founders.keys().copied()));
                self.identity.founders = founders;
                self.identity.begun = true;
                self.beginning = None;
                self.open(Shard(0), ctx)
            }
            Step::Refuse(refused) => Err(format!("a node that has lost nothing is refused: {refused:?}")),
        }
    }

    /// Notes that the store has a leader's snapshot.
    pub(crate) fn joined(&mut self, ctx: &mut Context) {
        self.identity.begun = true;
        if self.beginning.take().is_some() {
            ctx.tally.joined += 1;
        }
    }

    fn describe(&self) -> wire::Description {
        let running = self.shards.iter().filter_map(|(shard, slot)| Some((shard, slot.live.as_ref()?)));
        let shards = running.filter_map(|(shard, live)| control::describe(shard.id(), &live.replica));
        let Identity { store, founders, begun } = &self.identity;
        wire::Description {
            shards: shards.collect(),
            elsewhere: Vec::new(),
            accepts: true,
            beginning: Some(beginning::describe(*store, *begun, founders)),
            known_version: VERSION,
        }
    }
}
