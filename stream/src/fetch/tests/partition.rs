//! The log of a partition, with its transactions.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use kafka_protocol::indexmap::IndexMap;
use kafka_protocol::messages::fetch_response::AbortedTransaction;
use kafka_protocol::records::{Compression, Record, RecordBatchEncoder, RecordEncodeOptions, TimestampType};

struct StoredBatch {
    offsets: Range<i64>,
    bytes: Bytes,
    is_marker: bool,
    is_aborted: bool,
    producer: Option<i64>,
    /// The key and the value of the first record.
    row: (Option<Bytes>, Option<Bytes>),
    appended: Instant,
    /// The last stable offset after this batch was appended.
    last_stable: i64,
}

#[derive(Default)]
pub(super) struct Partition {
    pub(super) leader: usize,
    pub(super) epoch: i32,
    /// Whether the broker in the node's rack has a replica.
    pub(super) has_near_replica: bool,
    pub(super) log_start: i64,
    /// The offset of a batch that the brokers cannot read.
    pub(super) damaged: Option<i64>,
    /// It also has the batches before the start of the log, for the oracle.
    batches: Vec<StoredBatch>,
    /// The first offset of each leader epoch that has records.
    epoch_starts: BTreeMap<i32, i64>,
    /// The first offset of each producer's open transaction.
    open: BTreeMap<i64, i64>,
    /// The producer of each aborted transaction, and its offsets up to the marker.
    aborted: Vec<(i64, Range<i64>)>,
}

impl Partition {
    pub(super) fn high(&self) -> i64 {
        self.batches.last().map_or(0, |batch| batch.offsets.end)
    }

    pub(super) fn last_stable(&self) -> i64 {
        self.open.values().copied().min().unwrap_or(self.high())
    }

    /// Returns the last stable offset and the high watermark at an earlier time.
    pub(super) fn ends_at(&self, time: Instant) -> (i64, i64) {
        let count = self.batches.partition_point(|batch| batch.appended <= time);
        self.batches[..count].last().map_or((0, 0), |batch| (batch.last_stable, batch.offsets.end))
    }

    pub(super) fn bytes(&self) -> usize {
        self.batches.iter().map(|batch| batch.bytes.len()).sum()
    }

    /// Appends a batch. With a producer, it belongs to that producer's transaction.
    pub(super) fn append(&mut self, records: i64, value_bytes: usize, producer: Option<i64>, now: Instant) {
        let first = self.high();
        if let Some(producer) = producer {
            self.open.entry(producer).or_insert(first);
        }
        let value = Bytes::from(vec![b'v'; value_bytes]);
        let record = |index| Record {
            sequence: index as i32,
            value: Some(value.clone()),
            ..empty_record(first + index, producer)
        };
        self.push(&Vec::from_iter((0..records).map(record)), producer, now);
    }

    /// Appends a batch with one record that has a key.
    pub(super) fn append_keyed(&mut self, key: Bytes, value: Option<Bytes>, now: Instant) {
        self.push(&[Record { key: Some(key), value, ..empty_record(self.high(), None) }], None, now);
    }

    /// Removes the batches from an offset on, as an unclean election does.
    pub(super) fn truncate(&mut self, end: i64) {
        self.batches.retain(|batch| batch.offsets.end <= end);
        let high = self.high();
        self.epoch_starts.retain(|_, start| *start < high);
    }

    /// Removes the old values of each key, and all tombstones. The last batch stays, like the segment that is being written.
    pub(super) fn compact(&mut self) {
        let active = self.batches.pop();
        let latest =
            BTreeMap::from_iter(self.batches.iter().map(|batch| (batch.row.0.clone(), batch.offsets.end)));
        self.batches.retain(|batch| batch.row.1.is_some() && latest[&batch.row.0] == batch.offsets.end);
        self.batches.extend(active);
    }

    /// Answers `OffsetForLeaderEpoch`: the offset at which an epoch ends, and the last epoch up to it that has records.
    pub(super) fn end_of_epoch(&self, epoch: i32) -> (i64, i32) {
        let earlier = self.epoch_starts.range(..=epoch).next_back().map_or(-1, |(epoch, _)| *epoch);
        (self.epoch_starts.range(epoch + 1..).next().map_or(self.high(), |(_, start)| *start), earlier)
    }

