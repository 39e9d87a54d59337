//! The CPU time of a datagram filter: that of the whole box beside an rsyslog relay, and that of the predicate alone.

mod path;
mod predicate;
mod rules;

use std::error::Error;
use std::time::Duration;

use cluster_tests::bench::comparison::{Comparison, Sheet};
use cluster_tests::bench::progress::Progress;
use cluster_tests::bench::rounds::Rounds;
use cluster_tests::bench::table::Table;
use serde::Serialize;

use path::{Cost, Path, Program};
use rules::{RULES, Rule};

/// The time between two datagrams of the steady load.
const STEADY_INTERVAL: Duration = Duration::from_micros(100);

const PREDICATE_SHEET: Sheet<2> = Sheet {
    title: "The predicate alone, in ns for a datagram",
    arm: ("predicate", "predicate"),
    figures: [("all_ns", "all lines", 0), ("kept_ns", "kept lines", 0)],
};

/// The results of this part.
#[derive(Debug, Serialize)]
pub(crate) struct Datagrams {
    bursts: Comparison,
    steady: Comparison,
    /// Only an optimized driver measures it.
    predicate: Option<Comparison>,
}

impl Datagrams {
    pub(crate) fn tables(&self) -> impl Iterator<Item = Table> {
        [&self.bursts, &self.steady].into_iter().chain(&self.predicate).map(Comparison::table)
    }
}

/// A program with a rule, and its costs under both loads.
struct Arm {
    program: Program,
    rule: Rule,
    bursts: Rounds<Cost>,
    steady: Rounds<Cost>,
}

impl Arm {
    fn new(program: Program, rule: Rule) -> Self {
        Self { program, rule, bursts: Rounds::default(), steady: Rounds::default() }
    }

    fn name(&self) -> String {
        match self.program {
            Program::Node => format!("the node, `{}`", self.rule.predicate),
            Program::Rsyslog => format!("rsyslog, `{}`", self.rule.rsyslog_condition),
            Program::None => "a Linux bridge alone, which forwards all lines".to_owned(),
        }
    }

    fn measure(&mut self, round: usize) -> Result<(), Box<dyn Error>> {
        let path = Path::build(self.program, self.rule)?;
        self.bursts.insert(round, path.cost(Duration::ZERO)?);
        self.steady.insert(round, path.cost(STEADY_INTERVAL)?);
        Ok(())
    }
}

/// Measures each arm in each round, on a new rack.
pub(crate) fn measure(rounds: usize) -> Result<Datagrams, Box<dyn Error>> {
    let both_programs = |rule| [Arm::new(Program::Node, rule), Arm::new(Program::Rsyslog, rule)];
    let mut arms: Vec<Arm> = RULES.into_iter().flat_map(both_programs).collect();
    arms.push(Arm::new(Program::None, RULES[0]));
    let bar = Progress.bar("datagrams", (rounds * arms.len()) as u64);
    for round in 0..rounds {
        for arm in &mut arms {
            arm.measure(round).map_err(|error| format!("{}: {error}", arm.name()))?;
            bar.inc(1);
        }
    }
    bar.finish_and_clear();

    let predicate = if cfg!(debug_assertions) {
        eprintln!("skipped: the predicate alone needs an optimized build of bench-stream");
        None
    } else {
        let rules = RULES.map(|rule| (rule.predicate, rule));
        Some(PREDICATE_SHEET.measure(rounds, &rules, |rule, _| predicate::measure(rule))?)
    };
    Ok(Datagrams {
        bursts: compare("The box's CPU time in µs for a datagram, in bursts of 64", &arms, |arm| {
            &arm.bursts
        }),
        steady: compare("The box's CPU time in µs for a datagram, at a steady rate", &arms, |arm| {
            &arm.steady
        }),
        predicate,
    })
}

/// Summarizes the costs under one load.
fn compare(title: &'static str, arms: &[Arm], load: fn(&Arm) -> &Rounds<Cost>) -> Comparison {
    let figures = [
        ("total_us", "in all", 2),
        ("of_rsyslog", "of rsyslog", 2),
        ("process_us", "its process", 2),
        ("receiving_us", "its NAPI threads", 2),
        ("datagrams_per_s", "datagrams/s", 0),
    ];
    let row = |arm: &Arm| {
        let is_its_relay = |other: &&Arm| {
            arm.program == Program::Node
                && other.program == Program::Rsyslog
                && other.rule.predicate == arm.rule.predicate
        };
        let costs = load(arm);
        [
            costs.spread(Cost::total_us),
            arms.iter().find(is_its_relay).and_then(|relay| costs.relative(load(relay), Cost::total_us)),
            costs.spread(|cost| cost.process_us),
            costs.spread(|cost| cost.receiving_us),
            costs.spread(|cost| cost.datagrams_per_s),
        ]
    };
    let names: Vec<String> = arms.iter().map(Arm::name).collect();
    Sheet { title, arm: ("box", "box"), figures }
        .fill(names.iter().map(String::as_str).zip(arms.iter().map(row)))
}
