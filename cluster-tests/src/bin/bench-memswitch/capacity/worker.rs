//! The measured process: one worker of the product on one core, fed from a file without end.

use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use cluster_tests::bench::capacity::{self, CORE, ROUNDS, WARM_UP};
use fabric_dpdk::{Clock, WorkerIo, lcore};
use serde::{Deserialize, Serialize};

use crate::subject::{Mode, Outcome, Scenario, Subject};

/// A hit share above which the cache counts as warm.
const WARM: f64 = 0.999;
/// How long the cache may take to warm up.
const WARM_DEADLINE: Duration = Duration::from_secs(3);

/// Arguments of the hidden subcommand.
#[derive(Args, Debug)]
pub(crate) struct WorkerArguments {
    /// The capture file.
    #[arg(long)]
    pub(crate) pcap: PathBuf,
    /// What is measured.
    #[command(flatten)]
    pub(crate) scenario: Scenario,
    /// Seconds measured.
    #[arg(long)]
    pub(crate) seconds: f64,
}

/// What the process prints.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct WorkerResult {
    /// Packets of clients each second, in millions.
    pub(crate) mpps: f64,
    /// The share of them that was answered in place.
    pub(crate) hit_share: f64,
    /// The share of the measured time in which the worker had its core.
    pub(crate) core_share: f64,
    /// Counters since the start of the process.
    pub(crate) counters: Vec<(String, u64)>,
}

/// Measures, and prints the result as one line of JSON.
pub(crate) fn main(arguments: WorkerArguments) -> Result<(), Box<dyn Error>> {
    let (eal, io) = capacity::open(&arguments.pcap)?;
    let subject = Subject::new(io, &arguments.scenario)?;
    let clock = Clock::start();
    let thread = lcore::spawn(eal, "worker-0", Some(CORE), move || measure(subject, clock, &arguments))?;
    let result = thread.join().map_err(|_| "the worker panicked")?;
    capacity::print(&result);
    Ok(())
}

fn measure(mut subject: Subject<WorkerIo>, clock: Clock, arguments: &WorkerArguments) -> WorkerResult {
    run(&mut subject, clock, WARM_UP);
    if arguments.scenario.mode == Mode::Hit {
        warm_cache(&mut subject, clock);
    }
    let before = on_processor();
    let (outcome, elapsed) = run(&mut subject, clock, Duration::from_secs_f64(arguments.seconds));
    let on_processor = on_processor().saturating_sub(before);
    WorkerResult {
        mpps: outcome.sum() as f64 / elapsed.as_secs_f64() / 1e6,
        hit_share: share(outcome),
        core_share: on_processor.as_secs_f64() / elapsed.as_secs_f64(),
        counters: subject.counters(),
    }
}

/// The time that this thread has been on a processor.
fn on_processor() -> Duration {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    Duration::from_nanos(text.split_whitespace().next().and_then(|nanos| nanos.parse().ok()).unwrap_or(0))
}

fn warm_cache(subject: &mut Subject<WorkerIo>, clock: Clock) {
    let start = clock.now();
    while clock.now().since(start) < WARM_DEADLINE {
        let (outcome, _) = run(subject, clock, Duration::from_millis(50));
        if share(outcome) > WARM {
            return;
        }
    }
}

fn share(outcome: Outcome) -> f64 {
    outcome.hits as f64 / outcome.sum().max(1) as f64
}

/// Polls for `length`: what became of the packets meanwhile, and the time it took.
#[inline(never)]
fn run(subject: &mut Subject<WorkerIo>, clock: Clock, length: Duration) -> (Outcome, Duration) {
    let (before, start) = (subject.outcome(), clock.now());
    loop {
        for _ in 0..ROUNDS {
            subject.step(clock.now());
        }
        let elapsed = clock.now().since(start);
        if elapsed >= length {
            return (subject.outcome().since(&before), elapsed);
        }
    }
}
