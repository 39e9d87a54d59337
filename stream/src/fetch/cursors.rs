//! Moves cursors on over the records that the node has, and finds out what each of them needs next.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::cache::Watermarks;
use super::consumer::{Consumer, Cursor};
use super::progress::TICK;
use super::response::{Delivery, PartitionBuffer, PendingResponse, Totals};
use super::routing::Route;
use super::{Fetcher, PartitionKey, Read, RefreshReason, Subject, TopicKey};
use crate::codes;
use crate::metadata::{Leader, Metadata};
use crate::ranges::{Chunk, Log};

/// Cached records are served only if the server has confirmed the start of their log within this time.
const WATERMARK_TTL: Duration = Duration::from_secs(4);
/// Maximum number of cached ranges that a cursor takes before other consumers get their turn.
const MAX_RANGES_PER_TURN: usize = 1024;

/// The thing that a cursor needs, after it has taken all cached records.
pub(super) enum Need {
    /// The cursor is at the end of its log, and watches this subscription.
    Watch { log: Log, is_guest: bool },
    /// A view has to be applied to its source. The source is `None` if the offset is outside of its log.
    Filter { read: Read, source: Option<Chunk> },
    /// A server has to be read.
    Request { route: Route, read: Read },
    /// The cache has further records, which the cursor takes in its next turn.
    Turn,
}

/// The meaning of a [`Delivery`] for a cursor.
enum Delivered {
    /// The server has accepted the cursor's offset, and has no records there.
    Nothing,
    Records(Chunk),
    /// The source of the cursor's view. It is `None` if the offset is outside of the log.
    Source(Option<Chunk>),
    /// An error code for the consumer.
    Failure(i16),
    /// The read at the end of the log has failed. A damaged batch there must not keep a consumer from the records before it.
    FailureElsewhere,
    /// The result is for another offset or isolation level.
    Unrelated,
}

/// Returns what a delivery means for the cursor that wants `read`, and gets it by the request `upstream`.
fn classify(Delivery { position, result }: Delivery, read: &Read, upstream: &Read) -> Delivered {
    let is_own = position == read.position();
    let is_of_upstream = position == upstream.position();
    let (_, offset) = position;
    match result {
        Ok(chunk) if chunk.batches.is_empty() && is_of_upstream => Delivered::Nothing,
        Ok(chunk) if chunk.batches.is_empty() => Delivered::Unrelated,
        Ok(chunk) if is_own => Delivered::Records(chunk),
        Ok(chunk) if is_of_upstream => Delivered::Source(Some(chunk)),
        Err(codes::OUT_OF_RANGE) if is_own => Delivered::Failure(codes::OUT_OF_RANGE),
        Err(codes::OUT_OF_RANGE) if is_of_upstream => Delivered::Source(None),
        Ok(_) | Err(codes::OUT_OF_RANGE) => Delivered::Unrelated,
        Err(code @ (codes::NOT_LEADER | codes::TOPIC_REFUSED)) => Delivered::Failure(code),
        Err(code) if offset == read.offset => Delivered::Failure(code),
        Err(_) => Delivered::FailureElsewhere,
    }
}

/// The times that decide whether watermarks are recent enough for a response.
#[derive(Clone, Copy)]
struct Times {
    first_request: Instant,
    response_begun: Instant,
    now: Instant,
}

