//! A run of the simulation.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use naming::NodeId;
use naming_directory::ShardId;
use naming_directory::group::{Config, Incoming, Outgoing, Role};
use naming_directory::log::Members;
use naming_directory::replica::Replica;
use naming_directory_transport::beginning::StoreId;
use serde::Serialize;
use test_kit::copies::History;
use test_kit::random::Random;

use crate::balancer::{self, Plan};
use crate::broken::Broken;
use crate::clients::{Answer, Client, NAMES, Request};
use crate::faults;
use crate::host::{Host, HostEvent};
use crate::invariants::{Invariants, Seen};
pub(crate) use crate::network::Micros;
use crate::network::Network;
use crate::start;

/// The time at which the faults end.
const TROUBLE_MICROS: Micros = 8_000_000;
/// The time at which the directory must have recovered.
const END_MICROS: Micros = 60_000_000;
/// The number of clients. Each has one open command.
const CLIENTS: usize = 5;
/// The duration of a tick.
pub(crate) const TICK_MICROS: Micros = 15_000;
/// The shortest sync of a fast disk.
const FAST_SYNC_MICROS: Micros = 50;
/// The shortest sync once all disks are slow. It is longer than the least election timeout, which is six ticks.
const SLOW_SYNC_MICROS: Micros = 12 * TICK_MICROS;
/// The number of nodes. A group begins with some of them.
const NODES: u64 = 6;

/// The index of a shard on its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Shard(pub(crate) usize);

impl Shard {
    /// The shard that is split off from this one.
    pub(crate) fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// The id of the shard in the balancer's view.
    pub(crate) fn id(self) -> ShardId {
        ShardId(ShardId::FIRST.0 + self.0 as u64)
    }

    /// The reverse of [`Self::id`].
    pub(crate) fn of(id: ShardId) -> Self {
        Self((id.0 - ShardId::FIRST.0) as usize)
    }
}

/// An event.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a run has few events at a time")]
pub(crate) enum Event {
    Start { host: NodeId },
    // An event for a running node. If `life` is set, a restart of the node cancels it.
    Host { host: NodeId, life: Option<u64>, event: HostEvent },
    // A node with a new store asks other nodes, unless it has restarted.
    Ask { host: NodeId, life: u64 },
    Answer { client: usize, attempt: u64, answer: Answer },
    ClientAct { client: usize },
    ClientTimeout { client: usize, attempt: u64 },
    ClientRetry { client: usize, attempt: u64 },
    Fault,
    Look,
    Balance(Plan),
}

/// Settings that depend on the seed and do not change during a run.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) seed: u64,
    pub(crate) broken: Broken,
    trace: bool,
    pub(crate) nodes: Vec<NodeId>,
    pub(crate) founders: BTreeSet<NodeId>,
    /// The longest time that a disk takes for a snapshot.
    max_snapshot_micros: usize,
    /// The time from which all disks are slow, also after the end of the other faults.
    slow_disks_from: Option<Micros>,
    max_promotion_lag: u64,
    snapshot_entries: u64,
    retained_entries: u64,
    max_committed_bytes: u64,
    max_append_bytes: u64,
}

impl Settings {
    fn new(seed: u64, broken: Broken, trace: bool, random: &mut Random) -> Self {
        let nodes: Vec<NodeId> = (1..=NODES).filter_map(NodeId::new).collect();
        // A group begins with one, three or five nodes.
        let founders = nodes[..*random.pick(&[1, 3, 3, 5])].iter().copied().collect();
        let slow_disks_from = random.one_in(5).then(|| random.below(TROUBLE_MICROS as usize) as Micros);
        Self {
            seed,
            broken,
            trace,
            nodes,
            founders,
            max_snapshot_micros: *random.pick(&[200_000, 200_000, 1_500_000]),
            slow_disks_from,
            // With the product's limit, the whole log of a young directory is within the lag.
            max_promotion_lag: *random.pick(&[20, Config::new(NodeId::FIRST, 0).max_promotion_lag]),
            snapshot_entries: *random.pick(&[5, 40, 200]),
            retained_entries: *random.pick(&[0, 10, 100]),
            max_committed_bytes: *random.pick(&[1, 500, 1 << 20]),
            max_append_bytes: *random.pick(&[1, 500, 1 << 20]),
        }
    }

