//! Two nodes, each with a proxy and its agreements, and clients that give up. Nodes restart without a directory, lose each other, reload, and
//! connect slowly. In a second test they also [freeze, and lose their servers](faults).
//!
//! Each key has one user, who sends one write after the other through any node. So the version of a key on a server must never fall.

mod faults;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use fabric_dataplane::time::Nanos;
use memcached_bridge::coherence::agreement::{Agreement, Mode, Outbox, Peer, Settings, View};
use memcached_bridge::random::Random;
use memcached_server::session::Server;
use naming::NodeId;
use test_kit::size::sized;

use super::seeds;
use crate::route::{Destination, Route};
use crate::tests::rig::{Rig, binary, never_ejecting, pool};
use crate::{Arrival, ClientId, Pool, Proxy};
use faults::{Freeze, Outage};

const USERS: usize = 4;
const STEP: Duration = Duration::from_millis(10);
const STEPS: usize = 1500;
/// Time within which a write has left its node, or never does: the longest hold, and then a slow connect.
const SOON: Duration = Duration::from_millis(2200);

/// What a user does after it has sent a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Habit {
    /// It closes the connection after this timeout, and sends its next write at once.
    Closes(Duration),
    /// It shuts down its sending side at once, and reads the reply.
    HalfCloses,
    /// It keeps the connection open, and reads the reply.
    Waits,
    /// It asks for no reply, and closes at once. It sends its next write after [`SOON`].
    Forgets,
}

#[derive(Clone, Copy, Debug)]
struct Write {
    node: usize,
    habit: Habit,
    sent: Nanos,
}

#[derive(Debug, Default)]
struct User {
    version: u32,
    write: Option<Write>,
    idle_until: Nanos,
}

struct Connection {
    id: ClientId,
    /// `None` once the user has closed it.
    user: Option<usize>,
    unsent: Vec<u8>,
    /// When the write reached the node's socket.
    arrived: Nanos,
    /// When the user's FIN reached that socket.
    closed: Option<Nanos>,
}

struct Node {
    rig: Rig,
    /// By pool.
    agreements: Vec<(Agreement, Outbox)>,
    connections: Vec<Connection>,
    epoch: u64,
    /// Time at which the node reaches the directory. `None` once it has.
    joins: Option<Nanos>,
    /// End of the time in which connections to servers are delayed.
    connects: Nanos,
    outage: Outage,
    freeze: Freeze,
}

struct World {
    random: Random,
    now: Nanos,
    has_replica: bool,
    /// Whether nodes also freeze, and lose their servers.
    has_faults: bool,
    nodes: Vec<Node>,
    /// Each node's rig has these while it runs.
    servers: Vec<Server>,
    users: Vec<User>,
    /// Messages between the nodes are lost until then.
    cut_until: Nanos,
    /// The newest version that each server has had of each key.
    newest: BTreeMap<(usize, usize), u32>,
    stored: u64,
    given_up: u64,
}

fn id_of(node: usize) -> NodeId {
    NodeId::new(node as u64 + 1).unwrap()
}

fn rig(has_replica: bool) -> Rig {
    let shared = |name: &str| {
        let mut pool = Pool { name: name.to_owned(), shared: true, ..never_ejecting(pool(1, true)) };
        pool.servers[0].address = format!("{name}:11211");
        pool
    };
    if !has_replica {
        return Rig::with(shared("a"));
    }
    let default = Destination { replicas: vec![1], ..Destination::of(0) };
    let limits = shared("a").limits;
    let route = Route { name: "test".to_owned(), default, prefixes: Vec::new(), limits, credentials: None };
    Rig::routed(vec![shared("a"), shared("b")], route)
}

/// Returns a write in any protocol. Its flags are its version.
fn request(random: &mut Random, user: usize, version: u32, is_quiet: bool) -> Vec<u8> {
    let len = if random.chance(10) { 100_000 } else { 1 };
    let value = "v".repeat(len);
    let quiet = |flag| if is_quiet { flag } else { "" };
    match random.below(3) {
        0 => format!("set k{user} {version} 0 {len}{}\r\n{value}\r\n", quiet(" noreply")).into_bytes(),
        1 => format!("ms k{user} {len} F{version}{}\r\n{value}\r\n", quiet(" q")).into_bytes(),
        _ => {
            let opcode = if is_quiet { 0x11 } else { 0x01 };
            let extras = [version.to_be_bytes(), [0; 4]].concat();
            binary(opcode, &extras, format!("k{user}").as_bytes(), value.as_bytes())
        }
    }
}

impl Node {
    fn start(index: usize, has_replica: bool, epoch: u64, now: Nanos, joins: Nanos) -> Self {
        let mut rig = rig(has_replica);
        rig.now = now;
        let settings = Settings { node: id_of(index), run: epoch << 32, host: 0, mode: Mode::Fabric };
        let pools = rig.proxy.servers.pools.iter();
        let agreements =
            pools.map(|pool| (Agreement::new(pool.shared.tracking(), settings, now).unwrap(), Outbox::new()));
        let agreements = agreements.collect();
        Self {
            rig,
            agreements,
            connections: Vec::new(),
            epoch,
            joins: Some(joins),
            connects: now,
            outage: Outage::default(),
            freeze: Freeze::default(),
        }
    }

