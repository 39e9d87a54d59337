//! Median latency by value size at light load: Figure 4 of the paper.

use std::error::Error;

use cluster_tests::bench::comparison::{Comparison, Sheet};
use cluster_tests::load::{Keys, Order};

use super::{Arm, Bench, LIGHT_KEYS, LIGHT_RATE, VALUE_BYTES, fill};
use crate::Plan;

const ARMS: [Arm; 5] = [Arm::DirectUdp, Arm::DirectTcp, Arm::Twemproxy, Arm::Switch, Arm::SwitchCached];

/// The columns are those of [`VALUE_BYTES`].
const SHEET: Sheet<5> = Sheet {
    title: "Median latency by value size at light load, in microseconds (100 requests/s, Poisson, 2 keys)",
    arm: ("arm", "arm"),
    figures: [
        ("p50_us_32", "32 B", 0),
        ("p50_us_256", "256 B", 0),
        ("p50_us_1024", "1024 B", 0),
        ("p50_us_4096", "4096 B", 0),
        ("p50_us_11264", "11264 B", 0),
    ],
};

/// Measures each arm in each round, on a rack of its own.
pub(crate) fn measure(plan: &Plan) -> Result<Comparison, Box<dyn Error>> {
    let names = ARMS.map(|arm| arm.to_string());
    let arms: Vec<(&str, Arm)> = names.iter().map(String::as_str).zip(ARMS).collect();
    SHEET.measure(plan.rounds, &arms, |arm, round| sample(arm, plan, round))
}

fn sample(arm: Arm, plan: &Plan, round: usize) -> Result<[f64; 5], Box<dyn Error>> {
    let rack = arm.rack()?;
    let keys = VALUE_BYTES.map(|value_bytes| Keys { count: LIGHT_KEYS, value_bytes });
    fill(&rack, &keys)?;
    let bench = Bench::new(&rack, arm)?;
    let mut medians = [0.0; 5];
    for (median, keys) in medians.iter_mut().zip(keys) {
        let order = Order::zipf(keys, 0.0, 5);
        let measured = bench.latency(&order, LIGHT_RATE, plan.times.light / 2, plan.times.warm_up, round)?;
        *median = measured.latency_us(0.5);
    }
    Ok(medians)
}
