//! Consumers at the end of their partitions.

use std::time::Duration;

use super::client::Settings;
use super::cluster::{TOPIC, Topic, partitions_of};
use super::shell::NODE_CLIENT_ID;
use super::world::{Exchange, LATENCY, ROUND_TRIP, World};
use super::{millis, seconds};

/// Returns a world in which these clients have waited for a while.
fn with_waiting(width: usize, clients: impl IntoIterator<Item = Settings>) -> World {
    let mut world = World::with_partitions(width);
    for settings in clients {
        world.add_client(settings);
        world.run_for(millis(37));
    }
    world.run_for(seconds(5));
    world
}

/// Writes a record to each of some partitions in turn. Returns the requests that were sent meanwhile.
fn trickle(world: &mut World, partitions: &[usize], records: usize, interval: Duration) -> Vec<Exchange> {
    let first = world.exchanges.len();
    for partition in partitions.iter().cycle().take(records) {
        world.produce(*partition, 1, 100);
        world.run_for(interval);
    }
    world.exchanges[first..].to_vec()
}

#[test]
fn ten_consumers_at_the_end_cost_one_copy_and_one_request_for_each_record() {
    for levels in [[false, false], [true, true], [false, true], [true, false]] {
        let clients =
            (0..10).map(|index| Settings { committed: levels[index % 2], ..Settings::reading(0..3) });
        let mut world = with_waiting(3, clients);
        let exchanges = trickle(&mut world, &[0, 1, 2], 60, millis(50));
        world.run_to_end(0..10, ROUND_TRIP);
        assert_eq!(world.fetched_bytes(), 3 * world.cluster.partition(TOPIC, 0).bytes(), "{levels:?}");
        assert_eq!(exchanges.len(), 60, "{levels:?}");
        assert!(exchanges.iter().all(|exchange| exchange.sender.client_id == NODE_CLIENT_ID));
    }
}

#[test]
fn a_record_in_a_wide_topic_lists_one_partition_in_each_message() {
    let mut world = with_waiting(2000, [Settings::reading(0..2000)]);
    let first = world.exchanges.len();
    assert_eq!(world.latency_of(0, 1234), LATENCY);
    assert_eq!(world.clients[0].receipts.last().unwrap().listed, 1);
    world.run_for(ROUND_TRIP);
    let [answered, next] = &world.exchanges[first - 1..] else { panic!("more than one request") };
    assert_eq!((answered.response.iter().flat_map(partitions_of).count(), next.listed()), (1, 1));
    world.run_for(seconds(1));
    assert_eq!(world.clients[0].receipts.last().unwrap().listed, 0);
}

#[test]
fn consumers_of_an_idle_topic_share_a_request_whatever_their_deadlines() {
    for min_bytes in [1, 10_000] {
        let settings = |index: u64| Settings {
            min_bytes,
            max_wait: millis(300 + 50 * index),
            ..Settings::reading(0..2)
        };
        let mut world = with_waiting(2, (0..10).map(settings));
        let first = world.exchanges.len();
        world.run_for(seconds(20));
        assert!(world.exchanges.len() - first <= 10);
    }
}

#[test]
fn min_bytes_reaches_the_broker() {
    let mut world =
        with_waiting(1, [Settings { min_bytes: 1600, max_wait: seconds(2), ..Settings::reading([0]) }]);
    let exchanges = trickle(&mut world, &[0], 100, millis(50));
    // Ten batches are enough.
    assert!(exchanges.len() <= 12, "{}", exchanges.len());
    assert!(exchanges.iter().all(|exchange| exchange.request.min_bytes == 1600));
}

#[test]
fn records_that_are_held_back_arrive_a_round_trip_after_the_deadline() {
    let mut world = with_waiting(1, [Settings { min_bytes: 100_000, ..Settings::reading([0]) }]);
    let first = world.clients[0].receipts.len();
    trickle(&mut world, &[0], 100, millis(50));
    for receipt in &world.clients[0].receipts[first + 1..] {
        assert_eq!(receipt.received - receipt.requested, millis(500) + ROUND_TRIP);
        assert!(receipt.bytes > 0);
    }
}

#[test]
fn no_consumer_waits_for_the_min_bytes_of_another() {
    let patient = Settings { min_bytes: 100_000, max_wait: seconds(10), ..Settings::reading([0]) };
    let mut world = with_waiting(1, [patient]);
    let user = world.add_client(Settings::reading([0]));
    world.run_for(4 * ROUND_TRIP);
    for _ in 0..10 {
        assert_eq!(world.latency_of(user, 0), LATENCY);
        world.run_for(ROUND_TRIP);
    }
}

#[test]
fn records_of_several_brokers_are_not_held_back() {
    let mut world = World::with_partitions(2);
    world.cluster.topics[0][1].leader = 1;
    world.refresh_metadata(0);
    world.add_client(Settings { min_bytes: 300, max_wait: seconds(10), ..Settings::reading(0..2) });
    world.run_for(seconds(1));
    world.produce(0, 1, 100);
    assert_eq!(world.latency_of(0, 1), LATENCY);
}

