//! A fleet overloads its directory, and the directory must recover.
//!
//! The nodes run the real [`Client`] on a paused clock, and register and renew their leases as in the product. The
//! directory is a real [`Replica`] behind a queue. Its member needs a fixed CPU time for each request. All nodes start
//! at once. Later the member is starved of CPU time for longer than a lease. Some racks are distant, and messages get lost.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use naming::{Location, NodeId, Rack};
use naming_directory::catalog::{Catalog, NameRange};
use naming_directory::group::Config;
use naming_directory::log::{Base, Log, Members};
use naming_directory::replica::{Replica, RequestId};
use naming_directory::{Bytes, Position, ShardId};
use naming_directory_client::client::LEASE;
use naming_directory_client::{Client, Settings};
use naming_directory_transport::wire::{self, Request, Response, request, response};
use naming_directory_transport::{Channel, Receive, Transport, control};
use parking_lot::{Mutex, MutexGuard};
use prost::Message;
use serde::Serialize;
use test_kit::random::Random;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

/// The limit for the member's queue, as in the product.
const QUEUE: usize = 1 << 14;
/// The member's CPU time for a request, normally and while it is starved.
const COST: Duration = Duration::from_millis(1);
const STARVED_COST: Duration = Duration::from_millis(50);
/// The duration of the starvation, and of the calm periods before and after it.
const PERIOD: Duration = Duration::from_secs(30);
/// The time after which a fleet that is not registered counts as collapsed.
const COLLAPSED: Duration = Duration::from_secs(120);
/// One rack in this many is distant, and one message in this many is lost.
const DISTANT: u64 = 10;
const LOST: usize = 100;
/// The duration of a tick of an idle member, and the time between two counts of live nodes.
const TICK: Duration = Duration::from_millis(100);

/// The parameters of a run.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    /// Determines the whole run.
    pub seed: u64,
    /// The number of nodes.
    pub nodes: u64,
    /// Whether the member drops expired requests, as it does in the product.
    pub drops_expired: bool,
}

/// The result of a run.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Recovery {
    /// The time from the start until all nodes were registered. `None`: never.
    pub joined_s: Option<f64>,
    /// The requests of a node in a second before, during and after the starvation.
    pub request_rates: [f64; 3],
    /// The number of live nodes at the end of the starvation.
    pub survivors: usize,
    /// The time from then until all nodes were registered again. `None`: never.
    pub recovered_s: Option<f64>,
    /// The number of live nodes at the end.
    pub live: usize,
    /// The number of requests that expired in the queue.
    pub expired: u64,
}

/// A request in the member's queue, with its sender and the time of its arrival.
type Queued = (NodeId, Request, Instant);

struct World {
    random: Random,
    clients: BTreeMap<NodeId, Client>,
    queue: mpsc::Sender<Queued>,
    replica: Replica,
    cost: Duration,
    requests: u64,
    expired: u64,
}

#[derive(Clone)]
struct Shared(Arc<Mutex<World>>);

/// The transport of a node.
struct Uplink(NodeId, Shared);

impl Transport for Uplink {
    fn send(&self, _: NodeId, _: Channel, message: Bytes) -> bool {
        let Ok(request) = Request::decode(message) else { return false };
        let (node, mut world) = (self.0, self.1.lock());
        world.requests += 1;
        let queue = world.queue.clone();
        world.carry(node, move || drop(queue.try_send((node, request, Instant::now()))));
        true
    }
}

impl World {
    /// Carries a message between a node and the member, unless it is lost.
    fn carry(&mut self, node: NodeId, arrive: impl FnOnce() + Send + 'static) {
        let delay = Duration::from_millis(if node.get().is_multiple_of(DISTANT) { 130 } else { 1 });
        if !self.random.one_in(LOST) {
            tokio::spawn(async move {
                sleep(delay).await;
                arrive();
            });
        }
    }

    /// Handles a request. The member is the only voter and its disk takes no time, so a command commits at once.
    fn handle(&mut self, member: NodeId, (node, request, _): Queued, now: Duration) {
        let body = match request.body {
            Some(request::Body::Command(command)) => {
                // A refused command gets no answer.
                _ = self.replica.propose(RequestId(0), command, now);
                self.settle()
            }
            _ => {
                let shards = Vec::from_iter(control::describe(ShardId::FIRST, &self.replica));
                Some(response::Body::Description(wire::Description { shards, ..Default::default() }))
            }
        };
        let Some(client) = self.clients.get(&node).cloned() else { return };
        let response = Response { id: request.id, body }.encode_to_vec().into();
        self.carry(node, move || client.receive(member, Channel::Response, response));
    }

