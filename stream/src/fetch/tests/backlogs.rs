//! Consumers that are behind the end of their partitions.

use super::client::Settings;
use super::cluster::{NEAR_BROKER, TOPIC, Topic};
use super::shell::STALL_TIMEOUT;
use super::world::{LATENCY, NODE, ROUND_TRIP, World};
use super::{millis, seconds};
use crate::codes;

const VIEW: Topic = Topic { view: 2, ..TOPIC };

/// Returns a world in which each partition has 200 batches of about 1 kB.
fn with_backlog(width: usize) -> World {
    let mut world = World::with_partitions(width);
    (0..width).for_each(|partition| world.produce(partition, 200, 1000));
    world
}

/// Returns the settings of a consumer that gets nine batches of the first partition at a time.
fn replay() -> Settings {
    Settings { partition_bytes: 10_000, ..Settings::reading([0]) }
}

#[track_caller]
fn assert_one_copy(world: &World) {
    let stored: usize = world.cluster.topics[0].iter().map(|partition| partition.bytes()).sum();
    // A broker cuts the last batch of each response off, and sends it again.
    assert!(world.fetched_bytes() <= stored * 11 / 10, "{} bytes for {stored}", world.fetched_bytes());
}

#[test]
fn a_lone_replay_has_its_own_limits_and_connection_and_nothing_is_read_ahead() {
    let mut world = with_backlog(1);
    let settings = Settings { partition_bytes: 16_000, max_bytes: 20_000, pause: seconds(1), ..replay() };
    let user = world.add_client(settings);
    world.run_for(millis(3500));
    assert_eq!((world.clients[user].receipts.len(), world.exchanges.len()), (4, 4));
    for exchange in &world.exchanges {
        assert_eq!((exchange.sender.user, &*exchange.sender.client_id), (Some(user), "client-0"));
        let request = &exchange.request;
        assert_eq!(
            (request.max_bytes, request.topics[0].partitions[0].partition_max_bytes),
            (20_000, 16_000)
        );
    }
    for receipt in &world.clients[user].receipts[1..] {
        assert_eq!(receipt.received - receipt.requested, ROUND_TRIP);
    }
}

#[test]
fn views_and_other_brokers_are_read_by_the_nodes_user_with_the_consumers_client_id() {
    for settings in [Settings { partitions: vec![(VIEW, 0)], ..replay() }, Settings { broker: 1, ..replay() }]
    {
        let mut world = with_backlog(1);
        let user = world.add_client(settings);
        world.run_to_end([user], seconds(2));
        let sender = &world.exchanges[0].sender;
        assert_eq!((sender.user, &*sender.client_id), (None, "client-0"));
    }
}

#[test]
fn ten_consumers_that_replay_together_cost_one_copy() {
    for levels in [[false, false], [true, true], [false, true], [true, false]] {
        let mut world = with_backlog(3);
        for index in 0..10 {
            let pause = millis(1 + index as u64);
            let partitions = Settings::reading(0..3).partitions;
            world.add_client(Settings { partitions, committed: levels[index % 2], pause, ..replay() });
        }
        world.run_to_end(0..10, seconds(2));
        assert_one_copy(&world);
    }
}

#[test]
fn nobody_waits_for_a_throttled_consumer() {
    let mut world = with_backlog(1);
    world.set_quota("client-0", 1000.0);
    let throttled = world.add_client(replay());
    let other = world.add_client(Settings { pause: millis(2), ..replay() });
    // The replay takes 23 round trips, after one for the right.
    world.run_to_end([other], 30 * ROUND_TRIP);
    let last = world.clients[throttled].receipts.last().unwrap();
    assert!(last.throttle > seconds(9) && last.received - last.requested == ROUND_TRIP, "{last:?}");
}

#[test]
fn nobody_waits_long_for_a_stalled_consumer() {
    let mut world = with_backlog(1);
    world.add_client(replay());
    let other = world.add_client(Settings { pause: millis(2), ..replay() });
    world.run_for(5 * ROUND_TRIP);
    world.mute(0, seconds(60));
    world.run_to_end([other], STALL_TIMEOUT + 30 * ROUND_TRIP);
}

#[test]
fn a_throttled_consumer_sends_no_backlog_request() {
    let mut world = with_backlog(1);
    world.set_quota("client-0", 1000.0);
    let user = world.add_client(replay());
    world.clients[user].ignores_throttles = true;
    world.run_for(seconds(2));
    assert_eq!(world.exchanges.len(), 2);
    assert!(world.clients[user].receipts.len() < 10);
}

#[test]
fn a_busy_partition_starves_no_other_one() {
    for uses_session in [false, true] {
        let mut world = with_backlog(3);
        let first = world.add_client(Settings::reading([0]));
        world.run_to_end([first], seconds(1));
        // Each response has room for one batch, and the cache has all batches of the first partition.
        let user = world.add_client(Settings { max_bytes: 1500, uses_session, ..Settings::reading(0..3) });
        while world.clients[user].receipts.len() < 30 {
            world.run_for(LATENCY);
        }
        let positions = &world.clients[user].positions;
        assert!(positions.values().all(|position| position.offset >= 5), "{positions:?}");
    }
}

