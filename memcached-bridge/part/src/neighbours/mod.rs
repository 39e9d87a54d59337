//! Other nodes that serve the same pools. They agree on who caches which keys: see [`memcached_bridge::coherence::agreement`]. Here is the
//! task that sends and receives their messages.
//!
//! | module | what it has |
//! |---|---|
//! | `health` | the nodes that keep a pool from being cached, in the status and the metrics |
//! | `roster` | the names by which nodes publish their pools in the directory |
//! | `session` | the task that publishes this node's names, and follows those of the others |
//! | `wire` | the messages on the wire |

mod health;
mod roster;
mod session;
mod wire;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::hash::{BuildHasher as _, RandomState};
use std::pin::pin;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use fabric_dataplane::time::Nanos;
use fabric_quic::{MessageInbox, Messages, Services};
use fabric_switch::Clock;
use memcached_bridge::coherence::Tracking;
use memcached_bridge::coherence::agreement::{Agreement, Message, Outbox, Settings};
use memcached_bridge::hot::KeyHasher;
use naming::NodeId;
use naming_directory_part::Directory;
use node_part::GRACE;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::config::Config;
use crate::proxy::APART;
use roster::Served;
use wire::Channel;

/// The numbers of the channels are part of the protocol between nodes.
const LEASES: Messages = Messages::new(24, "memcached-leases").max_bytes(256 << 10);
const VALUES: Messages = Messages::new(27, "memcached-values").max_bytes(2 << 20);

/// Time between two polls of a pool on the packet path, whose workers cannot wake a task.
const TICK: Duration = Duration::from_millis(2);
/// Time between two polls while no other node serves a pool.
const IDLE_TICK: Duration = Duration::from_millis(100);
/// How long a node that stops waits for its readers and writes, and then for the directory.
const LEAVING: Duration = Duration::from_millis(1200);
const FAREWELL: Duration = Duration::from_millis(500);

/// Messages of other nodes, which must be declared before the node's endpoint listens.
pub struct Channels {
    leases: MessageInbox,
    values: MessageInbox,
}

impl Channels {
    /// Declares the channels for leases and for values.
    pub fn declare(services: &mut Services) -> Self {
        Self { leases: services.messages(&LEASES), values: services.messages(&VALUES) }
    }
}

/// A pool of this node.
struct Pool {
    /// `None` if the configuration has no `[fabric]`.
    agreement: Option<Agreement>,
    /// Whether a reload has replaced an earlier state of the pool, whose writes may still be on their way.
    is_replacement: bool,
    /// Whether the pool is on the packet path.
    is_on_path: bool,
    /// The digest of its servers. `None` if a reload has removed the pool, and with `coherence = "node"`.
    servers: Option<String>,
    /// If a reload has removed the pool: the time at which its last clients are gone.
    ends: Option<Nanos>,
}

impl Pool {
    fn poll_interval(&self) -> Duration {
        match self.agreement.as_ref().filter(|agreement| agreement.has_members()) {
            None => IDLE_TICK,
            Some(_) if self.is_on_path => TICK,
            Some(agreement) => agreement.poll_interval(),
        }
    }
}

/// This node's part in the agreements about its pools.
pub(crate) struct Neighbours {
    node: NodeId,
    /// The value of this node's marker.
    signature: String,
    /// Equal for nodes whose loopback addresses lead to the same servers.
    host: u64,
    clock: Clock,
    directory: OnceLock<Arc<Directory>>,
    /// By name.
    pools: Mutex<BTreeMap<String, Pool>>,
    /// The time of each node's last message that was damaged or of an incompatible version.
    incompatible: Mutex<BTreeMap<NodeId, Nanos>>,
    /// Whether the directory refused a name of this node at the last attempt.
    is_refused: AtomicBool,
    /// Changes when threads have something to do: writes that waited, or fills.
    returned: watch::Sender<u64>,
    /// Notifies the session of added and removed pools.
    changed: Notify,
}

