//! A node as the home of some buckets: it collects the promises of all members, gives leases and values to readers, and revokes them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fabric_dataplane::time::Nanos;
use naming::NodeId;

use super::{Content, Context, Message, Name, Numbers, Outbox, Value, Version, list_of, without_drift};
use crate::coherence::cells::Target;

/// Most buckets that a home holds or asks for. Further keys are read from their servers.
const MAX_BUCKETS: usize = 1 << 14;
/// Most requests that wait, and most keys with a value or a fetch. Further requests get no answer.
const MAX_REQUESTS: usize = 1 << 16;
/// Most bytes of values. Readers fetch further values themselves.
pub(super) const MAX_VALUE_BYTES: usize = 64 << 20;
/// Most revocations under way, and most answers of each. Further writers wait until their promises have ended.
const MAX_REVOCATIONS: usize = 1 << 14;
/// A value of this size enters another zone only once. For a smaller one, the further message would cost more than it saves.
const RELAYED_BYTES: usize = 8 << 10;
/// The pause between two rounds, for each member. So a large pool asks for more buckets at once.
const ROUND_PAUSE: Duration = Duration::from_micros(100);

/// A bucket that all members have promised not to write.
#[derive(Debug, Default)]
struct Holding {
    /// The end of the promises. 0 after a recall.
    until: Nanos,
    round: u64,
    /// The end of each reader's lease.
    readers: BTreeMap<NodeId, Nanos>,
    /// The fetches since the round.
    fetches: BTreeMap<Name, Fetch>,
}

/// The fetch of a value by one of its readers.
#[derive(Debug)]
struct Fetch {
    ticket: u64,
    /// When the first reader was told to fetch, and when the next one may be.
    ordered: Nanos,
    next_order: Nanos,
    result: Option<Fetched>,
}

#[derive(Debug)]
struct Fetched {
    arrived: Nanos,
    expires: Nanos,
    /// `None` if it cannot be cached.
    value: Option<Value>,
    /// By zone, the reader that passes the value on.
    relays: BTreeMap<u64, NodeId>,
}

/// A request that waits for a round or for a value.
#[derive(Debug)]
struct Request {
    from: NodeId,
    number: u64,
    name: Name,
    arrived: Nanos,
}

/// The requests for one bucket.
#[derive(Debug, Default)]
struct Queue {
    requests: Vec<Request>,
    /// The bucket enters no round before this time.
    next_round: Nanos,
}

/// A request for promises that some members have not answered yet.
#[derive(Debug)]
struct Round {
    asked: Nanos,
    waiting: BTreeSet<NodeId>,
    buckets: BTreeSet<u32>,
}

/// A revocation of read leases that is under way. Another node has requested it, and waits with its write.
#[derive(Debug)]
struct Revocation {
    target: Target,
    /// Readers that have not confirmed it, and the end of their last lease.
    waiting: BTreeSet<NodeId>,
    ends: Nanos,
    /// The messages to send afterwards.
    answers: Outbox,
}

/// The use of the limits. It is counted anew when the tables are cleaned, and only grows in between.
#[derive(Debug, Default)]
struct Usage {
    fetches: usize,
    value_bytes: usize,
}

#[derive(Debug)]
pub(super) struct Home {
    numbers: Numbers,
    held: BTreeMap<u32, Holding>,
    queues: BTreeMap<u32, Queue>,
    queued: usize,
    rounds: BTreeMap<u64, Round>,
    next_round: Nanos,
    revocations: BTreeMap<u64, Revocation>,
    usage: Usage,
}

impl Home {
    pub(super) fn new(numbers: Numbers) -> Self {
        let (held, queues, queued, rounds, next_round, revocations, usage) = Default::default();
        Self { numbers, held, queues, queued, rounds, next_round, revocations, usage }
    }

