//! This node's place in the distribution tree of an object, whatever protocol carries the bytes.
//!
//! All readers of an object at a node share one [`Route`]. While they wait for bytes, its task sends claims to the object's arbiter.

mod handover;
mod spans;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use naming::{Digest, Name, NameRef, NodeId};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use crate::Stripe;
use crate::arbiter::{Arbiter, arbiter_of};
use crate::claim::{Assignment, Claim, Demand, MAX_LISTED, Progress, Source};
use crate::experience::Experience;
use crate::follower::{Fault, Follower};
use crate::outside::{Fabric, Origin, PeerError};
use crate::pool::Pools;
use crate::pool::crowds::Crowds;
use crate::tree::PERIOD;
use crate::tree::versions::MAX_VERSIONS;

/// The pause after the first claim. It doubles up to [`PERIOD`]. Leaves move soon after a crowd has formed.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
/// The timeouts for a ping and for a claim, in addition to [`ROUND_TRIPS`] with the longest recent delay.
const PING_TIMEOUT: Duration = Duration::from_millis(600);
const CLAIM_TIMEOUT: Duration = Duration::from_secs(1);
const ROUND_TRIPS: u32 = 4;
/// Arbiters that may be silent before a node decides for itself.
const MAX_SILENT_ARBITERS: usize = 3;
/// How long bytes that are under way may still come from a former source.
const GRACE: Duration = Duration::from_millis(500);
/// Maximum size of an object whose last claim waits for a batch. For such an object, a claim costs about as much as the transfer.
const MAX_BATCHED_BYTES: u64 = 64 << 10;
/// How long a batch collects last claims.
const BATCH_DELAY: Duration = Duration::from_millis(100);

/// The routes of a node, and its job as an arbiter.
pub struct Routes {
    pub(crate) fabric: Fabric,
    open: Mutex<HashMap<Name, Weak<Shared>>>,
    experience: Mutex<Experience>,
    arbiter: Arbiter,
    pub(crate) pools: Mutex<Pools>,
    crowds: Mutex<Crowds>,
    silent_peers: AtomicU64,
    /// When the current batch of last claims is sent.
    batch_at: Mutex<Instant>,
    /// Present once [`Self::hand_over`] runs.
    holdings: OnceLock<handover::Holdings>,
}

/// The sources of one object at this node. Clones are the same route.
#[derive(Clone)]
pub struct Route(Arc<Shared>);

struct Shared {
    routes: Arc<Routes>,
    demand: Demand,
    /// The [version](Claim::version) that its readers get.
    version: OnceLock<u64>,
    /// The route of the next version, if that is read while this route is open.
    next: OnceLock<Route>,
    follower: Mutex<Follower>,
    /// Wakes the requests when a source changes.
    changed: Notify,
    /// Changes only while `follower` is locked.
    has_task: AtomicBool,
    needs_claim: Notify,
    /// The origin of the last reader by name, for the bytes that only children want.
    origin: Mutex<Option<Arc<dyn Origin>>>,
    label: Mutex<Option<String>>,
}

/// The state of a route on which bytes are arriving, for the view of the fleet.
#[derive(Clone, Debug)]
pub struct ActiveRoute {
    /// The last name of the [`Demand`]. For an HTTP origin that is the URL's, which all nodes know.
    pub name: Name,
    /// The text from [`Route::set_label`].
    pub label: Option<String>,
    /// The size of the object in bytes.
    pub length: u64,
    /// The progress of each stripe.
    pub stripes: [Progress; 2],
}

/// A request that waits for bytes, until it is dropped.
pub(crate) struct Waiting<'a> {
    route: Route,
    stripes: &'a [Stripe],
}

impl Routes {
    pub(crate) fn new(fabric: Fabric) -> Arc<Self> {
        Arc::new(Self {
            fabric,
            open: Mutex::default(),
            experience: Mutex::default(),
            arbiter: Arbiter::new(),
            pools: Mutex::default(),
            crowds: Mutex::default(),
            silent_peers: AtomicU64::new(0),
            batch_at: Mutex::new(Instant::now()),
            holdings: OnceLock::new(),
        })
    }

