//! The agreement in a simulated [`World`]. Messages are lost and late; nodes are paused, killed, stopped and cut off; their clocks drift. No
//! client may see an older value than one that was acknowledged or seen before. `SEEDS=1000` runs more seeds than the few of every day.

mod renewals;
mod uncounted;
mod world;

use std::time::Duration;

use naming::NodeId;

use super::{Message, Obstacle, Outbox};
use world::{Fault, Plan, Tally, Violation, World, millis};

const LEASE: Duration = Duration::from_secs(1);
/// Each node reads one key 25 times a second, and nothing fails.
const CALM: Plan = Plan {
    nodes: 3,
    zones: 1,
    keys: 1,
    buckets: 4,
    value_bytes: 1,
    lease: LEASE,
    is_strict: false,
    read_pause: Duration::from_millis(40),
    write_pause: None,
    has_prices: false,
    is_rough: false,
    has_deletes: false,
    is_on_path: false,
    broken: Broken::Nothing,
};

/// The rule that is broken on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Broken {
    Nothing,
    /// A write goes to the server although other nodes have the key in their caches.
    WritesDoNotWait,
    /// A home confirms a recall, but keeps the bucket.
    RecallsAreIgnored,
    /// A reader confirms a revocation, but still answers from its cache.
    RevocationsAreIgnored,
    /// Promises are given for keys that are being written.
    GrantsDuringWrites,
    /// A new node does not take over the leases that others hold.
    LeasesAreNotAdopted,
    /// A node goes on writing when its registration has lapsed.
    LapsesAreNotNoticed,
    /// A node that others do not count stores no marker. The effect is that of a server that loses the marker, or has no memory for it.
    NoMarker,
}

impl Broken {
    /// Returns the message that the receiver's agreement gets.
    fn intercept(self, from: NodeId, message: Message, out: &mut Outbox) -> Option<Message> {
        match (self, message) {
            (Self::RecallsAreIgnored, Message::Recall { number, .. }) => {
                out.push((from, Message::Return { number }));
            }
            (Self::RevocationsAreIgnored, Message::Revoke { number, .. }) => {
                out.push((from, Message::Revoked { number }));
            }
            (Self::LeasesAreNotAdopted, Message::Welcome { number, is_provisional, lease, .. }) => {
                return Some(Message::Welcome { number, is_provisional, lease, buckets: Vec::new() });
            }
            (_, message) => return Some(message),
        }
        None
    }
}

/// Runs four nodes through twelve faults. Odd seeds are strict.
fn run_with_faults(seed: u64, broken: Broken) -> Result<Tally, Violation> {
    let (is_strict, lease) = (seed % 2 == 1, millis([400, 1000, 3000][seed as usize % 3]));
    let (read_pause, write_pause) =
        if seed % 4 < 2 { (lease / 25, Some(2 * lease)) } else { (lease / 80, Some(lease / 2)) };
    let (nodes, zones, keys, value_bytes, is_rough) = (4, 2, 3, 8 << 10, true);
    let plan = Plan {
        nodes,
        zones,
        keys,
        value_bytes,
        lease,
        is_strict,
        read_pause,
        write_pause,
        is_rough,
        has_deletes: seed % 5 >= 2,
        broken,
        ..CALM
    };
    let mut world = World::new(plan, seed);
    world.run(3 * lease)?;
    for _ in 0..12 {
        let random = &mut world.random;
        let (host, rest) = (random.below(nodes as u64) as usize, lease.mul_f64(3.0 * random.unit()));
        let short = lease.min(LEASE).mul_f64(2.0 * random.unit().powi(3));
        let length = if random.chance(15) { millis(7000 + random.below(9000)) } else { short };
        let fault = match random.below(7) {
            0 => Fault::Pause(length),
            1 => Fault::Cut(length),
            2 => Fault::Stop(length),
            3 => Fault::CutFromDirectory(length),
            4 => Fault::CutLink(random.below(nodes as u64) as usize, length),
            _ => Fault::Kill(length),
        };
        let overlaps = random.chance(50);
        world.inject(host, fault);
        world.run(if overlaps { rest / 8 } else { length + rest })?;
    }
    Ok(world.tally)
}

fn seeds(default: u64) -> u64 {
    std::env::var("SEEDS").map_or(default, |seeds| seeds.parse().unwrap())
}