    /// Returns the buckets that this node or its readers may cache, each with the end of that time.
    pub(super) fn holdings(&self) -> impl Iterator<Item = (u32, Nanos)> {
        let end = |holding: &Holding| holding.readers.values().copied().fold(holding.until, Nanos::max);
        self.held.iter().map(move |(bucket, holding)| (*bucket, end(holding)))
    }

    pub(super) fn is_revoking(&self) -> bool {
        !self.revocations.is_empty()
    }

    /// Answers a `Request`, or lets it wait.
    pub(super) fn request(&mut self, from: NodeId, number: u64, name: Name, cx: &mut Context<'_>) {
        let bucket = cx.bucket_of(&name.key);
        let request = Request { from, number, name, arrived: cx.now };
        if cx.members.contains(from) && !self.answer(bucket, &request, cx) && self.queued < MAX_REQUESTS {
            self.queues.entry(bucket).or_default().requests.push(request);
            self.queued += 1;
        }
    }

    /// Sends the lease for a request. Returns `false` if the request has to wait.
    fn answer(&mut self, bucket: u32, request: &Request, cx: &mut Context<'_>) -> bool {
        let (now, lease, &Request { from, number, arrived, .. }) = (cx.now, cx.lease(), request);
        let Some(holding) = self.held.get_mut(&bucket).filter(|holding| holding.serves(request, cx)) else {
            return false;
        };
        // A value that was there before the request must last long enough to be worth sending.
        let is_usable = |result: &Fetched| result.arrived >= arrived || result.expires >= arrived + lease / 4;
        if holding.fetches.get(&request.name).is_none_or(|fetch| !fetch.result.as_ref().is_none_or(is_usable))
        {
            if self.usage.fetches >= MAX_REQUESTS {
                return false;
            }
            self.usage.fetches += 1;
            let fetch = Fetch { ticket: self.numbers.take(), ordered: now, next_order: now, result: None };
            holding.fetches.insert(request.name.clone(), fetch);
        }
        let Some(fetch) = holding.fetches.get_mut(&request.name) else { return false };
        let (ticket, granted) = (fetch.ticket, without_drift(holding.until.since(arrived)));
        let with = |content| (from, Message::Lease { number, lease: granted, content });
        let (to, message) = match &mut fetch.result {
            None if self.usage.value_bytes >= MAX_VALUE_BYTES => with(Content::Fetch { ticket: None }),
            None if now < fetch.next_order => return false,
            None => {
                fetch.next_order = now + lease / 16;
                with(Content::Fetch { ticket: Some(ticket) })
            }
            Some(Fetched { value: None, .. }) => with(Content::Missing),
            Some(Fetched { value: Some(value), expires, relays, .. }) => {
                let version = Version { round: holding.round, ticket, life: expires.since(arrived) };
                let is_far = |zone: &u64| Some(*zone) != cx.members.zone_of(cx.members.this);
                let zone =
                    cx.members.zone_of(from).filter(is_far).filter(|_| value.bytes.len() >= RELAYED_BYTES);
                match zone.map(|zone| *relays.entry(zone).or_insert(from)) {
                    Some(relay) if relay != from => {
                        (relay, Message::Relay { to: from, number, lease: granted, version })
                    }
                    relay => with(Content::Value { version, value: value.clone(), relays: relay.is_some() }),
                }
            }
        };
        holding.readers.insert(from, holding.until);
        cx.send(to, message);
        true
    }

    /// Answers the requests for a bucket that need not wait any longer.
    fn answer_queue(&mut self, bucket: u32, cx: &mut Context<'_>) {
        let Some(mut queue) = self.queues.remove(&bucket) else { return };
        let (before, timeout) = (queue.requests.len(), cx.timeout());
        queue
            .requests
            .retain(|request| cx.now.since(request.arrived) < timeout && !self.answer(bucket, request, cx));
        self.queued -= before - queue.requests.len();
        if !queue.requests.is_empty() {
            self.queues.insert(bucket, queue);
        }
    }