    /// Appends the marker of a producer's transaction, if one is open.
    pub(super) fn end_transaction(&mut self, producer: i64, commits: bool, now: Instant) {
        let Some(first) = self.open.remove(&producer) else { return };
        if !commits {
            self.aborted.push((producer, first..self.high()));
            for batch in self.batches.iter_mut().filter(|batch| batch.offsets.start >= first) {
                batch.is_aborted |= batch.producer == Some(producer);
            }
        }
        let key = Some(vec![0, 0, 0, commits.into()].into());
        let marker = Record { control: true, key, ..empty_record(self.high(), Some(producer)) };
        self.push(&[marker], Some(producer), now);
    }

    fn push(&mut self, records: &[Record], producer: Option<i64>, now: Instant) {
        let mut bytes = BytesMut::new();
        let options = RecordEncodeOptions { version: 2, compression: Compression::None };
        let stamp = |record: &Record| Record { partition_leader_epoch: self.epoch, ..record.clone() };
        RecordBatchEncoder::encode(&mut bytes, &Vec::from_iter(records.iter().map(stamp)), &options).unwrap();
        let offsets = self.high()..self.high() + records.len() as i64;
        self.epoch_starts.entry(self.epoch).or_insert(offsets.start);
        self.batches.push(StoredBatch {
            last_stable: self.open.values().copied().min().unwrap_or(offsets.end),
            offsets,
            bytes: bytes.freeze(),
            is_marker: records[0].control,
            is_aborted: false,
            producer,
            row: (records[0].key.clone(), records[0].value.clone()),
            appended: now,
        });
    }

    fn batches_in(&self, offsets: Range<i64>) -> impl Iterator<Item = &StoredBatch> {
        let first = self.batches.partition_point(|batch| batch.offsets.end <= offsets.start);
        self.batches[first..].iter().take_while(move |batch| batch.offsets.start < offsets.end)
    }

    /// Reads as a broker does: it cuts the last batch off at the limit, but the first batch of a response is whole (KIP-74).
    pub(super) fn read(&self, offsets: Range<i64>, mut limit: usize, is_first: bool) -> Bytes {
        let mut records = Vec::new();
        for batch in self.batches_in(offsets) {
            if records.is_empty() && batch.bytes.len() > limit {
                if !is_first {
                    break;
                }
                limit = batch.bytes.len();
            }
            records.extend_from_slice(&batch.bytes);
            if records.len() >= limit {
                break;
            }
        }
        records.truncate(limit);
        records.into()
    }

    pub(super) fn aborted_in(&self, offsets: Range<i64>) -> Vec<AbortedTransaction> {
        let overlapping =
            self.aborted.iter().filter(|(_, span)| span.end >= offsets.start && span.start < offsets.end);
        let transaction = |(producer, span): &(i64, Range<i64>)| {
            AbortedTransaction::default().with_producer_id((*producer).into()).with_first_offset(span.start)
        };
        overlapping.map(transaction).collect()
    }

    /// Returns the offsets of the records that an application must get.
    pub(super) fn visible(&self, offsets: Range<i64>, committed: bool) -> impl Iterator<Item = i64> {
        self.batches_in(offsets.clone())
            .filter(move |batch| !(batch.is_marker || committed && batch.is_aborted))
            .flat_map(|batch| batch.offsets.clone())
            .filter(move |offset| offsets.contains(offset))
    }
}

fn empty_record(offset: i64, producer: Option<i64>) -> Record {
    Record {
        transactional: producer.is_some(),
        control: false,
        delete_horizon: false,
        partition_leader_epoch: 0,
        producer_id: producer.unwrap_or(-1),
        producer_epoch: 0,
        timestamp_type: TimestampType::Creation,
        offset,
        sequence: 0,
        timestamp: 0,
        key: None,
        value: None,
        headers: IndexMap::new(),
    }
}