    /// Whether any other node is known.
    pub fn has_peers(&self) -> bool {
        self.fabric.peers.exist()
    }

    /// Returns the route of an object. If it is a new one, it begins at the byte `position`. `None` if this node has no peers.
    pub fn open(self: &Arc<Self>, demand: Demand, position: u64) -> Option<Route> {
        if !self.has_peers() {
            return None;
        }
        let key = demand.names.first()?.clone();
        let mut open = self.open.lock();
        if let Some(shared) = open.get(&key).and_then(Weak::upgrade) {
            return Some(Route(shared));
        }
        let shared = Shared::new(self, demand, position);
        open.insert(key, Arc::downgrade(&shared));
        Some(Route(shared))
    }

    /// Returns the route of an object that this node is reading.
    pub(crate) fn find(&self, object: NameRef<'_>) -> Option<Route> {
        self.open.lock().get(object.as_bytes()).and_then(Weak::upgrade).map(Route)
    }

    /// Returns the routes on which bytes are arriving.
    pub fn active(&self) -> Vec<ActiveRoute> {
        // A route locks the table when it is dropped. So the lock must end first.
        let open: Vec<Route> = self.open.lock().values().filter_map(Weak::upgrade).map(Route).collect();
        let describe = |route: &Route| {
            let (length, stripes) =
                route.versions().find_map(|route| route.0.follower().progress(Instant::now()))?;
            let name = route.0.demand.names.last()?.clone();
            let label = route.0.label.lock().clone();
            Some(ActiveRoute { name, label, length, stripes })
        };
        open.iter().filter_map(describe).collect()
    }

    /// Answers the claim of another node.
    pub async fn answer(&self, from: NodeId, claim: &Claim) -> Assignment {
        self.arbiter.answer(&self.fabric, from, claim).await
    }

    /// Returns the number of entries in all tables: routes, known peers, and the members of the trees that this node arbitrates.
    pub fn entries(&self) -> u64 {
        let routes = self.open.lock().len();
        (routes + self.experience.lock().peers()) as u64 + self.arbiter.members()
    }

    /// Returns the approximate memory of the trees that this node arbitrates.
    pub fn tree_bytes(&self) -> u64 {
        self.arbiter.bytes()
    }

    /// Drops the trees without a claim `since` then, unless they know copies that the directory does not.
    pub fn drop_idle_trees(&self, since: Instant) {
        self.arbiter.drop_idle(since);
    }

    /// Returns how often a peer did not answer.
    pub(crate) fn silent_peers(&self) -> u64 {
        self.silent_peers.load(Ordering::Relaxed)
    }

    /// Notes that a peer did not answer. Other reads avoid it for a while.
    pub(crate) fn note_silent(&self, node: NodeId) {
        self.silent_peers.fetch_add(1, Ordering::Relaxed);
        self.experience.lock().failed(Instant::now(), node);
    }

    /// Returns the peers that reads avoid now.
    pub(crate) fn backed_off(&self) -> Vec<NodeId> {
        self.experience.lock().backed_off(Instant::now()).collect()
    }

    fn timeout(&self, node: NodeId, least: Duration) -> Duration {
        least
            + ROUND_TRIPS
                * (self.fabric.peers.round_trip(node) + self.experience.lock().delay(Instant::now()))
    }

    /// Notes the answer to a request that was sent at `began`.
    fn note_answer(&self, node: NodeId, began: Instant) {
        let delay = began.elapsed().saturating_sub(self.fabric.peers.round_trip(node));
        self.experience.lock().delayed(Instant::now(), delay);
    }

    /// Pings a peer, unless it has answered the ping of another read `since` then.
    pub(crate) async fn answers_ping(&self, node: NodeId, since: Instant) -> bool {
        if self.experience.lock().has_pong_since(node, since) {
            return true;
        }
        let began = Instant::now();
        let is_answered = self.fabric.peers.ping(node, self.timeout(node, PING_TIMEOUT)).await;
        if is_answered {
            self.note_answer(node, began);
            self.experience.lock().note_pong(began, node);
        }
        is_answered
    }

