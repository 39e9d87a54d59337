//! The CPU time that the middle box spends on a get: the node in each of its forms, twemproxy, and a bridge alone.
//!
//! The time includes all work of the box's kernel, and no work of another host. [`accounts`] explains how the two are told apart,
//! and [`control`] checks that in each round.

mod arms;
mod control;
mod results;

pub(crate) use results::BoxCpu;

use std::error::Error;
use std::time::Duration;

use cluster_tests::RackError;
use cluster_tests::bench::accounts::{self, Accounts};
use cluster_tests::bench::progress::Progress;
use cluster_tests::load::{Closed, Keys, Order, Transport};
use cluster_tests::rack::{Process, Rack};

use crate::Plan;
use crate::rack::fill;
use arms::{Arm, IN_FLIGHT};
use results::{Cost, Samples};

/// The cold keys, which are read in turn. There are so many that none becomes hot.
const COLD_KEYS: Keys = Keys { count: 100_000, value_bytes: 32 };
/// The keys that are read by Zipf's law. They are the first of the cold keys.
const ZIPF_KEYS: Keys = Keys { count: 10_000, ..COLD_KEYS };
const ZIPF_EXPONENT: f64 = 0.99;
const ZIPF_SEED: u64 = 7;
/// The warm-up in which a node's cache finds the hot keys.
const CACHE_WARM_UP: Duration = Duration::from_millis(1200);

/// Measures each arm in each round, on a new rack. If there are `patterns`, they select arms by name.
///
/// # Errors
/// The first failure, with the name of its arm.
pub(crate) fn measure(plan: &Plan, patterns: &[String]) -> Result<BoxCpu, Box<dyn Error>> {
    let arms = Arm::select(patterns)?;
    let workloads =
        Workloads { cold: Order::cycle(COLD_KEYS), zipf: Order::zipf(ZIPF_KEYS, ZIPF_EXPONENT, ZIPF_SEED) };
    let bar = Progress.bar("box-cpu", (plan.rounds * arms.len()) as u64);
    let mut samples: Vec<_> = arms.into_iter().map(|arm| (arm, Samples::default())).collect();
    for round in 0..plan.rounds {
        for (arm, samples) in &mut samples {
            bar.set_message(arm.to_string());
            measure_arm(*arm, &workloads, plan, round, samples).map_err(|error| format!("{arm}: {error}"))?;
            bar.inc(1);
        }
    }
    bar.finish_and_clear();
    Ok(BoxCpu::summarize(&samples))
}

/// The orders in which the client reads keys.
struct Workloads {
    cold: Order,
    zipf: Order,
}

fn measure_arm(
    arm: Arm,
    workloads: &Workloads,
    plan: &Plan,
    round: usize,
    samples: &mut Samples,
) -> Result<(), Box<dyn Error>> {
    let rack = arm.build_rack()?;
    fill(&rack, &[COLD_KEYS])?;
    let twemproxy = arm.middle_box.start_twemproxy(&rack)?;
    let node = rack.switch_process_id();
    let position = arm.middle_box.position(&rack);
    let accounts = Accounts::open(&rack, position, node.or(twemproxy.as_ref().map(Process::id)))?;
    let bench = Bench { rack: &rack, arm, accounts, duration: plan.times.throughput };

    let warm_up = plan.times.warm_up;
    samples.cold.insert(round, bench.cost(&workloads.cold, warm_up)?);
    control::slow_down_other_hosts(&rack)?;
    samples.control.insert(round, bench.cost(&workloads.cold, warm_up)?);
    control::restore_other_hosts(&rack)?;
    let zipf_warm_up = if arm.has_cache { CACHE_WARM_UP } else { warm_up };
    samples.zipf.insert(round, bench.cost(&workloads.zipf, zipf_warm_up)?);
    Ok(())
}

/// One arm on its rack.
struct Bench<'a> {
    rack: &'a Rack,
    arm: Arm,
    accounts: Accounts,
    /// The duration of each measurement.
    duration: Duration,
}

impl Bench<'_> {
    /// Runs a closed loop of gets, and returns the cost of one get.
    fn cost(&self, order: &Order, warm_up: Duration) -> Result<Cost, Box<dyn Error>> {
        let cost = self.rack.client(0).run(|| self.cost_inside_client(order, warm_up));
        cost.map_err(|error| error as Box<dyn Error>)
    }

    fn cost_inside_client(
        &self,
        order: &Order,
        warm_up: Duration,
    ) -> Result<Cost, Box<dyn Error + Send + Sync>> {
        accounts::pin_this_thread()?;
        let mut load = Closed::open(&self.arm.target(self.rack), order, IN_FLIGHT)?;
        load.run(warm_up)?;

        // A request for the metrics costs the node CPU time, so both stay outside the measured time.
        let counts_before = self.node_counts()?;
        let before = self.accounts.read()?;
        let measured = load.run(self.duration)?;
        let spent = self.accounts.read()?.since(before);
        let counts_after = self.node_counts()?;
        load.finish()?;
        if measured.replies == 0 || measured.lost > 0 {
            return Err(format!("{} gets were answered, and {} lost", measured.replies, measured.lost).into());
        }

        let us_per_get = |time: Duration| time.as_secs_f64() * 1e6 / measured.replies as f64;
        Ok(Cost {
            process_us: us_per_get(spent.box_process),
            receiving_us: us_per_get(spent.box_receiving),
            others_us: us_per_get(spent.others),
            gets_per_s: measured.rate(),
            hit_percent: counts_before
                .zip(counts_after)
                .map(|(before, after)| after.hit_percent_since(before)),
        })
    }

    /// Returns the node's counters for the client's transport, or `None` if the box is no node.
    fn node_counts(&self) -> Result<Option<NodeCounts>, RackError> {
        if self.rack.switch_process_id().is_none() {
            return Ok(None);
        }
        let metrics = self.rack.admin().metrics()?;
        let counts = match self.arm.client.transport() {
            Transport::Udp => {
                let hits = metrics.sum("pool_hits");
                NodeCounts { hits, gets: hits + metrics.sum("pool_redirected") }
            }
            Transport::Tcp => {
                NodeCounts { hits: metrics.sum("proxy_hits"), gets: metrics.sum("proxy_requests") }
            }
        };
        Ok(Some(counts))
    }
}

/// The gets that a node has answered from its cache, and all gets that it has handled.
#[derive(Clone, Copy)]
struct NodeCounts {
    hits: f64,
    gets: f64,
}

impl NodeCounts {
    fn hit_percent_since(self, earlier: Self) -> f64 {
        100.0 * (self.hits - earlier.hits) / (self.gets - earlier.gets).max(1.0)
    }
}
