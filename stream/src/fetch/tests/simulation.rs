//! Random clients read while random faults happen. Then the faults end, and the node has to serve all clients well.
//!
//! `SEED=7 cargo test -p stream --lib fetch::tests::simulation` repeats one run.

use std::time::{Duration, Instant};

use fastrand::Rng;

use super::client::Settings;
use super::cluster::{Cluster, Topic};
use super::shell::NODE_CLIENT_ID;
use super::world::{Faults, LATENCY, NODE, PEER, World};
use super::{is_full_size, millis, pick, run_seeds, seconds};
use crate::fetch::Gaps;

/// The producers that write transactions.
const PRODUCERS: [i64; 2] = [1, 2];
/// Maximum number of routes of one client: three brokers, and two views at the peer.
const SERVERS: usize = 5;
/// The time that a response may take beyond its wait while there are no faults. It allows for a peer, a replica and a new subscription.
const SLACK: Duration = LATENCY.saturating_mul(20);

#[test]
fn clients_get_their_records_despite_faults() {
    run_seeds(30, |seed| _ = simulate(seed, Instant::now()));
}

#[test]
fn a_seed_repeats_its_run() {
    let start = Instant::now();
    for seed in 0..if is_full_size() { 100 } else { 3 } {
        assert!(
            simulate(seed, start).exchanges == simulate(seed, start).exchanges,
            "SEED={seed} has two runs"
        );
    }
}

fn simulate(seed: u64, start: Instant) -> World {
    let mut world = random_world(Rng::with_seed(seed), start);
    for _ in 0..100 {
        write(&mut world);
    }
    for _ in 0..world.rng.usize(1..7) {
        let settings = random_settings(&mut world);
        world.add_client(settings);
    }
    run_with_faults(&mut world);
    end_faults(&mut world);
    world.run_to_end(0..world.clients.len(), seconds(600));
    // Late responses arrive, and throttles end.
    world.run_for(seconds(8));
    check_new_records_are_prompt(&mut world);
    check_idle_clients_are_cheap(&mut world);
    check_nothing_remains(&mut world);
    world
}

fn random_world(mut rng: Rng, start: Instant) -> World {
    let mut cluster = Cluster::new(&[rng.usize(1..6), rng.usize(1..3)]);
    let has_replicas = rng.bool();
    for partition in cluster.topics.iter_mut().flatten() {
        partition.leader = rng.usize(..2);
        partition.has_near_replica = has_replicas && rng.bool();
    }
    cluster.replica_lag = millis(pick(&mut rng, &[0, 30, 300]));
    cluster.max_response_bytes = pick(&mut rng, &[1500, 1 << 20, 1 << 20]);
    cluster.session_slots = pick(&mut rng, &[0, 2, 1000, 1000]);
    let faults = Faults {
        late_response: pick(&mut rng, &[0, 1, 5]),
        lost_response: pick(&mut rng, &[0, 1, 5]),
        dropped_response: pick(&mut rng, &[0, 10]),
    };
    let mut world = World::new(cluster, pick(&mut rng, &[0, 3000, 1 << 30, 1 << 30]), rng, start);
    world.faults = faults;
    world.peer.set(world.rng.bool());
    world
}

fn random_settings(world: &mut World) -> Settings {
    let rng = &mut world.rng;
    let mut partitions = Vec::new();
    for _ in 0..rng.usize(1..4) {
        let topic = Topic { index: pick(rng, &[0, 0, 1]), view: pick(rng, &[0, 0, 0, 2, 23]) };
        let width = world.cluster.topics[topic.index].len() as i32;
        let first = pick(rng, &[0, 0, width - 1]);
        partitions.extend((first..=rng.i32(first..width)).map(|partition| (topic, partition)));
    }
    let partition_bytes = pick(rng, &[200, 1000, 1 << 20]);
    let max_wait = millis(pick(rng, &[0, 100, 500, 500, 3000, 8000]));
    let pause = millis(pick(rng, &[1, 1, 40, 700]));
    Settings {
        partitions,
        committed: rng.bool(),
        uses_session: rng.bool(),
        uses_ids: rng.bool(),
        // With a higher value, a broker would send a single batch after each wait.
        min_bytes: pick(rng, &[1, 1, 1, 500, 100_000]).min(partition_bytes),
        max_wait,
        max_bytes: pick(rng, &[300, 3000, 1 << 20]),
        partition_bytes,
        pause: if max_wait.is_zero() { pause.max(millis(150)) } else { pause },
        broker: rng.usize(..3),
        gaps: pick(rng, &[Gaps::Plain, Gaps::Control]),
    }
}

