//! Writers that the caching nodes may not count: after a start, in a partition, with a new directory, and with other settings.

use std::time::Duration;

use super::world::{Config, Fault, Plan, Violation, World, millis};
use super::{Broken, CALM, LEASE, seeds, warm};
use crate::coherence::agreement::{Mode, Uncounted};
use crate::coherence::marker::RENEWAL_AFTER_WRITE;

const NODES: usize = 4;

/// Does something to one host of a world.
type Scenario = fn(&mut World, usize) -> Result<(), Violation>;

const SCENARIOS: [(&str, Scenario); 7] = [
    ("a slow start", start_slowly),
    ("a pause before the first registration", pause_unregistered),
    ("a restart without a quorum", restart_without_quorum),
    ("a partition", partition),
    ("a partition with idle periods", partition_with_idle_periods),
    ("a new directory", found_directory),
    ("a rolling rename", rename),
];

fn start_slowly(world: &mut World, host: usize) -> Result<(), Violation> {
    world.inject(host, Fault::Stop(millis(2000)));
    world.run(millis(1500))?;
    world.cut_from_directory(host, millis(14_000));
    world.run(millis(14_000))
}

fn pause_unregistered(world: &mut World, host: usize) -> Result<(), Violation> {
    world.inject(host, Fault::Stop(millis(2000)));
    world.run(millis(1500))?;
    world.cut_from_directory(host, millis(30_000));
    world.run(millis(12_000))?;
    world.inject(host, Fault::Pause(millis(10_000)));
    world.run(millis(18_000))
}

fn restart_without_quorum(world: &mut World, host: usize) -> Result<(), Violation> {
    world.inject(host, Fault::Stop(millis(2000)));
    world.run(millis(1500))?;
    (0..NODES).for_each(|host| world.cut_from_directory(host, millis(20_000)));
    world.run(millis(20_000))
}

fn partition(world: &mut World, host: usize) -> Result<(), Violation> {
    world.inject(host, Fault::Cut(millis(25_000)));
    world.run(millis(25_000))
}

/// The node is idle until its marker is about to end, has just ended, or is long gone. It is cut off at any time of its first idle period.
fn partition_with_idle_periods(world: &mut World, host: usize) -> Result<(), Violation> {
    let idle = |world: &mut World| {
        let length = RENEWAL_AFTER_WRITE - millis(3000) + millis(world.random.below(15_000));
        world.inject(host, Fault::Idle(length));
        length
    };
    let first = idle(world);
    let connected = first.mul_f64(world.random.unit().sqrt());
    world.run(connected)?;
    world.inject(host, Fault::Cut(Duration::from_secs(3600)));
    world.run(first - connected + millis(5000))?;
    let second = idle(world);
    world.run(second + millis(5000))?;
    world.inject(host, Fault::Cut(Duration::ZERO));
    Ok(())
}

fn found_directory(world: &mut World, host: usize) -> Result<(), Violation> {
    world.inject(host, Fault::NewDirectory(millis(500)));
    world.run(millis(16_000))
}

fn rename(world: &mut World, _: usize) -> Result<(), Violation> {
    for host in 0..NODES {
        world.inject(host, Fault::Rename(millis(500)));
        world.run(millis(4000))?;
    }
    Ok(())
}

/// Gives the nodes random settings, and restarts some of them.
fn mix_settings(world: &mut World, _: usize) -> Result<(), Violation> {
    for _ in 0..12 {
        let host = world.random.below(NODES as u64) as usize;
        let config = Config {
            mode: [Mode::Fabric, Mode::Strict, Mode::Node][world.random.below(3) as usize],
            lease: millis(400 + world.random.below(1600)),
            has_cache: host == 0 || world.random.chance(60),
        };
        world.inject(host, Fault::Reload(config));
        if world.random.chance(30) {
            world.inject(host, Fault::Stop(millis(500)));
        }
        world.run(millis(2500))?;
    }
    Ok(())
}

