//! Fills a response within the consumer's limits, and turns it into a message.

use std::time::{Duration, Instant};

use bytes::Bytes;
use kafka_protocol::indexmap::IndexMap;
use kafka_protocol::messages::fetch_response::{AbortedTransaction, FetchableTopicResponse, PartitionData};
use kafka_protocol::messages::{FetchResponse, ProducerId};
use node_budget::{Budget, PIECE_BYTES, Priority, Reservation};

use super::cache::Watermarks;
use super::pacing::Demand;
use super::upstream::{Position, wire_millis};
use super::{PartitionKey, TopicKey, group_by_topic};
use crate::batch::{Batch, batches, join, with_control_gap};
use crate::ranges::{Amount, Chunk, Failures, Log};

/// The result of a read that a cursor has waited for. It goes straight to the cursor, because the cache may have no room for it.
#[derive(Clone, Debug)]
pub(super) struct Delivery {
    pub(super) position: Position,
    /// The records, which may be none, or an error code of Kafka.
    pub(super) result: Result<Chunk, i16>,
}

/// Says whether a response that is due still waits for the result of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Urgency {
    /// It waits, because a broker's response would have the partition's records and watermarks.
    Required,
    /// It waits only while it has no records at all. Filtering can take long, and must not delay the other partitions.
    IfEmpty,
}

/// A response that is being filled.
pub(super) struct PendingResponse {
    pub(super) begun: Instant,
    /// The time of the consumer's first request. It gets no watermarks that are older.
    pub(super) first_request: Instant,
    pub(super) demand: Demand,
    /// The consumer's limit for the whole response.
    pub(super) max_bytes: u64,
    /// The partitions that have been looked at, in the order of the response.
    pub(super) buffers: IndexMap<PartitionKey, PartitionBuffer>,
    pub(super) totals: Totals,
    /// Whether a cursor has left cached records for later, so that other consumers get their turn.
    pub(super) has_yielded: bool,
    /// Counts the records while the response waits.
    reservation: Option<Reservation>,
}

/// Sums over all partitions of a [`PendingResponse`].
#[derive(Default)]
pub(super) struct Totals {
    /// The bytes that the response may still take.
    pub(super) free_bytes: u64,
    /// The bytes that the response has taken.
    taken_bytes: u64,
    /// The bytes that count for `fetch.min.bytes`. A full partition counts with its limit.
    available_bytes: u64,
    /// Whether the response has anything but the empty batches of views.
    pub(super) has_records: bool,
    /// Whether a read has failed.
    has_failure: bool,
    /// The number of partitions that can take no more records.
    full_partitions: usize,
    /// The number of partitions that wait with [`Urgency::Required`].
    required: usize,
    /// The number of partitions that wait with [`Urgency::IfEmpty`].
    required_if_empty: usize,
}

impl PendingResponse {
    pub(super) fn new(demand: Demand, max_bytes: u64, first_request: Instant, now: Instant) -> Self {
        Self {
            begun: now,
            first_request,
            demand,
            max_bytes,
            buffers: IndexMap::new(),
            totals: Totals { free_bytes: max_bytes, ..Totals::default() },
            has_yielded: false,
            reservation: None,
        }
    }

    /// Returns whether the response need not wait for its deadline. `partitions` is the number of all the consumer's partitions.
    pub(super) fn is_complete(&self, partitions: usize) -> bool {
        let Totals { available_bytes, has_records, has_failure, full_partitions, .. } = self.totals;
        let is_enough = has_records && available_bytes >= self.demand.min_bytes.min(self.max_bytes);
        // A consumer may ask for no partition, only to wait.
        is_enough || has_failure || (partitions > 0 && full_partitions == partitions)
    }

    /// Returns whether the response waits for a backlog request or a filter job even if it is due.
    pub(super) fn awaits_a_read(&self) -> bool {
        self.totals.required > 0 || (self.totals.required_if_empty > 0 && !self.totals.has_records)
    }