    /// Returns when the current batch is sent. Claims that are sent at the same time share datagrams and wake-ups on both nodes.
    fn join_batch(&self) -> Instant {
        let now = Instant::now();
        let mut batch_at = self.batch_at.lock();
        if *batch_at <= now {
            *batch_at = now + BATCH_DELAY;
        }
        *batch_at
    }

    /// Sends a claim to the object's arbiter, which is remembered in `arbiter`. `None` if the arbiter of a running read is silent once.
    async fn send(&self, claim: &Claim, arbiter: &mut Option<(NodeId, u64)>) -> Option<Assignment> {
        let this = self.fabric.this;
        let mut silent = 0;
        loop {
            let is_known = arbiter.is_some();
            let (node, epoch) = match *arbiter {
                Some(known) => known,
                None if silent == MAX_SILENT_ARBITERS => (this, 0),
                None => self.choose_arbiter(claim.demand.names.first()?),
            };
            let answer = self.send_to(node, claim).await;
            *arbiter = answer.is_ok().then_some((node, epoch));
            match answer {
                Ok(sources) => {
                    self.experience.lock().answered(node);
                    return Some(sources);
                }
                Err(PeerError::Unsupported) => self.experience.lock().is_no_arbiter(node, epoch),
                // One lost message must not part this node from the others. The next claim chooses anew, and so asks the same node.
                Err(_) if is_known && claim.stripes.iter().all(|stripe| stripe.source.is_some()) => {
                    return None;
                }
                Err(error) => {
                    tracing::debug!(%node, %error, "an arbiter does not answer; asking the next one");
                    self.note_silent(node);
                    silent += 1;
                }
            }
        }
    }

    async fn send_to(&self, node: NodeId, claim: &Claim) -> Result<Assignment, PeerError> {
        if node == self.fabric.this {
            return Ok(self.answer(node, claim).await);
        }
        let began = Instant::now();
        self.fabric
            .peers
            .claim(node, claim, self.timeout(node, CLAIM_TIMEOUT))
            .await
            .inspect(|_| self.note_answer(node, began))
    }

    fn choose_arbiter(&self, key: &Name) -> (NodeId, u64) {
        let mut nodes = self.fabric.peers.epochs();
        let now = Instant::now();
        let experience = self.experience.lock();
        nodes.retain(|(node, epoch)| experience.may_arbitrate(now, *node, *epoch));
        let chosen = arbiter_of(key, nodes.iter().map(|(node, _)| *node).chain([self.fabric.this]));
        nodes.into_iter().find(|(node, _)| Some(*node) == chosen).unwrap_or((self.fabric.this, 0))
    }
}

impl Route {
    /// Returns the route for one version of a URL. If there is none yet, creates one that begins at the byte offset `position`.
    pub(crate) fn for_version(&self, version: Digest, position: u64) -> &Self {
        let version = u64::from_le_bytes(version.as_bytes().first_chunk().copied().unwrap_or_default());
        let mut route = self;
        while *route.0.version.get_or_init(|| version) != version {
            route = route
                .0
                .next
                .get_or_init(|| Self(Shared::new(&self.0.routes, self.0.demand.clone(), position)));
        }
        // Later readers begin a new list, so that steady traffic does not keep the routes of all former versions.
        if self.versions().count() >= MAX_VERSIONS {
            self.0.close();
        }
        route
    }

    /// Returns the route for a reader that knows no version yet.
    pub(crate) fn newest(&self) -> &Self {
        self.versions().last().unwrap_or(self)
    }

    fn versions(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(Some(self), |route| route.0.next.get())
    }

    /// Lets a route that has sent no claim yet go on with the sender of an open response. `None` stands for the origin.
    pub(crate) fn begin_at(&self, node: Option<NodeId>) {
        self.0.update(|follower, now| {
            if follower.needs_source() && !self.0.has_task.load(Ordering::Relaxed) {
                follower.assign(now, [node.map_or(Source::Origin, Source::Parent); 2]);
            }
        });
    }

