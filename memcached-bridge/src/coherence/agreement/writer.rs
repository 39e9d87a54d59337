//! A node as a writer: it promises homes not to write a bucket, and recalls the promise before it does.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fabric_dataplane::time::Nanos;
use naming::NodeId;

use super::{Context, Message, Numbers, list_of, poll_interval, timeout, with_drift};
use crate::coherence::Stamp;
use crate::coherence::cells::Target;

/// A promise about one bucket to one node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Promise {
    until: Nanos,
    /// The holder's round.
    round: u64,
    /// The time of the promise, and the bucket's epochs before it.
    pub(super) given: Nanos,
    pub(super) stamp: Stamp,
}

/// The terms of an `Ask`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ask {
    pub(super) from: NodeId,
    pub(super) round: u64,
    pub(super) lease: Duration,
    pub(super) arrived: Nanos,
}

/// The recall of promises before a write.
#[derive(Debug)]
struct Recall {
    number: u64,
    /// Nodes that have not confirmed the recall.
    waiting: BTreeSet<NodeId>,
    /// The end of the last promise.
    ends: Nanos,
    /// End of a short time without new promises, in which a write without a reservation can begin. `None` until all nodes have confirmed.
    reserved_until: Option<Nanos>,
}

#[derive(Debug)]
pub(super) struct Writer {
    numbers: Numbers,
    /// No promise is given earlier, because a write may be on its way that the epochs do not show.
    pub(super) grants_from: Nanos,
    promises: BTreeMap<u32, BTreeMap<NodeId, Promise>>,
    /// Nodes that held buckets when this node joined, each with the end of its last lease.
    adopted: BTreeMap<NodeId, Nanos>,
    recalls: BTreeMap<Target, Recall>,
    /// The target of each recall that is not finished, by its number.
    targets: BTreeMap<u64, Target>,
    /// The asks that wait for the end of a write, by bucket and home.
    deferred: BTreeMap<(u32, NodeId), Ask>,
}

impl Writer {
    pub(super) fn new(numbers: Numbers, grants_from: Nanos) -> Self {
        let (promises, adopted, recalls, targets, deferred) = Default::default();
        Self { numbers, grants_from, promises, adopted, recalls, targets, deferred }
    }

    /// Returns this node's promise in a round of `home`, if it is the latest one.
    pub(super) fn promise(&self, bucket: u32, home: NodeId, round: u64) -> Option<Promise> {
        self.promises.get(&bucket)?.get(&home).filter(|promise| promise.round == round).copied()
    }

    /// Moves the stamps of a bucket's promises past the epoch that a revocation has added. That is safe because the revocation has also
    /// cancelled all requests for the old value. Any other invalidation, such as a restart of the server, still outdates them.
    pub(super) fn note_revocation(&mut self, bucket: u32) {
        for promise in self.promises.get_mut(&bucket).into_iter().flat_map(BTreeMap::values_mut) {
            promise.stamp.bucket_epoch += 1;
        }
    }

    /// Answers an `Ask`. If its only bucket is being written, the answer waits for the end of that write.
    pub(super) fn answer(&mut self, ask: Ask, buckets: Vec<u32>, cx: &mut Context<'_>) {
        let single = <[u32; 1]>::try_from(&buckets[..]).ok();
        let buckets = self.grant(ask, buckets, cx);
        match single {
            Some([bucket]) if buckets.is_empty() && self.defers(bucket, ask, cx) => {
                self.deferred.insert((bucket, ask.from), ask);
                // The end of any write wakes the agreement meanwhile. So a write that outlasts one poll interval is left to the polls.
                cx.leases().watches_writes_until.set(cx.now + poll_interval(cx.lease()));
            }
            _ => cx.send(ask.from, Message::Grant { number: ask.round, buckets }),
        }
    }

    /// Returns whether the bucket is being written, and a later answer would still be in time for the home's round.
    fn defers(&self, bucket: u32, ask: Ask, cx: &Context<'_>) -> bool {
        let is_written =
            |target| self.recalls.contains_key(&target) || cx.coherence().epochs.word(target).is_written();
        cx.now.since(ask.arrived) < timeout(ask.lease) / 2
            && cx.coherence().target(bucket).is_some_and(is_written)
    }

    /// Promises the buckets that this node does not write, and returns them.
    fn grant(&mut self, ask: Ask, mut buckets: Vec<u32>, cx: &Context<'_>) -> Vec<u32> {
        let Ask { from: to, round, lease, .. } = ask;
        let (coherence, now) = (cx.coherence(), cx.now);
        let view = coherence.snapshot(now);
        // A delayed `flush_all` is a write to all keys, too.
        let is_flushed = self.recalls.contains_key(&Target::GATE) || !view.is_open();
        if !cx.members.may_be_promised(to) || now < self.grants_from || is_flushed {
            return Vec::new();
        }
        let until = now + lease;
        buckets.retain(|&bucket| {
            let Some(target) = coherence.target(bucket) else { return false };
            let stamp =
                Stamp { bucket_epoch: coherence.epochs.word(target).read().epoch, pool_epoch: view.epoch };
            let is_written =
                || [target, Target::GATE].iter().any(|word| coherence.epochs.word(*word).is_written());
            let is_granted =
                !self.recalls.contains_key(&target) && cx.leases().grant(bucket as usize, until, is_written);
            if is_granted {
                let holders = self.promises.entry(bucket).or_default();
                // The holder may have restarted with a shorter lease.
                let earlier = holders.get(&to).filter(|earlier| earlier.until > now);
                let until = earlier.map_or(until, |earlier| earlier.until.max(until));
                holders.insert(to, Promise { until, round, given: now, stamp });
            }
            is_granted
        });
        buckets
    }

