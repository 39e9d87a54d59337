//! A node as a reader: it asks homes for the keys that its threads want, and puts the values into the node's cache.
//!
//! When one key of a home is due, the reader also renews that home's other keys that are past half of their lease and are still read. Their leases
//! then end together, so all later renewals share their messages and their round.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fabric_dataplane::time::Nanos;
use naming::NodeId;

use super::writer::Writer;
use super::{Content, Context, Message, Name, Numbers, Value, Version};
use crate::coherence::cells::Target;
use crate::hot::{Filled, Item, Wanted};

/// Maximum number of requests without an answer. Further keys are read from their servers.
const MAX_REQUESTS: usize = 1 << 12;
/// Maximum number of requests without an answer at which a key is renewed before it is due. The others are left to the keys that threads want.
const MAX_REQUESTS_FOR_EARLY_RENEWAL: usize = MAX_REQUESTS / 4;
/// Maximum number of keys with a request or a lease.
const MAX_KEYS: usize = 1 << 15;

/// A request without an answer.
#[derive(Debug)]
struct Request {
    wanted: Wanted,
    bucket: u32,
    home: NodeId,
    sent: Nanos,
}

/// The latest request for a key.
#[derive(Debug)]
struct Interest {
    wanted: Wanted,
    number: u64,
    /// The time after which a write no longer repeats the request.
    ends: Nanos,
}

/// A fetch whose result a home waits for.
#[derive(Debug)]
struct Order {
    wanted: Wanted,
    home: NodeId,
    ticket: u64,
    arrived: Nanos,
}

#[derive(Debug)]
pub(super) struct Reader {
    numbers: Numbers,
    /// Identifies this host and its network namespace.
    host: u64,
    requests: BTreeMap<u64, Request>,
    /// The end of each lease, by bucket and home.
    leases: BTreeMap<u32, BTreeMap<NodeId, Nanos>>,
    /// By the id of the key.
    orders: BTreeMap<u64, Order>,
    /// The keys that are requested again after a write, by bucket and id.
    interests: BTreeMap<(u32, u64), Interest>,
}

impl Reader {
    pub(super) fn new(numbers: Numbers, host: u64) -> Self {
        let (requests, leases, orders, interests) = Default::default();
        Self { numbers, host, requests, leases, orders, interests }
    }

    /// Returns the buckets that this node may cache, each with the end of a lease.
    pub(super) fn holdings(&self) -> impl Iterator<Item = (u32, Nanos)> {
        self.leases.iter().flat_map(|(bucket, homes)| homes.values().map(|until| (*bucket, *until)))
    }

    fn name_of(&self, wanted: &Wanted) -> Name {
        let host = if wanted.source.is_local { self.host } else { 0 };
        Name { key: Box::new(wanted.key.clone()), source: wanted.source.id ^ host }
    }