    /// Notes that a request waits for bytes of these stripes. Only that time counts when the source's speed is judged.
    pub(crate) fn waiting<'a>(&self, stripes: &'a [Stripe]) -> Waiting<'a> {
        let had_task = self.0.update(|follower, now| {
            stripes.iter().for_each(|stripe| follower.set_waiting(now, *stripe, true));
            self.0.has_task.swap(true, Ordering::Relaxed)
        });
        if !had_task {
            tokio::spawn(Arc::clone(&self.0).send_claims());
        }
        Waiting { route: self.clone(), stripes }
    }

    /// Returns the source of a stripe, as soon as the arbiter has named one.
    pub async fn source(&self, stripe: Stripe) -> Source {
        let stripes = [stripe];
        let _waiting = self.waiting(&stripes);
        if self.0.follower().needs_source() {
            self.0.needs_claim.notify_one();
        }
        self.until(|follower| follower.source(stripe)).await
    }

    /// Whether `node` is the source of one of these stripes. `None` stands for the origin.
    pub(crate) fn uses(&self, node: Option<NodeId>, stripes: &[Stripe]) -> bool {
        uses(&self.0.follower(), node, stripes)
    }

    /// Whether the source of a stripe is a peer.
    pub(crate) fn has_peer(&self, stripe: Stripe) -> bool {
        self.0.follower().source(stripe).and_then(Source::node).is_some()
    }

    /// Returns the source of each stripe, if both are peers.
    pub(crate) fn parents(&self) -> Option<[NodeId; 2]> {
        let follower = self.0.follower();
        let [even, odd] = Stripe::BOTH.map(|stripe| follower.source(stripe)?.node());
        Some([even?, odd?])
    }

    /// Names the object for people. `choose` gets the present label, and returns the new one.
    pub fn set_label(&self, choose: impl FnOnce(Option<String>) -> String) {
        let mut label = self.0.label.lock();
        *label = Some(choose(label.take()));
    }

    /// Returns the node through which this one reaches the origin.
    pub(crate) fn origin_node(&self) -> Option<NodeId> {
        self.0.demand.origin_node
    }

    /// Waits until a request to `node` should be given up: at once if the node has failed, and a little after a move away from it.
    pub(crate) async fn abandoned(&self, node: Option<NodeId>, stripes: &[Stripe]) {
        loop {
            self.until(|follower| (!uses(follower, node, stripes)).then_some(())).await;
            _ = timeout(GRACE, self.until(|follower| node.filter(|node| follower.has_failed(*node)))).await;
            if !self.uses(node, stripes) {
                return;
            }
        }
    }

    /// Notes that `len` bytes of one chunk have arrived, from `position` on. The object has `length` bytes.
    pub(crate) fn received(&self, position: u64, len: usize, length: u64) {
        self.0.update(|follower, now| follower.received(now, position, len as u64, length));
    }

    /// Stops reading from a peer. The arbiter names another source.
    pub(crate) fn report(&self, node: NodeId, fault: Fault) {
        self.0.update(|follower, now| follower.report(now, node, fault));
        self.0.changed.notify_waiters();
        self.0.needs_claim.notify_one();
    }

    pub(crate) fn routes(&self) -> &Routes {
        &self.0.routes
    }

    pub(crate) fn origin(&self) -> Option<Arc<dyn Origin>> {
        self.0.origin.lock().clone()
    }

    pub(crate) fn set_origin(&self, origin: &Arc<dyn Origin>) {
        *self.0.origin.lock() = Some(Arc::clone(origin));
    }

    async fn until<T>(&self, condition: impl Fn(&Follower) -> Option<T>) -> T {
        loop {
            let changed = self.0.changed.notified();
            if let Some(value) = condition(&self.0.follower()) {
                return value;
            }
            changed.await;
        }
    }
}

fn uses(follower: &Follower, node: Option<NodeId>, stripes: &[Stripe]) -> bool {
    stripes.iter().any(|stripe| follower.source(*stripe).map(Source::node) == Some(node))
}

