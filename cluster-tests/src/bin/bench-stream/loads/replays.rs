//! Loads whose consumers read a topic from its beginning.

use super::site::{Access, Received, Site, Topic};
use super::{Result, Sample};

const SINGLE_PARTITION: Topic =
    Topic { name: "single", partitions: 1, records: 32_000, record_bytes: 10_000 };
/// This backlog is about four times a node's default `memory`.
const BACKLOG: Topic = Topic { name: "backlog", partitions: 400, records: 100_000, record_bytes: 10_000 };
const SHARED: Topic = Topic { name: "shared", partitions: 8, records: 20_000, record_bytes: 10_000 };

/// The `max.partition.fetch.bytes` of the distant consumer.
const LARGE_FETCH_BYTES: usize = 16 << 20;

/// One consumer replays with large fetches. The figure is its speed in MB/s.
pub(super) fn distant(site: &mut Site, access: Access) -> Result<Sample> {
    let options = format!("max.partition.fetch.bytes={LARGE_FETCH_BYTES} receive.buffer.bytes=-1");
    let (received, uplink_bytes) = replay(site, access, &SINGLE_PARTITION, &options)?;
    Ok(Sample { figures: vec![received.bytes / 1e6 / received.seconds], uplink_bytes })
}

/// Fifty consumers share the partitions, and need some time for each record. The figure is uplink bytes for each byte read.
pub(super) fn catch_up(site: &mut Site, access: Access) -> Result<Sample> {
    let (received, uplink_bytes) = replay(site, access, &BACKLOG, "members=50 work_ms=2")?;
    Ok(Sample { figures: vec![uplink_bytes / received.bytes], uplink_bytes })
}

/// Each of ten consumers reads the whole topic. The figure is uplink bytes for each byte of the topic.
pub(super) fn together(site: &mut Site, access: Access) -> Result<Sample> {
    let (_, uplink_bytes) = replay(site, access, &SHARED, "groups=10")?;
    let topic_bytes = (SHARED.records * SHARED.record_bytes) as f64;
    Ok(Sample { figures: vec![uplink_bytes / topic_bytes], uplink_bytes })
}

/// Reads a whole topic. Returns the records' figures, and the bytes on the uplink.
fn replay(site: &mut Site, access: Access, topic: &Topic, options: &str) -> Result<(Received, f64)> {
    site.begin_run(access, &[*topic])?;
    let (received, traffic) = site.count_traffic(|site| {
        site.replay(topic, options)?;
        let received = site.receive(topic)?;
        site.close_consumers()?;
        Ok(received)
    })?;
    Ok((received, traffic.uplink_bytes))
}