    pub(crate) fn config(&self, id: NodeId) -> Config {
        Config {
            snapshot_entries: self.snapshot_entries,
            retained_entries: self.retained_entries,
            max_committed_bytes: self.max_committed_bytes,
            max_append_bytes: self.max_append_bytes,
            max_inflight: 8,
            max_uncommitted_bytes: 64 << 10,
            max_promotion_lag: self.max_promotion_lag,
            read_timeout_ticks: 40,
            ..Config::new(id, 0)
        }
    }
}

/// Counts the events of a run.
#[derive(Clone, Copy, Debug, Default, Serialize)]
#[allow(missing_docs, reason = "the names say it")]
pub struct Report {
    pub events: u64,
    pub answered: u64,
    pub given_up: u64,
    pub sessions_lost: u64,
    pub committed: u64,
    pub crashes: u64,
    pub lost_records: u64,
    pub clock_jumps: u64,
    pub transfers: u64,
    pub member_changes: u64,
    pub balanced: u64,
    pub retired: u64,
    pub joined: u64,
    pub runs_with_slow_disks: u64,
    pub splits: u64,
    pub snapshots_taken: u64,
    pub snapshots_installed: u64,
    pub snapshots_garbled: u64,
}

impl std::ops::AddAssign for Report {
    fn add_assign(&mut self, other: Self) {
        self.events += other.events;
        self.answered += other.answered;
        self.given_up += other.given_up;
        self.sessions_lost += other.sessions_lost;
        self.committed += other.committed;
        self.crashes += other.crashes;
        self.lost_records += other.lost_records;
        self.clock_jumps += other.clock_jumps;
        self.transfers += other.transfers;
        self.member_changes += other.member_changes;
        self.balanced += other.balanced;
        self.retired += other.retired;
        self.joined += other.joined;
        self.runs_with_slow_disks += other.runs_with_slow_disks;
        self.splits += other.splits;
        self.snapshots_taken += other.snapshots_taken;
        self.snapshots_installed += other.snapshots_installed;
        self.snapshots_garbled += other.snapshots_garbled;
    }
}

/// The failure of a run.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The seed. It repeats the failure.
    pub seed: u64,
    /// The time in microseconds since the beginning.
    pub at: u64,
    /// The violated rule.
    pub problem: String,
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "seed {}, at {} us: {}", self.seed, self.at, self.problem)
    }
}

/// The state of the world without nodes and clients.
pub(crate) struct Context {
    pub(crate) now: Micros,
    pub(crate) random: Random,
    pub(crate) network: Network,
    pub(crate) settings: Settings,
    pub(crate) history: History,
    pub(crate) tally: Report,
    /// Whether the faults have ended.
    pub(crate) calm: bool,
    pub(crate) invariants: [Invariants; 2],
    /// The events by their time, and by their order among those of the same time.
    events: BTreeMap<(Micros, u64), Event>,
    sequence: u64,
}

impl Context {
    pub(crate) fn after(&mut self, delay: Micros, event: Event) {
        self.sequence += 1;
        self.events.insert((self.now + delay, self.sequence), event);
    }

    /// Sends a node an event from outside. It also arrives after a restart.
    pub(crate) fn deliver(&mut self, delay: Micros, host: NodeId, event: HostEvent) {
        self.after(delay, Event::Host { host, life: None, event });
    }

    /// The shortest duration of a sync at this time.
    pub(crate) fn min_sync_micros(&self) -> Micros {
        match self.settings.slow_disks_from {
            Some(from) if self.now >= from => SLOW_SYNC_MICROS,
            _ => FAST_SYNC_MICROS,
        }
    }

    /// Draws the time that it takes to make a snapshot durable.
    pub(crate) fn snapshot_delay(&mut self) -> Micros {
        self.min_sync_micros() + self.random.below(self.settings.max_snapshot_micros) as Micros
    }

    /// Prints an event if the run is traced.
    pub(crate) fn note(&self, text: impl FnOnce() -> String) {
        if self.settings.trace {
            eprintln!("{:>9} {}", self.now, text());
        }
    }

    pub(crate) fn check(&mut self, shard: Shard, replica: &Replica, seen: &mut Seen) -> Result<(), String> {
        let before = *seen;
        self.invariants[shard.0].check(replica, seen)?;
        if seen.term_led != before.term_led {
            self.note(|| format!("shard {}: leads: {:?}", shard.0, replica.group().status()));
        }
        Ok(())
    }

