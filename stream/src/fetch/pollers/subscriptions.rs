//! The logs that pollers read, and the cursors that watch them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, Instant};

use super::{MAX_PAUSE, MAX_POLL_BYTES, PollerId, Pollers};
use crate::fetch::cache::Watermarks;
use crate::fetch::pacing::LINGER;
use crate::fetch::routing::{Role, Route};
use crate::fetch::{ConsumerId, CursorId, PartitionKey, Read};
use crate::ranges::Log;

/// Minimum number of bytes that a long poll allows for a partition.
const MIN_PARTITION_BYTES: u64 = 1 << 20;
/// A subscription without news ends after this time without a watcher.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// A subscription ends after this many responses in a row that do not reach the end of its log. The rest is a backlog.
const MAX_BEHIND: u32 = 2;

pub(super) struct Subscription {
    /// The read at the end of the log.
    read: Read,
    poller: PollerId,
    /// The cursors that wait for news, each with whether it is a guest.
    ///
    /// A guest reads with `read_committed`, and watches the subscription of `read_uncommitted` consumers. It does not keep that alive.
    watchers: Vec<(CursorId, bool)>,
    /// The last time at which a watcher was seen that is not a guest.
    wanted: Instant,
    /// The number of responses in a row that did not reach the end.
    behind: u32,
}

impl Subscription {
    fn note_watchers(&mut self, now: Instant) {
        if self.watchers.iter().any(|(_, is_guest)| !is_guest) {
            self.wanted = now;
        }
    }
}

/// Watching.
impl Pollers {
    /// Returns the log of a subscription that has news as soon as `read` has records.
    ///
    /// `is_accepted` says that the server has just accepted the read, and had no records for it.
    pub(in crate::fetch) fn subscription_for(
        &self,
        read: &Read,
        watermarks: Watermarks,
        is_accepted: bool,
    ) -> Option<Log> {
        let is_at_end = (watermarks.end_of(read.log)..=watermarks.high).contains(&read.offset);
        if is_at_end && let Some(host) = self.host_of_guest(read) {
            return Some(host);
        }
        let offset = self.subscriptions.get(&read.log)?.read.offset;
        (offset == read.offset || (offset < read.offset && (is_at_end || is_accepted))).then_some(read.log)
    }

    /// Returns the subscription that a `read_committed` read at the end of its log can watch as a guest.
    fn host_of_guest(&self, read: &Read) -> Option<Log> {
        let host = Log { committed: false, ..read.log };
        let offset = self.subscriptions.get(&host)?.read.offset;
        // A commit marker ends a broker's long poll. But a peer waits on for a match, so it would not report the end of a transaction.
        (read.log.committed && (read.log.view == 0 || offset <= read.offset)).then_some(host)
    }

    pub(in crate::fetch) fn watch(&mut self, log: Log, cursor: CursorId, is_guest: bool, now: Instant) {
        let Some(subscription) = self.subscriptions.get_mut(&log) else { return };
        *self.watched.entry(cursor.0).or_default().entry(subscription.poller).or_default() += 1;
        subscription.watchers.push((cursor, is_guest));
        if !is_guest {
            subscription.wanted = now;
        }
    }

    pub(in crate::fetch) fn unwatch(&mut self, log: Log, consumer: ConsumerId, partition: &PartitionKey) {
        let Some(subscription) = self.subscriptions.get_mut(&log) else { return };
        let is_cursor = |(cursor, _): &(CursorId, bool)| cursor.0 == consumer && cursor.1 == *partition;
        let Some(index) = subscription.watchers.iter().position(is_cursor) else { return };
        subscription.watchers.remove(index);
        uncount(&mut self.watched, consumer, subscription.poller);
    }

    /// Removes the watchers of a subscription, and returns them.
    fn take_watchers(&mut self, log: Log) -> Vec<CursorId> {
        let Some(subscription) = self.subscriptions.get_mut(&log) else { return Vec::new() };
        let cursors: Vec<_> = subscription.watchers.drain(..).map(|(cursor, _)| cursor).collect();
        cursors.iter().for_each(|cursor| uncount(&mut self.watched, cursor.0, subscription.poller));
        cursors
    }

    /// Returns the time at which a subscription of either isolation level last confirmed the watermarks of a log.
    pub(in crate::fetch) fn confirmed_at(&self, log: Log) -> Option<Instant> {
        let confirmed = |committed| {
            let subscription = self.subscriptions.get(&Log { committed, ..log })?;
            Some(self.pollers.get(&subscription.poller)?.confirmed)
        };
        confirmed(false).max(confirmed(true))
    }

    pub(super) fn watched_by(&self, consumer: ConsumerId) -> Vec<PollerId> {
        self.watched.get(&consumer).into_iter().flat_map(BTreeMap::keys).copied().collect()
    }

    /// Returns whether a poller still has the subscription of a log.
    pub(in crate::fetch) fn has_log(&self, id: PollerId, log: Log) -> bool {
        self.subscriptions.get(&log).is_some_and(|subscription| subscription.poller == id)
    }
}