    /// Passes the proxy what the clients' sockets have.
    fn read_sockets(&mut self) {
        for connection in &mut self.connections {
            connection.unsent = self.rig.send(connection.id, &connection.unsent).to_vec();
        }
    }

    fn step(&mut self, now: Nanos) {
        self.outage.retransmit(&mut self.rig, now);
        if now < self.freeze.until {
            return;
        }
        for connection in &self.connections {
            let closed_after = connection.closed.map(|closed| closed.since(connection.arrived));
            self.rig
                .taken
                .arrivals
                .insert(connection.id, Arrival { age: now.since(connection.arrived), closed_after });
        }
        self.rig.now = Nanos(now.0 - STEP.as_nanos() as u64);
        if self.freeze.reads_before_tick {
            self.read_sockets();
        }
        let rig = &mut self.rig;
        rig.pass(STEP);
        if rig.now >= self.connects {
            rig.finish_connects();
        }
        let joins = self.joins.take_if(|joins| rig.now >= *joins).is_some();
        for (agreement, out) in &mut self.agreements {
            if joins {
                let peers = [0, 1].map(|node| (id_of(node), Peer { is_home: true, zone: 0 })).into();
                let view = View { peers, epoch: self.epoch, ..View::default() };
                agreement.set_view(view, rig.now + Duration::from_secs(3600), rig.now, out);
            }
            agreement.poll(rig.now, out);
        }
        rig.proxy.leases_returned(rig.now, &mut rig.taken);
        for connection in &mut self.connections {
            connection.unsent = rig.send(connection.id, &connection.unsent).to_vec();
            if connection.closed.is_some() && connection.unsent.is_empty() {
                rig.shut_down(connection.id);
            }
        }
        // Keeps all keys hot, so that their writes wait for the other node.
        let reader = rig.open();
        rig.ask(reader, "get k0 k1 k2 k3\r\n");
        rig.proxy.client_closed(reader, rig.now);
    }

    /// Moves all clients to a new proxy, unless requests are in flight.
    fn reload(&mut self) {
        let rig = &mut self.rig;
        if rig.proxy.in_flight() > 0 || rig.connecting.is_some() {
            return;
        }
        let pools = rig.proxy.servers.pools.iter().map(|pool| Arc::clone(&pool.shared)).collect();
        let routes = rig.proxy.routes.table.iter().map(|route| Arc::clone(&route.shared)).collect();
        let mut old = std::mem::replace(&mut rig.proxy, Proxy::new(pools, 0, rig.now.0).with_routes(routes));
        old.retire(rig.now);
        rig.reset_connections();
        rig.taken.undelivered.clear();
        self.connections.retain_mut(|connection| {
            let Some(handover) = old.hand_over(connection.id, rig.now) else { return false };
            connection.id = rig.proxy.take_over(rig.frontend, handover, rig.now, &mut rig.taken);
            true
        });
    }
}

impl World {
    fn new(seed: u64, has_faults: bool) -> Self {
        let now = Nanos(1_000_000_000);
        let has_replica = seed.is_multiple_of(3);
        Self {
            random: Random(seed),
            now,
            has_replica,
            has_faults,
            nodes: (0..2).map(|node| Node::start(node, has_replica, 1, now, now)).collect(),
            servers: rig(has_replica).servers,
            users: (0..USERS).map(|_| User::default()).collect(),
            cut_until: now,
            newest: BTreeMap::new(),
            stored: 0,
            given_up: 0,
        }
    }

    /// Returns the time within which a write has left its node, or never does.
    fn soon(&self) -> Duration {
        if self.has_faults { SOON + faults::MAX_DELAY } else { SOON }
    }

    fn millis(&mut self, below: u64) -> Duration {
        Duration::from_millis(self.random.below(below))
    }

    fn step(&mut self) -> Result<(), String> {
        self.now = self.now + STEP;
        for node in 0..2 {
            std::mem::swap(&mut self.nodes[node].rig.servers, &mut self.servers);
            self.nodes[node].step(self.now);
            let checked = self.check_versions(node);
            std::mem::swap(&mut self.nodes[node].rig.servers, &mut self.servers);
            checked?;
            self.read_replies(node);
            self.deliver_messages(node);
        }
        (0..USERS).try_for_each(|user| self.act(user))?;
        if self.random.chance(1) {
            self.break_something();
        }
        Ok(())
    }

    fn check_versions(&mut self, node: usize) -> Result<(), String> {
        let rig = &self.nodes[node].rig;
        for server in 0..rig.servers.len() {
            for user in 0..USERS {
                let reply = rig.ask_server(server, &format!("mg k{user} f\r\n"));
                let Some(flags) = reply.strip_prefix("HD f") else { continue };
                let version: u32 = flags.trim_end().parse().unwrap();
                let newest = self.newest.insert((server, user), version).unwrap_or(0);
                if version < newest {
                    return Err(format!(
                        "node {node} replaced version {newest} of key {user} with {version}"
                    ));
                }
            }
        }
        Ok(())
    }