    /// Asks for the keys that threads want.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) {
        let (now, timeout) = (cx.now, cx.timeout());
        for (_, request) in self.requests.extract_if(.., |_, request| now.since(request.sent) >= timeout) {
            cx.probes.suspect(request.home);
        }
        self.orders.retain(|_, order| now.since(order.arrived) < timeout);
        let mut due_homes = BTreeSet::new();
        while let Some(wanted) = cx.leases().wanted.pop() {
            let is_leased = self.leases.contains_key(&cx.bucket_of(&wanted.key));
            if let Some(home) = self.request(wanted, now + cx.lease(), cx)
                && is_leased
            {
                due_homes.insert(home);
            }
        }
        if !due_homes.is_empty() {
            self.renew_early(&due_homes, cx);
        }
    }

    /// Requests the keys of these homes that are past half of their lease, and are still cached and read.
    fn renew_early(&mut self, homes: &BTreeSet<NodeId>, cx: &mut Context<'_>) {
        let now = cx.now;
        // A home begins no round in the first half of its promises, and those outlast this node's lease by the allowance for drift.
        let max_unused = cx.lease() * 7 / 16;
        let is_renewable = |bucket: u32, Interest { wanted, number, .. }: &Interest| {
            self.lease_end(bucket).is_some_and(|end| end.since(now) < max_unused)
                && !self.requests.contains_key(number)
                && cx.leases().payoff.may_renew_early(bucket as usize, wanted)
                && cx.members.home_of(bucket).is_some_and(|home| homes.contains(&home))
                && cx.tracking.cache.read(wanted, |item| Some(item.expires > now)) == Some(true)
        };
        let renewable =
            self.interests.iter().filter(|((bucket, _), interest)| is_renewable(*bucket, interest));
        let capacity = MAX_REQUESTS_FOR_EARLY_RENEWAL.saturating_sub(self.requests.len());
        let keys = Vec::from_iter(renewable.take(capacity).map(|(_, interest)| interest.wanted.clone()));
        for wanted in keys {
            self.request(wanted, now + cx.lease(), cx);
        }
    }

    /// Returns the end of this node's last lease of a bucket.
    fn lease_end(&self, bucket: u32) -> Option<Nanos> {
        self.leases.get(&bucket)?.values().max().copied()
    }

    /// Asks the home for a key, unless a request for it is open. Returns the home, if it was asked.
    fn request(&mut self, wanted: Wanted, ends: Nanos, cx: &mut Context<'_>) -> Option<NodeId> {
        let bucket = cx.bucket_of(&wanted.key);
        let is_possible = match self.interests.get(&(bucket, wanted.id())) {
            Some(interest) => !self.requests.contains_key(&interest.number),
            None => self.interests.len() < MAX_KEYS,
        };
        if !is_possible || !cx.may_lease || self.requests.len() >= MAX_REQUESTS {
            return None;
        }
        let home = cx.members.home_of(bucket)?;
        let number = self.numbers.take();
        cx.tracking.cache.defer_fill(&wanted, cx.now + cx.timeout());
        cx.send(home, Message::Request { number, name: self.name_of(&wanted) });
        self.interests.insert((bucket, wanted.id()), Interest { wanted: wanted.clone(), number, ends });
        self.requests.insert(number, Request { wanted, bucket, home, sent: cx.now });
        Some(home)
    }

    /// Sends homes the values that threads have fetched for them.
    pub(super) fn react(&mut self, cx: &mut Context<'_>) {
        while let Some((id, filled)) = cx.leases().filled.pop() {
            self.report(id, filled, cx);
        }
    }

    /// Sends a home the outcome of a fetch. If that fetch is outdated, the order stays for the next one.
    fn report(&mut self, id: u64, filled: Filled, cx: &mut Context<'_>) {
        let Some(order) = self.orders.get(&id) else { return };
        let value = match filled {
            Filled::Overtaken => return,
            Filled::Stale | Filled::Unfit => None,
            Filled::Installed | Filled::Absent => {
                // An earlier fetch may have read the server before the home's round.
                let Some(value) = cx.tracking.cache.read(&order.wanted, |item| {
                    let value = match item.is_absent {
                        true => Value::Absent,
                        false => Value::Stored { flags: item.flags, cas: item.cas, bytes: item.value.into() },
                    };
                    (item.installed >= order.arrived).then_some((value, item.expires.since(item.installed)))
                }) else {
                    return;
                };
                Some(value)
            }
        };
        cx.send(
            order.home,
            Message::Fetched { ticket: order.ticket, name: self.name_of(&order.wanted), value },
        );
        self.orders.remove(&id);
    }

    /// Notes a `Lease`. It counts only if its request is still open: a revocation may have overtaken it.
    pub(super) fn lease(
        &mut self,
        number: u64,
        lease: Duration,
        content: Content,
        writer: &Writer,
        cx: &mut Context<'_>,
    ) {
        let Some(request) = self.requests.remove(&number) else { return };
        let Request { bucket, home, sent, .. } = request;
        let until = sent + lease;
        let payoff = &cx.leases().payoff;
        if let Some(previous_end) = self.lease_end(bucket) {
            payoff.add_renewal(bucket as usize, until.since(previous_end), cx.lease());
        }
        payoff.forget_hits(bucket as usize, &request.wanted);
        let end = self.leases.entry(bucket).or_default().entry(home).or_default();
        *end = until.max(*end);
        cx.leases().hold(bucket, *end);
        let ticket = match content {
            Content::Missing => return cx.tracking.cache.defer_fill(&request.wanted, until),
            Content::Value { version, value } if install(&request, version, &value, writer, cx) => return,
            Content::Value { .. } => None,
            Content::Fetch { ticket } => ticket,
        };
        let wanted = request.wanted;
        if let Some(ticket) = ticket {
            self.orders.insert(wanted.id(), Order { wanted: wanted.clone(), home, ticket, arrived: cx.now });
        }
        // If the queue is full, the home tells another reader.
        _ = cx.leases().orders[usize::from(wanted.source.is_on_path)].push(wanted);
        cx.wakes_threads = true;
    }

    /// Drops a bucket that is about to be written. If its hits pay for that, its keys are requested again at once, so that the new
    /// values arrive before the next get.
    pub(super) fn give_up_bucket(&mut self, bucket: u32, writer: &mut Writer, cx: &mut Context<'_>) {
        let payoff = &cx.leases().payoff;
        let interests =
            Vec::from_iter(self.interests.extract_if((bucket, 0)..=(bucket, u64::MAX), |_, _| true));
        let had_lease = self.leases.remove(&bucket).is_some();
        if had_lease {
            cx.leases().hold(bucket, Nanos(0));
            payoff.add_revocation(bucket as usize);
        }
        cx.coherence().epochs.bump(Target::bucket(bucket as usize));
        writer.note_revocation(bucket);
        for (_, Interest { wanted, number, ends }) in interests {
            self.requests.remove(&number);
            cx.tracking.cache.defer_fill(&wanted, cx.now);
            if cx.now < ends && !payoff.is_suspended(bucket as usize) {
                // Requests that get no lease are not charged, so only their time limit stops them.
                self.request(wanted, if had_lease { cx.now + cx.lease() } else { ends }, cx);
            }
        }
    }

    /// Empties the cache.
    pub(super) fn give_up_all(&mut self, cx: &Context<'_>) {
        self.cancel_requests(|_| true, cx);
        for bucket in std::mem::take(&mut self.leases).into_keys() {
            cx.leases().hold(bucket, Nanos(0));
        }
        cx.coherence().epochs.bump(Target::GATE);
    }

    /// Drops all buckets of one home.
    pub(super) fn give_up_home(&mut self, home: NodeId, cx: &Context<'_>) {
        self.cancel_requests(|request| request.home == home, cx);
        for (bucket, _) in self.leases.extract_if(.., |_, homes| homes.contains_key(&home)) {
            cx.leases().hold(bucket, Nanos(0));
            cx.coherence().epochs.bump(Target::bucket(bucket as usize));
        }
    }

    /// Cancels the requests to homes that are gone, so that threads ask the new ones at once.
    pub(super) fn forget_homes(&mut self, cx: &Context<'_>) {
        self.cancel_requests(|request| !cx.members.contains(request.home), cx);
    }

    fn cancel_requests(&mut self, is_meant: impl Fn(&Request) -> bool, cx: &Context<'_>) {
        for (_, request) in self.requests.extract_if(.., |_, request| is_meant(request)) {
            cx.tracking.cache.defer_fill(&request.wanted, cx.now);
        }
    }

    /// Forgets the leases that have ended.
    pub(super) fn clean(&mut self, now: Nanos) {
        self.leases.retain(|_, homes| {
            homes.retain(|_, until| *until > now);
            !homes.is_empty()
        });
        // A revocation finds the open requests of its bucket by their interests.
        self.interests
            .retain(|_, interest| interest.ends > now || self.requests.contains_key(&interest.number));
    }
}