impl Shared {
    fn new(routes: &Arc<Routes>, demand: Demand, position: u64) -> Arc<Self> {
        Arc::new(Self {
            routes: Arc::clone(routes),
            demand,
            version: OnceLock::new(),
            next: OnceLock::new(),
            follower: Mutex::new(Follower::new(Instant::now(), position)),
            changed: Notify::new(),
            has_task: AtomicBool::new(false),
            needs_claim: Notify::new(),
            origin: Mutex::default(),
            label: Mutex::default(),
        })
    }

    /// Keeps new readers from finding this route.
    fn close(&self) {
        let mut open = self.routes.open.lock();
        if let Some(key) = self.demand.names.first()
            && open.get(key).is_some_and(|shared| std::ptr::eq(shared.as_ptr(), self))
        {
            open.remove(key);
        }
    }

    fn follower(&self) -> MutexGuard<'_, Follower> {
        self.follower.lock()
    }

    fn update<T>(&self, change: impl FnOnce(&mut Follower, Instant) -> T) -> T {
        change(&mut self.follower(), Instant::now())
    }

    /// Sends claims until the read is done.
    async fn send_claims(self: Arc<Self>) {
        let mut arbiter = None;
        let mut pause = FIRST_PAUSE;
        loop {
            self.wait_for_batch().await;
            let claim = self.claim();
            let answer = self.routes.send(&claim, &mut arbiter).await;
            if claim.is_done {
                self.routes.note_done(&claim, arbiter);
                if self
                    .update(|follower, _| follower.is_idle() && self.has_task.swap(false, Ordering::Relaxed))
                {
                    return;
                }
                continue;
            }
            if let Some(sources) = answer {
                // A faulty arbiter must not keep this loop spinning.
                let is_valid = sources.iter().zip(claim.stripes).all(|(source, reported)| {
                    let is_allowed = |node| node != self.routes.fabric.this && !claim.avoids(node);
                    source.node() == reported.source.and_then(Source::node)
                        || source.node().is_none_or(is_allowed)
                });
                let sources = if is_valid { sources } else { [Source::Origin; 2] };
                self.update(|follower, now| follower.assign(now, sources));
                self.changed.notify_waiters();
            }
            let next = Instant::now() + pause;
            while self
                .update(|follower, now| now < next && !follower.needs_source() && !follower.is_done(now))
            {
                _ = timeout_at(next, self.needs_claim.notified()).await;
            }
            pause = PERIOD.min(2 * pause);
        }
    }

    /// Delays the last claim of a small object until its batch is sent, or until a reader needs a new source.
    async fn wait_for_batch(&self) {
        let is_small = self.follower().finished_length().is_some_and(|length| length <= MAX_BATCHED_BYTES);
        // Readers find a later version through this route, so it must then stay open.
        if !is_small || self.next.get().is_some() {
            return;
        }
        // A new reader must not get the old sources meanwhile.
        self.close();
        let batch_at = self.routes.join_batch();
        while self.update(|follower, now| now < batch_at && !follower.needs_source()) {
            _ = timeout_at(batch_at, self.needs_claim.notified()).await;
        }
    }

    fn claim(&self) -> Claim {
        let (mut claim, measured) =
            self.update(|follower, now| (follower.claim(now, &self.demand), follower.take_measured()));
        let mut experience = self.routes.experience.lock();
        let now = Instant::now();
        measured.into_iter().for_each(|(node, speed)| experience.measured(now, node, speed));
        claim.failed.extend(experience.backed_off(now));
        claim.failed.truncate(MAX_LISTED);
        claim.slow = experience.slow(now);
        claim.version = self.version.get().copied();
        claim
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.close();
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let is_done = self.route.0.update(|follower, now| {
            self.stripes.iter().for_each(|stripe| follower.set_waiting(now, *stripe, false));
            follower.is_done(now)
        });
        if is_done {
            self.route.0.needs_claim.notify_one();
        }
    }
}
