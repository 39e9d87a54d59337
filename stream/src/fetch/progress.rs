//! Moves the cursors of a consumer on, starts the reads that they need, and decides when the response leaves.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kafka_protocol::indexmap::IndexMap;
use kafka_protocol::messages::FetchRequest;

use super::backlog::{BacklogRequest, RunningFilter};
use super::consumer::{Consumer, Cursor};
use super::response::{Delivery, PartitionBuffer, PendingResponse, Totals, Urgency};
use super::routing::{Role, Route, Server};
use super::session::CLOSE_EPOCH;
use super::upstream::{fetch_topics, wire_bytes, wire_millis};
use super::{
    Action, ConsumerId, CursorId, Fetcher, FilterJob, PartitionKey, Read, RefreshReason, RequestOwner,
    Subject, TopicKey, UpstreamRequest,
};
use crate::codes;
use crate::metadata::{Leader, Metadata};
use crate::ranges::{Chunk, Log};

/// Maximum time for which a response waits for facts that a broker would have at once, even if the consumer wants to wait less.
const MAX_DELAY: Duration = Duration::from_secs(5);
/// Maximum time between two looks at a pending response. It is also the longest wait of a response that has a refused partition.
const TICK: Duration = Duration::from_millis(500);
/// Cached records are served only if the server has confirmed the start of their log within this time.
const WATERMARK_TTL: Duration = Duration::from_secs(4);
/// Maximum number of cached ranges that a cursor takes before other consumers get their turn.
const MAX_RANGES_PER_TURN: usize = 1024;

/// The thing that a cursor needs, after it has taken all cached records.
enum Need {
    /// The cursor is at the end of its log, and watches this subscription.
    Watch { log: Log, is_guest: bool },
    /// A view has to be applied to its source. The source is `None` if the offset is outside of its log.
    Filter { read: Read, source: Option<Chunk> },
    /// A server has to be read.
    Request { route: Route, read: Read },
    /// The cache has further records, which the cursor takes in its next turn.
    Turn,
}

impl Fetcher {
    /// Returns the time for the next call of [`Self::handle_timeout`], or `None` if the consumer has no pending response.
    pub fn next_timeout(&self, id: ConsumerId, now: Instant) -> Option<Instant> {
        let response = self.consumers.get(&id)?.response.as_ref()?;
        if response.has_yielded {
            return Some(now);
        }
        let deadline = response.demand.deadline;
        Some(if now < deadline { deadline.min(now + TICK) } else { now + TICK })
    }

    /// Looks at a pending response again.
    pub fn handle_timeout(&mut self, id: ConsumerId, now: Instant) {
        for cursor in self.pollers.cancel_throttled(id, now) {
            self.wake(cursor, None);
        }
        if let Some(consumer) = self.consumers.get_mut(&id) {
            consumer.wake_unfinished();
        }
        self.runnable.insert(id);
        self.run(now);
    }

    pub(super) fn wake(&mut self, (id, partition): CursorId, delivery: Option<Delivery>) {
        let Some(consumer) = self.consumers.get_mut(&id) else { return };
        consumer.wake(partition, delivery, &mut self.pollers);
        self.runnable.insert(id);
    }

    /// Makes all progress that is possible now.
    pub(super) fn run(&mut self, now: Instant) {
        for id in std::mem::take(&mut self.runnable) {
            let Some(mut consumer) = self.consumers.remove(&id) else { continue };
            if let Some(mut response) = consumer.response.take() {
                let is_done = self.fill_response(&mut consumer, &mut response, now);
                consumer.response = Some(response);
                if is_done
                    && let Some(response) = consumer.finish_response(&self.cache, &mut self.pollers, now)
                {
                    self.outbox.actions.push_back(Action::Respond(id, response));
                }
            }
            self.consumers.insert(id, consumer);
        }
    }