/// Runs a scenario. Asserts that writes go on during it, and that hits return afterwards.
fn run(scenario: Scenario, seed: u64, broken: Broken) -> Result<(), Violation> {
    let plan = Plan {
        nodes: NODES,
        keys: 3,
        read_pause: millis(10),
        write_pause: Some(LEASE),
        is_rough: true,
        broken,
        ..CALM
    };
    let mut world = World::new(plan, seed);
    world.run(millis(12_000))?;
    world.tally.writes = 0;
    scenario(&mut world, seed as usize % NODES)?;
    assert!(world.tally.writes > 30, "seed {seed}: {:?}", world.tally);
    world.tally.hits = 0;
    world.run(millis(15_000))?;
    assert!(world.tally.hits > 100, "seed {seed}: {:?}", world.tally);
    Ok(())
}

#[test]
fn no_client_sees_an_older_value() {
    for (name, scenario) in SCENARIOS.into_iter().chain([("mixed settings", mix_settings as Scenario)]) {
        for seed in 0..seeds(6) {
            run(scenario, seed, Broken::Nothing)
                .unwrap_or_else(|violation| panic!("{name}, seed {seed}: {violation:?}"));
        }
    }
}

#[test]
fn each_scenario_needs_the_marker() {
    for (name, scenario) in SCENARIOS {
        assert!((0..20).any(|seed| run(scenario, seed, Broken::NoMarker).is_err()), "{name}");
    }
}

#[test]
fn both_sides_report_a_lasting_marker() {
    let mut world = warm(CALM);
    world.inject(0, Fault::Cut(millis(40_000)));
    world.try_write(0, 0);
    world.run(millis(39_000)).unwrap();
    assert_eq!(world.markers(0).0, Some(Uncounted::NotRegistered));
    assert!([1, 2].map(|host| world.markers(host)).contains(&(None, true)));
    world.run(millis(15_000)).unwrap();
    assert_eq!([0, 1, 2].map(|host| world.markers(host)), [(None, false); 3]);
}

#[test]
fn a_node_that_is_cut_off_stops_the_caches_only_for_a_minute_after_its_last_write() {
    let mut world = warm(CALM);
    world.inject(0, Fault::Cut(Duration::from_secs(3600)));
    world.run(millis(15_000)).unwrap();
    assert!(world.is_cached(1, 0));
    world.try_write(0, 0);
    world.run(RENEWAL_AFTER_WRITE).unwrap();
    assert!(world.tally.writes == 1 && !world.is_cached(1, 0));
    world.run(millis(10_000)).unwrap();
    assert!(world.is_cached(1, 0));
}

#[test]
fn nodes_that_take_no_leases_exchange_no_messages_and_hold_no_write() {
    let mut world = warm(Plan { write_pause: Some(LEASE), ..CALM });
    for host in 0..CALM.nodes {
        world.inject(host, Fault::Reload(Config { mode: Mode::Node, lease: LEASE, has_cache: true }));
    }
    world.run(3 * LEASE).unwrap();
    world.tally = Default::default();
    world.run(10 * LEASE).unwrap();
    let tally = world.tally;
    assert!(tally.messages + tally.waits == 0 && tally.writes > 0 && tally.hits > tally.misses, "{tally:?}");
}

#[test]
fn a_reload_applies_a_longer_lease() {
    let mut world = warm(Plan { nodes: 2, ..CALM });
    world.inject(1, Fault::Delay(millis(400)));
    world.run(millis(20_000)).unwrap();
    assert!(!world.is_cached(0, 0) && !world.obstacles(0).is_empty());
    for host in 0..2 {
        world.inject(host, Fault::Reload(Config { mode: Mode::Fabric, lease: 5 * LEASE, has_cache: true }));
    }
    world.run(3 * LEASE).unwrap();
    assert!(world.is_cached(0, 0) && world.obstacles(0).is_empty());
}
