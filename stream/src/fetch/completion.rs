//! Applies the outcomes of requests and filter jobs: caches their records, and wakes the cursors that wait for them.

use std::collections::HashMap;
use std::time::Instant;

use super::backlog::BacklogRequest;
use super::pollers::CompletedPoll;
use super::response::Delivery;
use super::routing::{Role, Route};
use super::session::Listing;
use super::upstream::PartitionReply;
use super::{Fetcher, PartitionKey, Read, RefreshReason, RequestId, UpstreamFailure, UpstreamResponse};
use crate::codes;
use crate::ranges::Chunk;

/// The result of one read in a request.
enum ReadOutcome {
    Records {
        /// It may be empty.
        chunk: Chunk,
        /// The end of the log, as the server has named it, or `i64::MAX`.
        end: i64,
    },
    /// The read has to be sent again, to another server or by another consumer.
    Retry,
    /// An error code of Kafka for the consumers.
    Failed(i16),
}

impl ReadOutcome {
    fn delivery(&self, read: &Read) -> Option<Delivery> {
        let result = match self {
            Self::Records { chunk, .. } => Ok(chunk.clone()),
            Self::Retry => return None,
            Self::Failed(code) => Err(*code),
        };
        Some(Delivery { position: read.position(), result })
    }
}

/// The partitions of a response, or the lack of a response.
struct Replies {
    partitions: HashMap<PartitionKey, PartitionReply>,
    /// Whether a partition without a reply is tried again. Otherwise it has failed.
    retries_missing: bool,
    /// Whether any partition has records. If so, the response may have had no room for those of the others.
    has_records: bool,
    /// The time of the request, if the watermarks in the response are those that the leader had afterwards.
    leader_asked: Option<Instant>,
}

impl Replies {
    fn new(outcome: Result<UpstreamResponse, UpstreamFailure>, leader_asked: Option<Instant>) -> Self {
        match outcome {
            Ok(response) => Self {
                // Over a quota, brokers answer without partitions.
                retries_missing: !response.throttle.is_zero(),
                has_records: response.partitions.iter().any(|(_, reply)| !reply.chunk.batches.is_empty()),
                partitions: response.partitions.into_iter().collect(),
                leader_asked,
            },
            Err(failure) => Self {
                partitions: HashMap::new(),
                retries_missing: failure == UpstreamFailure::Aborted,
                has_records: false,
                leader_asked,
            },
        }
    }

    /// Returns whether a read has got all that the server has.
    fn is_at_end(&self, chunk: &Chunk, end: i64) -> bool {
        chunk.next >= end || !self.has_records
    }
}

impl Fetcher {
    /// Handles the outcome of an [`UpstreamRequest`](super::UpstreamRequest).
    pub fn handle_response(
        &mut self,
        id: RequestId,
        outcome: Result<UpstreamResponse, UpstreamFailure>,
        now: Instant,
    ) {
        if let Some(request) = self.backlog.take_request(id) {
            self.complete_backlog_request(request, outcome, now);
        } else if let Some(poll) = self.pollers.complete(id, outcome.as_ref().ok(), now) {
            self.complete_poll(poll, Replies::new(outcome, None), now);
        }
        self.run(now);
    }

    /// Notes that the response to a backlog request is late. The broker may have muted the connection, so other consumers do not wait for it.
    pub fn handle_stall(&mut self, id: RequestId, now: Instant) {
        for cursor in self.backlog.mark_stalled(id) {
            self.wake(cursor, None);
        }
        self.run(now);
    }

    /// Handles the outcome of a [`FilterJob`](super::FilterJob): the view from the job's offset on, or an error code of Kafka.
    pub fn handle_filtered(&mut self, id: RequestId, result: Result<Chunk, i16>, now: Instant) {
        let Some(filter) = self.backlog.take_filter(id) else { return };
        if let Ok(chunk) = &result {
            self.cache.store(&filter.read, chunk, now);
        }
        for cursor in filter.waiters {
            self.wake(cursor, Some(Delivery { position: filter.read.position(), result: result.clone() }));
        }
        self.run(now);
    }

    /// Returns the source for a [`FilterJob`](super::FilterJob) that has dropped it while it waited for memory.
    ///
    /// Returns `None` if the source is not cached. The job has then ended, and its cursors read the source again.
    pub fn resume_filter(&mut self, id: RequestId, now: Instant) -> Option<Chunk> {
        let filter = self.backlog.take_filter(id)?;
        let source = self.cache.lookup(&filter.read.of_source(), now);
        if source.is_some() {
            self.backlog.add_filter(id, filter);
        } else {
            filter.waiters.into_iter().for_each(|cursor| self.wake(cursor, None));
            self.run(now);
        }
        source
    }

