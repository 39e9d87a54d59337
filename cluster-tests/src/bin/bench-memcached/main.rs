//! `bench-memcached`: what memcached clients over TCP pay for a middle box on one core: twemproxy, or SmartSwitch by
//! default and with its cache, in front of two memcached servers; and no middle box at all. Besides: the node's own store beside
//! memcached's, when there is more data than memory; a pool that four racks share; reads of keys with copies of different
//! strength; hot keys that the kernel answers; the hit ratio with a million keys; and all these workloads beside an older binary.
//!
//! Load comes over the loopback interface. Middle boxes share one core, everything else the others. Rounds run through
//! all points, and at each point through all arms, so that what disturbs the machine disturbs all alike.

mod arms;
mod copies;
mod cores;
mod disk;
mod ground;
mod hot_tcp;
mod measure;
mod paced;
mod point;
mod racks;
mod results;
mod versus;
mod zipf;

use std::error::Error;
use std::path::Path;
use std::time::Duration;

use clap::Parser;
use cluster_tests::bench::progress::Progress;
use cluster_tests::bench::report::Output;
use cluster_tests::bench::results::Run;
use cluster_tests::bench::selection::{Selection, parse_seconds};
use cluster_tests::open_files;
use indicatif::ProgressBar;

use arms::Arm;
use cores::Cores;
use ground::{Ground, Servers};
use point::{LONE_GET, Point};
use results::{Results, Samples};
use versus::Versus;

#[derive(Debug, Parser)]
#[command(about = "Measures SmartSwitch's memcached proxy beside twemproxy and no middle box")]
struct Arguments {
    #[command(flatten)]
    output: Output,
    /// One round, short runs: to see that all works.
    #[arg(long, conflicts_with = "full")]
    quick: bool,
    /// Every combination of keys, values, connections and depth, not only chosen ones: about half an hour.
    #[arg(long)]
    full: bool,
    /// Only this arm; may be repeated. The ratio of `miss` needs `twemproxy`, and those of `shared` and `hit` need `twemproxy-hot`.
    #[arg(long, value_enum)]
    only: Vec<Arm>,
    /// Only this part of it.
    #[arg(long, value_enum)]
    part: Option<Part>,
    /// Seconds of warm-up for the rows of `racks` that settle slowly. The default is 60.
    #[arg(long, value_parser = parse_seconds)]
    racks_warm_up: Option<Duration>,
    #[command(flatten)]
    selection: Selection,
}

/// What is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    /// Pools of servers behind a middle box.
    Proxy,
    /// More data than memory, beside extstore.
    Disk,
    /// A million keys by Zipf's law, with sets, through one and four nodes or twemproxies.
    Racks,
    /// Keys with three copies, one of them slow.
    Copies,
    /// Hot keys that the kernel answers.
    HotTcp,
    /// A million keys by Zipf's law, with sets, and with one and eight threads.
    Zipf,
    /// The CPU time for the workloads of all other parts, beside the binary in `SMARTSWITCH_OLD_BIN`.
    #[value(alias = "cold")]
    Old,
}

/// How much is measured.
#[derive(Debug)]
struct Plan {
    rounds: usize,
    points: Vec<Point>,
    arms: Vec<Arm>,
    warm_up: Duration,
    racks_warm_up: Duration,
    measure: Duration,
}

