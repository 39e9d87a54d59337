//! Sends a planned request, and hands the records of its response to the cache and to the consumers.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::Bytes;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{FetchRequest, FetchResponse};
use naming::NodeId;
use stream::batch::batches;
use stream::polls::{Advance, Poll, Position, Read as _};
use stream::ranges::{Amount, Chunk, Failures};
use stream::session::Listing;

use super::routing::{Route, Server};
use super::{Ends, Fetches, LookedAt, Outcome, Wanted};
use crate::cluster::topic_name;
use crate::codes::{NOT_LEADER, OUT_OF_RANGE, TOPIC_REFUSED};
use crate::neighbours::Found;

/// Bytes that the node reads of a partition at a time.
const CHUNK: i32 = 1 << 20;
/// Bytes that the node reads of all partitions in one request.
const ANSWER: i32 = 8 << 20;

/// The result of a request for one partition.
#[derive(Clone)]
pub(super) enum Reply {
    Records(Chunk, Option<Ends>),
    /// The partition has no new records, and the same watermarks as before.
    Unchanged,
    /// The read ends without records and without an error. Its consumers ask again.
    Retry,
    Failed(i16),
}

impl Reply {
    /// Returns the reply for a partition that the response does not list.
    pub(super) fn missing(listing: Listing) -> Self {
        if listing == Listing::Incremental { Self::Unchanged } else { Self::Failed(NOT_LEADER) }
    }

    /// Converts a partition of a response that has `total` bytes of records. A node that filters also tells what it has looked at.
    pub(super) fn of(read: &Wanted, data: PartitionData, looked_at: Option<LookedAt>, total: usize) -> Self {
        match data.error_code {
            0 => {}
            OUT_OF_RANGE | TOPIC_REFUSED => return Self::Failed(data.error_code),
            _ => return Self::Failed(NOT_LEADER),
        }
        let ends = Ends::of(&data, read.log.epoch);
        let records = data.records.unwrap_or_default();
        let (mut len, mut count, mut next) = (0, 0, read.offset);
        for batch in batches(&records) {
            len += batch.byte_len();
            count += batch.records() as u64;
            next = batch.next_offset();
        }
        // A part of an answer would keep all of it in memory.
        let batches =
            if len * 2 > total { records.slice(..len) } else { Bytes::copy_from_slice(&records[..len]) };
        let aborted = data.aborted_transactions.unwrap_or_default().into_iter();
        let aborted = aborted.map(|aborted| (aborted.producer_id.0, aborted.first_offset)).collect();
        let kept = Amount { records: count, bytes: len as u64 };
        let (source, failures) = looked_at.unwrap_or((kept, Failures::default()));
        Self::Records(Chunk { batches, next, aborted, source, kept, failures }, ends)
    }
}

/// Returns the bytes of records in a response.
pub(super) fn record_bytes(response: &FetchResponse) -> usize {
    let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    partitions.map(|data| data.records.as_ref().map_or(0, Bytes::len)).sum()
}

/// Advances the session of a request, if it has one. Returns which partitions the response lists.
pub(super) fn listing(poll: &mut Poll<Wanted>, response: &FetchResponse) -> Listing {
    poll.session.as_mut().map_or(Listing::Full, |session| session.handle_response(response))
}

impl Fetches {
    pub(super) async fn send(self: Arc<Self>, route: Route, mut poll: Poll<Wanted>) {
        let replies = match &route.server {
            Server::Broker(source) => self.ask_broker(source, &mut poll).await,
            Server::Node(node) => self.ask_node(*node, &mut poll).await,
        };
        let replies = replies.unwrap_or_else(|| vec![Reply::Retry; poll.reads.len()]);
        let moved = self.settle(route, poll, replies);
        if !moved.is_empty() {
            // The next request goes to the new leader.
            _ = self.cluster.refresh().await;
            let mut ledger = self.ledger.lock();
            moved.into_iter().for_each(|position| ledger.finish(position, Err(NOT_LEADER)));
        }
    }

