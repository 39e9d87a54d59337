//! Runs the simulation.
//!
//! ```text
//! SEEDS=10000 simulate-directory         runs seeds 0 to 9999 on all cores
//! SEED=17 simulate-directory             runs this seed and prints its events
//! BROKEN=StaleReads simulate-directory   runs with a broken rule
//! NODES=1000 simulate-directory          runs the overload of a directory with so many nodes
//! ```
//! Prints a report as JSON to standard output, and failures to standard error.

use std::process::ExitCode;

use directory_simulation::overload::{self, Scenario};
use directory_simulation::{Broken, many, run_traced};

fn main() -> ExitCode {
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    if let Some(nodes) = number("NODES") {
        let recovery =
            overload::run(Scenario { seed: number("SEED").unwrap_or(0), nodes, drops_expired: true });
        match &recovery {
            Ok(recovery) => println!("{:#}", serde_json::json!(recovery)),
            Err(problem) => eprintln!("{problem}"),
        }
        return if recovery.is_ok_and(|run| run.live as u64 == nodes) {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        };
    }
    let broken = std::env::var("BROKEN").ok();
    let broken = Broken::ALL.into_iter().find(|rule| broken.as_deref() == Some(&format!("{rule:?}")));
    let broken = broken.unwrap_or_default();
    let outcome = match number("SEED") {
        Some(seed) => run_traced(seed, broken),
        None => {
            let first = number("FIRST").unwrap_or(0);
            many(first..first + number("SEEDS").unwrap_or(1000), broken)
        }
    };
    match outcome {
        Ok(report) => {
            println!("{:#}", serde_json::json!(report));
            ExitCode::SUCCESS
        }
        Err(failure) => {
            eprintln!("{failure}\nagain: SEED={} cargo run --release -p directory-simulation", failure.seed);
            ExitCode::FAILURE
        }
    }
}
