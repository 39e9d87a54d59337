//! Nodes keep their registrations in partial partitions, and across restores. Times are simulated.

use directory_simulation::partition::run;
use directory_simulation::restore;
use test_kit::size::sized;

#[test]
fn a_node_that_reaches_one_follower_keeps_its_lease() {
    for seed in 0..sized(10, 50) {
        let lapsed = run(seed, true);
        assert!(lapsed.as_ref().is_ok_and(|lapsed| lapsed.is_empty()), "seed {seed}: {lapsed:?}");
    }
}

#[test]
fn leases_lapse_if_followers_only_redirect() {
    assert!(!run(0, false).unwrap().is_empty());
}

#[test]
fn all_nodes_follow_a_restored_directory_and_then_an_empty_one() {
    for seed in 0..sized(10, 50) {
        restore::run(seed, true).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
}

#[test]
fn directories_mix_if_a_restore_keeps_the_generation() {
    let error = restore::run(0, false).unwrap_err().to_string();
    assert!(error.contains("foreign Raft message"), "{error}");
}