/// Appends a batch or a marker to a random partition.
fn write(world: &mut World) {
    let rng = &mut world.rng;
    let topic = &mut world.cluster.topics[pick(rng, &[0, 0, 1])];
    let index = rng.usize(..topic.len());
    let producer = pick(rng, &PRODUCERS);
    match rng.u32(..10) {
        0..3 => topic[index].end_transaction(producer, rng.bool(), world.now),
        kind => {
            topic[index].append(rng.i64(1..4), rng.usize(..100), (kind < 6).then_some(producer), world.now)
        }
    }
    world.note_log_change();
}

fn run_with_faults(world: &mut World) {
    let fault_percent = pick(&mut world.rng, &[2, 10, 30]);
    for _ in 0..20 {
        let begun = world.now;
        let writes = pick(&mut world.rng, &[0, 1, 1, 3]);
        for _ in 0..10 {
            (0..writes).for_each(|_| write(world));
            if world.chance(fault_percent) {
                inject_fault(world);
            }
            world.run_for(millis(100));
        }
        check_no_loop(world, begun);
    }
}

/// Checks the number of requests without records in the last second. A loop would send one in each round trip, which makes 50.
fn check_no_loop(world: &World, begun: Instant) {
    let fruitless = |client_id: &str| {
        let recent = world.exchanges.iter().rev().take_while(|exchange| exchange.sent >= begun);
        recent
            .filter(|exchange| {
                exchange.node == NODE && exchange.sender.client_id == client_id && exchange.bytes() == 0
            })
            .count()
    };
    let mut total_limit = 0;
    for client in &world.clients {
        let responses = client.receipts.iter().rev().take_while(|receipt| receipt.received >= begun).count();
        let limit = SERVERS * (responses + 4);
        let sent = fruitless(&client.client_id());
        assert!(
            sent <= limit,
            "{sent} requests without records for {responses} responses to client {}",
            client.user
        );
        total_limit += limit;
    }
    assert!(
        fruitless(NODE_CLIENT_ID) <= total_limit,
        "{} long polls without records",
        fruitless(NODE_CLIENT_ID)
    );
}

fn response_count(world: &World) -> usize {
    world.clients.iter().map(|client| client.receipts.len()).sum()
}

fn inject_fault(world: &mut World) {
    let rng = &mut world.rng;
    let user = rng.usize(..world.clients.len());
    let client = &mut world.clients[user];
    let (topic, index) = pick(rng, &client.settings.partitions);
    let position = &mut client.positions[&(topic, index)];
    let partition = &mut world.cluster.topics[topic.index][index as usize];
    match rng.u32(..12) {
        0 => position.offset = rng.i64(0..=partition.high()),
        1 => position.offset = partition.high() + pick(rng, &[0, 0, 1000]),
        2 => position.is_paused = !position.is_paused,
        3 => partition.log_start = rng.i64(partition.log_start..=partition.last_stable()),
        4 => {
            partition.leader = rng.usize(..2);
            partition.epoch += 1;
        }
        5 => world.cluster.evict_sessions(),
        6 => world.reconnect(user),
        7 => {
            let client_id = if rng.bool() { client.client_id() } else { NODE_CLIENT_ID.to_owned() };
            world.set_quota(&client_id, 2000.0);
        }
        8 if world.cluster.revoked.remove(&(user, topic)).is_some() => client.granted = Some(world.now),
        8 => _ = world.cluster.revoked.insert((user, topic), world.now),
        9 => world.peer.set(rng.bool()),
        10 => world.fetchers[rng.usize(..2)].clear_cache(),
        _ => {
            let node = rng.usize(..2);
            world.refresh_metadata(node);
        }
    }
    world.note_log_change();
}

