//! Other nodes that serve the same pools. They agree on who caches which keys: see [`memcached_bridge::coherence::agreement`]. Here are the
//! messages on the wire, and the task that sends and receives them.

use std::collections::{BTreeSet, HashMap};
use std::future::poll_fn;
use std::hash::{BuildHasher as _, RandomState};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;

use fabric_dataplane::time::Nanos;
use fabric_quic::{MessageInbox, Messages};
use fabric_switch::Clock;
use memcached_bridge::coherence::Tracking;
use memcached_bridge::coherence::agreement::{Agreement, Message, Outbox};
use naming::NodeId;
use naming_directory_part::{Directory, Serve};
use prost::Message as _;
use tokio::sync::{Notify, mpsc, watch};

/// The number is part of the protocol between nodes.
const LEASES: Messages = Messages::new(24, "memcached-leases").max_bytes(256 << 10);
/// Time between two looks at what threads want.
const TICK: Duration = Duration::from_millis(2);

/// A message about one pool.
#[derive(Clone, PartialEq, prost::Message)]
struct Wire {
    #[prost(string, tag = "1")]
    pool: String,
    #[prost(enumeration = "Kind", tag = "2")]
    kind: i32,
    #[prost(fixed64, tag = "3")]
    number: u64,
    #[prost(fixed64, tag = "4")]
    hash: u64,
    #[prost(uint64, tag = "5")]
    lease_us: u64,
    #[prost(uint32, repeated, tag = "6")]
    buckets: Vec<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
enum Kind {
    Unknown = 0,
    Hello = 1,
    Welcome = 2,
    Ask = 3,
    Grant = 4,
    Recall = 5,
    Return = 6,
}

impl Wire {
    fn new(pool: &str, message: Message) -> Self {
        let of =
            |kind: Kind, number| Self { pool: pool.to_owned(), kind: kind.into(), number, ..Self::default() };
        match message {
            Message::Hello { number, hash } => Self { hash, ..of(Kind::Hello, number) },
            Message::Welcome { number } => of(Kind::Welcome, number),
            Message::Ask { number, lease, buckets } => {
                Self { lease_us: lease.as_micros() as u64, buckets, ..of(Kind::Ask, number) }
            }
            Message::Grant { number, buckets } => Self { buckets, ..of(Kind::Grant, number) },
            Message::Recall { number, buckets } => Self { buckets, ..of(Kind::Recall, number) },
            Message::Return { number } => of(Kind::Return, number),
        }
    }

    /// `None` if its kind is unknown: a newer node has sent it.
    fn read(self) -> Option<Message> {
        let Self { number, hash, lease_us, buckets, .. } = self;
        match Kind::try_from(self.kind).ok()? {
            Kind::Unknown => None,
            Kind::Hello => Some(Message::Hello { number, hash }),
            Kind::Welcome => Some(Message::Welcome { number }),
            Kind::Ask => Some(Message::Ask { number, lease: Duration::from_micros(lease_us), buckets }),
            Kind::Grant => Some(Message::Grant { number, buckets }),
            Kind::Recall => Some(Message::Recall { number, buckets }),
            Kind::Return => Some(Message::Return { number }),
        }
    }
}

/// Messages of other nodes, which must be declared before the node's endpoint listens.
pub struct Channels(mpsc::UnboundedReceiver<MessageInbox>);

impl Channels {
    /// Returns the channels, and what declares them on the endpoint.
    pub fn new() -> (Self, Serve) {
        let (sender, receiver) = mpsc::unbounded_channel();
        // Fails if the node stops.
        let serve = move |builder: &mut fabric_quic::Builder| _ = sender.send(builder.messages(&LEASES));
        (Self(receiver), Box::new(serve))
    }

    /// Waits until the endpoint listens, and returns its inbox. Each attempt to listen declares an inbox, and only the last one lives.
    async fn inbox(&mut self, directory: &Directory) -> Option<MessageInbox> {
        let mut last = None;
        loop {
            tokio::select! {
                Some(inbox) = self.0.recv() => last = Some(inbox),
                () = directory.connected() => return std::iter::from_fn(|| self.0.try_recv().ok()).last().or(last),
            }
        }
    }
}

/// This node's part in the agreements about its pools.
pub(crate) struct Neighbours {
    clock: Clock,
    /// Agreements by pool. `None` for a pool that this node serves without one.
    pools: Mutex<HashMap<String, Option<Agreement>>>,
    /// Nodes of other versions, with the pool. Each pair is logged once.
    foreign: Mutex<BTreeSet<(NodeId, String)>>,
    /// Changes when writes that waited may go on.
    returned: watch::Sender<u64>,
    /// Notifies [`keep`](Self::keep) of new pools.
    added: Notify,
}

impl Neighbours {
    pub(crate) fn new(clock: Clock) -> Self {
        let (pools, foreign, returned) = (Mutex::default(), Mutex::default(), watch::Sender::default());
        Self { clock, pools, foreign, returned, added: Notify::new() }
    }

    /// Changes when other nodes have given keys up.
    pub(crate) fn returned(&self) -> watch::Receiver<u64> {
        self.returned.subscribe()
    }

    /// Takes part for these pools from now on.
    pub(crate) fn add(&self, pools: impl IntoIterator<Item = (String, Tracking)>) {
        let mut known = self.pools();
        for (pool, tracking) in pools {
            let is_known = match known.get(&pool) {
                Some(Some(agreement)) => agreement.is_about(&tracking),
                Some(None) | None => false,
            };
            if !is_known {
                let run = RandomState::new().hash_one(&pool);
                known.insert(pool, tracking.agreement(run, self.clock.now()));
            }
        }
        self.added.notify_one();
    }

