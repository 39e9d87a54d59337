//! Throughput and latency in a rack: one client, two memcached servers, and between them the
//! kernel's bridge alone, twemproxy on a host of its own, or the switch.
//!
//! Client, servers and middle box share the machine's cores, so throughput is that of the whole rack, not of the
//! middle box. The section `box-cpu` compares the boxes. A rack is built anew for every group of arms in every round.

mod arms;
mod results;
pub(crate) mod sizes;

use arms::Arm;
pub(crate) use results::RackResults;

use std::error::Error;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use cluster_tests::admin::AdminClient;
use cluster_tests::bench::progress::Progress;
use cluster_tests::load::{self, Closed, Keys, Measured, Open, Order, Target, prefill};
use cluster_tests::rack::{Host, MEMCACHED_PORT, Process, Rack};
use indicatif::ProgressBar;

use crate::{Plan, twemproxy};
use results::{Samples, Throughput};

/// Value sizes in bytes; the last two do not fit one packet.
pub(crate) const VALUE_BYTES: [usize; 5] = [32, 256, 1024, 4096, 11 * 1024];
/// Bytes of all values of one size, about; at most so many keys.
const SET_BYTES: usize = 4 << 20;
const MOST_KEYS: usize = 10_000;
const EXPONENT: f64 = 0.99;

/// Requests under way in closed loop.
const OUTSTANDING: usize = 64;
/// Light load, in requests each second. Over few keys, so that they are hot even so.
const LIGHT_RATE: f64 = 100.0;
const LIGHT_KEYS: usize = 2;
const LIGHT_SPIN: Duration = Duration::from_micros(100);
/// The warm-up of a cache before latency is measured. At light load, a key needs some tenths of a second to become hot.
const CACHE_WARM_UP: Duration = Duration::from_secs(1);
/// The load under which latency is measured: below what the slowest arm can do, the same for all.
const LOAD_RATE: f64 = 20_000.0;

/// The keys of one value size.
fn keys(value_bytes: usize) -> Keys {
    Keys { count: (SET_BYTES / value_bytes).min(MOST_KEYS), value_bytes }
}

/// How long each kind of run takes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Times {
    /// Before every measurement.
    pub(crate) warm_up: Duration,
    /// Of each closed loop.
    pub(crate) throughput: Duration,
    /// At light load.
    pub(crate) light: Duration,
    /// At load.
    pub(crate) load: Duration,
}

/// Measures every arm in every round. What fails is named in the results and left out.
///
/// # Errors
/// If no rack can be built here at all.
pub(crate) fn measure(plan: &Plan) -> Result<RackResults, Box<dyn Error>> {
    let steps: usize = Arm::GROUPS.iter().map(|arms| arms.len()).sum();
    let bar = Progress.bar("rack", (plan.rounds * steps) as u64);
    let mut samples = Samples::default();
    for round in 0..plan.rounds {
        for arms in Arm::GROUPS {
            bar.set_message(format!("building: {}", arms[0]));
            if let Err(error) = measure_group(arms, round, plan, &bar, &mut samples) {
                samples.failures.add(format!("the rack of {}", arms[0]), error);
            }
        }
    }
    bar.finish_and_clear();
    Ok(samples.summarize())
}

fn measure_group(
    arms: &[Arm],
    round: usize,
    plan: &Plan,
    bar: &ProgressBar,
    samples: &mut Samples,
) -> Result<(), Box<dyn Error>> {
    let rack = arms[0].rack()?;
    fill(&rack, &VALUE_BYTES.map(keys))?;
    for arm in arms {
        bar.set_message(arm.to_string());
        let measured = Bench::new(&rack, *arm).and_then(|bench| bench.run(round, plan, samples));
        if let Err(error) = measured {
            samples.failures.add(arm, error);
        }
        bar.inc(1);
    }
    Ok(())
}