/// Puts a value from a home into the node's cache. Returns `false` if this node has to fetch the value itself.
///
/// The value was fetched after this node's promise in the same round. So it gets the stamp of that promise, as if this node had fetched it
/// then. All that has invalidated the key here since, such as a restart of its server, invalidates this value too.
fn install(request: &Request, version: Version, value: &Value, writer: &Writer, cx: &Context<'_>) -> bool {
    let (Request { wanted, bucket, home, sent }, coherence, now) = (request, cx.coherence(), cx.now);
    let Some(promise) = writer.promise(*bucket, *home, version.round) else { return false };
    let expires =
        coherence.leased_until(wanted.hash).min(*sent + version.life).min(promise.given + cx.lease());
    if expires <= now || !coherence.is_current(&coherence.snapshot(now), wanted.hash, promise.stamp) {
        return false;
    }
    let key = &wanted.key[..];
    let (installed, stamp) = (promise.given, promise.stamp);
    let item = match value {
        Value::Stored { flags, cas, bytes } => {
            Item { key, flags: *flags, cas: *cas, value: bytes, is_absent: false, installed, expires, stamp }
        }
        Value::Absent => Item::absent(key, installed, expires, stamp),
    };
    let is_stored = cx.tracking.cache.insert(wanted, item, now);
    // If the value is too large for this node or ends soon, threads must not ask for it with each get.
    cx.tracking.cache.defer_fill(wanted, if is_stored { now + cx.lease() / 32 } else { expires });
    true
}