    fn pools(&self) -> MutexGuard<'_, HashMap<String, Option<Agreement>>> {
        self.pools.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Talks with the other nodes of `directory`, for as long as the node runs.
    pub(crate) async fn keep(self: Arc<Self>, directory: Arc<Directory>, mut channels: Channels) {
        let Some(mut inbox) = channels.inbox(&directory).await else { return };
        let (mut nodes, mut epoch) = (directory.nodes(), directory.epoch());
        let (mut ticks, mut greets) = (tokio::time::interval(TICK), true);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            if std::mem::take(&mut greets) {
                let (nodes, epoch) = (nodes.borrow_and_update(), *epoch.borrow_and_update());
                // All nodes that registered before this one are in the list as soon as this one is.
                if nodes.get(&directory.node()).is_some_and(|own| Some(own.epoch) == epoch) {
                    let others = nodes
                        .iter()
                        .filter(|(node, neighbour)| neighbour.lives && **node != directory.node());
                    let addresses: Vec<Ipv4Addr> =
                        others.clone().flat_map(|(_, neighbour)| ipv4(&neighbour.addresses)).collect();
                    let live: BTreeSet<NodeId> = others.map(|(node, _)| *node).collect();
                    self.each(&directory, |agreement, now, out| {
                        agreement.set_addresses(addresses.iter().copied());
                        agreement.set_members(&live, now, out);
                        false
                    });
                }
            }
            tokio::select! {
                message = inbox.recv() => match message {
                    Some(message) => self.receive(&directory, message.from, &message.bytes),
                    None => return,
                },
                changed = nodes.changed() => match changed {
                    Ok(()) => greets = true,
                    Err(_) => return,
                },
                Ok(()) = epoch.changed() => greets = true,
                () = self.added.notified() => greets = true,
                () = self.is_wanted() => self.poll(&directory),
                _ = ticks.tick(), if self.pools().values().flatten().any(Agreement::has_members) => self.poll(&directory),
            }
        }
    }

    /// Returns when a write waits for other nodes.
    async fn is_wanted(&self) {
        poll_fn(|context| {
            let is_wanted = |agreement: &Agreement| agreement.is_wanted(context.waker());
            match self.pools().values().flatten().any(is_wanted) {
                true => Poll::Ready(()),
                false => Poll::Pending,
            }
        })
        .await;
    }

    fn poll(&self, directory: &Directory) {
        self.each(directory, Agreement::poll);
    }

    /// Calls `act` for each agreement and sends its messages. If it returns `true`, writes that waited go on.
    fn each(&self, directory: &Directory, mut act: impl FnMut(&mut Agreement, Nanos, &mut Outbox) -> bool) {
        let (now, mut out, mut goes_on) = (self.clock.now(), Outbox::new(), false);
        for (pool, agreement) in self.pools().iter_mut() {
            if let Some(agreement) = agreement {
                goes_on |= act(agreement, now, &mut out);
                send(directory, pool, &mut out);
            }
        }
        self.let_go_on(goes_on);
    }

    fn receive(&self, directory: &Directory, from: NodeId, bytes: &[u8]) {
        let Ok(wire) = Wire::decode(bytes) else {
            return tracing::warn!(node = %from, "a node has sent a damaged message about a pool");
        };
        let pool = wire.pool.clone();
        let Some(message) = wire.read() else { return };
        let (now, mut out, mut goes_on) = (self.clock.now(), Outbox::new(), false);
        match (self.pools().get_mut(&pool), message) {
            (Some(Some(agreement)), message) if agreement.is_foreign(&message) => {
                let mut foreign = self.foreign.lock().unwrap_or_else(PoisonError::into_inner);
                if foreign.insert((from, pool.clone())) {
                    tracing::warn!(node = %from, pool, "the versions of two nodes do not fit together: neither caches the pool until both have the same version");
                }
            }
            (Some(Some(agreement)), message) => goes_on = agreement.receive(from, message, now, &mut out),
            // This node serves the pool, but does not ask others before it writes. So nobody else may cache it.
            (Some(None), Message::Ask { number, .. }) => {
                out.push((from, Message::Grant { number, buckets: Vec::new() }));
            }
            // This node does not serve the pool, so others may cache it.
            (None, Message::Ask { number, buckets, .. }) => {
                out.push((from, Message::Grant { number, buckets }))
            }
            (_, Message::Hello { number, .. }) => out.push((from, Message::Welcome { number })),
            _ => {}
        }
        send(directory, &pool, &mut out);
        self.let_go_on(goes_on);
    }

    fn let_go_on(&self, goes_on: bool) {
        if goes_on {
            self.returned.send_modify(|count| *count += 1);
        }
    }
}

fn ipv4(addresses: &[SocketAddr]) -> impl Iterator<Item = Ipv4Addr> + '_ {
    addresses.iter().filter_map(|address| match address.ip().to_canonical() {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    })
}

fn send(directory: &Directory, pool: &str, out: &mut Outbox) {
    for (node, message) in out.drain(..) {
        let bytes = Wire::new(pool, message).encode_to_vec();
        // What is lost is sent again, or ends by itself.
        if let Some(endpoint) = directory.endpoint() {
            _ = endpoint.send(node, &LEASES, bytes.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_come_back_as_they_were() {
        let (number, buckets) = (u64::MAX, vec![0, 7, 1 << 18]);
        for message in [
            Message::Hello { number, hash: 3 },
            Message::Welcome { number },
            Message::Ask { number, lease: Duration::from_millis(1000), buckets: buckets.clone() },
            Message::Grant { number, buckets: Vec::new() },
            Message::Recall { number, buckets },
            Message::Return { number },
        ] {
            let bytes = Wire::new("web", message.clone()).encode_to_vec();
            assert_eq!(Wire::decode(&bytes[..]).unwrap().read(), Some(message));
        }
    }
}
