//! The offsets at which a partition begins and ends.

use std::time::Instant;

use kafka_protocol::messages::fetch_response::PartitionData;

/// The start and the watermarks of a partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ends {
    pub(crate) log_start: i64,
    pub(crate) last_stable: i64,
    pub(crate) high_watermark: i64,
    /// The epoch of the leader at that time.
    pub(super) epoch: i32,
    pub(super) told: Instant,
    /// Whether the log may have been restored since.
    pub(super) may_fall: bool,
}

impl Ends {
    /// Returns the ends in an answer. `None` if it is from a node that does not know them yet.
    pub(super) fn of(data: &PartitionData, epoch: i32) -> Option<Self> {
        (data.high_watermark >= 0).then(|| Self {
            log_start: data.log_start_offset,
            last_stable: data.last_stable_offset,
            high_watermark: data.high_watermark,
            epoch,
            told: Instant::now(),
            may_fall: false,
        })
    }

    /// Takes on the ends in a later answer. They never go back under one leader: lower ones are those of a replica that lags, or of an
    /// answer that was overtaken. Another leader may have a shorter log, and so may a restored one.
    pub(super) fn advance(&mut self, new: Self) {
        let old = std::mem::replace(self, new);
        if old.epoch == new.epoch && !old.may_fall {
            self.log_start = old.log_start.max(new.log_start);
            self.last_stable = old.last_stable.max(new.last_stable);
            self.high_watermark = old.high_watermark.max(new.high_watermark);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_leader_lowers_the_ends() {
        let told = |epoch, end: i64| {
            let data =
                PartitionData::default().with_log_start_offset(end - 2).with_last_stable_offset(end - 1);
            Ends::of(&data.with_high_watermark(end), epoch).unwrap()
        };
        let mut ends = told(0, 10);
        for (epoch, end, shown) in [(0, 7, 10), (0, 12, 12), (1, 5, 5)] {
            ends.advance(told(epoch, end));
            assert_eq!(
                [ends.log_start, ends.last_stable, ends.high_watermark],
                [shown - 2, shown - 1, shown]
            );
        }
    }
}