#[test]
fn unrelated_consumers_have_their_own_long_polls() {
    let mut world = with_waiting(2, [Settings::reading([0]), Settings::reading([1])]);
    world.produce(0, 1, 100);
    world.run_for(millis(1));
    assert_eq!(world.latency_of(1, 1), LATENCY);
}

#[test]
fn a_partition_that_nobody_reads_leaves_the_long_poll() {
    let mut world = with_waiting(2, [Settings::reading(0..2), Settings::reading([0])]);
    world.disconnect(0);
    trickle(&mut world, &[1], 30, millis(100));
    let exchanges = trickle(&mut world, &[1], 30, millis(100));
    assert!(exchanges.iter().all(|exchange| exchange.bytes() == 0));
}

#[test]
fn a_burst_is_read_as_a_backlog_and_delays_no_other_partition() {
    let mut world = with_waiting(2, [Settings::reading(0..2)]);
    world.cluster.max_response_bytes = 10_000;
    let first = world.exchanges.len();
    world.produce(0, 200, 1000);
    world.run_for(5 * ROUND_TRIP);
    world.produce(1, 1, 100);
    world.run_for(2 * ROUND_TRIP);
    assert_eq!(world.clients[0].positions[&(TOPIC, 1)].offset, 1);
    world.run_to_end([0], seconds(1));
    let by_node = world.exchanges[first..].iter().filter(|exchange| exchange.sender.user.is_none());
    assert!(by_node.map(Exchange::bytes).sum::<usize>() < 30_000);
}

#[test]
fn consumers_read_within_their_own_quota_while_the_node_is_throttled() {
    let mut world = with_waiting(2, [Settings::reading(0..2)]);
    world.set_quota(NODE_CLIENT_ID, 1.0);
    let first = world.exchanges.len();
    for _ in 0..20 {
        assert!(world.latency_of(0, 0) <= millis(500) + 2 * ROUND_TRIP);
        world.run_for(millis(130));
    }
    let by_node = world.exchanges[first..].iter().filter(|exchange| exchange.sender.user.is_none());
    assert!(by_node.filter(|exchange| exchange.request.max_wait_ms > 0).count() <= 1);
}

#[test]
fn the_timeouts_of_many_consumers_cause_no_loop_while_the_node_is_throttled() {
    let clients =
        (0..30).map(|index| Settings { max_wait: millis(200 + 10 * index), ..Settings::reading([0]) });
    let mut world = with_waiting(1, clients);
    world.set_quota(NODE_CLIENT_ID, 1.0);
    trickle(&mut world, &[0], 2, seconds(2));
    let first = world.exchanges.len();
    world.run_for(seconds(1));
    let sent = world.exchanges.len() - first;
    assert!((1..=10).contains(&sent), "{sent} requests in a second");
}

#[test]
fn a_consumer_that_does_not_wait_gets_the_records_of_a_paused_poller() {
    let settings = Settings { max_wait: Duration::ZERO, pause: seconds(3), ..Settings::reading([0]) };
    let mut world = with_waiting(1, [settings]);
    world.run_for(millis(700));
    for _ in 0..5 {
        assert!(world.latency_of(0, 0) <= seconds(3) + ROUND_TRIP);
        world.run_for(millis(2500));
    }
}

#[test]
fn a_new_leader_is_followed() {
    let mut world = with_waiting(2, [Settings::reading(0..2)]);
    world.cluster.topics[0][0].leader = 1;
    world.cluster.topics[0][0].epoch = 1;
    assert!(world.latency_of(0, 0) < seconds(1));
    world.run_for(seconds(1));
    assert_eq!(world.latency_of(0, 0), LATENCY);
}

#[test]
fn a_further_partition_is_read_at_once_and_then_joins_the_long_poll() {
    let mut world = World::with_partitions(2);
    let user = world.add_client(Settings::reading(0..2));
    world.clients[user].positions[1].is_paused = true;
    world.produce(1, 1, 100);
    world.run_for(millis(700));
    world.clients[user].positions[1].is_paused = false;
    world.run_to_end([user], millis(400));
    trickle(&mut world, &[0, 1], 10, millis(50));
    let open = world.exchanges.iter().filter(|exchange| exchange.response.is_none());
    assert_eq!(open.count(), 1);
}

#[test]
fn an_idle_long_poll_leaves_a_peer_that_is_no_longer_used() {
    let mut world = World::with_partitions(2);
    world.peer.set(true);
    let view = Topic { view: 2, ..TOPIC };
    world.add_client(Settings { partitions: vec![(view, 0), (view, 1)], ..Settings::reading([]) });
    world.run_for(seconds(10));
    assert!(world.exchanges.iter().any(|exchange| exchange.broker.is_none()));
    world.peer.set(false);
    world.run_for(seconds(3));
    let first = world.exchanges.len();
    world.run_for(seconds(10));
    assert!(world.exchanges[first..].iter().all(|exchange| exchange.broker.is_some()));
}