    /// Returns whether the response leaves now.
    fn fill_response(
        &mut self,
        consumer: &mut Consumer,
        response: &mut PendingResponse,
        now: Instant,
    ) -> bool {
        let needs = self.advance_cursors(consumer, response, now);
        let is_complete = response.is_complete(consumer.cursor_count);
        let deadline = response.demand.deadline;
        let is_due = is_complete || now >= deadline;
        self.start_reads(consumer, response, needs, is_due, now);
        // Even a response that is complete polls, so that cached records of one partition do not starve the others.
        if now == response.begun || !is_due {
            self.pollers.poll_for(consumer.id, response.demand, &mut self.outbox, now);
        }
        if !is_due {
            return false;
        }
        // Records that a server has held back arrive a round trip after the deadline, as they would without the node.
        let awaits_a_poll = self.pollers.is_awaited_by(consumer.id, (!is_complete).then_some(deadline));
        let latest = (response.begun + MAX_DELAY).max(deadline + TICK);
        now >= latest || !(response.awaits_a_read() || awaits_a_poll)
    }

    /// Lets each cursor that is awake take its records. Returns the cursors that need a request or a filter job.
    fn advance_cursors(
        &mut self,
        consumer: &mut Consumer,
        response: &mut PendingResponse,
        now: Instant,
    ) -> Vec<(PartitionKey, Need)> {
        let metadata = Arc::clone(&self.router.metadata);
        let mut needs = Vec::new();
        for key in std::mem::take(&mut consumer.awake) {
            let Some(topic) = consumer.topics.get_mut(&key.0) else { continue };
            let Some(cursor) = topic.cursors.get_mut(&key.1) else { continue };
            let buffer = response
                .buffers
                .entry(key.clone())
                .or_insert_with(|| PartitionBuffer::new(cursor.offset, cursor.max_bytes));
            let totals = &mut response.totals;
            buffer.set_urgency(None, totals);
            buffer.clear_refusal();
            if !buffer.is_open() {
                continue;
            }
            let located = topic.subject.as_ref().map_err(|code| *code).and_then(|subject| {
                let leader = self.find_leader(&metadata, subject, &key, cursor)?;
                let view = subject.view.map_or(0, |view| view.id);
                let read = Read {
                    topic: subject.topic.clone(),
                    log: leader.log(key.1, consumer.committed, view),
                    offset: buffer.next_offset,
                    max_bytes: cursor.max_bytes,
                    stops_at_errors: subject.view.is_some_and(|view| view.stops_at_errors),
                };
                Ok((read, leader))
            });
            let need = match located {
                Ok((read, leader)) => self.take_records(read, &leader, buffer, totals, now),
                Err(code) => {
                    // The response does not leave at once, because some clients would ask again without a pause.
                    buffer.refuse(code, totals);
                    response.limit_deadline(response.begun + TICK);
                    None
                }
            };
            match need {
                Some(Need::Watch { log, is_guest }) => {
                    cursor.watched = Some(log);
                    self.pollers.watch(log, (consumer.id, key), is_guest, now);
                }
                Some(Need::Turn) => response.has_yielded = true,
                Some(need) => needs.push((key, need)),
                None => {}
            }
        }
        needs
    }