    /// Takes over the leases that `holder` had before this node joined. No write may be allowed yet.
    pub(super) fn adopt(&mut self, holder: NodeId, lease: Duration, buckets: &[u32], cx: &Context<'_>) {
        let until = cx.now + with_drift(lease);
        for bucket in buckets.iter().filter(|bucket| cx.coherence().target(**bucket).is_some()) {
            cx.leases().grant(*bucket as usize, until, || false);
        }
        if !buckets.is_empty() {
            self.adopted.entry(holder).and_modify(|end| *end = until.max(*end)).or_insert(until);
        }
    }

    /// Notes a `Return`.
    pub(super) fn confirm(&mut self, from: NodeId, number: u64, cx: &mut Context<'_>) {
        let Some(&target) = self.targets.get(&number) else { return };
        let Some(recall) = self.recalls.get_mut(&target) else { return };
        if recall.waiting.remove(&from) && recall.waiting.is_empty() {
            self.finish(target, cx);
        }
    }

    /// Recalls the buckets that threads want to write, and promises those whose writes have ended.
    pub(super) fn react(&mut self, cx: &mut Context<'_>) {
        while let Some(target) = cx.leases().recalls.pop() {
            if !cx.leases().is_granted(target, cx.now) {
                cx.wakes_threads = true;
            } else if !self.recalls.contains_key(&target) {
                self.recall(target, cx);
            }
        }
        let due = self.deferred.iter().filter(|((bucket, _), ask)| !self.defers(*bucket, **ask, cx));
        for (bucket, ask) in Vec::from_iter(due.map(|((bucket, _), ask)| (*bucket, *ask))) {
            self.deferred.remove(&(bucket, ask.from));
            self.answer(ask, vec![bucket], cx);
        }
        if self.deferred.is_empty() {
            cx.leases().watches_writes_until.set(Nanos(0));
        }
    }

    /// Ends the recalls whose promises have run out.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) {
        let now = cx.now;
        self.recalls.retain(|_, recall| recall.reserved_until.is_none_or(|until| until > now));
        let has_ended = |recall: &Recall| recall.reserved_until.is_none() && recall.ends <= now;
        let ended = self.recalls.iter().filter(|(_, recall)| has_ended(recall)).map(|(target, _)| *target);
        for target in Vec::from_iter(ended) {
            self.finish(target, cx);
        }
    }

    /// Forgets the promises that have ended.
    pub(super) fn clean(&mut self, now: Nanos) {
        self.adopted.retain(|_, until| *until > now);
        self.promises.retain(|_, holders| {
            holders.retain(|_, promise| promise.until > now);
            !holders.is_empty()
        });
    }

    fn recall(&mut self, target: Target, cx: &mut Context<'_>) {
        let promises = self.promises.range(target.buckets()).flat_map(|(_, holders)| holders);
        let holders = promises.map(|(node, promise)| (*node, promise.until));
        let holders = holders.chain(self.adopted.iter().map(|(node, until)| (*node, *until)));
        let number = self.numbers.take();
        let mut recall = Recall { number, waiting: BTreeSet::new(), ends: cx.now, reserved_until: None };
        for (node, until) in holders.filter(|(_, until)| *until > cx.now) {
            recall.ends = recall.ends.max(until);
            recall.waiting.insert(node);
        }
        for node in &recall.waiting {
            cx.send(*node, Message::Recall { number, buckets: list_of(target) });
        }
        let is_finished = recall.waiting.is_empty();
        self.recalls.insert(target, recall);
        self.targets.insert(number, target);
        if is_finished {
            self.finish(target, cx);
        }
    }

    /// Allows the writes of a target.
    fn finish(&mut self, target: Target, cx: &mut Context<'_>) {
        let Some(recall) = self.recalls.get_mut(&target) else { return };
        self.targets.remove(&recall.number);
        if cx.coherence().epochs.word(target).is_written() {
            // The write's own reservation keeps new promises away.
            self.recalls.remove(&target);
        } else {
            recall.reserved_until = Some(cx.now + cx.lease() / 32);
        }
        for (bucket, _) in self.promises.extract_if(target.buckets(), |_, _| true) {
            cx.leases().end_granted(Target::bucket(bucket as usize));
        }
        if target == Target::GATE {
            self.adopted.clear();
        }
        cx.leases().end_granted(target);
        cx.wakes_threads = true;
    }
}