#[test]
fn no_client_of_any_node_sees_an_older_value() {
    let seeds = seeds(18);
    let mut all = Tally::default();
    for seed in 0..seeds {
        let tally = run_with_faults(seed, Broken::Nothing);
        let tally = tally.unwrap_or_else(|violation| panic!("seed {seed}: {violation:?}"));
        all.hits += tally.hits;
        all.absent_hits += tally.absent_hits;
        all.misses += tally.misses;
        all.writes += tally.writes;
        all.waits += tally.waits;
    }
    println!("{all:?}");
    assert!(5 * all.hits > all.misses && all.writes > 30 * seeds && all.waits > 30 * seeds, "{all:?}");
    assert!(10 * all.absent_hits > all.hits, "{all:?}");
}

#[test]
fn one_node_fetches_a_miss_for_all_and_a_write_through_any_node_ends_it() {
    let run = |has_deletes| {
        let mut world = World::new(Plan { nodes: 4, has_deletes, ..CALM }, 1);
        world.run(5 * LEASE).unwrap();
        world.tally = Tally::default();
        world.run(10 * LEASE).unwrap();
        world
    };
    let with_values = run(false).tally;
    let mut world = run(true);
    assert_eq!(world.tally.absent_hits, with_values.hits, "{:?}", world.tally);
    assert!(with_values.hits > 10 * with_values.misses && world.tally.fills == with_values.fills);
    for write in 0..12 {
        world.try_write(write % 4, 0);
        world.run(LEASE / 2).unwrap();
    }
    assert_eq!(world.tally.writes, 12);
}

#[test]
fn each_rule_is_needed() {
    for broken in [
        Broken::WritesDoNotWait,
        Broken::RecallsAreIgnored,
        Broken::RevocationsAreIgnored,
        Broken::GrantsDuringWrites,
        Broken::LeasesAreNotAdopted,
        Broken::LapsesAreNotNoticed,
    ] {
        let found = (0..150).find(|seed| run_with_faults(*seed, broken).is_err());
        println!("{broken:?}: seed {found:?}");
        assert!(found.is_some(), "{broken:?} is never noticed");
    }
}

/// Returns a world in which all nodes have cached their keys, with an empty tally.
fn warm(plan: Plan) -> World {
    let mut world = World::new(plan, 1);
    world.run(2 * plan.lease).unwrap();
    world.tally = Tally::default();
    world
}

/// Returns the cost of one hot key: messages per node and second, and gets per second at the server.
fn cost(nodes: usize) -> (f64, f64) {
    let mut world = warm(Plan { nodes, ..CALM });
    world.run(3 * LEASE).unwrap();
    let Tally { messages, misses, fills, .. } = world.tally;
    let cost = (messages as f64 / nodes as f64 / 3.0, (misses + fills) as f64 / 3.0);
    println!(
        "{nodes} nodes: {:.2} messages for each node and second, {:.2} gets at the server",
        cost.0, cost.1
    );
    cost
}

fn assert_cost_grows_by_less_than_half(nodes: usize) {
    let (few, many) = (cost(3), cost(nodes));
    assert!(many.0 < 1.5 * few.0 && many.1 < 1.5 * few.1, "{few:?} with 3 nodes, {many:?} with {nodes}");
}

#[test]
fn a_hot_key_costs_the_same_with_nine_nodes() {
    assert_cost_grows_by_less_than_half(9);
}

#[test]
fn long_a_hot_key_costs_the_same_with_a_thousand_nodes() {
    assert_cost_grows_by_less_than_half(1000);
}

#[test]
fn each_zone_fetches_a_value_once_and_sends_it_to_no_other() {
    let mut world = warm(Plan { nodes: 30, zones: 3, value_bytes: 8 << 10, ..CALM });
    world.run(6 * LEASE).unwrap();
    let Tally { fills, misses, values_between_zones, .. } = world.tally;
    assert!(misses == 0 && fills <= 3 * 9 && values_between_zones == 0, "{:?}", world.tally);
}

/// Lets the first three nodes write the key in turn, 200 times in all.
fn write_in_turn(world: &mut World, pause: Duration) -> Tally {
    for host in (0..3).cycle().take(200) {
        world.try_write(host, 0);
        world.run(pause).unwrap();
    }
    println!("{:?}", world.tally);
    std::mem::take(&mut world.tally)
}