    /// Returns a reply for each read. `None` if the node fails, so that the next try goes to a broker.
    async fn ask_node(&self, node: NodeId, poll: &mut Poll<Wanted>) -> Option<Vec<Reply>> {
        let view = poll.reads.first()?.view.clone()?;
        let (Found { answer, amounts }, listing) = loop {
            let request =
                self.request(poll, |read| FetchTopic::default().with_topic(topic_name(&read.topic)));
            let found = self.neighbours.ask(node, &self.cluster.id(), &view, &request).await?;
            match listing(poll, &found.answer) {
                Listing::Lost => {}
                listing => break (found, listing),
            }
        };
        let total = record_bytes(&answer);
        self.counts.node_bytes.add(total as u64);
        let partitions = answer.responses.into_iter().flat_map(|topic| {
            let name: Arc<str> = topic.topic.as_str().into();
            topic.partitions.into_iter().map(move |data| ((Arc::clone(&name), data.partition_index), data))
        });
        let mut partitions: HashMap<_, _> =
            partitions.zip(amounts).map(|((key, data), amount)| (key, (data, amount))).collect();
        let reply = |read: &Wanted| match partitions.remove(&(Arc::clone(&read.topic), read.log.partition)) {
            Some((data, amount)) => Reply::of(read, data, Some(amount), total),
            None => Reply::missing(listing),
        };
        Some(poll.reads.iter().map(reply).collect())
    }

    /// Ends a request. Returns the reads whose partitions may have another leader; their consumers are still waiting.
    fn settle(&self, route: Route, poll: Poll<Wanted>, replies: Vec<Reply>) -> Vec<Position> {
        // A consumer that saw the records before the session has advanced would fetch the next ones a second time.
        let mut ledger = self.ledger.lock();
        let (mut advances, mut outcomes, mut moved) = (Vec::new(), Vec::new(), Vec::new());
        for (read, reply) in poll.reads.iter().zip(replies) {
            let is_answered = !matches!(reply, Reply::Retry);
            let outcome = self.keep(read, reply);
            let end = self.end(&read.log).filter(|_| is_answered);
            let chunk = outcome.as_ref().ok();
            advances.push(chunk.zip(end).map(|(chunk, end)| Advance {
                next: chunk.next,
                bytes: chunk.kept.bytes,
                is_behind: chunk.next < end,
            }));
            match outcome {
                Err(NOT_LEADER) => moved.push(read.position()),
                outcome => outcomes.push((read.position(), outcome)),
            }
        }
        ledger.polls.entry(route).or_default().finish(poll, &advances, Instant::now());
        outcomes.into_iter().for_each(|(position, outcome)| ledger.finish(position, outcome));
        moved
    }

    /// Stores the records and the watermarks of a reply.
    fn keep(&self, read: &Wanted, reply: Reply) -> Outcome {
        let partition = (read.log.topic, read.log.partition);
        match reply {
            Reply::Records(chunk, ends) => {
                if let Some(ends) = ends {
                    self.ends.lock().entry(partition).or_insert(ends).advance(ends);
                }
                Ok(self.store(read, chunk))
            }
            Reply::Unchanged => {
                self.ends.lock().entry(partition).and_modify(|ends| ends.told = Instant::now());
                Ok(read.no_records())
            }
            Reply::Retry => Ok(read.no_records()),
            Reply::Failed(error) => Err(error),
        }
    }

    /// Builds the request for a poll. `topic` names the topic of a read.
    pub(super) fn request(
        &self,
        poll: &mut Poll<Wanted>,
        topic: impl Fn(&Wanted) -> FetchTopic,
    ) -> FetchRequest {
        let Poll { reads, terms, session, .. } = poll;
        // A broker fills its answer in order, and only the first batch may be longer than `CHUNK`. So each partition is first in turn.
        let first = self.requests.fetch_add(1, Ordering::Relaxed) % reads.len().max(1);
        reads.rotate_left(first);
        let (mut topics, mut indexes) = (Vec::new(), HashMap::new());
        for read in &*reads {
            let index = *indexes.entry(read.log.topic).or_insert_with(|| {
                topics.push(topic(read));
                topics.len() - 1
            });
            let partition = FetchPartition::default()
                .with_partition(read.log.partition)
                .with_current_leader_epoch(read.log.epoch)
                .with_fetch_offset(read.offset)
                .with_partition_max_bytes(CHUNK);
            topics[index].partitions.push(partition);
        }
        let wait = terms.deadline.saturating_duration_since(Instant::now());
        let mut request = FetchRequest::default()
            .with_max_wait_ms(wait.as_micros().div_ceil(1000) as i32)
            // A broker counts at most `CHUNK` bytes of a partition, and a consumer may allow more.
            .with_min_bytes(terms.min_bytes.min(CHUNK as u64 / 2) as i32)
            .with_max_bytes(ANSWER)
            .with_isolation_level(reads.iter().any(|read| read.log.committed).into())
            .with_session_epoch(-1)
            .with_topics(topics);
        if let Some(session) = session {
            session.compress(&mut request);
        }
        request
    }
}
