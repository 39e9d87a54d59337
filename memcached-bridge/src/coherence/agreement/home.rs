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
/// The pause between two rounds, for each member. So a large pool asks for more buckets at once.
const ROUND_PAUSE: Duration = Duration::from_micros(100);

/// The members' promises about one bucket.
#[derive(Clone, Debug, Default)]
struct Promises {
    /// The end of the promises.
    until: Nanos,
    /// The round that asked all members.
    round: u64,
    /// The members that have refused or recalled their promise. No lease is given until they have renewed it.
    missing: BTreeSet<NodeId>,
    /// The members that have renewed their promise, each with the round in which it did.
    renewed: BTreeMap<NodeId, u64>,
}

/// A bucket that this home gives leases for.
#[derive(Debug, Default)]
struct Holding {
    promises: Promises,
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
    /// The promises that the home will have when all have answered.
    buckets: BTreeMap<u32, Promises>,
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

/// The use of the limits. It is counted anew when the tables are cleaned, and may be too high in between.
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
    /// The number of each revocation, by its target.
    revoking: BTreeMap<Target, u64>,
    usage: Usage,
}

impl Home {
    pub(super) fn new(numbers: Numbers) -> Self {
        let (held, queues, queued, rounds, next_round, revocations, revoking, usage) = Default::default();
        Self { numbers, held, queues, queued, rounds, next_round, revocations, revoking, usage }
    }

    /// Returns the buckets that this node or its readers may cache, each with the end of that time.
    pub(super) fn holdings(&self) -> impl Iterator<Item = (u32, Nanos)> {
        let end =
            |holding: &Holding| holding.readers.values().copied().fold(holding.promises.until, Nanos::max);
        self.held.iter().map(move |(bucket, holding)| (*bucket, end(holding)))
    }

    pub(super) fn is_revoking(&self) -> bool {
        !self.revocations.is_empty()
    }