fn end_faults(world: &mut World) {
    world.faults = Faults::default();
    world.cluster.quotas.clear();
    for (user, _) in std::mem::take(&mut world.cluster.revoked).into_keys() {
        world.clients[user].granted = Some(world.now);
    }
    for position in world.clients.iter_mut().flat_map(|client| client.positions.values_mut()) {
        position.is_paused = false;
    }
    end_transactions(world);
}

fn end_transactions(world: &mut World) {
    for partition in world.cluster.topics.iter_mut().flatten() {
        for producer in PRODUCERS {
            partition.end_transaction(producer, world.rng.bool(), world.now);
        }
    }
    world.note_log_change();
}

/// Checks that a client gets a new record as early as from a broker, and its response by its deadline.
fn check_new_records_are_prompt(world: &mut World) {
    let begun = world.now;
    for _ in 0..3 {
        let user = world.rng.usize(..world.clients.len());
        let settings = world.clients[user].settings.clone();
        let (topic, index) = pick(&mut world.rng, &settings.partitions);
        let partition = &mut world.cluster.topics[topic.index][index as usize];
        // The batch has a match for each view.
        partition.append(23, 0, None, world.now);
        let high = partition.high();
        world.note_log_change();
        // Each view of the partition may need a response of its own.
        let wait = if settings.min_bytes > 1 { settings.max_wait } else { Duration::ZERO };
        let limit = world.now + world.cluster.replica_lag + 3 * (wait + settings.pause) + SLACK;
        while world.clients[user].positions[&(topic, index)].offset < high {
            assert!(
                world.now < limit,
                "a new record of {topic:?} {index} is late for client {user}: {settings:?}"
            );
            world.run_for(LATENCY);
        }
        world.run_to_end(0..world.clients.len(), seconds(60));
    }
    for client in &world.clients {
        for receipt in client.receipts.iter().filter(|receipt| receipt.requested >= begun) {
            let took = receipt.received - receipt.requested;
            assert!(
                took <= client.settings.max_wait + SLACK,
                "a response takes {took:?}: {:?}",
                client.settings
            );
        }
    }
}

/// Checks that no response is early, and that the node sends hardly more requests than the clients would.
fn check_idle_clients_are_cheap(world: &mut World) {
    world.run_for(seconds(1));
    let begun = world.now;
    let first_exchange = world.exchanges.len();
    let first_responses = response_count(world);
    world.run_for(seconds(10));
    for client in &world.clients {
        for receipt in client.receipts.iter().filter(|receipt| receipt.requested >= begun) {
            let took = receipt.received - receipt.requested;
            assert!(
                took >= client.settings.max_wait,
                "an empty response takes {took:?}: {:?}",
                client.settings
            );
        }
    }
    // Each server may get a request for each response, and one every two seconds.
    let limit = SERVERS * (response_count(world) - first_responses + 5 * world.clients.len());
    for node in [NODE, PEER] {
        let sent = world.exchanges[first_exchange..].iter().filter(|exchange| exchange.node == node).count();
        assert!(sent <= limit, "node {node} sends {sent} requests for idle clients");
    }
}

fn check_nothing_remains(world: &mut World) {
    (0..world.clients.len()).for_each(|user| world.disconnect(user));
    world.run_for(seconds(10));
    let first_exchange = world.exchanges.len();
    world.run_for(seconds(700));
    let reads = world.exchanges[first_exchange..]
        .iter()
        .filter(|exchange| exchange.request.max_wait_ms > 0 || exchange.listed() > 0);
    assert_eq!(reads.count(), 0, "the nodes read for nobody");
    for fetcher in &world.fetchers {
        assert!(fetcher.consumers.is_empty() && fetcher.session_partitions == 0);
        assert!(fetcher.cache.is_empty() && fetcher.router.is_empty());
        assert!(fetcher.backlog.is_empty() && fetcher.pollers.is_empty());
    }
}
