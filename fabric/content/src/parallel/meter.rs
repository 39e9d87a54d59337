//! Measures the first connection of a download, and finds out whether further ones make the download faster.

use std::time::Duration;

use tokio::time::Instant;

/// Minimum time over which throughput is measured.
const MIN_SAMPLE: Duration = Duration::from_millis(250);
/// The samples of a connection that arrives in bursts grow up to this time.
const MAX_SAMPLE: Duration = Duration::from_secs(2);
/// A connection keeps its speed if it has at least this percentage of it.
const STEADY_PERCENT: u64 = 80;
/// Further connections help if all together have at least this percentage of the throughput that the first had alone.
const USEFUL_PERCENT: u64 = 150;
/// Samples in a row in which a probe must help. A single one may be a burst out of socket buffers.
const GOOD_SAMPLES: u32 = 2;
/// Maximum number of samples in which a probe may still be in TCP's slow start.
const MAX_PROBE_SAMPLES: u32 = 10;
/// Slow samples in a row after which a split counts as useless.
const SLOW_SAMPLES: u32 = 3;

/// A result of the measurement. Throughputs are in bytes per second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    /// The first chunk has arrived with this throughput. The connection may still speed up.
    Begins(u64),
    /// The download waits for this connection, which has this steady throughput.
    Waits(u64),
    /// The connection has kept this throughput, and the probe has added its own.
    ProbeHelps(u64),
    /// The probe has ended before it showed anything.
    ProbeIsOver,
    /// All connections together are hardly faster than the first one was alone.
    LinkIsFull,
}

/// The state of a *probe*: the one further connection that tests whether a split helps.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProbeProgress {
    /// The bytes that it has received so far.
    pub bytes: u64,
    /// Whether it will not receive more beside the first connection.
    pub is_over: bool,
}

/// Measures the throughput of one connection.
pub struct Meter {
    /// `None` before the first chunk. That chunk is left out, because TCP starts slowly.
    sample: Option<Sample>,
    sample_time: Duration,
    stage: Stage,
}

#[derive(Clone, Copy)]
struct Sample {
    began: Instant,
    bytes: u64,
    /// The time in which the download has waited for the connection, and not for a reader or the disk.
    waited: Duration,
    /// The bytes that the probe had when the sample began.
    probe_bytes: u64,
}

enum Stage {
    /// The connection is the only one. It had this throughput in the previous sample, if the download waited for it.
    Alone(Option<u64>),
    Probing(Trial),
    /// The split is useless if the connection stays below `floor`.
    Split {
        floor: u64,
        slow_samples: u32,
    },
    Stopped,
}

/// Compares the samples beside a probe with the throughput that the connection had `alone`.
struct Trial {
    alone: u64,
    samples: u32,
    good_samples: u32,
}

/// Returns the bytes per second.
fn throughput(bytes: u64, time: Duration) -> u64 {
    (bytes as f64 / time.as_secs_f64()) as u64
}

fn percent(value: u64, percentage: u64) -> u64 {
    (value / 100).saturating_mul(percentage)
}

/// Whether two throughputs are about the same.
fn are_close(one: u64, other: u64) -> bool {
    one.min(other) >= percent(one.max(other), STEADY_PERCENT)
}

impl Trial {
    /// Takes the throughputs of the first connection and of the probe.
    ///
    /// The sum decides. On a full link, the first connection also keeps most of its speed while the probe's window is small.
    fn judge(&mut self, first: u64, probe: u64) -> Option<Finding> {
        let sum = first.saturating_add(probe);
        let steady = percent(self.alone, STEADY_PERCENT);
        let is_good = first >= steady && sum >= percent(self.alone, USEFUL_PERCENT);
        self.samples += 1;
        self.good_samples = if is_good { self.good_samples + 1 } else { 0 };
        if self.good_samples == GOOD_SAMPLES {
            return Some(Finding::ProbeHelps(self.alone));
        }
        // A sample in which the sum has fallen too shows only that the node or the origin has paused.
        let shares_link = first < steady && probe >= self.alone - steady && are_close(sum, self.alone);
        (shares_link || !is_good && self.samples >= MAX_PROBE_SAMPLES).then_some(Finding::LinkIsFull)
    }
}

impl Default for Meter {
    fn default() -> Self {
        Self { sample: None, sample_time: MIN_SAMPLE, stage: Stage::Alone(None) }
    }
}

impl Meter {
    /// Notes a chunk of so many `bytes`, for which the download has `waited` until `now`.
    pub fn observe(
        &mut self,
        now: Instant,
        bytes: u64,
        waited: Duration,
        probe: ProbeProgress,
    ) -> Option<Finding> {
        if let Stage::Probing(trial) = &self.stage
            && probe.is_over
        {
            let has_helped = trial.good_samples > 0;
            return Some(if has_helped { Finding::ProbeHelps(trial.alone) } else { Finding::ProbeIsOver });
        }
        let next = Sample { began: now, bytes: 0, waited: Duration::ZERO, probe_bytes: probe.bytes };
        let Some(sample) = &mut self.sample else {
            self.sample = Some(next);
            return Some(Finding::Begins(throughput(bytes, waited)));
        };
        sample.bytes += bytes;
        sample.waited += waited;
        let time = now - sample.began;
        if time < self.sample_time {
            return None;
        }
        let ended = std::mem::replace(sample, next);
        if ended.waited < time * 3 / 4 {
            self.skip_sample();
            return None;
        }
        let probe_bytes = probe.bytes.saturating_sub(ended.probe_bytes);
        self.judge(throughput(ended.bytes, time), throughput(probe_bytes, time))
    }