    fn read_replies(&mut self, node: usize) {
        let Node { rig, connections, .. } = &mut self.nodes[node];
        for connection in connections.iter_mut() {
            let reply = rig.take_bytes(connection.id);
            let Some(user) = connection.user.take_if(|_| !reply.is_empty()) else { continue };
            self.stored += u64::from(reply == b"STORED\r\n");
            self.users[user].write = None;
            self.users[user].idle_until = self.now + Duration::from_millis(self.random.below(600));
            connection.closed = Some(self.now);
        }
        connections.retain(|connection| rig.proxy.clients.get(connection.id).is_some());
    }

    fn deliver_messages(&mut self, from: usize) {
        for pool in 0..self.nodes[from].agreements.len() {
            let messages = std::mem::take(&mut self.nodes[from].agreements[pool].1);
            let receiver = &mut self.nodes[1 - from];
            if self.now < self.cut_until || receiver.joins.is_some() || self.now < receiver.freeze.until {
                continue;
            }
            let (agreement, out) = &mut receiver.agreements[pool];
            for (_, message) in messages {
                agreement.receive(id_of(from), message, receiver.rig.now, out);
            }
        }
    }

    fn act(&mut self, user: usize) -> Result<(), String> {
        let Some(write) = self.users[user].write else {
            if self.now >= self.users[user].idle_until {
                self.send_write(user);
            }
            return Ok(());
        };
        let waited = self.now.since(write.sent);
        if matches!(write.habit, Habit::Closes(timeout) if waited >= timeout) {
            let is_reachable = self.nodes[write.node].freeze.has_address(self.now);
            let connections = self.nodes[write.node].connections.iter_mut();
            for connection in connections.filter(|connection| connection.user == Some(user)) {
                connection.user = None;
                connection.closed = is_reachable.then_some(self.now);
            }
            self.users[user].write = None;
            self.users[user].idle_until = self.now + 3 * STEP;
            self.given_up += 1;
        } else if waited > self.soon() {
            return Err(format!("{write:?} of key {user} has no reply"));
        }
        Ok(())
    }

    fn send_write(&mut self, user: usize) {
        let node = self.random.below(2) as usize;
        if !self.nodes[node].freeze.has_address(self.now) {
            return;
        }
        let habit = match self.random.below(10) {
            0 => Habit::HalfCloses,
            1 => Habit::Waits,
            2 => Habit::Forgets,
            _ => Habit::Closes(Duration::from_millis(100) + self.millis(900)),
        };
        let is_quiet = habit == Habit::Forgets;
        self.users[user].version += 1;
        let unsent = request(&mut self.random, user, self.users[user].version, is_quiet);
        let mut connection = Connection {
            id: self.nodes[node].rig.open(),
            user: None,
            unsent,
            arrived: self.now,
            closed: matches!(habit, Habit::HalfCloses | Habit::Forgets).then_some(self.now),
        };
        if is_quiet {
            self.users[user].idle_until = self.now + self.soon();
        } else {
            connection.user = Some(user);
            self.users[user].write = Some(Write { node, habit, sent: self.now });
        }
        self.nodes[node].connections.push(connection);
    }

    fn break_something(&mut self) {
        let index = self.random.below(2) as usize;
        if self.now < self.nodes[index].freeze.until {
            return;
        }
        match self.random.below(if self.has_faults { 16 } else { 8 }) {
            0 => {
                let joins = self.now + self.millis(7000);
                let epoch = self.nodes[index].epoch + 1;
                self.nodes[index] = Node::start(index, self.has_replica, epoch, self.now, joins);
                for user in &mut self.users {
                    user.write.take_if(|write| write.node == index);
                }
            }
            1 | 2 => self.cut_until = self.now + self.millis(1500),
            3 | 4 => {
                let connects = self.now + self.millis(450);
                let node = &mut self.nodes[index];
                if node.rig.connecting.is_none() {
                    node.connects = connects;
                    node.rig.connecting = Some(Vec::new());
                    (0..self.servers.len()).for_each(|server| node.rig.reset(server));
                }
            }
            5..8 => self.nodes[index].reload(),
            8..13 => self.begin_outage(index),
            _ => self.begin_freeze(index),
        }
    }
}

#[test]
fn a_write_that_its_client_gave_up_replaces_no_later_one() {
    run(false);
}

#[test]
fn no_write_is_late_after_an_outage_or_a_freeze() {
    run(true);
}

fn run(has_faults: bool) {
    let mut failures = Vec::new();
    let mut stored = 0;
    let mut given_up = 0;
    for seed in seeds().into_iter().take(sized(4, usize::MAX)) {
        let mut world = World::new(seed, has_faults);
        if let Err(wrong) = (0..STEPS).try_for_each(|_| world.step()) {
            failures.push(format!("PROXY_SEED={seed}: {wrong}"));
        }
        stored += world.stored;
        given_up += world.given_up;
    }
    assert!(failures.is_empty(), "{failures:#?}");
    assert!(stored > given_up && given_up > stored / 20, "{stored} stored, {given_up} given up");
}