    fn complete_backlog_request(
        &mut self,
        request: BacklogRequest,
        outcome: Result<UpstreamResponse, UpstreamFailure>,
        now: Instant,
    ) {
        if let Ok(response) = &outcome
            && !response.throttle.is_zero()
            && let Some(owner) = self.consumers.get_mut(&request.owner)
        {
            owner.note_throttle(now + response.throttle, now);
        }
        // For a peer, each backlog request is a new consumer, so it asks the leader too.
        let leader_asked = (request.route.role != Role::Replica).then_some(request.sent);
        let mut replies = Replies::new(outcome, leader_asked);
        let mut deliveries = HashMap::new();
        let mut reads_at_end = Vec::new();
        for (key, read) in &request.reads {
            let outcome = self.apply_reply(&request.route, key, read, &mut replies, now);
            if let ReadOutcome::Records { chunk, end } = &outcome
                && replies.is_at_end(chunk, *end)
            {
                let next_read = read.at(chunk.next);
                // Another response may have overtaken this one.
                if self.cache.lookup(&next_read, now).is_none()
                    && self.router.is_current(&request.route, read, &self.cache)
                {
                    reads_at_end.push((next_read, *end));
                }
            }
            deliveries.insert(read.position(), outcome.delivery(read));
        }
        for cursor in self.pollers.subscribe(&request.route, reads_at_end, now) {
            self.wake(cursor, None);
        }
        for (cursor, position) in request.waiters {
            let delivery = position.and_then(|position| deliveries.get(&position)?.clone());
            self.wake(cursor, delivery);
        }
        for (cursor, position) in request.joined {
            let delivery = deliveries.get(&position).cloned().flatten();
            // The broker may have refused only the owner, so this cursor sends a request of its own.
            self.wake(cursor, delivery.filter(|delivery| delivery.result != Err(codes::TOPIC_REFUSED)));
        }
    }

    fn complete_poll(&mut self, poll: CompletedPoll, mut replies: Replies, now: Instant) {
        let Some(sent) = self.pollers.sent(poll.poller) else { return };
        let mut reads: Vec<_> = if poll.listing == Listing::Full {
            sent.clone().into_iter().collect()
        } else {
            replies.partitions.keys().filter_map(|key| Some((key.clone(), sent.get(key)?.clone()))).collect()
        };
        reads.sort_unstable_by(|left, right| left.0.cmp(&right.0));
        for (key, read) in reads {
            let outcome = self.apply_reply(&poll.route, &key, &read, &mut replies, now);
            if !self.pollers.has_log(poll.poller, read.log) {
                continue;
            }
            let cursors = match &outcome {
                ReadOutcome::Records { chunk, end }
                    if self.router.is_current(&poll.route, &read, &self.cache) =>
                {
                    self.pollers.advance(read.log, chunk.next, replies.is_at_end(chunk, *end), now)
                }
                _ => self.pollers.cancel(read.log),
            };
            for cursor in cursors {
                self.wake(cursor, outcome.delivery(&read));
            }
        }
        self.runnable.extend(poll.consumers);
    }

    /// Caches the records and the watermarks that a response has for one read.
    fn apply_reply(
        &mut self,
        route: &Route,
        key: &PartitionKey,
        read: &Read,
        replies: &mut Replies,
        now: Instant,
    ) -> ReadOutcome {
        match replies.partitions.remove(key) {
            Some(PartitionReply { error_code: 0, preferred_replica: Some(broker), watermarks, .. })
                if route.role == Role::Leader =>
            {
                if let Some(watermarks) = watermarks {
                    self.cache.note_watermarks(read.log, watermarks, replies.leader_asked, now);
                }
                self.router.prefer_replica(read.log, broker, now);
                ReadOutcome::Retry
            }
            Some(PartitionReply { error_code: 0, watermarks: Some(watermarks), mut chunk, .. }) => {
                if chunk.batches.is_empty() {
                    chunk.next = read.offset;
                }
                self.cache.note_watermarks(read.log, watermarks, replies.leader_asked, now);
                self.cache.store(read, &chunk, now);
                ReadOutcome::Records { chunk, end: watermarks.end_of(read.log) }
            }
            // A peer leads a view over the offsets before the start of the log even if it knows no watermarks.
            Some(PartitionReply { error_code: 0, chunk, .. }) if !chunk.batches.is_empty() => {
                ReadOutcome::Records { chunk, end: i64::MAX }
            }
            None | Some(PartitionReply { error_code: 0, .. }) if replies.retries_missing => {
                ReadOutcome::Retry
            }
            // The errors of a replica do not count, because it may lag behind.
            _ if route.role == Role::Replica => {
                self.router.avoid_replica(read.log, now);
                ReadOutcome::Retry
            }
            Some(PartitionReply { error_code: codes::OUT_OF_RANGE, .. }) => {
                self.cache.note_out_of_range(read);
                ReadOutcome::Failed(codes::OUT_OF_RANGE)
            }
            Some(PartitionReply { error_code, .. })
                if error_code != 0 && !codes::means_old_metadata(error_code) =>
            {
                ReadOutcome::Failed(error_code)
            }
            _ => {
                self.outbox.request_refresh(RefreshReason::LeaderFailed);
                ReadOutcome::Failed(codes::NOT_LEADER)
            }
        }
    }
}