/// Puts all keys into all servers: whichever a hash chooses has them.
pub(crate) fn fill(rack: &Rack, sets: &[Keys]) -> Result<(), Box<dyn Error>> {
    let address = SocketAddrV4::new(Ipv4Addr::LOCALHOST, MEMCACHED_PORT);
    for server in rack.servers() {
        let fill = || sets.iter().try_for_each(|keys| prefill(address, *keys));
        server.host.run(fill)?;
    }
    Ok(())
}

/// One arm on its rack.
struct Bench<'a> {
    arm: Arm,
    client: &'a Host,
    target: Target,
    /// The node's counters, if it is the switch that is measured.
    admin: Option<AdminClient>,
    /// twemproxy, while it is measured.
    _process: Option<Process>,
}

impl<'a> Bench<'a> {
    fn new(rack: &'a Rack, arm: Arm) -> Result<Self, Box<dyn Error>> {
        let is_twemproxy = matches!(arm, Arm::Twemproxy | Arm::TwemproxySingle);
        let process = if is_twemproxy { Some(twemproxy::start(rack)?) } else { None };
        let target = arm.target(rack);
        let admin = rack.switch_process_id().map(|_| rack.admin());
        Ok(Self { arm, client: rack.client(0), target, admin, _process: process })
    }

    fn run(&self, round: usize, plan: &Plan, samples: &mut Samples) -> Result<(), Box<dyn Error>> {
        let times = &plan.times;
        let few = Order::zipf(Keys { count: LIGHT_KEYS, value_bytes: VALUE_BYTES[0] }, 0.0, 5);
        let light = self.latency(&few, LIGHT_RATE, times.light.max(times.warm_up), times.warm_up, round)?;
        samples.light.entry(self.arm).or_default().insert(round, light);
        if !self.arm.is_under_load() {
            return Ok(());
        }
        for bytes in VALUE_BYTES {
            let throughput = self.throughput(&Order::zipf(keys(bytes), EXPONENT, 7), times)?;
            samples.throughput.entry((self.arm, bytes)).or_default().insert(round, throughput);
        }
        let order = Order::zipf(keys(VALUE_BYTES[0]), EXPONENT, 7);
        let load = self.latency(&order, LOAD_RATE, times.load, times.warm_up, round)?;
        samples.load.entry(self.arm).or_default().insert(round, load);
        Ok(())
    }

    fn throughput(&self, order: &Order, times: &Times) -> Result<Throughput, Box<dyn Error>> {
        let mut load = self.client.run(|| Closed::open(&self.target, order, OUTSTANDING))?;
        load.run(times.warm_up)?;
        let answered = self.answered();
        let measured = load.run(times.throughput)?;
        let hit_share = answered.zip(self.answered()).map(|(before, after)| share(before, after));
        some_replies(&measured)?;
        Ok(Throughput { measured, hit_share })
    }

    /// Gets that the node has answered itself, and those that it has sent on.
    fn answered(&self) -> Option<(f64, f64)> {
        let metrics = self.admin.as_ref()?.metrics().ok()?;
        Some((metrics.sum("hits"), metrics.sum("redirected")))
    }

    fn latency(
        &self,
        order: &Order,
        rate: f64,
        measure: Duration,
        warm_up: Duration,
        round: usize,
    ) -> Result<Measured, Box<dyn Error>> {
        let spin = if rate == LIGHT_RATE { LIGHT_SPIN } else { Duration::ZERO };
        let warm_up = if self.arm.has_cache() { CACHE_WARM_UP } else { warm_up };
        let run = Open { rate, poisson: true, spin, warm_up, measure, seed: round as u64 };
        let measured = self.client.run(|| load::open(&self.target, order, &run))?;
        some_replies(&measured)?;
        Ok(measured)
    }
}

/// The share of hits between two looks at `(hits, redirected)`.
fn share(before: (f64, f64), after: (f64, f64)) -> f64 {
    let (hits, redirected) = (after.0 - before.0, after.1 - before.1);
    hits / (hits + redirected).max(1.0)
}

fn some_replies(measured: &Measured) -> Result<(), Box<dyn Error>> {
    if measured.replies == 0 { Err("no request got a reply".into()) } else { Ok(()) }
}
