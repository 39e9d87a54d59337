//! Checks the invariants in 60 seeded runs, or in 300 at full size. `simulate-directory` runs thousands.

use directory_simulation::{Broken, many, run};
use test_kit::size::sized;

#[test]
fn everything_holds() {
    let seeds = sized(60, 300);
    let report = many(0..seeds, Broken::Nothing).unwrap_or_else(|failure| {
        panic!("{failure}\nagain: SEED={} cargo run -p directory-simulation", failure.seed)
    });
    println!("{report:#?}");
    // What is to be tested did happen.
    for (what, count, least) in [
        ("answers", report.answered, 200),
        ("crashes", report.crashes, 5),
        ("snapshots", report.snapshots_taken, 10),
        ("installed snapshots", report.snapshots_installed, 1),
        ("nodes that joined", report.joined, 1),
        ("steps of the balancer", report.balanced, 3),
    ] {
        assert!(count >= least * seeds, "{what}: {count} in {seeds} runs");
    }
    for (what, count) in [
        ("crashes that lost records", report.lost_records),
        ("garbled snapshots", report.snapshots_garbled),
        ("clock jumps", report.clock_jumps),
        ("expired sessions", report.sessions_lost),
        ("transfers", report.transfers),
        ("changes of members", report.member_changes),
        ("runs with slow disks", report.runs_with_slow_disks),
        ("splits", report.splits),
        ("replicas given up", report.retired),
    ] {
        assert!(count >= seeds / 10, "{what}: {count} in {seeds} runs");
    }
}

#[test]
fn a_seed_is_the_same_run_again() {
    for seed in [3, 40] {
        let [first, again] = [(); 2].map(|()| format!("{:?}", run(seed, Broken::Nothing)));
        assert_eq!(first, again);
    }
}
