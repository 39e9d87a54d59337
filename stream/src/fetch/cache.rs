//! The cached records, and the watermarks that say which of them may be served.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use kafka_protocol::messages::fetch_response::PartitionData;

use super::Read;
use crate::batch::batches;
use crate::metadata::Metadata;
use crate::ranges::{Chunk, Log, Ranges};
use crate::shares::Shares;
use crate::tails::{OffsetAndEpoch, Tails};

/// Maximum age of cached records. Compaction removes records in the middle of a log, and tells nobody.
const MAX_AGE: Duration = Duration::from_secs(600);
/// Maximum age of the cached records of a topic that may be compacted, while the node does not know its settings.
const MAX_AGE_WITHOUT_SETTINGS: Duration = Duration::from_secs(1);
/// The records of a compacted topic expire after this fraction of `delete.retention.ms`.
///
/// A consumer must reach a tombstone within that time after it has read the old value, and the age of the cache counts. Records may
/// age three times: as a peer's source, as its view, and as this node's view.
const RETENTION_DIVISOR: u32 = 10;

/// The offsets at which a partition begins and ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Watermarks {
    pub(super) log_start: i64,
    pub(super) last_stable: i64,
    pub(super) high: i64,
}

impl Watermarks {
    /// The values that a response has if the watermarks are not known.
    pub(super) const UNKNOWN: Self = Self { log_start: -1, last_stable: -1, high: -1 };

    pub(super) fn of(data: &PartitionData) -> Option<Self> {
        (data.high_watermark >= 0).then_some(Self {
            log_start: data.log_start_offset,
            last_stable: data.last_stable_offset,
            high: data.high_watermark,
        })
    }

    /// Returns the offset up to which a log can be read with its isolation level.
    pub(super) fn end_of(self, log: Log) -> i64 {
        if log.committed { self.last_stable } else { self.high }
    }
}

struct KnownWatermarks {
    watermarks: Watermarks,
    /// The time of the last response that listed the partition.
    received: Instant,
    /// The time at which the last request was sent that has brought the leader's watermarks.
    leader_asked: Option<Instant>,
}

pub(super) struct Cache {
    ranges: Ranges,
    /// The key is [`Log::partition_only`], so each leader has its own entry.
    watermarks: HashMap<Log, KnownWatermarks>,
    unmatched_tails: Tails,
    shares: Shares,
    /// `delete.retention.ms` by the ids of topics. It is `Duration::MAX` for a topic that is not compacted.
    tombstone_retentions: HashMap<u128, Duration>,
}

impl Cache {
    pub(super) fn new(capacity_bytes: u64) -> Self {
        Self {
            ranges: Ranges::new(capacity_bytes),
            watermarks: HashMap::new(),
            unmatched_tails: Tails::default(),
            shares: Shares::default(),
            tombstone_retentions: HashMap::new(),
        }
    }

    pub(super) fn set_tombstone_retentions(&mut self, retentions: HashMap<u128, Duration>) {
        self.tombstone_retentions = retentions;
    }

    /// Returns the earliest time at which a range of this log may have been stored, if it is to be served now.
    fn oldest_usable(&self, log: Log, now: Instant) -> Instant {
        now - match self.tombstone_retentions.get(&log.topic) {
            Some(retention) => MAX_AGE.min(*retention / RETENTION_DIVISOR),
            None => MAX_AGE_WITHOUT_SETTINGS,
        }
    }

    /// Returns the cached records of a read.
    pub(super) fn lookup(&self, read: &Read, now: Instant) -> Option<Chunk> {
        let watermarks = self.watermarks(read.log)?;
        // Only the leader can say what a consumer has to do before the start of the log.
        if !(watermarks.log_start..watermarks.high).contains(&read.offset) {
            return None;
        }
        self.ranges.lookup(read.log, read.offset, watermarks.last_stable, self.oldest_usable(read.log, now))
    }

