//! A fleet recovers from an overload of its directory. Times are simulated.

#![allow(clippy::unwrap_used, reason = "what goes wrong in a test fails it")]

use directory_simulation::overload::{Recovery, Scenario, run};
use test_kit::size::sized;

fn recovery(seed: u64, nodes: u64, drops_expired: bool) -> Recovery {
    let recovery = run(Scenario { seed, nodes, drops_expired }).unwrap();
    println!("seed {seed}, {nodes} nodes: {recovery:?}");
    recovery
}

#[test]
fn a_thousand_nodes_join_and_recover_from_a_starved_member() {
    for seed in 0..sized(1, 3) {
        let Recovery {
            joined_s, request_rates: [before, during, after], survivors, recovered_s, live, ..
        } = recovery(seed, 1000, true);
        assert!(survivors < 500, "the member was overloaded");
        assert!(joined_s.unwrap() < 20.0 && recovered_s.unwrap() < 20.0);
        assert!(before < 0.5 && during < 2.0 && after < 0.5);
        assert_eq!(live, 1000);
    }
}

#[test]
fn a_member_that_serves_expired_requests_recovers_later() {
    let [with, without] = [true, false].map(|drops| recovery(0, 1000, drops).recovered_s);
    assert!(without.is_none_or(|without| without > 2.0 * with.unwrap()));
}

#[test]
fn a_distant_rack_joins_and_sends_no_more_than_its_renewals() {
    let Recovery { joined_s, request_rates, live, .. } = recovery(0, 10, true);
    assert!(joined_s.unwrap() < 3.0 && live == 10);
    assert!(request_rates.iter().all(|rate| *rate < 0.35));
}

#[test]
fn a_seed_is_the_same_run_again() {
    assert_eq!(recovery(7, 200, true), recovery(7, 200, true));
}