    /// Polls the replica until it has no more output. Returns its last reply.
    fn settle(&mut self) -> Option<response::Body> {
        let mut reply = None;
        while let Some(mut output) = self.replica.poll().ok().filter(|output| !output.is_empty()) {
            output.persist.into_iter().for_each(|records| drop(self.replica.persisted(records)));
            reply = output.replies.pop().map(|(_, reply)| response::Body::Reply(reply)).or(reply);
        }
        reply
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, World> {
        self.0.lock()
    }

    /// Plays the member.
    async fn serve(self, member: NodeId, mut queue: mpsc::Receiver<Queued>, drops_expired: bool) {
        let began = Instant::now();
        loop {
            match timeout(TICK, queue.recv()).await.ok().flatten() {
                Some((_, request, arrived)) if drops_expired && request.has_expired(arrived.elapsed()) => {
                    self.lock().expired += 1;
                }
                Some(queued) => {
                    let cost = self.lock().cost;
                    sleep(cost).await;
                    self.lock().handle(member, queued, began.elapsed());
                }
                None => {
                    let mut world = self.lock();
                    world.replica.tick(began.elapsed());
                    world.settle();
                }
            }
        }
    }

    fn start(&self, node: NodeId, member: NodeId) {
        let settings = Settings { seed: self.lock().random.next(), ..Settings::of_node([member]) };
        let client = Client::new(node, Arc::new(Uplink(node, self.clone())), settings);
        self.lock().clients.insert(node, client.clone());
        let location = Location { node, rack: Rack::default(), addresses: Vec::new() };
        tokio::spawn(async move { client.stay_registered(&location, 1, LEASE, drop, |_| ()).await });
    }

    fn live(&self) -> usize {
        self.lock().replica.state().live_nodes().count()
    }

    /// Waits until all nodes live. Returns the seconds that it took.
    async fn all_live(&self, nodes: u64) -> Option<f64> {
        let began = Instant::now();
        while (self.live() as u64) < nodes {
            if began.elapsed() > COLLAPSED {
                return None;
            }
            sleep(TICK).await;
        }
        Some(began.elapsed().as_secs_f64())
    }

    /// Runs for a period with this CPU time for a request. Returns the requests of a node in a second.
    async fn period(&self, cost: Duration, nodes: u64) -> f64 {
        self.lock().cost = cost;
        let before = self.lock().requests;
        sleep(PERIOD).await;
        let mut world = self.lock();
        world.cost = COST;
        (world.requests - before) as f64 / nodes as f64 / PERIOD.as_secs_f64()
    }
}

/// Runs a scenario.
///
/// # Errors
/// If the simulation cannot be set up.
pub fn run(scenario: Scenario) -> Result<Recovery, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.map_err(|error| error.to_string())?.block_on(play(scenario))
}

async fn play(Scenario { seed, nodes, drops_expired }: Scenario) -> Result<Recovery, String> {
    let member = NodeId::new(u64::MAX).ok_or("the member has no id")?;
    let log = Log::begin(Base { position: Position::FIRST, members: Members::of_voters([member]) });
    let state = Catalog::new(NameRange::all(), Position::FIRST, 0);
    let replica = Replica::open(Config::new(member, seed), log, state).map_err(|error| error.to_string())?;
    let ((queue, queued), random, clients) = (mpsc::channel(QUEUE), Random::new(seed), BTreeMap::new());
    let world = World { random, clients, queue, replica, cost: COST, requests: 0, expired: 0 };
    let world = Shared(Arc::new(Mutex::new(world)));
    tokio::spawn(world.clone().serve(member, queued, drops_expired));
    while world.lock().replica.group().leader().is_none() {
        sleep(TICK).await;
    }

    (1..=nodes).filter_map(NodeId::new).for_each(|node| world.start(node, member));
    let joined_s = world.all_live(nodes).await;
    let before = world.period(COST, nodes).await;
    let during = world.period(STARVED_COST, nodes).await;
    let survivors = world.live();
    let recovered_s = world.all_live(nodes).await;
    let request_rates = [before, during, world.period(COST, nodes).await];

    // The clients and the world refer to each other.
    world.lock().clients.clear();
    let (live, expired) = (world.live(), world.lock().expired);
    Ok(Recovery { joined_s, request_rates, survivors, recovered_s, live, expired })
}