    /// Counts the records so far in `budget`, unless they are few. Returns `false` if it has no room for them.
    pub(super) fn try_reserve(&mut self, budget: &Budget) -> bool {
        if self.totals.taken_bytes <= PIECE_BYTES as u64 {
            return true;
        }
        let missing = self.totals.taken_bytes - self.reservation.as_ref().map_or(0, Reservation::bytes);
        let Some(mut reservation) = budget.try_reserve(missing, Priority::Transfer) else { return false };
        if let Some(earlier) = self.reservation.take() {
            reservation.merge(earlier);
        }
        self.reservation = Some(reservation);
        true
    }

    /// Copies the records so far. A slice would keep its whole range in memory, even after the cache has evicted that.
    pub(super) fn copy_records(&mut self) {
        for buffer in self.buffers.values_mut() {
            for chunk in buffer.chunks.iter_mut().skip(buffer.copied_chunks) {
                chunk.batches = Bytes::copy_from_slice(&chunk.batches);
            }
            buffer.copied_chunks = buffer.chunks.len();
        }
    }

    /// Moves the deadline to `latest`, unless it is earlier.
    pub(super) fn limit_deadline(&mut self, latest: Instant) {
        self.demand.deadline = self.demand.deadline.min(latest);
    }
}

/// One partition of a [`PendingResponse`].
#[derive(Debug)]
pub(super) struct PartitionBuffer {
    /// The log of the records. It is `None` while the partition has no leader, or may not be read.
    pub(super) log: Option<Log>,
    /// The offset that the consumer has asked for.
    first_offset: i64,
    /// The offset after the records so far.
    pub(super) next_offset: i64,
    /// The consumer's limit for the partition.
    max_bytes: u64,
    chunks: Vec<Chunk>,
    /// The number of chunks, from the first one on, that share no memory with the cache.
    copied_chunks: usize,
    bytes: u64,
    pub(super) error_code: i16,
    /// Whether the error is that of a read. Other errors come from the rights or the metadata.
    has_failed: bool,
    is_full: bool,
    /// Whether a backlog request has read the partition for this response.
    pub(super) was_requested: bool,
    /// Set while the response waits for a read of this partition.
    urgency: Option<Urgency>,
    /// The result that the cursor has waited for, until the cursor looks at it.
    pub(super) delivery: Option<Delivery>,
}