impl Neighbours {
    /// `address` is where other nodes reach this one, if it has a `[fabric]`.
    pub(crate) fn new(node: NodeId, address: Option<String>, clock: Clock) -> Self {
        let (directory, pools, incompatible, is_refused, returned, changed) = Default::default();
        let host = host().unwrap_or_else(|| RandomState::new().hash_one(node));
        let signature = format!("node {node} ({})", address.unwrap_or_default());
        Self { node, signature, host, clock, directory, pools, incompatible, is_refused, returned, changed }
    }

    /// Changes when other nodes have given keys up, or want keys fetched.
    pub(crate) fn returned(&self) -> watch::Receiver<u64> {
        self.returned.subscribe()
    }

    /// Takes part for these pools from now on, and leaves those that `config` no longer has.
    pub(crate) fn add(&self, pools: impl IntoIterator<Item = (String, Tracking)>, config: &Config) {
        let (mut known, now) = (self.pools(), self.clock.now());
        let configured = |name: &str| config.pools.iter().find(|pool| pool.name == name);
        for (name, tracking) in pools {
            let Some(pool) = configured(&name) else { continue };
            let mode = pool.coherence;
            match known.get_mut(&name).and_then(|pool| pool.agreement.as_mut()) {
                Some(agreement) if agreement.is_about(&tracking) => {
                    agreement.configure(mode, pool.lease, now)
                }
                _ => {
                    tracking.coherence.sign_marker(&self.signature);
                    let run = RandomState::new().hash_one(&name);
                    let settings = Settings { node: self.node, run, host: self.host, mode };
                    let added = Pool {
                        agreement: Agreement::new(&tracking, settings, now),
                        is_replacement: known.contains_key(&name),
                        is_on_path: pool.vip.is_some(),
                        servers: None,
                        ends: None,
                    };
                    known.insert(name, added);
                }
            }
        }
        for (name, pool) in known.iter_mut() {
            let coherent = configured(name).filter(|pool| pool.is_coherent());
            pool.servers = coherent.map(|pool| pool.servers_digest(self.host));
            pool.ends = configured(name).is_none().then(|| pool.ends.unwrap_or(now + APART + GRACE));
        }
        self.changed.notify_one();
    }