    pub(crate) fn send(
        &mut self,
        from: NodeId,
        shard: Shard,
        message: Outgoing,
        chunks: Option<Vec<Vec<u8>>>,
    ) {
        let arrivals = self.network.pass(from, message.to, &mut self.random);
        if chunks.is_some() {
            // The sender learns later whether the transfer was successful.
            let delivered = !arrivals.is_empty();
            let delay = if delivered { 30_000 } else { 200_000 };
            self.deliver(delay, from, HostEvent::Report { shard, peer: message.to, delivered });
        }
        for delay in arrivals {
            let mut chunks = chunks.clone();
            if let Some(chunks) = &mut chunks
                && self.random.one_in(10)
            {
                let chunk = self.random.below(chunks.len());
                let at = self.random.below(chunks[chunk].len());
                chunks[chunk][at] ^= 1 << self.random.below(8);
            }
            self.deliver(
                delay,
                message.to,
                HostEvent::Deliver { shard, bytes: message.bytes.clone(), chunks },
            );
        }
    }

    /// Drops all messages and events of a replica that was given up. They would be too old for a later
    /// replica on the node.
    pub(crate) fn forget(&mut self, node: NodeId, of: Shard) {
        self.events.retain(|_, event| {
            let Event::Host { host, event, .. } = event else { return true };
            match event {
                HostEvent::Deliver { shard, bytes, .. } => {
                    let from = || Incoming::decode(bytes).map(|message| message.from());
                    *shard != of || (*host != node && from() != Ok(node))
                }
                HostEvent::Report { shard, .. }
                | HostEvent::Staged { shard, .. }
                | HostEvent::Synced { shard, .. }
                | HostEvent::SnapshotDurable { shard, .. } => (*host, *shard) != (node, of),
                HostEvent::Tick | HostEvent::Request(_) | HostEvent::Answers(_) => true,
            }
        });
    }

    pub(crate) fn request(&mut self, host: NodeId, request: Request) {
        for delay in self.network.pass_client(&mut self.random) {
            self.deliver(delay, host, HostEvent::Request(request.clone()));
        }
    }

    pub(crate) fn answer(&mut self, request: &Request, answer: Answer) {
        let (client, attempt) = (request.client, request.attempt);
        for delay in self.network.pass_client(&mut self.random) {
            self.after(delay, Event::Answer { client, attempt, answer: answer.clone() });
        }
    }
}

/// The nodes, the clients and the network between them.
pub(crate) struct World {
    pub(crate) ctx: Context,
    pub(crate) hosts: BTreeMap<NodeId, Host>,
    clients: Vec<Client>,
    /// The number of final reads that have begun.
    last_reads: usize,
}

/// Runs a seed.
///
/// # Errors
/// If an invariant is violated.
pub fn run(seed: u64, broken: Broken) -> Result<Report, Failure> {
    run_world(World::new(seed, broken, false))
}

/// Runs a seed and prints its events to standard error.
///
/// # Errors
/// If an invariant is violated.
pub fn run_traced(seed: u64, broken: Broken) -> Result<Report, Failure> {
    run_world(World::new(seed, broken, true))
}

fn run_world(mut world: World) -> Result<Report, Failure> {
    // raft-rs panics on violated invariants. That counts as a failure, too.
    let result = catch_unwind(AssertUnwindSafe(|| world.run())).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        Err(format!("panic: {}", text.unwrap_or_default()))
    });
    let seed = world.ctx.settings.seed;
    result.map_err(|problem| Failure { seed, at: world.ctx.now, problem })
}

impl World {
    fn new(seed: u64, broken: Broken, trace: bool) -> Self {
        let mut random = Random::new(seed);
        let settings = Settings::new(seed, broken, trace, &mut random);
        let mut hosts = BTreeMap::new();
        for id in settings.nodes.iter().copied() {
            let store = StoreId::from_random(random.next());
            let clock_rate = 950 + random.below(101) as u64;
            hosts.insert(id, Host::new(id, store, clock_rate));
        }
        let clients = (0..CLIENTS).map(|client| Client::new(client, *random.pick(&settings.nodes))).collect();
        let ctx = Context {
            now: 0,
            random,
            network: Network::default(),
            settings,
            history: History::default(),
            tally: Report::default(),
            calm: false,
            invariants: Default::default(),
            events: BTreeMap::new(),
            sequence: 0,
        };
        Self { ctx, hosts, clients, last_reads: 0 }
    }

