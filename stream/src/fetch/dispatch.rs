//! Starts the backlog requests and the filter jobs that cursors need, or joins those in progress.

use std::time::{Duration, Instant};

use kafka_protocol::indexmap::IndexMap;
use kafka_protocol::messages::FetchRequest;

use super::backlog::{BacklogRequest, RunningFilter};
use super::consumer::Consumer;
use super::cursors::Need;
use super::progress::TICK;
use super::response::{PendingResponse, Urgency};
use super::routing::{Role, Route, Server};
use super::session::CLOSE_EPOCH;
use super::upstream::{fetch_topics, wire_bytes, wire_millis};
use super::{Action, CursorId, Fetcher, FilterJob, PartitionKey, Read, RequestOwner, UpstreamRequest};
use crate::ranges::Chunk;

impl Fetcher {
    /// Starts or joins the requests and filter jobs that the cursors need.
    pub(super) fn start_reads(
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
                    if let Some(sent) = self.backlog.join_request(&read, &cursor) {
                        // A request that is older than the consumer does not confirm the watermarks for it.
                        buffer.was_requested |= sent >= response.first_request;
                    } else if !consumer.throttle(now).is_zero() {
                        continue;
                    } else if let Some(request) = self.backlog.request_of(consumer.id, &route) {
                        request.waiters.push((cursor, None));
                    } else {
                        let new_request = || BacklogRequest::new(consumer.id, route.clone(), now);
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
