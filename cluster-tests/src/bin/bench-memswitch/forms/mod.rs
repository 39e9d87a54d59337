//! Compares a Linux bridge alone, the node as the switch, and the node beside the kernel.
//!
//! *Plain* traffic is traffic that the node neither routes by name nor filters. It flows from the client to a host without a server.
//! It does not pass a node at an interface, so that arm has no figures for it.
//!
//! | module | what it measures |
//! |---|---|
//! | [`bulk`] | the CPU time of a plain TCP transfer |
//! | [`latency`] | the latency of memcached's gets, with and without such a transfer |
//! | [`outage`] | the plain traffic and the gets that are lost while the node is restarted or upgraded |

mod bulk;
mod latency;
mod outage;

use std::error::Error;

use cluster_tests::bench::comparison::{Comparison, Sheet};
use cluster_tests::bench::progress::Progress;
use cluster_tests::bench::rounds::Rounds;
use cluster_tests::bench::spread::Spread;
use cluster_tests::rack::{Form, Rack, RackBuilder, SwitchProgram};

use crate::rack::fill;
use crate::{Plan, default_node, twemproxy};

/// The host that receives the plain traffic.
const RECEIVER: &str = "receiver";

/// What serves the pool of a rack.
#[derive(Clone, Copy)]
enum Arm {
    BridgeAlone,
    Default(Form),
    /// A node whose pool has `coherence`. Only its hot gets are measured.
    Caching(Form),
}

/// The other arms are compared with the first one.
const ARMS: [(&str, Arm); 7] = [
    ("a Linux bridge alone", Arm::BridgeAlone),
    ("the node as the switch", Arm::Default(Form::Switch)),
    ("the node as the switch, with a cache", Arm::Caching(Form::Switch)),
    ("the node beside a bridge", Arm::Default(Form::BesideBridge)),
    ("the node beside a bridge, with a cache", Arm::Caching(Form::BesideBridge)),
    ("the node at an interface", Arm::Default(Form::Interface)),
    ("the node at an interface, with a cache", Arm::Caching(Form::Interface)),
];

const SHEET: Sheet<9> = Sheet {
    title: "Plain traffic and memcached in each form of a rack (default settings; CPU time includes both ends)",
    arm: ("form", "form"),
    figures: [
        ("lost_at_restart_s", "lost at a restart, s", 2),
        ("lost_at_kill_s", "lost at a kill, s", 2),
        ("gets_lost_at_restart_s", "gets lost at a restart, s", 2),
        ("gets_lost_at_upgrade_s", "gets lost at an upgrade, s", 2),
        ("tcp_cpu_s_per_gb", "plain TCP, CPU s/GB", 2),
        ("tcp_cpu_of_bridge", "of the bridge alone", 2),
        ("tcp_get_p99_ms", "p99 of a TCP get beside 100 MB/s, ms", 2),
        ("bulk_mb_per_s", "MB/s reached", 0),
        ("hot_udp_get_p50_us", "hot UDP get, us", 0),
    ],
};

/// The figures of one arm in one round.
struct Sample {
    /// `None` if the arm has no node, or one that caches.
    outages: Option<outage::Outages>,
    /// `None` if plain traffic does not pass the host of the node, or if the node caches.
    plain: Option<PlainTraffic>,
    hot_get_us: f64,
}

/// The figures of a plain TCP transfer.
struct PlainTraffic {
    tcp_cpu_s_per_gb: f64,
    beside_bulk: latency::BesideBulk,
}

/// Measures each arm in each round, on a new rack.
///
/// # Errors
/// The first failure, with the name of its arm.
pub(crate) fn measure(plan: &Plan) -> Result<Comparison, Box<dyn Error>> {
    let bar = Progress.bar("forms", (plan.rounds * ARMS.len()) as u64);
    let mut samples = ARMS.map(|_| Rounds::default());
    for round in 0..plan.rounds {
        for ((name, arm), rounds) in ARMS.into_iter().zip(&mut samples) {
            bar.set_message(name);
            let sample = match arm {
                Arm::BridgeAlone => sample(None),
                Arm::Default(form) => sample(Some(form)),
                Arm::Caching(form) => sample_with_cache(form),
            };
            rounds.insert(round, sample.map_err(|error| format!("{name}: {error}"))?);
            bar.inc(1);
        }
    }
    bar.finish_and_clear();
    let bridge = &samples[0];
    let rows = ARMS.iter().zip(&samples).map(|((name, _), rounds)| (*name, figures(rounds, bridge)));
    Ok(SHEET.fill(rows))
}

fn sample(form: Option<Form>) -> Result<Sample, Box<dyn Error>> {
    let rack = builder(form).build()?;
    fill(&rack, &[latency::COLD_KEYS, latency::HOT_KEYS])?;
    // Without a node, twemproxy serves the pool over TCP, on the same host and at the same address.
    let _twemproxy = match form {
        Some(_) => None,
        None => Some(twemproxy::start_beside_bridge(&rack)?),
    };
    let hot_get_us = latency::hot_get_us(&rack)?;
    let plain = if form == Some(Form::Interface) {
        None
    } else {
        let tcp_cpu_s_per_gb = bulk::cpu_s_per_gb(&rack)?;
        Some(PlainTraffic { tcp_cpu_s_per_gb, beside_bulk: latency::beside_bulk(&rack)? })
    };
    let outages = match form {
        Some(form) => Some(outage::measure(&rack, form)?),
        None => None,
    };
    Ok(Sample { outages, plain, hot_get_us })
}

fn sample_with_cache(form: Form) -> Result<Sample, Box<dyn Error>> {
    let rack = builder(Some(form)).caching().build()?;
    fill(&rack, &[latency::HOT_KEYS])?;
    Ok(Sample { outages: None, plain: None, hot_get_us: latency::cached_get_us(&rack)? })
}

fn builder(form: Option<Form>) -> RackBuilder {
    let builder = Rack::builder("forms").clients(1).servers(2).host(RECEIVER);
    match form {
        Some(form) => default_node::add_to(builder, form),
        None => builder.switch(SwitchProgram::Bridge),
    }
}

/// Returns the figures of one arm, in the order of the columns of [`SHEET`].
fn figures(rounds: &Rounds<Sample>, bridge: &Rounds<Sample>) -> [Option<Spread>; 9] {
    let plain_outages = |sample: &Sample| sample.plain.as_ref().and(sample.outages);
    let tcp_cpu_s_per_gb = |sample: &Sample| Some(sample.plain.as_ref()?.tcp_cpu_s_per_gb);
    [
        rounds.spread(|sample| Some(plain_outages(sample)?.at_restart.plain.as_secs_f64())),
        rounds.spread(|sample| Some(plain_outages(sample)?.at_kill.plain.as_secs_f64())),
        rounds.spread(|sample| Some(sample.outages?.at_restart.gets.as_secs_f64())),
        rounds.spread(|sample| Some(sample.outages?.at_upgrade?.gets.as_secs_f64())),
        rounds.spread(tcp_cpu_s_per_gb),
        rounds.relative(bridge, tcp_cpu_s_per_gb),
        rounds.spread(|sample| Some(sample.plain.as_ref()?.beside_bulk.p99_ms)),
        rounds.spread(|sample| Some(sample.plain.as_ref()?.beside_bulk.bulk_mb_per_s)),
        rounds.spread(|sample| sample.hot_get_us),
    ]
}