    fn run(&mut self) -> Result<Report, String> {
        for id in self.ctx.settings.nodes.clone() {
            let delay = self.ctx.random.below(100_000) as Micros;
            self.ctx.after(delay, Event::Start { host: id });
        }
        for client in 0..CLIENTS {
            self.ctx.after(200_000, Event::ClientAct { client });
        }
        self.ctx.after(500_000, Event::Fault);
        self.ctx.after(200_000, Event::Look);
        while !self.is_over()? {
            let Some(((at, _), event)) = self.ctx.events.pop_first() else { break };
            self.ctx.now = at;
            self.ctx.tally.events += 1;
            self.handle(event)?;
        }
        self.ctx.history.check()?;
        self.ctx.tally.answered = self.ctx.history.answered() as u64;
        self.ctx.tally.committed = self.ctx.invariants[0].last_committed();
        self.ctx.tally.runs_with_slow_disks = self.ctx.settings.slow_disks_from.is_some().into();
        Ok(self.ctx.tally)
    }

    fn handle(&mut self, event: Event) -> Result<(), String> {
        let ctx = &mut self.ctx;
        match event {
            Event::Start { host } => {
                if let Some(host) = self.hosts.get_mut(&host).filter(|host| !host.up) {
                    host.start(ctx)?;
                }
            }
            Event::Host { host, life, event } => {
                let is_alive = |host: &&mut Host| host.up && life.is_none_or(|life| life == host.life);
                if let Some(host) = self.hosts.get_mut(&host).filter(is_alive) {
                    host.handle(event, ctx)?;
                }
            }
            Event::Ask { host, life } => start::ask(self, host, life),
            Event::Answer { client, attempt, answer } => {
                self.clients[client].answered(attempt, answer, ctx)?
            }
            Event::ClientTimeout { client, attempt } => self.clients[client].timeout(attempt, ctx),
            Event::ClientRetry { client, attempt } => self.clients[client].retry(attempt, ctx),
            Event::ClientAct { client } if !ctx.calm => {
                self.clients[client].act(ctx);
                let pause = 1_000 + ctx.random.below(60_000) as Micros;
                ctx.after(pause, Event::ClientAct { client });
            }
            Event::ClientAct { .. } => {}
            Event::Fault if ctx.now < TROUBLE_MICROS => {
                let pause = 20_000 + ctx.random.below(500_000) as Micros;
                ctx.after(pause, Event::Fault);
                faults::strike(self)?;
            }
            Event::Look => {
                let pause = 20_000 + ctx.random.below(120_000) as Micros;
                ctx.after(pause, Event::Look);
                balancer::look(self);
            }
            Event::Balance(plan) => balancer::act(self, &plan)?,
            Event::Fault => {
                ctx.calm = true;
                faults::heal(self);
            }
        }
        Ok(())
    }

    /// Whether the faults have ended, all clients are done, each name was read again, and all members agree.
    fn is_over(&mut self) -> Result<bool, String> {
        if self.ctx.now > END_MICROS {
            let busy = self.clients.iter().filter(|client| !client.is_idle()).count();
            return Err(format!("not well again: {busy} clients wait, members: {}", self.describe()));
        }
        if !self.ctx.calm || self.clients.iter().any(|client| !client.is_idle()) {
            return Ok(false);
        }
        if self.last_reads < NAMES {
            for client in &mut self.clients {
                client.read_at_last(self.last_reads, &mut self.ctx);
                self.last_reads += 1;
            }
            return Ok(false);
        }
        let shards: Vec<Shard> = self.hosts.values().flat_map(|host| host.shards.keys().copied()).collect();
        Ok(shards.into_iter().all(|shard| self.agrees(shard)))
    }

    /// Whether all members have everything that the leader has, and no change of members is in progress.
    fn agrees(&mut self, shard: Shard) -> bool {
        let mut states = BTreeMap::new();
        let mut leader: Option<(u64, NodeId, u64, Members)> = None;
        for host in self.hosts.values_mut() {
            let id = host.id;
            let Some(live) = host.live(shard) else { continue };
            let status = live.replica.group().status();
            states.insert(id, (live.replica.state().position(), live.replica.state().checksum()));
            if status.role == Role::Leader && leader.as_ref().is_none_or(|(term, ..)| *term < status.term) {
                leader = Some((status.term, id, status.last_index, status.members));
            }
        }
        leader.is_some_and(|(_, id, last, members)| {
            let state = states.get(&id);
            let current = state.is_some_and(|(position, _)| position.index == last);
            current && !members.is_joint() && members.all().iter().all(|member| states.get(member) == state)
        })
    }

    fn describe(&mut self) -> String {
        let mut text = String::new();
        for host in self.hosts.values_mut() {
            for (shard, slot) in &host.shards {
                if let Some(live) = &slot.live {
                    text += &format!("\n  shard {}: {:?}", shard.0, live.replica.group().status());
                }
            }
        }
        text
    }
}