    /// Caches the result of a read.
    pub(super) fn store(&mut self, read: &Read, chunk: &Chunk, now: Instant) {
        let Some(first) = batches(&chunk.batches).next() else { return };
        // A view that stops at errors has not looked at the records before the offset.
        let start = if read.stops_at_errors { read.offset } else { first.base_offset().min(read.offset) };
        self.ranges.remove_outdated(read.log, read.offset, self.oldest_usable(read.log, now));
        self.ranges.insert(read.log, start, chunk.clone(), now);
        if read.log.view != 0 {
            self.unmatched_tails.note(read.log, start, chunk);
            self.shares.note(read.log, chunk);
        }
    }

    pub(super) fn watermarks(&self, log: Log) -> Option<Watermarks> {
        Some(self.watermarks.get(&log.partition_only())?.watermarks)
    }

    /// Returns the watermarks of a log, if the leader has answered a request that was sent at `time` or later.
    pub(super) fn watermarks_since(&self, log: Log, time: Instant) -> Option<Watermarks> {
        let known = self.watermarks.get(&log.partition_only())?;
        (known.leader_asked? >= time).then_some(known.watermarks)
    }

    /// Returns the time of the last response that listed the partition.
    pub(super) fn watermarks_received(&self, log: Log) -> Option<Instant> {
        Some(self.watermarks.get(&log.partition_only())?.received)
    }

    /// Notes the watermarks in a response. They never fall under one leader: lower ones come from a lagging replica or an older response.
    ///
    /// `leader_asked` is the time of the request, if the watermarks are those that the leader had afterwards.
    pub(super) fn note_watermarks(
        &mut self,
        log: Log,
        new: Watermarks,
        leader_asked: Option<Instant>,
        now: Instant,
    ) {
        let known = self.watermarks.get(&log.partition_only());
        let old = known.map_or(new, |known| known.watermarks);
        let leader_asked = leader_asked.max(known.and_then(|known| known.leader_asked));
        let watermarks = Watermarks {
            log_start: old.log_start.max(new.log_start),
            last_stable: old.last_stable.max(new.last_stable),
            high: old.high.max(new.high),
        };
        self.watermarks
            .insert(log.partition_only(), KnownWatermarks { watermarks, received: now, leader_asked });
    }

    /// Notes that the leader has refused the offset of a read. If the watermarks include that offset, they are outdated.
    pub(super) fn note_out_of_range(&mut self, read: &Read) {
        if self
            .watermarks(read.log)
            .is_some_and(|known| (known.log_start..=known.high).contains(&read.offset))
        {
            self.watermarks.remove(&read.log.partition_only());
        }
    }

    /// Returns whether a view keeps almost all bytes of its source.
    pub(super) fn is_dense(&self, log: Log) -> bool {
        self.shares.is_dense(log)
    }

    pub(super) fn skip_unmatched(&self, log: Log, position: OffsetAndEpoch) -> Option<OffsetAndEpoch> {
        self.unmatched_tails.skip(log, position)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.ranges.bytes()
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.bytes() == 0 && self.watermarks.is_empty()
    }

    pub(super) fn clear(&mut self) {
        self.ranges.retain(|_, _, _| false);
        self.watermarks.clear();
        self.unmatched_tails.retain(|_| false);
    }

    /// Removes records that are too old or before the start of their log, and all facts about partitions that nobody reads.
    pub(super) fn expire(&mut self, metadata: &Metadata, is_subscribed: impl Fn(Log) -> bool, now: Instant) {
        self.watermarks.retain(|log, known| now < known.received + MAX_AGE || is_subscribed(*log));
        self.ranges.retain(|log, next, stored| {
            let known = self.watermarks.get(&log.partition_only());
            known.is_some_and(|known| known.watermarks.log_start < next) && now < stored + MAX_AGE
        });
        self.shares.retain(|topic| metadata.topic_name(topic).is_some());
        self.unmatched_tails.retain(|log| {
            let leader =
                metadata.topic_name(log.topic).and_then(|topic| metadata.leader(topic, log.partition));
            leader.is_some_and(|leader| leader.epoch == log.epoch)
        });
    }
}
