//! Nodes keep their registrations in partial partitions. Times are simulated.

use directory_simulation::partition::run;

#[test]
fn a_node_that_reaches_one_follower_keeps_its_lease() {
    for seed in 0..50 {
        let lapsed = run(seed, true);
        assert!(lapsed.as_ref().is_ok_and(|lapsed| lapsed.is_empty()), "seed {seed}: {lapsed:?}");
    }
}

#[test]
fn leases_lapse_if_followers_only_redirect() {
    assert!(!run(0, false).unwrap().is_empty());
}
