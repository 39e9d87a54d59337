//! The tables of the box's CPU time.

use cluster_tests::bench::comparison::{Comparison, Sheet};
use cluster_tests::bench::rounds::Rounds;
use cluster_tests::bench::table::Table;
use serde::Serialize;

use super::arms::Arm;

const COLD: Sheet<7> = Sheet {
    title: "The box's CPU time for a get of a cold key (default settings; its process and its NAPI threads; 32 B values)",
    arm: ("box", "box"),
    figures: [
        ("box_us", "box, us", 2),
        ("process_us", "its process", 2),
        ("receiving_us", "its NAPI threads", 2),
        ("gain", "gain without pipelining", 1),
        ("gain_pipelined", "gain with pipelining", 1),
        ("hit_percent", "hits, %", 0),
        ("gets_per_s", "gets/s", 0),
    ],
};

const ZIPF: Sheet<7> = Sheet {
    title: "The box's CPU time for a get with Zipf 0.99 (a gain is twemproxy's time divided by the row's)",
    ..COLD
};

const CONTROL: Sheet<3> = Sheet {
    title: "Control: CPU time that a slow firewall on the client and the servers adds to a cold get (the box should get none)",
    arm: ("box", "box"),
    figures: [
        ("others_added_us", "added to the other hosts, us", 2),
        ("box_added_us", "added to the box, us", 2),
        ("gets_per_s", "gets/s", 0),
    ],
};

/// The cost of one get in one closed loop. The times are CPU times in microseconds.
pub(super) struct Cost {
    /// The time of the box's process.
    pub(super) process_us: f64,
    /// The time of the box's NAPI threads.
    pub(super) receiving_us: f64,
    /// The time of all other hosts.
    pub(super) others_us: f64,
    pub(super) gets_per_s: f64,
    /// The share of gets that the node answered from its cache. `None` for twemproxy.
    pub(super) hit_percent: Option<f64>,
}

impl Cost {
    fn box_us(&self) -> f64 {
        self.process_us + self.receiving_us
    }

    /// Returns the gets that the box could handle in a microsecond on a core of its own.
    fn capacity(&self) -> f64 {
        1.0 / self.box_us()
    }
}

/// All rounds of one arm.
#[derive(Default)]
pub(super) struct Samples {
    pub(super) cold: Rounds<Cost>,
    pub(super) zipf: Rounds<Cost>,
    /// The cost of a cold get in the control experiment, in which a firewall slows down the client and the servers.
    pub(super) control: Rounds<Cost>,
}

/// The results of the section `box-cpu`.
#[derive(Debug, Serialize)]
pub(crate) struct BoxCpu {
    cold: Comparison,
    zipf: Comparison,
    control: Comparison,
    /// Millions of cold gets that twemproxy handles in a second of CPU time, with pipelining.
    #[serde(skip)]
    pub(crate) twemproxy_capacity: Option<f64>,
}

impl BoxCpu {
    /// Builds the result tables. `samples` must have an entry for each arm in [`Arm::ALL`].
    pub(super) fn summarize(samples: &[(Arm, Samples)]) -> Self {
        let control_rows = samples.iter().map(|(arm, samples)| {
            let figures = [
                samples.control.above(&samples.cold, |cost| cost.others_us),
                samples.control.above(&samples.cold, Cost::box_us),
                samples.control.spread(|cost| cost.gets_per_s),
            ];
            (arm.name(), figures)
        });
        let twemproxy_capacity = samples_of(samples, Arm::TwemproxyPipelined).cold.spread(Cost::capacity);
        Self {
            cold: compare(&COLD, samples, |samples| &samples.cold),
            zipf: compare(&ZIPF, samples, |samples| &samples.zipf),
            control: CONTROL.fill(control_rows),
            twemproxy_capacity: twemproxy_capacity.map(|spread| spread.median),
        }
    }

    pub(crate) fn tables(&self) -> [Table; 3] {
        [self.cold.table(), self.zipf.table(), self.control.table()]
    }
}

/// Fills `sheet` with a row for each arm. `workload` selects the rounds of one workload.
fn compare(
    sheet: &Sheet<7>,
    samples: &[(Arm, Samples)],
    workload: fn(&Samples) -> &Rounds<Cost>,
) -> Comparison {
    let twemproxy = workload(samples_of(samples, Arm::Twemproxy));
    let twemproxy_pipelined = workload(samples_of(samples, Arm::TwemproxyPipelined));
    sheet.fill(samples.iter().map(|(arm, samples)| {
        let rounds = workload(samples);
        let figures = [
            rounds.spread(Cost::box_us),
            rounds.spread(|cost| cost.process_us),
            rounds.spread(|cost| cost.receiving_us),
            rounds.relative(twemproxy, Cost::capacity),
            rounds.relative(twemproxy_pipelined, Cost::capacity),
            rounds.spread(|cost| cost.hit_percent),
            rounds.spread(|cost| cost.gets_per_s),
        ];
        (arm.name(), figures)
    }))
}

fn samples_of(samples: &[(Arm, Samples)], wanted: Arm) -> &Samples {
    let (_, samples) = samples.iter().find(|(arm, _)| *arm == wanted).expect("each arm has samples");
    samples
}
