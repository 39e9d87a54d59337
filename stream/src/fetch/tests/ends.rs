//! The end of a log that a consumer is told, and the errors there.

use super::client::Settings;
use super::cluster::{CORRUPT_MESSAGE, TOPIC, Topic};
use super::world::{LATENCY, World};
use super::{millis, seconds};

#[test]
fn a_consumer_that_reads_a_log_again_is_told_its_present_end() {
    // The subscription is paused after the shorter time, and has ended after the longer one.
    for (view, pause) in [0, 2].into_iter().flat_map(|view| [(view, 700), (view, 2500)]) {
        for is_filled in [false, true] {
            let mut world = World::with_partitions(1);
            world.produce(0, 10, 100);
            let batch_bytes = world.cluster.partition(TOPIC, 0).bytes() as i32 / 10;
            let partition_bytes = if is_filled { batch_bytes } else { 1 << 20 };
            let key = (Topic { view, ..TOPIC }, 0);
            let settings = Settings { partitions: vec![key], partition_bytes, ..Settings::reading([]) };
            let user = world.add_client(settings);
            world.run_to_end([user], seconds(5));
            world.clients[user].positions[&key].is_paused = true;
            world.run_for(millis(pause - 150));
            // The first record ends the node's long poll, so the node does not learn of the second one.
            for _ in 0..2 {
                world.produce(0, 1, 100);
                world.run_for(millis(150));
            }
            let position = &mut world.clients[user].positions[&key];
            (position.offset, position.high, position.is_paused) = (0, None, false);
            let has_no_lag = |world: &World| {
                let position = &world.clients[user].positions[&key];
                Some(position.offset) == position.high
            };
            while !has_no_lag(&world) {
                world.run_for(LATENCY / 20);
            }
            assert_eq!(
                world.clients[user].positions[&key].offset, 12,
                "view {view}, {pause} ms, {is_filled}"
            );
        }
    }
}

#[test]
fn a_consumer_gets_the_records_before_a_damaged_batch_and_then_the_error_of_the_broker() {
    let mut world = World::with_partitions(1);
    world.produce(0, 10, 100);
    let first = world.add_client(Settings::reading([0]));
    world.run_to_end([first], seconds(5));
    world.cluster.topics[0][0].damaged = Some(10);
    world.produce(0, 1, 100);
    let second = world.add_client(Settings::reading([0]));
    world.run_for(seconds(2));
    for user in [first, second] {
        let client = &world.clients[user];
        assert_eq!(client.positions[&(TOPIC, 0)].offset, 10);
        assert_eq!(client.receipts.last().unwrap().errors, [CORRUPT_MESSAGE]);
    }
}