    /// Answers a `Request`, or lets it wait.
    pub(super) fn request(&mut self, from: NodeId, number: u64, name: Name, cx: &mut Context<'_>) {
        let bucket = cx.bucket_of(&name.key);
        let request = Request { from, number, name, arrived: cx.now };
        if cx.members.may_cache(from) && !self.answer(bucket, &request, cx) && self.queued < MAX_REQUESTS {
            let requests = &mut self.queues.entry(bucket).or_default().requests;
            // The reader has cancelled an earlier request. If that one got the order to fetch, all others would wait in vain.
            match requests.iter_mut().find(|earlier| earlier.from == from && earlier.name == request.name) {
                Some(earlier) => *earlier = request,
                None => {
                    requests.push(request);
                    self.queued += 1;
                }
            }
            self.renew(bucket, cx);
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
        let (ticket, granted) = (fetch.ticket, without_drift(holding.promises.until.since(arrived)));
        let content = match &fetch.result {
            None if self.usage.value_bytes >= MAX_VALUE_BYTES => Content::Fetch { ticket: None },
            None if now < fetch.next_order => return false,
            None => {
                fetch.next_order = now + lease / 16;
                Content::Fetch { ticket: Some(ticket) }
            }
            Some(Fetched { value: None, .. }) => Content::Missing,
            Some(Fetched { value: Some(value), expires, .. }) => {
                let round = *holding.promises.renewed.get(&from).unwrap_or(&holding.promises.round);
                let version = Version { round, ticket, life: expires.since(arrived) };
                Content::Value { version, value: value.clone() }
            }
        };
        holding.readers.insert(from, holding.promises.until);
        cx.send(from, Message::Lease { number, lease: granted, content });
        true
    }

    /// Answers the requests for a bucket that need not wait any longer.
    fn answer_queue(&mut self, bucket: u32, cx: &mut Context<'_>) {
        let Some(mut queue) = self.queues.remove(&bucket) else { return };
        // This node's own request goes first, because its fetch needs no message.
        queue.requests.sort_by_key(|request| request.from != cx.members.this);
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
        self.usage.value_bytes += value.as_ref().map_or(0, Value::byte_count);
        let expires =
            life.map_or(holding.promises.until, |life| holding.promises.until.min(fetch.ordered + life));
        fetch.result = Some(Fetched { arrived: cx.now, expires, value });
        self.answer_queue(bucket, cx);
    }

    /// Notes a `Grant`.
    pub(super) fn granted(&mut self, from: NodeId, number: u64, buckets: Vec<u32>, cx: &mut Context<'_>) {
        let Some(round) = self.rounds.get_mut(&number) else { return };
        if !round.waiting.remove(&from) {
            return;
        }
        if buckets.is_empty() {
            // The member may refuse for a long time, and nothing tells when that ends.
            cx.probes.suspect(from);
            for bucket in std::mem::take(&mut round.buckets).into_keys() {
                self.queues.entry(bucket).and_modify(|queue| queue.next_round = cx.now + cx.lease() / 32);
            }
        }
        let granted = BTreeSet::from_iter(buckets);
        for (_, promises) in round.buckets.iter_mut().filter(|(bucket, _)| !granted.contains(bucket)) {
            promises.missing.insert(from);
        }
        if round.waiting.is_empty()
            && let Some(round) = self.rounds.remove(&number)
        {
            for (bucket, promises) in round.buckets {
                let holding = self.held.entry(bucket).or_default();
                if promises.until >= holding.promises.until {
                    holding.promises = promises;
                    holding.fetches.clear();
                }
                self.queues.entry(bucket).and_modify(|queue| queue.next_round = cx.now);
                self.answer_queue(bucket, cx);
                self.renew(bucket, cx);
            }
        }
    }

    /// Ends the rounds under way and drops incomplete promises, because the members have changed.
    pub(super) fn restart_rounds(&mut self) {
        for (bucket, _) in std::mem::take(&mut self.rounds).into_values().flat_map(|round| round.buckets) {
            self.queues.entry(bucket).and_modify(|queue| queue.next_round = Nanos(0));
        }
        for holding in self.held.values_mut().filter(|holding| !holding.promises.missing.is_empty()) {
            holding.promises = Promises::default();
        }
    }

    /// Gives up the promise of `writer` about one bucket. Those of the other members still hold.
    fn release(&mut self, bucket: u32, writer: NodeId) {
        let held = self.held.get_mut(&bucket).map(|holding| &mut holding.promises);
        // The recall may have overtaken a `Grant`.
        let asked = self.rounds.values_mut().filter_map(|round| round.buckets.get_mut(&bucket));
        for promises in asked.chain(held) {
            promises.missing.insert(writer);
        }
    }

    /// Asks the readers of a target to drop it. `answer` is sent to the writer when they have.
    pub(super) fn revoke(&mut self, target: Target, answer: Option<(NodeId, Message)>, cx: &mut Context<'_>) {
        if let (Some(bucket), Some((writer, _))) = (target.index(), &answer) {
            self.release(bucket as u32, *writer);
        } else {
            self.restart_rounds();
            self.held.values_mut().for_each(|holding| holding.promises = Promises::default());
        }
        // The target has got no new readers since an earlier revocation began, so many writers need only one.
        if let Some(Revocation { answers, .. }) =
            self.revoking.get(&target).and_then(|number| self.revocations.get_mut(number))
        {
            let has_room = answers.len() < MAX_REVOCATIONS;
            let answer = answer.filter(|answer| has_room && !answers.contains(answer));
            return answers.extend(answer);
        }
        let answers = Outbox::from_iter(answer);
        let mut revocation = Revocation { target, waiting: BTreeSet::new(), ends: cx.now, answers };
        for (_, holding) in self.held.range_mut(target.buckets()) {
            for (_, fetch) in std::mem::take(&mut holding.fetches) {
                self.usage.fetches -= 1;
                self.usage.value_bytes -= fetch.value_bytes();
            }
            for (reader, until) in holding.readers.iter().filter(|(_, until)| **until > cx.now) {
                revocation.waiting.insert(*reader);
                revocation.ends = revocation.ends.max(*until);
            }
        }
        if self.revocations.len() < MAX_REVOCATIONS {
            let number = self.numbers.take();
            for reader in &revocation.waiting {
                cx.send(*reader, Message::Revoke { number, buckets: list_of(target) });
            }
            self.revocations.insert(number, revocation);
            self.revoking.insert(target, number);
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
            self.revoking.remove(&target);
            // No round has begun for these buckets since the revocation did, so they have no new readers.
            self.held.range_mut(target.buckets()).for_each(|(_, holding)| holding.readers.clear());
            answers.into_iter().for_each(|(to, message)| cx.send(to, message));
            if let Some(bucket) = target.index() {
                self.renew(bucket as u32, cx);
            }
        }
    }

    /// Ends the revocations and requests whose time is over, and asks for the buckets that requests wait for.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) {
        for number in Vec::from_iter(self.revocations.keys().copied()) {
            self.finish_revocation(number, cx);
        }
        let (now, timeout) = (cx.now, cx.timeout());
        for (_, round) in self.rounds.extract_if(.., |_, round| now.since(round.asked) >= timeout) {
            round.waiting.into_iter().for_each(|member| cx.probes.suspect(member));
        }
        for bucket in Vec::from_iter(self.queues.keys().copied()) {
            self.answer_queue(bucket, cx);
        }
        if cx.now >= self.next_round {
            self.begin_round(cx);
        }
    }