impl Plan {
    fn of(arguments: &Arguments) -> Self {
        let (rounds, warm_up_ms, measure_ms) = if arguments.quick { (1, 100, 200) } else { (3, 250, 1000) };
        let wanted = |arm: &Arm| arguments.only.is_empty() || arguments.only.contains(arm);
        let points = if arguments.full { point::all() } else { point::chosen() };
        let selection = &arguments.selection;
        let racks_warm_up = Duration::from_secs(if arguments.quick { 1 } else { 60 });
        Self {
            rounds: selection.rounds(rounds),
            points,
            arms: Arm::ALL.into_iter().filter(wanted).collect(),
            warm_up: Duration::from_millis(warm_up_ms),
            racks_warm_up: arguments.racks_warm_up.unwrap_or(racks_warm_up),
            measure: selection.measure(Duration::from_millis(measure_ms)),
        }
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let arguments = Arguments::parse();
    let plan = Plan::of(&arguments);
    let run = Run::begin(plan.rounds);
    // Two sides of each connection.
    open_files::allow(2 * point::MOST_CONNECTIONS as u64 + 100)?;
    let cores = Cores::of_this_process()?;
    let wanted = |part| arguments.part.is_none_or(|only| only == part);
    let samples =
        if wanted(Part::Proxy) { measure(&plan, &arguments.selection, &cores)? } else { Samples::default() };
    let mut results = samples.summarize(run);
    if wanted(Part::Disk) {
        results.disk = Some(disk::measure(&plan, &cores)?);
    }
    if wanted(Part::Racks) {
        results.racks = Some(cores.on_all(|| racks::measure(&plan, &arguments.selection))??);
    }
    if wanted(Part::Copies) {
        results.copies = Some(cores.on_all(|| copies::measure(&plan))??);
    }
    if wanted(Part::HotTcp) {
        results.hot_tcp = Some(hot_tcp::measure(&plan, &cores)?);
    }
    if wanted(Part::Zipf) {
        results.zipf = Some(zipf::measure(&plan, &cores)?);
    }
    match std::env::var_os("SMARTSWITCH_OLD_BIN") {
        Some(old) if wanted(Part::Old) => {
            compare(old.as_ref(), &plan, &arguments.selection, &cores, &mut results)?
        }
        None if arguments.part == Some(Part::Old) => {
            return Err("the part `old` needs a second binary in SMARTSWITCH_OLD_BIN".into());
        }
        _ => {}
    }
    arguments.output.publish(&results)?;
    Ok(())
}

/// Adds the comparison with an `old` binary to the results.
fn compare(
    old: &Path,
    plan: &Plan,
    selection: &Selection,
    cores: &Cores,
    results: &mut Results,
) -> Result<(), Box<dyn Error>> {
    let mut versus = Versus::new(plan, selection, old)?;
    results.run.notes.push(format!("The old binary is {}.", versus.old_version()?));
    measure::compare(&mut versus, cores)?;
    disk::compare(&mut versus, cores);
    cores.on_all(|| racks::compare(&mut versus))?;
    cores.on_all(|| copies::compare(&mut versus))?;
    hot_tcp::compare(&mut versus, cores);
    zipf::compare(&mut versus, cores)?;
    let (comparison, failures) = versus.finish();
    results.old = Some(comparison);
    results.failures.extend(failures);
    Ok(())
}

/// Measures every arm at every point in every round. What fails is named in the results and left out.
fn measure(plan: &Plan, selection: &Selection, cores: &Cores) -> Result<Samples, Box<dyn Error>> {
    let points =
        Vec::from_iter(plan.points.iter().copied().filter(|point| selection.chooses(&point.to_string())));
    let arms = Vec::from_iter(plan.arms.iter().copied().filter(|arm| *arm != Arm::Poll));
    let has_polling = plan.arms.contains(&Arm::Poll) && points.contains(&LONE_GET);
    let steps = plan.rounds * (points.len() * arms.len() + usize::from(has_polling));
    let bar = Progress.bar("memcached", steps as u64);
    let mut samples = Samples::default();
    bar.set_message("filling the servers");
    let servers = Servers::start(&points, cores)?;
    for round in 0..plan.rounds {
        bar.set_message("starting middle boxes");
        let ground = Ground::build(&servers, &arms, cores, |arm, error| samples.failures.add(arm, error))?;
        for point in &points {
            measure_point(round, *point, &arms, plan, &ground, &bar, &mut samples);
            if has_polling && *point == LONE_GET {
                // A polling node would take the core from the other middle boxes, so it runs only for its own measurement.
                let arms = [Arm::Poll];
                let ground =
                    Ground::build(&servers, &arms, cores, |arm, error| samples.failures.add(arm, error))?;
                measure_point(round, *point, &arms, plan, &ground, &bar, &mut samples);
            }
        }
    }
    bar.finish_and_clear();
    Ok(samples)
}

fn measure_point(
    round: usize,
    point: Point,
    arms: &[Arm],
    plan: &Plan,
    ground: &Ground<'_>,
    bar: &ProgressBar,
    samples: &mut Samples,
) {
    let hot_order = point.order(true, round as u64);
    let cold_order = point.order(false, round as u64);
    for arm in arms {
        let order = if arm.has_hot_keys() { &hot_order } else { &cold_order };
        bar.set_message(format!("{point}: {arm}"));
        if let Some(subject) = ground.subject(*arm) {
            match measure::measure(point, order, &subject, plan) {
                Ok(sample) => samples.add(point, *arm, round, sample),
                Err(error) => samples.failures.add(format!("{point}: {arm}"), error),
            }
        }
        bar.inc(1);
    }
}