    /// Returns the leader of a cursor's partition, or the error code for the consumer.
    fn find_leader<'m>(
        &mut self,
        metadata: &'m Metadata,
        subject: &Subject,
        (topic, partition): &PartitionKey,
        cursor: &Cursor,
    ) -> Result<Leader<'m>, i16> {
        let Some(leader) = metadata.leader(&subject.topic, *partition) else {
            let code = metadata.why_no_leader(&subject.topic, *partition);
            if code == codes::NOT_LEADER {
                self.outbox.request_refresh(RefreshReason::LeaderFailed);
            } else if metadata.topics.contains_key(&*subject.topic) {
                self.outbox.request_refresh(RefreshReason::ConsumerIsAhead);
            }
            return Err(code);
        };
        // A view has an id and epochs of its own.
        if subject.view.is_some() {
            return Ok(leader);
        }
        if matches!(topic, TopicKey::Id(id) if id.as_u128() != leader.topic_id) {
            return Err(codes::UNKNOWN_TOPIC_ID);
        }
        if (0..leader.epoch).contains(&cursor.leader_epoch) {
            return Err(codes::OLD_EPOCH);
        }
        if cursor.leader_epoch > leader.epoch {
            self.outbox.request_refresh(RefreshReason::ConsumerIsAhead);
        }
        Ok(leader)
    }

    /// Fills a buffer with its delivery and with cached records. Returns `None` if it needs no more.
    fn take_records(
        &self,
        mut read: Read,
        leader: &Leader<'_>,
        buffer: &mut PartitionBuffer,
        totals: &mut Totals,
        now: Instant,
    ) -> Option<Need> {
        // A new leader may have other records after those in the buffer.
        if !buffer.is_empty() && buffer.log != Some(read.log) {
            buffer.close(totals);
            return None;
        }
        buffer.log = Some(read.log);
        let (route, mut upstream) = self.router.route(&read, leader, &self.cache);
        let filters_here = upstream.log != read.log;
        let mut is_confirmed = false;
        if let Some(Delivery { position, result }) = buffer.delivery.take() {
            let is_of_source = filters_here && position == upstream.position();
            match result {
                Ok(chunk) if chunk.batches.is_empty() => is_confirmed = position == upstream.position(),
                Ok(chunk) if position == read.position() => buffer.take(chunk, totals),
                Ok(chunk) if is_of_source => return Some(Need::Filter { read, source: Some(chunk) }),
                Err(codes::OUT_OF_RANGE) if is_of_source => return Some(Need::Filter { read, source: None }),
                // The result for another offset or isolation level says nothing about this one.
                Ok(_) => {}
                Err(codes::OUT_OF_RANGE) if position != read.position() => {}
                Err(code) => buffer.fail(code, totals),
            }
        }
        for _ in 0..MAX_RANGES_PER_TURN {
            if !buffer.is_open() {
                return None;
            }
            read.offset = buffer.next_offset;
            upstream.offset = buffer.next_offset;
            let cached = self.cache.lookup(&read);
            let cached_source =
                if filters_here && cached.is_none() { self.cache.lookup(&upstream) } else { None };
            if cached.is_none() && cached_source.is_none() {
                return Some(self.handle_miss(route, upstream, is_confirmed));
            }
            if let Some(read) = self.revalidation(&upstream, now) {
                return Some(Need::Request { route, read });
            }
            match cached {
                Some(chunk) => buffer.take(chunk, totals),
                None => return Some(Need::Filter { read, source: cached_source }),
            }
            is_confirmed = false;
        }
        Some(Need::Turn)
    }

    fn handle_miss(&self, route: Route, read: Read, is_confirmed: bool) -> Need {
        let watermarks = self.cache.watermarks(read.log);
        match watermarks.and_then(|watermarks| self.pollers.subscription_for(&read, watermarks, is_confirmed))
        {
            Some(log) => Need::Watch { log, is_guest: log != read.log },
            None => Need::Request { route, read },
        }
    }

    /// Returns a read that renews the watermarks of a log, if they are too old. It is at the end of the log, and so brings at most one batch.
    fn revalidation(&self, read: &Read, now: Instant) -> Option<Read> {
        let confirmed = self.cache.watermarks_received(read.log).max(self.pollers.confirmed_at(read.log))?;
        if now < confirmed + WATERMARK_TTL {
            return None;
        }
        Some(Read { max_bytes: 1, ..read.at(self.cache.watermarks(read.log)?.end_of(read.log)) })
    }

    /// Starts or joins the requests and filter jobs that the cursors need.
    fn start_reads(
        &mut self,
        consumer: &Consumer,
        response: &mut PendingResponse,
        needs: Vec<(PartitionKey, Need)>,
        is_due: bool,
        now: Instant,
    ) {
        let mut new_requests = IndexMap::<Route, BacklogRequest>::new();
        for (key, need) in needs {
            let Some(buffer) = response.buffers.get_mut(&key) else { continue };
            // A response that is due reads only for partitions without a result, and only once if other partitions have records.
            let lacks_result = buffer.is_empty();
            let may_repeat = !(buffer.was_requested && response.totals.has_records);
            let cursor = (consumer.id, key);
            let urgency = match need {
                Need::Filter { read, source } if lacks_result || !is_due => {
                    self.start_filter(read, source, cursor);
                    Some(Urgency::IfEmpty)
                }
                Need::Request { route, read } if (lacks_result && may_repeat) || !is_due => {
                    let urgency =
                        if self.is_scan(&route, &read) { Urgency::IfEmpty } else { Urgency::Required };
                    if self.backlog.join_request(&read, &cursor) {
                        buffer.was_requested = true;
                    } else if !consumer.throttle(now).is_zero() {
                        continue;
                    } else if let Some(request) = self.backlog.request_of(consumer.id, &route) {
                        request.waiters.push((cursor, None));
                    } else {
                        let new_request = || BacklogRequest::new(consumer.id, route.clone());
                        buffer.was_requested |=
                            new_requests.entry(route.clone()).or_insert_with(new_request).add(read, cursor);
                    }
                    Some(urgency)
                }
                _ => None,
            };
            if lacks_result {
                buffer.set_urgency(urgency, &mut response.totals);
            }
        }
        for request in new_requests.into_values() {
            self.send_backlog_request(request, consumer, response, now);
        }
    }

    /// Returns whether a peer is known to have records to filter for a read. It should then go on until it finds a match.
    fn is_scan(&self, route: &Route, read: &Read) -> bool {
        route.role == Role::Peer
            && self.cache.watermarks(read.log).is_some_and(|known| read.offset < known.end_of(read.log))
    }

    fn start_filter(&mut self, read: Read, source: Option<Chunk>, cursor: CursorId) {
        if self.backlog.join_filter(&read, &cursor) {
            return;
        }
        let id = self.outbox.next_request_id();
        self.backlog.add_filter(id, RunningFilter { read: read.clone(), waiters: vec![cursor] });
        self.outbox.actions.push_back(Action::Filter(FilterJob { id, read, source }));
    }

    fn send_backlog_request(
        &mut self,
        request: BacklogRequest,
        consumer: &Consumer,
        response: &PendingResponse,
        now: Instant,
    ) {
        let route = &request.route;
        // The first partition is read even if cached records have filled the response. It is cached for the next one, and so does not starve.
        let first_bytes = request.reads.first().map_or(0, |(_, read)| read.max_bytes);
        let max_bytes = response.totals.free_bytes.max(first_bytes.min(response.max_bytes));
        let is_scan = request.reads.values().all(|read| self.is_scan(route, read));
        let max_wait = if is_scan {
            response.demand.deadline.saturating_duration_since(now).min(TICK)
        } else {
            Duration::ZERO
        };
        let message = route
            .address(FetchRequest::default())
            .with_session_epoch(CLOSE_EPOCH)
            .with_max_wait_ms(wire_millis(max_wait))
            .with_min_bytes(1)
            .with_max_bytes(wire_bytes(max_bytes))
            .with_topics(fetch_topics(&request.reads));
        // A consumer of a view need not have the right to read its source.
        let reads_a_view = request.waiters.iter().any(|((_, key), _)| {
            response.buffers.get(key).and_then(|buffer| buffer.log).is_some_and(|log| log.view != 0)
        });
        let is_own_broker = matches!(&route.server, Server::Broker(address) if consumer.client.broker.as_ref() == Some(address));
        let owner = RequestOwner {
            consumer: consumer.id,
            client_id: consumer.client.client_id.clone(),
            uses_own_connection: is_own_broker && !reads_a_view,
        };
        let id = self.outbox.next_request_id();
        let upstream = UpstreamRequest {
            id,
            server: route.server.clone(),
            view: route.view,
            owner: Some(owner),
            message,
        };
        self.outbox.actions.push_back(Action::Send(upstream));
        self.backlog.add_request(id, request);
    }
}