#[test]
fn old_cached_records_are_revalidated_with_at_most_one_batch() {
    let mut world = with_backlog(1);
    let first = world.add_client(replay());
    world.run_to_end([first], seconds(1));
    world.disconnect(first);
    world.run_for(seconds(60));
    world.produce(0, 50, 1000);
    world.exchanges.clear();
    let user = world.add_client(Settings { pause: millis(10), ..replay() });
    world.run_for(millis(150));
    assert!(world.clients[user].positions[0].offset > 90);
    assert_eq!(world.exchanges.len(), 1);
    assert!(world.fetched_bytes() < 1100);
}

#[test]
fn cached_records_that_retention_has_removed_are_not_served() {
    for log_start in [100, 210] {
        let mut world = with_backlog(1);
        let first = world.add_client(replay());
        world.run_to_end([first], seconds(1));
        world.disconnect(first);
        world.run_for(seconds(3));
        world.produce(0, 20, 1000);
        world.cluster.topics[0][0].log_start = log_start;
        world.run_for(seconds(4));
        let user = world.add_client(replay());
        world.run_to_end([user], seconds(1));
        assert_eq!(world.clients[user].receipts[0].errors, [codes::OUT_OF_RANGE]);
    }
}

#[test]
fn a_replica_in_the_rack_is_read_until_it_fails() {
    let mut world = with_backlog(1);
    world.cluster.topics[0][0].has_near_replica = true;
    let user = world.add_client(replay());
    world.run_for(10 * ROUND_TRIP);
    assert!(world.exchanges[1..].iter().all(|exchange| exchange.broker == Some(NEAR_BROKER)));
    world.cluster.replica_lag = seconds(5);
    world.run_to_end([user], seconds(1));
    assert!(world.clients[user].receipts.iter().all(|receipt| receipt.errors.is_empty()));
}

#[test]
fn a_peer_sends_only_the_matches_of_a_view() {
    let mut world = with_backlog(1);
    world.peer.set(true);
    let user = world.add_client(Settings { partitions: vec![(Topic { view: 20, ..TOPIC }, 0)], ..replay() });
    world.run_to_end([user], seconds(1));
    assert!(world.fetched_bytes() < world.cluster.partition(TOPIC, 0).bytes() / 15);
}

#[test]
fn a_view_skips_the_offsets_that_retention_has_removed() {
    for uses_peer in [false, true] {
        let mut world = with_backlog(1);
        world.peer.set(uses_peer);
        world.cluster.topics[0][0].log_start = 100;
        let user = world.add_client(Settings { partitions: vec![(VIEW, 0)], ..replay() });
        world.run_to_end([user], seconds(1));
        assert!(world.clients[user].receipts.iter().all(|receipt| receipt.errors.is_empty()));
    }
}

#[test]
fn the_refusal_of_one_consumer_does_not_reach_those_that_share_its_request() {
    let mut world = with_backlog(1);
    let revoked = world.add_client(replay());
    let other = world.add_client(Settings { pause: millis(2), ..replay() });
    world.run_for(5 * ROUND_TRIP);
    world.cluster.revoked.insert((revoked, TOPIC), world.now);
    world.run_to_end([other], seconds(1));
    let mut errors = world.clients[revoked].receipts.iter().flat_map(|receipt| &receipt.errors);
    assert_eq!(errors.next(), Some(&codes::TOPIC_REFUSED));
}

#[test]
fn a_consumer_with_small_limits_slows_no_other_one() {
    let mut world = with_backlog(1);
    world.add_client(Settings { partition_bytes: 1500, ..replay() });
    let user = world.add_client(Settings { partition_bytes: 50_000, pause: millis(2), ..replay() });
    // The replay takes five round trips, after one for the right.
    world.run_to_end([user], 8 * ROUND_TRIP);
    assert_one_copy(&world);
}

#[test]
fn a_view_that_keeps_nearly_all_bytes_is_read_from_the_broker() {
    let mut world = World::with_partitions(1);
    world.produce(0, 100, 10_000);
    world.peer.set(true);
    let partitions = vec![(Topic { view: 1, ..TOPIC }, 0)];
    let user = world.add_client(Settings { partitions, partition_bytes: 200_000, ..replay() });
    world.run_to_end([user], seconds(1));
    let mut of_node = world.exchanges.iter().filter(|exchange| exchange.node == NODE);
    assert_eq!(of_node.next().unwrap().broker, None);
    assert_eq!(of_node.next_back().unwrap().broker, Some(0));
}

#[test]
fn a_response_joins_more_cached_ranges_than_one_turn_takes() {
    let mut world = World::with_partitions(1);
    world.produce(0, 1500, 0);
    let first = world.add_client(Settings { partition_bytes: 1, ..replay() });
    world.run_to_end([first], seconds(40));
    let min_bytes = world.cluster.partition(TOPIC, 0).bytes() as i32;
    let user = world.add_client(Settings { min_bytes, ..Settings::reading([0]) });
    // One round trip checks the rights, and one confirms the end.
    world.run_to_end([user], 2 * ROUND_TRIP);
    assert_one_copy(&world);
}
