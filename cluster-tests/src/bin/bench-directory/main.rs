//! `bench-directory`: the name directory beside etcd.
//!
//! Both have three members on this machine, and acknowledge a write when two of them have synced it. Each round begins with empty ones.

mod etcd;
mod failover;
mod load;
mod nodes;
mod report;
mod system;

use std::error::Error;
use std::time::Duration;

use clap::Parser;
use cluster_tests::bench::progress::Progress;
use cluster_tests::bench::report::Output;
use cluster_tests::bench::selection::Selection;
use tokio::runtime::Runtime;

use load::{BATCH, Load, Task};
use report::Report;
use system::System;

type Failure = Box<dyn Error + Send + Sync>;

const CLIENTS: usize = 64;
/// Connections that the clients share, as the parts of a node share its connection.
const SHARED: usize = 8;
/// The loads, with their connections. Batches come last, because reads cost etcd 3.4 three times as much after them.
const POINTS: [(&str, Task, usize); 5] = [
    ("read", Task::Resolve, SHARED),
    ("read_alone", Task::Resolve, CLIENTS),
    ("write", Task::Publish(1), SHARED),
    ("write_alone", Task::Publish(1), CLIENTS),
    ("batch", Task::Publish(BATCH), SHARED),
];

#[derive(Debug, Parser)]
#[command(about = "Measures the name directory beside etcd")]
struct Arguments {
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    selection: Selection,
    /// One short round, to see that all works.
    #[arg(long)]
    quick: bool,
    /// Names that are published before anything is measured.
    #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(u64).range(1..))]
    names: u64,
    /// Kills of the leader in each round.
    #[arg(long, default_value_t = 2)]
    kills: usize,
}

fn main() -> Result<(), Failure> {
    let arguments = Arguments::parse();
    let rounds = arguments.selection.rounds(if arguments.quick { 1 } else { 3 });
    let mut report = Report::begin(rounds);
    for _ in Progress.bar("directory", rounds as u64).wrap_iter(0..rounds) {
        measure(etcd::Etcd::found()?, &arguments, &mut report)?;
        measure(nodes::Nodes::found(), &arguments, &mut report)?;
    }
    report.compare();
    Ok(arguments.output.publish(&report)?)
}

/// Measures one round of a system.
fn measure<S: System>(mut system: S, arguments: &Arguments, report: &mut Report) -> Result<(), Failure> {
    let selection = &arguments.selection;
    let time = selection.measure(Duration::from_secs(if arguments.quick { 1 } else { 3 }));
    // The runtime comes after the system, so that its threads are in the system's network namespace.
    Runtime::new()?.block_on(async {
        let leader = system.leader().await?;
        let clients = system.connect(CLIENTS, Some(leader)).await?;
        let load = Load::fill(&clients, arguments.names).await?;
        for (point, task, connections) in POINTS.into_iter().filter(|(point, ..)| selection.chooses(point)) {
            let clients = clients[..connections].iter().cycle().take(CLIENTS);
            report.add(point, S::NAME, load.run(clients, task, time).await?);
        }
        if selection.chooses("failover") {
            let clients = system.connect(CLIENTS, None).await?;
            report.add_outages(S::NAME, &failover::run(&mut system, clients, &load, arguments.kills).await?);
        }
        Ok(())
    })
}