    /// Returns whether requests for a bucket wait for a round that may begin now.
    fn needs_round(&self, bucket: u32, cx: &Context<'_>) -> bool {
        let holding = self.held.get(&bucket);
        let is_served = |request| holding.is_some_and(|holding| holding.serves(request, cx));
        let Some(queue) = self.queues.get(&bucket) else { return false };
        let targets = [Target::GATE, Target::bucket(bucket as usize)];
        cx.may_lease
            && cx.now >= queue.next_round
            && !targets.iter().any(|target| self.revoking.contains_key(target))
            && !queue.requests.iter().all(is_served)
    }

    /// Asks the writers of a bucket for new promises, if a reader waits. They answer as soon as their writes have ended.
    fn renew(&mut self, bucket: u32, cx: &mut Context<'_>) {
        let Some(Holding { promises, .. }) = self.held.get(&bucket) else { return };
        if promises.missing.is_empty() || !self.needs_round(bucket, cx) {
            return;
        }
        let ends_soon = promises.until < cx.now + cx.lease() / 2;
        if ends_soon || !promises.missing.iter().all(|writer| cx.members.contains(*writer)) {
            return self.ask_all(vec![bucket], cx);
        }
        // The new promises begin later than those of the other members, so the end stays the same.
        let (number, mut promises) = (self.numbers.take(), promises.clone());
        let waiting = std::mem::take(&mut promises.missing);
        promises.renewed.extend(waiting.iter().map(|writer| (*writer, number)));
        self.ask(number, Round { asked: cx.now, waiting, buckets: [(bucket, promises)].into() }, cx);
    }

    /// Begins one round for all buckets that need one.
    fn begin_round(&mut self, cx: &mut Context<'_>) {
        let asked: usize = self.rounds.values().map(|round| round.buckets.len()).sum();
        let needed = self.queues.keys().copied().filter(|bucket| self.needs_round(*bucket, cx));
        let (mut buckets, new): (Vec<u32>, Vec<u32>) =
            needed.partition(|bucket| self.held.contains_key(bucket));
        buckets.extend(new.into_iter().take(MAX_BUCKETS.saturating_sub(self.held.len() + asked)));
        if !buckets.is_empty() {
            self.next_round = cx.now + (ROUND_PAUSE * cx.members.others.len() as u32).min(cx.lease() / 32);
            self.ask_all(buckets, cx);
        }
    }

    fn ask_all(&mut self, buckets: Vec<u32>, cx: &mut Context<'_>) {
        let (round, until) = (self.numbers.take(), cx.now + without_drift(cx.lease()));
        let waiting = cx.members.others.iter().copied().chain([cx.members.this]).collect();
        let buckets =
            buckets.into_iter().map(|bucket| (bucket, Promises { until, round, ..Promises::default() }));
        self.ask(round, Round { asked: cx.now, waiting, buckets: buckets.collect() }, cx);
    }

    fn ask(&mut self, number: u64, round: Round, cx: &mut Context<'_>) {
        let buckets = Vec::from_iter(round.buckets.keys().copied());
        for &bucket in &buckets {
            self.queues.entry(bucket).and_modify(|queue| queue.next_round = cx.now + cx.timeout());
        }
        let ask = Message::Ask { number, lease: cx.lease(), buckets };
        round.waiting.iter().for_each(|member| cx.send(*member, ask.clone()));
        self.rounds.insert(number, round);
    }

    /// Forgets the buckets whose leases have ended.
    pub(super) fn clean(&mut self, now: Nanos) {
        self.held.retain(|_, holding| {
            holding.readers.retain(|_, until| *until > now);
            holding.promises.until > now || !holding.readers.is_empty()
        });
        let fetches = || self.held.values().flat_map(|holding| holding.fetches.values());
        self.usage =
            Usage { fetches: fetches().count(), value_bytes: fetches().map(Fetch::value_bytes).sum() };
    }
}

impl Fetch {
    fn value_bytes(&self) -> usize {
        self.result.as_ref().and_then(|result| result.value.as_ref()).map_or(0, Value::byte_count)
    }
}

impl Holding {
    /// Whether the promises are complete and last long enough for a lease. If not, the bucket needs a new round.
    fn serves(&self, request: &Request, cx: &Context<'_>) -> bool {
        let Promises { until, missing, .. } = &self.promises;
        cx.may_lease && missing.is_empty() && *until > cx.now && *until >= request.arrived + cx.lease() / 2
    }
}
