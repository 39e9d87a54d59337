//! A seeded world around two threads' proxies of one pool, or of a route over two: a network that cuts, delays and resets, servers that freeze,
//! clients that pipeline, dawdle and leave. Checked are the order and the completeness of replies, and that what clients
//! read of each key can be explained by one register.
//!
//! `PROXY_SEED` repeats a run, `PROXY_SEEDS` runs so many.

mod crowd;
mod history;
mod impatient;
mod multi_gets;
mod world;

use test_kit::size::sized;

use crate::route::{Reads, Rule};
use history::History;
use world::{Faults, Shape, World};

/// Things that happen before everything is mended.
const EVENTS: usize = 6000;
/// The number of rounds into which some tests divide their events.
const ROUNDS: usize = 20;
/// The number of seeds at full size.
const SEEDS: u64 = 150;

fn seeds() -> Vec<u64> {
    let given = |name: &str| std::env::var(name).ok().map(|seed| seed.parse::<u64>().unwrap());
    match given("PROXY_SEED") {
        Some(seed) => vec![seed],
        None => (1..=given("PROXY_SEEDS").unwrap_or(sized(30, SEEDS))).collect(),
    }
}

/// Runs each seed, and says which one failed.
fn run(faults: Faults, shape: Shape, check: impl Fn(&History) -> Result<(), String>) -> (u64, u64) {
    let (mut hits, mut read, mut set_apart) = (0, 0, 0);
    let (mut elsewhere, mut again, mut refilled) = (0, 0, 0);
    let mut shared = 0;
    for seed in seeds() {
        let mut world = World::new(seed, faults, shape);
        world.run(EVENTS);
        world.heal();
        let checked = world.check_replies().and_then(|()| check(&world.history));
        if let Err(wrong) = checked {
            panic!("PROXY_SEED={seed}: {wrong}");
        }
        hits += world.hits();
        read += world.history.reads();
        shared += world.shared_gets();
        refilled += world.refilled();
        set_apart += world.set_apart();
        (elsewhere, again) = (elsewhere + world.elsewhere().0, again + world.elsewhere().1);
    }
    eprintln!("APART {set_apart} ELSEWHERE {elsewhere} AGAIN {again} REFILLED {refilled} SHARED {shared}");
    if shape == Shape::Pool {
        assert!(shared > read / 100, "{shared} shared gets in {read} reads say little");
    }
    if let Shape::Refilled { .. } = shape {
        assert!(refilled > read / 200, "{refilled} refills in {read} reads say little");
    }
    if let Shape::Copies { reads: Reads::Fastest, .. } = shape {
        assert!(elsewhere > read / 20 && again < elsewhere, "{elsewhere} of {read} reads, {again} again");
    }
    (hits, read)
}

const NO_FAULTS: Faults = Faults { network: false, ejection: false };
const FAULTS: Faults = Faults { network: true, ejection: false };
const COPIES: Shape = Shape::Copies { require_all: false, reads: Reads::Nearest };
const BALANCED: Shape = Shape::Copies { require_all: false, reads: Reads::Fastest };
const REFILLED: Shape = Shape::Refilled { reads: Reads::Nearest, spares_first: false };

fn nothing_failed(history: &History) -> Result<(), String> {
    history.check()?;
    match history.refused() {
        0 => Ok(()),
        refused => Err(format!("{refused} requests were refused")),
    }
}

#[test]
fn with_all_copies_up_every_read_has_a_place_in_the_order_of_writes() {
    let (hits, read) = run(NO_FAULTS, COPIES, nothing_failed);
    assert!(hits > read / 20, "{hits} hits in {read} reads say little");
}

#[test]
fn reads_of_the_fastest_copy_have_a_place_in_the_order_of_writes() {
    run(NO_FAULTS, BALANCED, nothing_failed);
}

#[test]
fn without_one_of_the_rules_the_fastest_copy_returns_old_values() {
    for rule in [Rule::Agreement, Rule::Doubts] {
        let is_wrong = |seed: u64| {
            let mut world = World::new(seed, NO_FAULTS, BALANCED);
            world.switch_off(rule);
            world.run(EVENTS);
            world.heal();
            world.history.check().is_err()
        };
        let seed = (1..=10 * SEEDS).find(|seed| is_wrong(*seed));
        println!("{rule:?}: seed {}", seed.unwrap_or_else(|| panic!("nobody misses {rule:?}")));
    }
}

#[test]
fn reads_are_linearizable_while_replicas_lose_items_and_are_refilled() {
    run(NO_FAULTS, REFILLED, nothing_failed);
    run(NO_FAULTS, Shape::Refilled { reads: Reads::Fastest, spares_first: false }, nothing_failed);
}

