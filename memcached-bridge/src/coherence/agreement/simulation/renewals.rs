//! The cost of renewing the leases of many keys.

use super::world::{Plan, Tally, World, millis};
use super::{CALM, LEASE};

const KEYS: usize = 120;

/// Returns four nodes whose keys have become hot one after another, during one lease. Each node reads each key so often in a second.
fn with_staggered_leases(plan: Plan, reads_per_s: u32, seed: u64) -> World {
    let mut world = World::new(Plan { nodes: 4, keys: KEYS, ..plan }, seed);
    for keys in 1..=KEYS {
        world.plan.keys = keys;
        world.plan.read_pause = millis(1000) / reads_per_s / keys as u32;
        world.run(if keys == 1 { 3 * LEASE } else { LEASE / KEYS as u32 }).unwrap();
    }
    world.run(3 * LEASE).unwrap();
    world.tally = Tally::default();
    world
}

#[test]
fn the_leases_of_a_home_are_renewed_together() {
    for (is_on_path, reads_per_s) in [(false, 24), (true, 24), (false, 14)] {
        for seed in 0..2 {
            let plan = Plan { buckets: 1 << 14, has_prices: true, is_on_path, ..CALM };
            let mut world = with_staggered_leases(plan, reads_per_s, seed);
            world.run(10 * LEASE).unwrap();
            let Tally { batches, fills, misses, .. } = world.tally;
            let report = format!("seed {seed}, {reads_per_s} reads, on path {is_on_path}: {:?}", world.tally);
            // If each key is renewed by itself, there are over 1,200 batches in each lease.
            assert!(batches < 10 * 200, "{report}");
            assert!(fills < 10 * 3 * KEYS as u64 / 2, "a key is fetched too often: {report}");
            assert!(misses < 10, "a key has lost its lease: {report}");
        }
    }
}

#[test]
fn a_key_that_nobody_reads_is_not_renewed_with_the_others() {
    // With four buckets, the unread keys share theirs with keys that are read.
    for buckets in [4, 1 << 14] {
        let mut world = with_staggered_leases(Plan { buckets, ..CALM }, 24, 1);
        world.plan.keys = KEYS / 2;
        world.run(3 * LEASE).unwrap();
        for key in KEYS / 2..KEYS {
            assert!((0..4).all(|host| !world.is_cached(host, key)), "key {key} of {buckets} buckets");
        }
    }
}