impl PartitionBuffer {
    pub(super) fn new(offset: i64, max_bytes: u64) -> Self {
        Self {
            log: None,
            first_offset: offset,
            next_offset: offset,
            max_bytes,
            chunks: Vec::new(),
            copied_chunks: 0,
            bytes: 0,
            error_code: 0,
            has_failed: false,
            is_full: false,
            was_requested: false,
            urgency: None,
            delivery: None,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// Returns whether the partition can take more records.
    pub(super) fn is_open(&self) -> bool {
        self.error_code == 0 && !self.is_full
    }

    /// Takes the batches that fit. As in Kafka, only the first batch of a response may be longer than the limits (KIP-74).
    pub(super) fn take(&mut self, mut chunk: Chunk, totals: &mut Totals) {
        // A client skips only the records before its own offset. If a view has led it to the start of the log, it would get deleted ones.
        if !self.is_empty() && self.log.is_some_and(|log| log.view != 0) {
            chunk = chunk.without_records_before(self.next_offset);
        }
        let room = totals.free_bytes.min(self.max_bytes.saturating_sub(self.bytes));
        let is_filled = chunk.kept.bytes >= room;
        let chunk = chunk.up_to(room);
        if chunk.kept.bytes > room && totals.has_records {
            return self.close(totals);
        }
        totals.free_bytes = totals.free_bytes.saturating_sub(chunk.kept.bytes);
        totals.taken_bytes += chunk.kept.bytes;
        totals.available_bytes += chunk.kept.bytes;
        totals.has_records |= chunk.kept.records > 0 || self.log.is_some_and(|log| log.view == 0);
        self.bytes += chunk.kept.bytes;
        self.next_offset = chunk.next;
        // Some clients do not get past a response with only an empty batch. The batch behind it is the first one then.
        if is_filled && (totals.has_records || batches(&chunk.batches).any(Batch::is_control)) {
            self.close(totals);
        }
        self.chunks.push(chunk);
    }

    /// Notes an error. A consumer that gets records first sees the error with its next request.
    pub(super) fn refuse(&mut self, code: i16, totals: &mut Totals) {
        if self.is_empty() {
            self.error_code = code;
        } else {
            self.close(totals);
        }
    }

    /// Like [`Self::refuse`], for the error of a read. It also ends the wait of the response.
    pub(super) fn fail(&mut self, code: i16, totals: &mut Totals) {
        self.has_failed = self.is_empty();
        totals.has_failure |= self.has_failed;
        self.refuse(code, totals);
    }

    /// Removes an error that newer metadata may not give.
    pub(super) fn clear_refusal(&mut self) {
        if !self.has_failed {
            self.error_code = 0;
        }
    }

    /// Takes no more records.
    pub(super) fn close(&mut self, totals: &mut Totals) {
        self.is_full = true;
        totals.full_partitions += 1;
        totals.available_bytes += self.max_bytes.saturating_sub(self.bytes);
    }

    /// Sets whether the response waits for a read of this partition.
    pub(super) fn set_urgency(&mut self, urgency: Option<Urgency>, totals: &mut Totals) {
        if let Some(old) = std::mem::replace(&mut self.urgency, urgency) {
            *totals.count_of(old) -= 1;
        }
        if let Some(new) = urgency {
            *totals.count_of(new) += 1;
        }
    }

    /// Returns the watermarks for the consumer.
    pub(super) fn watermarks(&self, known: Option<Watermarks>) -> Watermarks {
        let Some((log, mut watermarks)) = self.log.zip(known) else { return Watermarks::UNKNOWN };
        if self.error_code != 0 {
            return Watermarks::UNKNOWN;
        }
        // Some clients compare the end with their offset to notice that they have read everything, so it must not be before the records.
        if !self.is_empty() {
            watermarks.high = watermarks.high.max(self.next_offset);
            if log.committed {
                watermarks.last_stable = watermarks.last_stable.max(self.next_offset);
            }
        }
        watermarks
    }
}

impl Totals {
    fn count_of(&mut self, urgency: Urgency) -> &mut usize {
        match urgency {
            Urgency::Required => &mut self.required,
            Urgency::IfEmpty => &mut self.required_if_empty,
        }
    }
}

/// A complete response. Its records still share the memory of the cache.
#[derive(Debug)]
pub struct Response {
    pub(super) session_id: i32,
    /// The time for which the consumer should pause.
    pub(super) throttle: Duration,
    pub(super) partitions: Vec<ListedPartition>,
    /// The number of all the consumer's partitions, listed or not.
    pub(super) partition_count: usize,
}

/// A partition that a response lists.
#[derive(Debug)]
pub(super) struct ListedPartition {
    pub(super) key: PartitionKey,
    pub(super) buffer: PartitionBuffer,
    pub(super) watermarks: Watermarks,
    /// Whether the client needs a control batch in place of an empty batch.
    pub(super) needs_control_gap: bool,
}

/// The counts for one partition of a response.
#[derive(Debug)]
pub struct PartitionUsage {
    /// The topic, as the consumer has named it.
    pub topic: TopicKey,
    /// The number of the partition.
    pub partition: i32,
    /// The error code in the response.
    pub error_code: i16,
    /// The records that the consumer would have read without a view.
    pub source: Amount,
    /// The records in the response.
    pub sent: Amount,
    /// The records of the source that the view could not evaluate.
    pub failures: Failures,
    /// The number of offsets between the consumer and the end of the partition, if that is known.
    pub lag: Option<i64>,
}

impl Response {
    /// Returns whether the consumer reads a single partition of a view, and gets only an empty batch that is not a control batch.
    pub fn is_single_plain_gap(&self) -> bool {
        let ([ListedPartition { buffer, needs_control_gap: false, .. }], 1) =
            (&self.partitions[..], self.partition_count)
        else {
            return false;
        };
        let mut all = buffer.chunks.iter().flat_map(|chunk| batches(&chunk.batches));
        buffer.log.is_some_and(|log| log.view != 0)
            && !buffer.is_empty()
            && all.all(|batch| batch.records() == 0 && !batch.is_control())
    }

    /// Returns the message, and the counts of each partition in it. This may copy the records, so the caller should hold no lock.
    pub fn into_message(self) -> (FetchResponse, Vec<PartitionUsage>) {
        let usages = self.partitions.iter().map(ListedPartition::usage).collect();
        let partitions = self.partitions.into_iter().map(|listed| (listed.key.0.clone(), listed.into_data()));
        let topic = |(key, partitions): (TopicKey, _)| {
            FetchableTopicResponse::default()
                .with_topic(key.name())
                .with_topic_id(key.id())
                .with_partitions(partitions)
        };
        let message = FetchResponse::default()
            .with_session_id(self.session_id)
            .with_throttle_time_ms(wire_millis(self.throttle))
            .with_responses(group_by_topic(partitions).into_iter().map(topic).collect());
        (message, usages)
    }
}

impl ListedPartition {
    fn usage(&self) -> PartitionUsage {
        let Self { key: (topic, partition), buffer, watermarks, .. } = self;
        let mut usage = PartitionUsage {
            topic: topic.clone(),
            partition: *partition,
            error_code: buffer.error_code,
            source: Amount::default(),
            sent: Amount::default(),
            failures: Failures::default(),
            lag: (watermarks.high >= 0).then(|| watermarks.high.saturating_sub(buffer.next_offset)),
        };
        for chunk in &buffer.chunks {
            usage.source += chunk.source;
            usage.sent += chunk.kept;
            usage.failures += chunk.failures.clone();
        }
        usage
    }

    fn into_data(self) -> PartitionData {
        let Self { key: (_, partition), buffer, watermarks, needs_control_gap } = self;
        let is_view = buffer.log.is_some_and(|log| log.view != 0);
        let aborted =
            buffer.log.is_some_and(|log| log.committed).then(|| aborted_transactions(&buffer.chunks));
        let mut parts: Vec<Bytes> = buffer.chunks.into_iter().map(|chunk| chunk.batches).collect();
        let records = match (is_view, parts.len()) {
            (true, _) if needs_control_gap => with_control_gap(join(&parts), buffer.first_offset),
            (true, _) => join(&parts),
            (false, 1) => parts.remove(0),
            (false, _) => parts.concat().into(),
        };
        PartitionData::default()
            .with_partition_index(partition)
            .with_error_code(buffer.error_code)
            .with_high_watermark(watermarks.high)
            .with_last_stable_offset(watermarks.last_stable)
            .with_log_start_offset(watermarks.log_start)
            .with_aborted_transactions(aborted)
            .with_records(Some(records))
    }
}

/// Returns the aborted transactions of several chunks. One that is in two chunks comes once, because clients end a transaction once.
fn aborted_transactions(chunks: &[Chunk]) -> Vec<AbortedTransaction> {
    let mut aborted: Vec<_> = chunks.iter().flat_map(|chunk| chunk.aborted.iter().copied()).collect();
    aborted.sort_unstable_by_key(|(producer, first)| (*first, *producer));
    aborted.dedup();
    let transaction = |(producer, first)| {
        AbortedTransaction::default().with_producer_id(ProducerId(producer)).with_first_offset(first)
    };
    aborted.into_iter().map(transaction).collect()
}