    /// Notes a `Fetched`. The ticket shows that the fetch began after the round, and that no recall has come since.
    pub(super) fn fetched(
        &mut self,
        ticket: u64,
        name: &Name,
        value: Option<(Value, Duration)>,
        cx: &mut Context<'_>,
    ) {
        let bucket = cx.bucket_of(&name.key);
        let Some(holding) = self.held.get_mut(&bucket) else { return };
        let is_awaited = |fetch: &&mut Fetch| fetch.ticket == ticket && fetch.result.is_none();
        let Some(fetch) = holding.fetches.get_mut(name).filter(is_awaited) else { return };
        let (value, life) = value.unzip();
        self.usage.value_bytes += value.as_ref().map_or(0, |value| value.bytes.len());
        let expires = life.map_or(holding.until, |life| holding.until.min(fetch.ordered + life));
        fetch.result = Some(Fetched { arrived: cx.now, expires, value, relays: BTreeMap::new() });
        self.answer_queue(bucket, cx);
    }

    /// Notes a `Grant`.
    pub(super) fn granted(&mut self, from: NodeId, number: u64, buckets: Vec<u32>, cx: &mut Context<'_>) {
        let Some(round) = self.rounds.get_mut(&number) else { return };
        let granted = BTreeSet::from_iter(buckets);
        for refused in round.buckets.extract_if(.., |bucket| !granted.contains(bucket)) {
            self.queues.entry(refused).and_modify(|queue| queue.next_round = cx.now + cx.lease() / 32);
        }
        round.waiting.remove(&from);
        if round.waiting.is_empty()
            && let Some(Round { asked, buckets, .. }) = self.rounds.remove(&number)
        {
            let until = asked + without_drift(cx.lease());
            for bucket in buckets {
                let holding = self.held.entry(bucket).or_default();
                if until > holding.until {
                    (holding.until, holding.round) = (until, number);
                    holding.fetches.clear();
                }
                self.answer_queue(bucket, cx);
            }
        }
    }

    /// Ends the rounds under way, because they ask the wrong members.
    pub(super) fn restart_rounds(&mut self) {
        for bucket in std::mem::take(&mut self.rounds).into_values().flat_map(|round| round.buckets) {
            self.queues.entry(bucket).and_modify(|queue| queue.next_round = Nanos(0));
        }
    }

    /// Gives up a target, and asks its readers to drop it. `answer` is sent when they have.
    pub(super) fn revoke(&mut self, target: Target, answer: Option<(NodeId, Message)>, cx: &mut Context<'_>) {
        // The target has got no new readers since an earlier revocation began, so many writers need only one.
        if let Some(Revocation { answers, .. }) =
            self.revocations.values_mut().find(|other| other.target == target)
        {
            let has_room = answers.len() < MAX_REVOCATIONS;
            let answer = answer.filter(|answer| has_room && !answers.contains(answer));
            return answers.extend(answer);
        }
        let answers = Outbox::from_iter(answer);
        let mut revocation = Revocation { target, waiting: BTreeSet::new(), ends: cx.now, answers };
        for (_, holding) in self.held.range_mut(target.buckets()) {
            holding.until = Nanos(0);
            holding.fetches.clear();
            for (reader, until) in holding.readers.iter().filter(|(_, until)| **until > cx.now) {
                revocation.waiting.insert(*reader);
                revocation.ends = revocation.ends.max(*until);
            }
        }
        for round in self.rounds.values_mut() {
            round.buckets.extract_if(target.buckets(), |_| true).for_each(drop);
        }
        for (_, queue) in self.queues.range_mut(target.buckets()) {
            queue.next_round = cx.now + cx.lease() / 32;
        }
        if self.revocations.len() < MAX_REVOCATIONS {
            let number = self.numbers.take();
            for reader in &revocation.waiting {
                cx.send(*reader, Message::Revoke { number, buckets: list_of(target) });
            }
            self.revocations.insert(number, revocation);
            self.finish_revocation(number, cx);
        }
    }