    /// Ignores a sample in which a reader or the disk has set the pace. It tells nothing about the connection.
    fn skip_sample(&mut self) {
        match &mut self.stage {
            Stage::Alone(previous) => *previous = None,
            Stage::Probing(trial) => trial.good_samples = 0,
            Stage::Split { slow_samples, .. } => *slow_samples = 0,
            Stage::Stopped => {}
        }
    }

    /// Takes the throughputs of this connection and of the probe in one sample.
    fn judge(&mut self, first: u64, probe: u64) -> Option<Finding> {
        match &mut self.stage {
            Stage::Alone(previous) => {
                let previous = previous.replace(first)?;
                if are_close(first, previous) {
                    return Some(Finding::Waits(first.midpoint(previous)));
                }
                if first < previous {
                    self.sample_time = MAX_SAMPLE.min(2 * self.sample_time);
                }
                None
            }
            // The probe's request is still on its way.
            Stage::Probing(trial) if trial.samples == 0 && probe == 0 => None,
            Stage::Probing(trial) => trial.judge(first, probe),
            Stage::Split { floor, slow_samples } => {
                *slow_samples = if first < *floor { slow_samples.saturating_add(1) } else { 0 };
                (*slow_samples == SLOW_SAMPLES).then_some(Finding::LinkIsFull)
            }
            Stage::Stopped => None,
        }
    }

    /// Notes that a probe begins beside the connection, which had this throughput `alone`.
    pub fn probe(&mut self, alone: u64) {
        self.stage = Stage::Probing(Trial { alone, samples: 0, good_samples: 0 });
    }

    /// Notes that the connection, which had this throughput `alone`, is now one of so many `connections`.
    pub fn split(&mut self, alone: u64, connections: u64) {
        self.stage = Stage::Split { floor: percent(alone, USEFUL_PERCENT) / connections, slow_samples: 0 };
    }

    /// Notes that the connection has no probe beside it any more, and may be split later.
    pub fn resume(&mut self) {
        self.stage = Stage::Alone(None);
    }

    /// Notes that the connection cannot be split. It has no more findings.
    pub fn stop(&mut self) {
        self.stage = Stage::Stopped;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    /// One percent of the connection's throughput.
    const UNIT: u64 = 100_000;
    const ALONE: u64 = 100 * UNIT;

    struct Download {
        meter: Meter,
        now: Instant,
        probe: ProbeProgress,
    }

    impl Download {
        fn new() -> Self {
            let mut download =
                Self { meter: Meter::default(), now: Instant::now(), probe: ProbeProgress::default() };
            assert_eq!(download.second(10, 0, SECOND), Some(Finding::Begins(10 * UNIT)));
            download
        }

        /// Lets a second pass, in which the first connection and the probe get these percentages of [`ALONE`].
        fn second(&mut self, first: u64, probe: u64, waited: Duration) -> Option<Finding> {
            self.now += SECOND;
            self.probe.bytes += probe * UNIT;
            self.meter.observe(self.now, first * UNIT, waited, self.probe)
        }

        /// Returns the first finding, with the index of its sample.
        fn first_finding(&mut self, samples: &[(u64, u64)]) -> Option<(usize, Finding)> {
            let findings = samples.iter().map(|(first, probe)| self.second(*first, *probe, SECOND));
            findings.enumerate().find_map(|(index, finding)| Some((index, finding?)))
        }
    }

    #[test]
    fn only_a_steady_connection_that_the_download_waits_for_is_slow() {
        let mut download = Download::new();
        assert_eq!([(); 3].map(|()| download.second(100, 0, SECOND / 2)), [None; 3]);
        let slow_start = [(25, 0), (50, 0), (100, 0), (100, 0)];
        assert_eq!(download.first_finding(&slow_start), Some((3, Finding::Waits(ALONE))));
    }

    #[test]
    fn the_sum_of_both_connections_decides_a_probe() {
        let helps = Finding::ProbeHelps(ALONE);
        let cases: [(&str, &[(u64, u64)], _); 7] = [
            ("a limit for each connection", &[(100, 90), (100, 100)], (1, helps)),
            ("slow start", &[(100, 0), (100, 5), (100, 25), (100, 70), (100, 100)], (4, helps)),
            ("a pause", &[(30, 30), (100, 100), (100, 100)], (2, helps)),
            ("a full link", &[(55, 45)], (0, Finding::LinkIsFull)),
            ("a window that grows slowly", &[(95, 5), (85, 15), (75, 25)], (2, Finding::LinkIsFull)),
            ("a burst", &[(20, 20), (90, 90), (50, 50)], (2, Finding::LinkIsFull)),
            ("a link with little to spare", &[(68, 68); 12], (9, Finding::LinkIsFull)),
        ];
        for (name, samples, expected) in cases {
            let mut download = Download::new();
            download.meter.probe(ALONE);
            assert_eq!(download.first_finding(samples), Some(expected), "{name}");
        }
    }

    #[test]
    fn a_slow_disk_is_no_full_link() {
        let mut download = Download::new();
        download.meter.probe(ALONE);
        assert_eq!([(); 20].map(|()| download.second(50, 50, SECOND / 2)), [None; 20]);
        download.probe.is_over = true;
        assert_eq!(download.second(50, 50, SECOND), Some(Finding::ProbeIsOver));
    }

    #[test]
    fn a_full_link_ends_a_split() {
        let mut download = Download::new();
        download.meter.split(ALONE, 8);
        assert_eq!(download.first_finding(&[(50, 0); 5]), None);
        assert_eq!(download.first_finding(&[(13, 0); 5]), Some((2, Finding::LinkIsFull)));
    }
}