/// Beginning and ending subscriptions. The methods return the cursors that have to look at their partitions again.
impl Pollers {
    /// Subscribes to logs that a backlog request has read to their ends. Each read comes with the end that the response has named.
    pub(in crate::fetch) fn subscribe(
        &mut self,
        route: &Route,
        reads: Vec<(Read, i64)>,
        now: Instant,
    ) -> Vec<CursorId> {
        let mut cursors = Vec::new();
        let mut poller = None;
        for (read, end) in reads {
            let log = read.log;
            let is_useful = |existing: &Subscription| {
                (end.min(read.offset)..=read.offset).contains(&existing.read.offset)
            };
            if self.subscriptions.get(&log).is_some_and(is_useful) {
                continue;
            }
            cursors.extend(self.cancel(log));
            // The watchers of the other isolation level become guests.
            if route.role != Role::Peer && !log.committed {
                cursors.extend(self.cancel(Log { committed: true, ..log }));
            }
            let poller = *poller.get_or_insert_with(|| self.add_poller(route.clone(), now));
            let read = Read { max_bytes: read.max_bytes.clamp(MIN_PARTITION_BYTES, MAX_POLL_BYTES), ..read };
            self.add_to_poller(poller, &read);
            self.subscriptions
                .insert(log, Subscription { read, poller, watchers: Vec::new(), wanted: now, behind: 0 });
        }
        cursors
    }

    /// Notes that a poller's response has listed a log, with records up to the offset `next`.
    pub(in crate::fetch) fn advance(
        &mut self,
        log: Log,
        next: i64,
        is_at_end: bool,
        now: Instant,
    ) -> Vec<CursorId> {
        let Some(subscription) = self.subscriptions.get_mut(&log) else { return Vec::new() };
        subscription.note_watchers(now);
        subscription.behind = if is_at_end { 0 } else { subscription.behind + 1 };
        if subscription.behind >= MAX_BEHIND || now >= subscription.wanted + LINGER {
            return self.cancel(log);
        }
        if next > subscription.read.offset {
            subscription.read.offset = next;
            let poller = subscription.poller;
            let read = subscription.read.clone();
            self.add_to_poller(poller, &read);
        }
        self.take_watchers(log)
    }

    pub(in crate::fetch) fn cancel(&mut self, log: Log) -> Vec<CursorId> {
        let cursors = self.take_watchers(log);
        if let Some(subscription) = self.subscriptions.remove(&log) {
            self.remove_from_poller(subscription.poller, &subscription.read);
        }
        cursors
    }

    pub(in crate::fetch) fn cancel_if(
        &mut self,
        is_cancelled: impl Fn(&Route, &Read) -> bool,
    ) -> Vec<CursorId> {
        let mut logs = Vec::new();
        for poller in self.pollers.values() {
            let reads = poller.logs.iter().filter_map(|log| Some(&self.subscriptions.get(log)?.read));
            logs.extend(reads.filter(|read| is_cancelled(&poller.route, read)).map(|read| read.log));
        }
        logs.into_iter().flat_map(|log| self.cancel(log)).collect()
    }

    /// Ends a consumer's subscriptions at servers that throttle the node. The consumer then reads within its own quota.
    ///
    /// A subscription stays if its server has responded within the last [`MAX_PAUSE`]. Each cancellation causes a request, so
    /// without that pause, many waiting consumers would keep the node sending one request after the other.
    pub(in crate::fetch) fn cancel_throttled(&mut self, consumer: ConsumerId, now: Instant) -> Vec<CursorId> {
        let pollers = self.watched_by(consumer).into_iter().filter_map(|id| self.pollers.get(&id));
        let throttled = pollers
            .filter(|poller| self.is_throttled(&poller.route, now) && now > poller.confirmed + MAX_PAUSE);
        let logs: Vec<Log> = throttled.flat_map(|poller| poller.logs.iter().copied()).collect();
        logs.into_iter().flat_map(|log| self.cancel(log)).collect()
    }

    /// Ends the subscriptions that nobody has watched for a while.
    pub(super) fn cancel_unused(&mut self, now: Instant) {
        let is_unused = |subscription: &&Subscription| {
            subscription.watchers.is_empty() && now >= subscription.wanted + IDLE_TIMEOUT
        };
        let unused = self.subscriptions.values().filter(is_unused);
        for log in BTreeSet::from_iter(unused.map(|subscription| subscription.read.log)) {
            self.cancel(log);
        }
    }

    /// Moves a subscription to another poller, with its watchers.
    pub(super) fn move_subscription(&mut self, log: Log, target_id: PollerId) {
        let Some(subscription) = self.subscriptions.get_mut(&log) else { return };
        let source_id = std::mem::replace(&mut subscription.poller, target_id);
        for ((consumer, _), _) in &subscription.watchers {
            uncount(&mut self.watched, *consumer, source_id);
            *self.watched.entry(*consumer).or_default().entry(target_id).or_default() += 1;
        }
        let read = subscription.read.clone();
        self.remove_from_poller(source_id, &read);
        self.add_to_poller(target_id, &read);
    }
}

/// Subtracts one cursor from [`Pollers::watched`].
fn uncount(
    watched: &mut HashMap<ConsumerId, BTreeMap<PollerId, usize>>,
    consumer: ConsumerId,
    poller: PollerId,
) {
    let Some(counts) = watched.get_mut(&consumer) else { return };
    match counts.get_mut(&poller) {
        Some(count @ 2..) => *count -= 1,
        _ => _ = counts.remove(&poller),
    }
    if counts.is_empty() {
        watched.remove(&consumer);
    }
}