impl Fetcher {
    /// Lets each cursor that is awake take its records. Returns the cursors that need a request or a filter job.
    pub(super) fn advance_cursors(
        &mut self,
        consumer: &mut Consumer,
        response: &mut PendingResponse,
        now: Instant,
    ) -> Vec<(PartitionKey, Need)> {
        let metadata = Arc::clone(&self.router.metadata);
        let times = Times { first_request: response.first_request, response_begun: response.begun, now };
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
                Ok((read, leader)) => self.take_records(read, &leader, buffer, totals, times),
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
        let wanted_id = match (subject.view, topic) {
            (Some(view), _) => view.source_id,
            (None, TopicKey::Id(id)) => id.as_u128(),
            (None, TopicKey::Name(_)) => leader.topic_id,
        };
        if wanted_id != leader.topic_id {
            self.outbox.request_refresh(RefreshReason::ConsumerIsAhead);
            return Err(if topic.as_name().is_some() {
                codes::UNKNOWN_TOPIC
            } else {
                codes::UNKNOWN_TOPIC_ID
            });
        }
        if (0..leader.epoch).contains(&cursor.leader_epoch) {
            return Err(codes::OLD_EPOCH);
        }
        // The consumer has validated its position in the new leader's log, and does not do so again.
        if cursor.leader_epoch > leader.epoch {
            self.outbox.request_refresh(RefreshReason::ConsumerIsAhead);
            return Err(codes::NEW_EPOCH);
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
        times: Times,
    ) -> Option<Need> {
        // A new leader may have other records after those in the buffer.
        if !buffer.is_empty() && buffer.log != Some(read.log) {
            buffer.close(totals);
            return None;
        }
        buffer.log = Some(read.log);
        let watermarks = self.cache.watermarks_since(read.log, times.first_request);
        let (mut route, mut upstream) = self.router.route(&read, leader, &self.cache);
        if watermarks.is_none() {
            route = route.via_leader(leader);
        }
        let filters_here = upstream.log != read.log;
        let mut is_accepted = false;
        match buffer.delivery.take().map(|delivery| classify(delivery, &read, &upstream)) {
            Some(Delivered::Nothing) => is_accepted = true,
            // The request was older than the consumer. Its records wait in the cache for the leader's watermarks.
            Some(Delivered::Records(chunk) | Delivered::Source(Some(chunk)))
                if watermarks.is_none() && chunk.source.bytes > 0 => {}
            Some(Delivered::Records(chunk)) => buffer.take(chunk, totals),
            Some(Delivered::Source(source)) => return Some(Need::Filter { read, source }),
            Some(Delivered::Failure(code)) => buffer.fail(code, totals),
            Some(Delivered::FailureElsewhere) => return Some(Need::Request { route, read: upstream }),
            Some(Delivered::Unrelated) | None => {}
        }
        for _ in 0..MAX_RANGES_PER_TURN {
            read.offset = buffer.next_offset;
            upstream.offset = buffer.next_offset;
            if buffer.error_code != 0 {
                return None;
            }
            // Even a full buffer watches, because its response may tell the consumer that it has reached the end.
            if !buffer.is_open() {
                return self.watch(&upstream, watermarks?, false);
            }
            let cached = self.cache.lookup(&read, times.now);
            let cached_source =
                if filters_here && cached.is_none() { self.cache.lookup(&upstream, times.now) } else { None };
            let Some(found) = cached.as_ref().or(cached_source.as_ref()) else {
                let watch = watermarks.and_then(|watermarks| self.watch(&upstream, watermarks, is_accepted));
                return watch.or(Some(Need::Request { route, read: upstream }));
            };
            if !watermarks
                .is_some_and(|watermarks| self.may_serve(&upstream.at(found.next), watermarks, times))
            {
                // A read at the end of the log renews the watermarks, and brings at most one batch.
                let end = self.cache.watermarks(read.log)?.end_of(read.log);
                return Some(Need::Request { route, read: Read { max_bytes: 1, ..upstream.at(end) } });
            }
            match cached {
                Some(chunk) => buffer.take(chunk, totals),
                None => return Some(Need::Filter { read, source: cached_source }),
            }
            is_accepted = false;
        }
        Some(Need::Turn)
    }

    /// Returns the subscription that has news as soon as `read` has records. `is_accepted` says that the server has just had none for it.
    fn watch(&self, read: &Read, watermarks: Watermarks, is_accepted: bool) -> Option<Need> {
        let log = self.pollers.subscription_for(read, watermarks, is_accepted)?;
        Some(Need::Watch { log, is_guest: log != read.log })
    }

    /// Returns whether the watermarks are recent enough to serve the cached records in front of the read `next`.
    fn may_serve(&self, next: &Read, watermarks: Watermarks, times: Times) -> bool {
        let received = self.cache.watermarks_received(next.log);
        let confirmed = received.max(self.pollers.confirmed_at(next.log));
        if confirmed.is_none_or(|confirmed| times.now >= confirmed + WATERMARK_TTL) {
            return false;
        }
        // The consumer must not see a lag of 0 at an old end. If it watches a subscription, the response waits for a poller that has paused.
        next.offset < watermarks.end_of(next.log)
            || received >= Some(times.response_begun)
            || self.watch(next, watermarks, false).is_some()
    }
}