    /// Notes a `Revoked`.
    pub(super) fn revoked(&mut self, from: NodeId, number: u64, cx: &mut Context<'_>) {
        if let Some(revocation) = self.revocations.get_mut(&number) {
            revocation.waiting.remove(&from);
            self.finish_revocation(number, cx);
        }
    }

    /// Ends a revocation if no reader has the target any more.
    fn finish_revocation(&mut self, number: u64, cx: &mut Context<'_>) {
        let is_over = |revocation: &Revocation| revocation.waiting.is_empty() || revocation.ends <= cx.now;
        if cx.knows_all_readers
            && self.revocations.get(&number).is_some_and(is_over)
            && let Some(Revocation { target, answers, .. }) = self.revocations.remove(&number)
        {
            // No round has begun for these buckets since the revocation did, so they have no new readers.
            self.held.extract_if(target.buckets(), |_, _| true).for_each(drop);
            answers.into_iter().for_each(|(to, message)| cx.send(to, message));
        }
    }

    /// Ends the revocations and requests whose time is over, and asks for the buckets that requests wait for.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) {
        for number in Vec::from_iter(self.revocations.keys().copied()) {
            self.finish_revocation(number, cx);
        }
        self.rounds.retain(|_, round| cx.now.since(round.asked) < cx.timeout());
        for bucket in Vec::from_iter(self.queues.keys().copied()) {
            self.answer_queue(bucket, cx);
        }
        if cx.may_lease && cx.now >= self.next_round && !self.queues.is_empty() {
            self.begin_round(cx);
        }
    }

    fn begin_round(&mut self, cx: &mut Context<'_>) {
        let revoked: BTreeSet<Target> =
            self.revocations.values().map(|revocation| revocation.target).collect();
        if revoked.contains(&Target::GATE) {
            return;
        }
        let asked: usize = self.rounds.values().map(|round| round.buckets.len()).sum();
        let (mut room, mut buckets) = (MAX_BUCKETS.saturating_sub(self.held.len() + asked), BTreeSet::new());
        for (&bucket, queue) in self.queues.iter_mut().filter(|(_, queue)| cx.now >= queue.next_round) {
            let holding = self.held.get(&bucket);
            let is_served = |request| holding.is_some_and(|holding| holding.serves(request, cx));
            let is_needed = !queue.requests.iter().all(is_served);
            if is_needed
                && (holding.is_some() || room > 0)
                && !revoked.contains(&Target::bucket(bucket as usize))
            {
                room -= usize::from(holding.is_none());
                queue.next_round = cx.now + cx.timeout();
                buckets.insert(bucket);
            }
        }
        if buckets.is_empty() {
            return;
        }
        let (number, lease) = (self.numbers.take(), cx.lease());
        let waiting: BTreeSet<NodeId> = cx.members.others.iter().copied().chain([cx.members.this]).collect();
        let ask = Message::Ask { number, lease, buckets: buckets.iter().copied().collect(), is_home: true };
        waiting.iter().for_each(|member| cx.send(*member, ask.clone()));
        self.next_round = cx.now + (ROUND_PAUSE * waiting.len() as u32).min(lease / 32);
        self.rounds.insert(number, Round { asked: cx.now, waiting, buckets });
    }

    /// Forgets the buckets whose leases have ended.
    pub(super) fn clean(&mut self, now: Nanos) {
        self.held.retain(|_, holding| {
            holding.readers.retain(|_, until| *until > now);
            holding.until > now || !holding.readers.is_empty()
        });
        let fetches = || self.held.values().flat_map(|holding| holding.fetches.values());
        let values = fetches().filter_map(|fetch| fetch.result.as_ref()?.value.as_ref());
        self.usage =
            Usage { fetches: fetches().count(), value_bytes: values.map(|value| value.bytes.len()).sum() };
    }
}

impl Holding {
    /// Whether the promises last long enough for a lease. If not, the bucket needs a new round.
    fn serves(&self, request: &Request, cx: &Context<'_>) -> bool {
        cx.may_lease && self.until > cx.now && self.until >= request.arrived + cx.lease() / 2
    }
}
