//! `bench-memswitch`: what the memcached switch costs and gains, beside testpmd, twemproxy and no middle box at all.
//!
//! | section | what it measures | from the paper |
//! |---|---|---|
//! | `box-cpu` | all CPU time of the middle box for a get: each form of the node over UDP and TCP, beside twemproxy and a bridge alone | Figure 3 |
//! | `capacity` | the time of one core for a redirect, a reply and a hit, beside a bare C loop and testpmd | "10 M requests/s" |
//! | `defaults` | nanoseconds above testpmd of a node with default settings: redirects, and other traffic beside pools | |
//! | `flood` | gets each second that one core redirects and answers in the kernel | |
//! | `forms` | outages, the cost of plain TCP and memcached's latency: a Linux bridge alone, the switch, and a node beside the kernel | |
//! | `guests` | packets to a virtual machine and through a function, beside Open vSwitch | |
//! | `rack` | throughput and latency in a rack of namespaces | Figure 3, Table 1 |
//! | `sizes` | latency by value size at light load, in the same rack | Figure 4 |
//!
//! All sections run the node's binary, or the one in `SMARTSWITCH_BIN`.
//!
//! Sections run round by round, everything once in each round, so that what disturbs the machine disturbs all alike.

mod box_cpu;
mod capacity;
mod default_node;
mod defaults;
mod flood;
mod forms;
mod guests;
mod rack;
mod replay;
mod report;
mod twemproxy;

use std::error::Error;
use std::fmt::Display;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use cluster_tests::bench::report::Output;
use cluster_tests::bench::results::Run;

use rack::Times;
use report::Report;

#[derive(Parser)]
#[command(about = "Measures the memcached switch beside testpmd, twemproxy and no middle box")]
struct Arguments {
    #[command(flatten)]
    output: Output,
    /// One round, short runs: to see that all works.
    #[arg(long)]
    quick: bool,
    /// Only this section; may be repeated.
    #[arg(long, value_enum)]
    only: Vec<Section>,
    /// In `box-cpu`, only the arms with this text in their name, such as "interface, UDP", and their twemproxy; may be repeated.
    #[arg(long)]
    arm: Vec<String>,
    /// Rounds.
    #[arg(long)]
    rounds: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Section {
    BoxCpu,
    Capacity,
    Defaults,
    Flood,
    Forms,
    Guests,
    Rack,
    Sizes,
}

/// How much is measured.
#[derive(Debug)]
struct Plan {
    rounds: usize,
    capacity_seconds: f64,
    times: Times,
}

impl Plan {
    fn of(arguments: &Arguments) -> Self {
        let ms = Duration::from_millis;
        if arguments.quick {
            let times = Times { warm_up: ms(200), throughput: ms(500), light: ms(1000), load: ms(500) };
            return Self { rounds: arguments.rounds.unwrap_or(1), capacity_seconds: 1.0, times };
        }
        let times = Times { warm_up: ms(300), throughput: ms(1000), light: ms(3000), load: ms(1500) };
        Self { rounds: arguments.rounds.unwrap_or(5), capacity_seconds: 2.0, times }
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let arguments = Arguments::parse();
    let plan = Plan::of(&arguments);
    let wanted = |section| arguments.only.is_empty() || arguments.only.contains(&section);
    let mut failures = Vec::new();
    let report = Report {
        run: Run::begin(plan.rounds),
        box_cpu: keep(
            &mut failures,
            "box-cpu",
            wanted(Section::BoxCpu).then(|| box_cpu::measure(&plan, &arguments.arm)),
        ),
        capacity: keep(
            &mut failures,
            "capacity",
            wanted(Section::Capacity).then(|| capacity::measure(&plan)),
        ),
        defaults: keep(
            &mut failures,
            "defaults",
            wanted(Section::Defaults).then(|| defaults::measure(&plan)),
        ),
        flood: keep(&mut failures, "flood", wanted(Section::Flood).then(|| flood::measure(&plan))),
        forms: keep(&mut failures, "forms", wanted(Section::Forms).then(|| forms::measure(&plan))),
        guests: keep(&mut failures, "guests", wanted(Section::Guests).then(|| guests::measure(&plan))),
        rack: keep(&mut failures, "rack", wanted(Section::Rack).then(|| rack::measure(&plan))),
        sizes: keep(&mut failures, "sizes", wanted(Section::Sizes).then(|| rack::sizes::measure(&plan))),
        failures,
    };
    Ok(arguments.output.publish(&report)?)
}

/// A section that fails leaves the others' results standing.
fn keep<T>(failures: &mut Vec<String>, section: &str, result: Option<Result<T, impl Display>>) -> Option<T> {
    result?.map_err(|error| failures.push(format!("{section}: {error}"))).ok()
}