    fn pools(&self) -> MutexGuard<'_, BTreeMap<String, Pool>> {
        self.pools.lock()
    }

    fn served(&self) -> Served {
        self.pools().iter().map(|(name, pool)| (name.clone(), pool.servers.clone())).collect()
    }

    fn any(&self, test: impl FnMut(&Agreement) -> bool) -> bool {
        self.pools().values().filter_map(|pool| pool.agreement.as_ref()).any(test)
    }

    /// Talks with the other nodes of `directory`, for as long as the node runs.
    pub(crate) async fn keep(&self, directory: Arc<Directory>, channels: Channels) {
        directory.connected().await;
        let directory = self.directory.get_or_init(|| directory);
        tokio::select! {
            () = session::keep(self, directory) => {}
            () = self.exchange(channels) => {}
        }
    }

    async fn exchange(&self, Channels { mut leases, mut values }: Channels) {
        let mut polled = Instant::now();
        let mut timer = pin!(sleep_until(polled));
        loop {
            let tick = self.pools().values().map(Pool::poll_interval).min().unwrap_or(IDLE_TICK);
            if timer.deadline() != polled + tick {
                timer.as_mut().reset(polled + tick);
            }
            let message = tokio::select! {
                message = leases.recv() => message,
                message = values.recv() => message,
                () = self.wanted() => {
                    self.each(|_, _, agreement, now, out| agreement.react(now, out));
                    // A busy thread may wake this task again at once.
                    tokio::task::coop::consume_budget().await;
                    continue;
                }
                () = &mut timer => {
                    polled = Instant::now();
                    self.poll();
                    continue;
                }
            };
            let Some(message) = message else { return };
            match wire::decode(message.bytes) {
                Ok((pool, messages)) => self.receive(message.from, &pool, messages),
                Err(_) => self.note_incompatible(message.from),
            }
        }
    }

    /// Returns when a thread has an event for an agreement.
    fn wanted(&self) -> impl Future<Output = ()> {
        poll_fn(|context| match self.any(|agreement| agreement.is_wanted(context.waker())) {
            true => Poll::Ready(()),
            false => Poll::Pending,
        })
    }

    fn poll(&self) {
        self.each(|_, _, agreement, now, out| agreement.poll(now, out));
        let now = self.clock.now();
        // Nothing of the node uses such a pool any more, so the others may forget its promises. Its readers' leases end by themselves.
        if self.pools().extract_if(.., |_, pool| pool.ends.is_some_and(|ends| now >= ends)).count() > 0 {
            self.changed.notify_one();
        }
    }

    /// Leaves all pools, and tells the directory. The others then go on without this node at once. Call it when the clients are gone.
    pub(crate) async fn stop(&self) {
        let Some(directory) = self.directory.get().filter(|_| !self.pools().is_empty()) else { return };
        let Some(epoch) = *directory.epoch().borrow() else { return };
        self.each(|_, _, agreement, now, out| {
            agreement.leave(now, out);
            false
        });
        let left = async {
            while self.any(|agreement| !agreement.has_left(self.clock.now())) {
                sleep(10 * TICK).await;
            }
        };
        let told = || session::publish(directory, epoch, roster::stopped(self.node, epoch));
        // Without an agreement, the packet path forwards writes until the switch stops.
        let may_still_write = self.pools().values().any(|pool| pool.agreement.is_none() && pool.is_on_path);
        if may_still_write
            || timeout(LEAVING, left).await.is_err()
            || !timeout(FAREWELL, told()).await.is_ok_and(|told| told.unwrap_or(false))
        {
            tracing::info!(
                "the directory is not told that this node stops: \
                 other nodes of its pools cache again when its registration has expired"
            );
        }
    }

    /// Calls `act` for each agreement, with the pool's name and [`Pool::is_replacement`], and sends its messages. If it returns `true`, the
    /// threads are woken.
    fn each(&self, mut act: impl FnMut(&str, bool, &mut Agreement, Nanos, &mut Outbox) -> bool) {
        let mut wakes = false;
        for (name, pool) in self.pools().iter_mut() {
            if let Some(agreement) = &mut pool.agreement {
                let mut out = Outbox::new();
                wakes |= act(name, pool.is_replacement, agreement, self.clock.now(), &mut out);
                self.send(name, out);
            }
        }
        self.wake_threads(wakes);
    }

    fn receive(&self, from: NodeId, name: &str, messages: Vec<Message>) {
        let (mut pools, mut out, mut wakes) = (self.pools(), Outbox::new(), false);
        for message in messages {
            match (pools.get_mut(name).map(|pool| &mut pool.agreement), message) {
                (Some(Some(agreement)), message) if agreement.is_foreign(&message) => {
                    self.note_incompatible(from)
                }
                (Some(Some(agreement)), message) => {
                    wakes |= agreement.receive(from, message, self.clock.now(), &mut out)
                }
                // This node serves the pool, but does not ask others before it writes. So nobody else may cache it.
                (Some(None), Message::Ask { number, .. }) => {
                    out.push((from, Message::Grant { number, buckets: Vec::new() }));
                }
                // This node does not serve the pool, so others may cache it.
                (None, Message::Ask { number, buckets, .. }) => {
                    out.push((from, Message::Grant { number, buckets }))
                }
                (_, Message::Hello { number, .. }) => out.push((from, Message::empty_welcome(number))),
                _ => {}
            }
        }
        self.send(name, out);
        self.wake_threads(wakes);
    }

    fn send(&self, pool: &str, out: Outbox) {
        let Some(endpoint) = self.directory.get().and_then(|directory| directory.endpoint()) else { return };
        for (node, channel, bytes) in wire::encode(pool, out) {
            let channel = match channel {
                Channel::Leases => &LEASES,
                Channel::Values => &VALUES,
            };
            // What is lost is sent again, or ends by itself.
            _ = endpoint.send(node, channel, bytes.into());
        }
    }

    fn wake_threads(&self, wakes: bool) {
        if wakes {
            self.returned.send_modify(|count| *count += 1);
        }
    }
}

/// Returns a number that is equal for nodes in the same network namespace of one host.
fn host() -> Option<u64> {
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let namespace = std::fs::read_link("/proc/self/ns/net").ok()?;
    Some(KeyHasher::new(0).hash(0, format!("{boot}{}", namespace.display()).as_bytes()))
}