#[test]
fn a_replica_that_misses_writes_refills_no_old_value() {
    run(FAULTS, Shape::Refilled { reads: Reads::Nearest, spares_first: true }, History::check_acknowledged);
}

#[test]
fn no_acknowledged_write_is_undone_while_replicas_fail_restart_and_are_refilled() {
    run(FAULTS, REFILLED, History::check_acknowledged);
}

#[test]
fn without_doubts_a_refill_brings_old_values_back() {
    let is_wrong = |seed: u64| {
        let mut world = World::new(seed, NO_FAULTS, REFILLED);
        world.switch_off(Rule::Doubts);
        world.run(EVENTS);
        world.heal();
        world.history.check().is_err()
    };
    // Few seeds have the order of events that the rule is for. The search begins with one that is known, and ends at the first.
    let seed = [582]
        .into_iter()
        .chain(1..=10 * SEEDS)
        .find(|seed| is_wrong(*seed))
        .expect("a seed that needs the rule");
    println!("seed {seed}");
}

#[test]
fn without_faults_a_pool_to_fail_over_to_or_to_fill_from_changes_nothing() {
    run(NO_FAULTS, Shape::Failover, nothing_failed);
    run(NO_FAULTS, Shape::Warm, nothing_failed);
}

#[test]
fn nothing_overwritten_stays_when_two_nodes_fill_a_pool() {
    let mut undone = 0;
    for seed in seeds() {
        let mut world = World::new(seed, NO_FAULTS, Shape::WarmOnTwoNodes);
        for _ in 0..ROUNDS {
            let version = world.stock_old_pool();
            world.run(EVENTS / ROUNDS);
            world.heal();
            if let Err(wrong) = world.check_replies().and_then(|()| world.check_overwritten_is_gone(version))
            {
                panic!("PROXY_SEED={seed}: {wrong}");
            }
        }
        undone += world.undone();
    }
    assert!(undone > 0, "no write overtook a copy");
}

#[test]
fn nothing_overwritten_stays_while_a_pool_is_filled_and_servers_come_and_go() {
    for shape in [Shape::Warm, Shape::WarmOnTwoNodes] {
        for seed in seeds() {
            let mut world = World::new(seed, FAULTS, shape);
            for _ in 0..ROUNDS {
                let version = world.stock_old_pool();
                world.begin_outage();
                world.run(EVENTS / ROUNDS);
                world.recover();
                if let Err(wrong) =
                    world.check_replies().and_then(|()| world.check_overwritten_is_gone(version))
                {
                    panic!("PROXY_SEED={seed}, {shape:?}: {wrong}");
                }
            }
        }
    }
}

#[test]
fn no_acknowledged_write_is_undone_while_servers_of_a_route_come_and_go() {
    let all = Shape::Copies { require_all: true, reads: Reads::Nearest };
    for shape in [COPIES, BALANCED, all, Shape::Failover, Shape::Warm] {
        run(FAULTS, shape, |history| {
            history.check_acknowledged().map_err(|wrong| format!("{shape:?}: {wrong}"))
        });
    }
}

/// Lets one server after another have an outage.
fn run_outages(world: &mut World) -> Result<(), String> {
    for round in 0..ROUNDS {
        world.begin_outage();
        world.run(EVENTS / ROUNDS);
        if round == ROUNDS / 2 {
            world.overflow_a_list();
        }
    }
    world.recover();
    world.check_replies().and_then(|()| world.history.check_acknowledged())
}

#[test]
fn no_old_value_returns_with_a_server_of_a_route() {
    for shape in [COPIES, BALANCED, REFILLED, Shape::Failover] {
        for seed in seeds() {
            if let Err(wrong) = run_outages(&mut World::new(seed, FAULTS, shape)) {
                panic!("PROXY_SEED={seed}, {shape:?}: {wrong}");
            }
        }
    }
}

#[test]
fn every_read_has_a_place_in_the_order_of_writes() {
    let (hits, read) = run(Faults { network: true, ejection: false }, Shape::Pool, History::check);
    assert!(hits > read / 20, "{hits} hits in {read} reads say little");
}

#[test]
fn without_faults_nothing_fails() {
    run(NO_FAULTS, Shape::Pool, nothing_failed);
}

#[test]
fn replies_are_in_order_and_whole_while_servers_come_and_go() {
    // What a server has that comes back is old by design, so its values are not checked.
    run(Faults { network: true, ejection: true }, Shape::Pool, |_| Ok(()));
}
