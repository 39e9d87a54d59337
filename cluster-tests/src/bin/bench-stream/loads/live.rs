//! Loads whose consumers wait at the end of a topic.

use std::thread;
use std::time::Duration;

use super::site::{Access, Site, Topic};
use super::{Result, Sample};

const NARROW: Topic = Topic { name: "narrow", partitions: 1, records: 1, record_bytes: 200 };
/// Each partition has a record, because the broker takes longer for the first one.
const WIDE: Topic = Topic { name: "wide", partitions: 2_000, records: 2_000, record_bytes: 200 };
/// A broker lets a client read ten seconds' worth of its quota at once. This topic is larger, so its replay then has to wait.
const THROTTLED: Topic = Topic { name: "throttled", partitions: 8, records: 3_000, record_bytes: 10_000 };

/// The quota of each client id.
const QUOTA_BYTES_PER_S: u64 = 2_000_000;
/// The rate of records whose latency is measured.
const RECORDS_PER_S: u64 = 20;
/// The number of records whose latency is measured.
const MEASURED_RECORDS: u64 = 100;
/// The number of records before a measurement. It is twice the number of idle consumers, so that each of them gets one.
const WARM_UP_RECORDS: u64 = 60;
/// The rate of the records before a measurement.
const WARM_UP_RECORDS_PER_S: u64 = 60;
/// The time for which idle consumers are measured. It spans two of the node's checks of their rights.
const IDLE_TIME: Duration = Duration::from_secs(10);

/// One consumer reads new records, while another client's replay exceeds its quota. The figure is the median latency in ms.
pub(super) fn beside_throttled_replay(site: &mut Site, access: Access) -> Result<Sample> {
    site.begin_run(access, &[NARROW, THROTTLED])?;
    site.set_quota(QUOTA_BYTES_PER_S)?;
    warm_up(site, &NARROW, "")?;
    let ((live, replay), traffic) = site.count_traffic(|site| {
        site.replay(&THROTTLED, "")?;
        site.write_steadily(&NARROW, MEASURED_RECORDS, RECORDS_PER_S)?;
        Ok((site.receive(&NARROW)?, site.receive(&THROTTLED)?))
    })?;
    site.close_consumers()?;
    if replay.seconds < (MEASURED_RECORDS / RECORDS_PER_S) as f64 {
        return Err(format!("the quota did not hold: the replay took only {:.1} s", replay.seconds).into());
    }
    Ok(Sample { figures: vec![live.median_latency_ms], uplink_bytes: traffic.uplink_bytes })
}

/// One consumer has all partitions. The figures are the median latency in ms, and the kB that it exchanges with its server for a record.
pub(super) fn wide(site: &mut Site, access: Access) -> Result<Sample> {
    site.begin_run(access, &[WIDE])?;
    warm_up(site, &WIDE, "")?;
    let (received, traffic) = site.count_traffic(|site| {
        site.write_steadily(&WIDE, MEASURED_RECORDS, RECORDS_PER_S)?;
        site.receive(&WIDE)
    })?;
    site.close_consumers()?;
    let client_bytes = match access {
        Access::Direct => traffic.uplink_bytes,
        Access::Node => traffic.loopback_bytes,
    };
    let kb_per_record = client_bytes / 1e3 / MEASURED_RECORDS as f64;
    Ok(Sample {
        figures: vec![received.median_latency_ms, kb_per_record],
        uplink_bytes: traffic.uplink_bytes,
    })
}

/// Thirty consumers share the partitions, and no record comes. The figure is kB/s on the uplink.
pub(super) fn idle(site: &mut Site, access: Access) -> Result<Sample> {
    site.begin_run(access, &[WIDE])?;
    warm_up(site, &WIDE, "members=30")?;
    let ((), traffic) = site.count_traffic(|_| {
        thread::sleep(IDLE_TIME);
        Ok(())
    })?;
    // A consumer that had lost its server would have cost nothing, so each must get a record again.
    deliver_unmeasured_records(site, &WIDE)?;
    site.close_consumers()?;
    let kb_per_s = traffic.uplink_bytes / 1e3 / IDLE_TIME.as_secs_f64();
    Ok(Sample { figures: vec![kb_per_s], uplink_bytes: traffic.uplink_bytes })
}

/// Starts consumers at the end of a topic, and returns when each has received a record.
fn warm_up(site: &mut Site, topic: &Topic, options: &str) -> Result<()> {
    site.follow(topic, options)?;
    deliver_unmeasured_records(site, topic)
}

fn deliver_unmeasured_records(site: &mut Site, topic: &Topic) -> Result<()> {
    site.write_steadily(topic, WARM_UP_RECORDS, WARM_UP_RECORDS_PER_S)?;
    site.receive(topic).map(drop)
}