#[test]
fn a_hot_key_is_cached_again_as_soon_as_its_write_has_ended() {
    let mut world = warm(Plan { nodes: 4, read_pause: millis(2), ..CALM });
    let Tally { hits, misses, fills, writes, messages, .. } = write_in_turn(&mut world, millis(25));
    assert_eq!(writes, 200);
    assert!(hits > 2 * misses && fills <= writes + 10 && messages < 17 * writes);
}

#[test]
fn a_distant_node_without_clients_delays_no_write_and_few_leases() {
    let mut world = World::new(Plan { nodes: 4, keys: 1, read_pause: millis(2), ..CALM }, 1);
    world.move_away(3, millis(30));
    world.run(2 * LEASE).unwrap();
    world.tally = Tally::default();
    let Tally { hits, misses, waits, writes, .. } = write_in_turn(&mut world, millis(50));
    assert!(hits > 3 * misses && waits < 2 * writes);
}

#[test]
fn a_key_whose_hits_do_not_pay_is_not_leased_until_its_writes_end() {
    let mut world = warm(Plan { nodes: 4, read_pause: millis(5), has_prices: true, ..CALM });
    write_in_turn(&mut world, millis(25));
    let Tally { writes, messages, .. } = write_in_turn(&mut world, millis(25));
    assert!(messages < 2 * writes);
    world.run(1000 * world.plan.read_pause + LEASE).unwrap();
    assert!((0..4).all(|host| world.is_cached(host, 0)));
}

#[test]
fn a_member_without_markers_that_the_directory_has_given_up_is_asked_while_it_answers() {
    let mut world = warm(Plan { nodes: 4, write_pause: Some(LEASE), broken: Broken::NoMarker, ..CALM });
    world.inject(0, Fault::CutFromDirectory(millis(60_000)));
    world.run(millis(30_000)).unwrap();
    // A quarter of the reads go to the node that is cut off.
    assert!(world.tally.hits > 2 * world.tally.misses, "{:?}", world.tally);
    assert!(!world.is_cached(0, 0));
    assert_eq!([world.obstacles(0), world.obstacles(1)], [vec![(0, Obstacle::NotRegistered)], vec![]]);
    // A restarted node learns of the member only from its messages.
    world.plan.write_pause = None;
    world.run(LEASE).unwrap();
    world.inject(1, Fault::Kill(millis(100)));
    world.run(2 * LEASE).unwrap();
    world.tally = Tally::default();
    assert!(write_in_turn(&mut world, millis(120)).hits > 1000);
    world.inject(0, Fault::Kill(millis(60_000)));
    world.run(millis(6000)).unwrap();
    assert!((1..4).all(|host| world.is_cached(host, 0)), "the others go on without it");
}

/// This is why a crash costs hits until the registration ends: the others cannot tell it from this cut.
#[test]
fn a_node_that_is_cut_off_for_six_seconds_goes_on_writing_and_nobody_reads_an_old_value() {
    let mut world = warm(CALM);
    world.inject(0, Fault::Cut(millis(6000)));
    assert_eq!(write_in_turn(&mut world, millis(30)).writes, 200);
}

#[test]
fn a_member_that_gives_no_promises_is_reported_until_it_does() {
    let lasting = millis(15_000);
    for (fault, obstacle) in
        [(Fault::CutLink(0, lasting), Obstacle::Silent), (Fault::Delay(millis(300)), Obstacle::Slow)]
    {
        let mut world = warm(Plan { nodes: 2, ..CALM });
        world.inject(1, fault);
        world.run(lasting).unwrap();
        assert_eq!(world.obstacles(0), [(1, obstacle)]);
        world.inject(1, Fault::Delay(Duration::ZERO));
        world.run(2 * LEASE).unwrap();
        assert_eq!(world.obstacles(0), []);
    }
}

#[test]
fn an_orderly_restart_of_any_node_costs_few_hits() {
    let plan = Plan { nodes: 5, ..CALM };
    let mut world = warm(plan);
    for host in 0..plan.nodes {
        world.tally = Tally::default();
        world.inject(host, Fault::Stop(millis(700)));
        world.run(4 * LEASE).unwrap();
        let lost = plan.read_pause * world.tally.misses as u32 / plan.nodes as u32;
        assert!(lost < millis(400), "node {host}: {lost:?} of hits are lost");
    }
}

