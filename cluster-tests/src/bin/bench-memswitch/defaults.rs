//! The time that pools add to a packet, in nanoseconds above testpmd.
//!
//! The driver takes most of testpmd's time, so the difference to testpmd says more than the ratio.

use std::error::Error;

use cluster_tests::bench::comparison::{Comparison, Sheet};
use cluster_tests::bench::progress::Progress;
use cluster_tests::bench::spread::Spread;
use serde::Serialize;

use crate::Plan;
use crate::replay::{Case, KeyLength, NEVER_HOT, Replay, Samples, Traffic};

const GETS: Traffic = Traffic::Redirects(KeyLength::Mixed);

const CASES: [Case; 5] = [
    Case::new("redirect, keys of 20 to 60 B", GETS),
    Case::new("redirect, keys of 20 to 60 B", GETS).with_setting(NEVER_HOT),
    Case::new("other traffic, no pool", Traffic::Other).with_pools(0),
    Case::new("other traffic, 1 pool", Traffic::Other),
    Case::new("other traffic, 8 pools", Traffic::Other).with_pools(8),
];
/// The index of the case that other traffic is compared with.
const ONE_POOL: usize = 3;

/// Times are for one packet, and figures that combine two times take them from the same round.
const SHEET: Sheet<8> = Sheet {
    title: "A node with default settings, unless the row names others: nanoseconds of one core for a packet (net_pcap, 4096 frames, huge pages)",
    arm: ("name", "traffic"),
    figures: [
        ("ns", "node", 0),
        ("floor_ns", "floor", 0),
        ("of_floor", "of floor", 2),
        ("testpmd_ns", "testpmd", 0),
        ("ns_above_testpmd", "above testpmd", 0),
        // `ns` of other traffic, divided by that beside one pool.
        ("of_one_pool", "of 1 pool", 2),
        // The figure of the binary in `SMARTSWITCH_OLD_BIN`.
        ("old_ns_above_testpmd", "old binary above testpmd", 0),
        // `ns_above_testpmd`, divided by that of the old binary.
        ("of_old", "of old binary", 2),
    ],
};

/// The results of the section.
#[derive(Debug, Serialize)]
pub(crate) struct Defaults {
    pub(crate) rows: Comparison,
}

/// Measures each case in each round.
pub(crate) fn measure(plan: &Plan) -> Result<Defaults, Box<dyn Error>> {
    if plan.rounds == 0 {
        return Err("no rounds".into());
    }
    let replay = Replay::new()?;
    let bar = Progress.bar("defaults", (plan.rounds * CASES.len()) as u64);
    let mut testpmd_gets_ns = Vec::new();
    let mut testpmd_other_ns = Vec::new();
    let mut samples = CASES.map(|_| Samples::default());
    for _ in 0..plan.rounds {
        testpmd_gets_ns.push(replay.testpmd_ns(GETS)?);
        testpmd_other_ns.push(replay.testpmd_ns(Traffic::Other)?);
        for (case, samples) in CASES.iter().zip(&mut samples) {
            bar.set_message(case.label);
            replay.measure(case, samples)?;
            bar.inc(1);
        }
    }
    bar.finish_and_clear();
    let names = CASES.map(|case| case.name());
    let rows = CASES.iter().zip(&samples).map(|(case, own)| match case.traffic {
        Traffic::Other => figures(own, &testpmd_other_ns, Some(&samples[ONE_POOL])),
        _ => figures(own, &testpmd_gets_ns, None),
    });
    Ok(Defaults { rows: SHEET.fill(names.iter().map(String::as_str).zip(rows)) })
}

/// Returns the figures of one case, in the order of [`SHEET`].
fn figures(samples: &Samples, testpmd_ns: &[f64], one_pool: Option<&Samples>) -> [Option<Spread>; 8] {
    let above = |times: &[f64]| Vec::from_iter(times.iter().zip(testpmd_ns).map(|(ns, base)| ns - base));
    let node_ns = samples.node_ns();
    [
        Spread::of(node_ns.clone()),
        Spread::of(samples.floor_ns.clone()),
        Spread::of_ratios(&node_ns, &samples.floor_ns),
        Spread::of(testpmd_ns.iter().copied()),
        Spread::of(above(&node_ns)),
        one_pool.and_then(|one_pool| Spread::of_ratios(&node_ns, &one_pool.node_ns())),
        Spread::of(above(&samples.old_ns)),
        Spread::of_ratios(&above(&node_ns), &above(&samples.old_ns)),
    ]
}