#[test]
fn an_orderly_restart_makes_no_reader_fetch_the_keys_of_other_homes() {
    let plan = Plan { nodes: 12, keys: 8, read_pause: millis(10), ..CALM };
    let mut world = warm(plan);
    world.run(2 * LEASE).unwrap();
    let usual = world.tally.fills;
    for host in 0..plan.nodes {
        world.tally = Tally::default();
        world.inject(host, Fault::Stop(millis(700)));
        world.run(2 * LEASE).unwrap();
        let fills = world.tally.fills;
        assert!(fills < usual + 4 * plan.keys as u64, "node {host}: {fills} fills instead of {usual}");
    }
}

#[test]
fn a_key_that_all_nodes_write_costs_each_a_few_messages() {
    let plan = Plan { nodes: 60, ..CALM };
    let mut world = warm(plan);
    (0..plan.nodes).for_each(|host| world.try_write(host, 0));
    world.run(millis(100)).unwrap();
    let Tally { writes, messages, .. } = world.tally;
    assert!(writes > 0 && messages < 16 * plan.nodes as u64, "{:?}", world.tally);
}

#[test]
fn a_home_that_stood_still_gives_no_lease_before_it_knows_the_nodes_that_joined_meanwhile() {
    // The last pause is too short to be noticed, but longer than two leases.
    for (lease, pause) in [(1000, 3000), (1000, 5000), (1000, 8000), (200, 900)] {
        let (lease, pause) = (millis(lease), millis(pause));
        let (read_pause, write_pause) = (lease / 100, Some(lease * 2 / 5));
        let plan = Plan { nodes: 4, keys: 3, lease, read_pause, write_pause, ..CALM };
        for seed in 0..6 {
            let (mut world, paused) = (World::new(plan, seed), seed as usize % 3);
            world.run(2 * lease).unwrap();
            world.inject(3, Fault::Stop(lease * 9 / 4));
            world.run(2 * lease).unwrap();
            world.inject(paused, Fault::Pause(pause));
            world.inject(paused, Fault::LateNews(pause + lease * 3 / 5));
            let outcome = world.run(pause + 3 * lease);
            outcome.unwrap_or_else(|violation| panic!("{pause:?}, seed {seed}: {violation:?}"));
        }
    }
}

#[test]
fn a_node_that_has_invalidated_a_key_takes_no_older_value_from_its_home() {
    let mut world = warm(CALM);
    for host in (0..CALM.nodes).cycle().take(12) {
        world.run(millis(1100)).unwrap();
        let fills = world.tally.fills;
        world.notice_restart(host);
        while !world.is_cached(host, 0) {
            world.run(millis(1)).unwrap();
        }
        assert!(world.tally.fills > fills, "node {host} has a value from before");
    }
}

#[test]
fn a_node_that_stood_still_holds_writes_and_their_replies_until_it_is_welcome_again() {
    let mut world = warm(CALM);
    world.inject(0, Fault::Pause(millis(15_000)));
    world.inject(0, Fault::Cut(millis(17_000)));
    world.run(millis(14_999)).unwrap();
    assert!(world.is_cached(1, 0), "the others go on without it");
    for _ in 0..20 {
        assert_eq!(world.attitude(0), (false, false, false));
        world.run(millis(100)).unwrap();
    }
    world.run(millis(500)).unwrap();
    assert_eq!(world.attitude(0), (true, true, false));
}

#[test]
fn a_node_that_stays_cut_off_writes_unless_it_is_strict() {
    for is_strict in [false, true] {
        let mut world = warm(Plan { is_strict, ..CALM });
        world.try_write(0, 0);
        world.inject(0, Fault::Cut(millis(20_000)));
        for _ in 0..190 {
            world.run(millis(100)).unwrap();
            assert!(is_strict || world.attitude(0) == (true, true, false), "at {:?}", world.now);
        }
        assert_eq!(world.attitude(0), (!is_strict, !is_strict, is_strict));
        world.run(2 * LEASE).unwrap();
        assert_eq!(world.attitude(0), (true, true, false));
    }
}
