//! The checks of a consumer's rights.

use std::time::Instant;

use kafka_protocol::messages::FetchResponse;
use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};

use super::client::Settings;
use super::cluster::TOPIC;
use super::world::{LATENCY, ROUND_TRIP, World};
use super::{millis, seconds};
use crate::codes;
use crate::fetch::Rights;

#[test]
fn a_right_is_renewed_without_a_wait() {
    let mut world = World::with_partitions(1);
    let user = world.add_client(Settings::reading([0]));
    world.run_for(seconds(30));
    for receipt in &world.clients[user].receipts[1..] {
        assert_eq!(receipt.received - receipt.requested, millis(500));
    }
}

#[test]
fn a_revoked_right_ends_within_five_seconds_even_if_the_renewal_is_late() {
    let mut world = World::with_partitions(1);
    let user = world.add_client(Settings::reading([0]));
    world.run_for(2 * ROUND_TRIP);
    world.cluster.revoked.insert((user, TOPIC), world.now);
    world.mute(user, seconds(8));
    for _ in 0..100 {
        world.produce(0, 1, 100);
        world.run_for(millis(100));
    }
    assert!((40..=51).contains(&world.clients[user].positions[0].offset));
    assert_eq!(world.clients[user].receipts.last().unwrap().errors, [codes::TOPIC_REFUSED]);
}

#[test]
fn a_refusal_is_not_reused() {
    let mut world = World::with_partitions(1);
    world.produce(0, 1, 100);
    world.cluster.revoked.insert((0, TOPIC), world.now);
    let user = world.add_client(Settings::reading([0]));
    while world.clients[user].receipts.is_empty() {
        world.run_for(LATENCY);
    }
    assert!(world.exchanges.is_empty());
    world.cluster.revoked.clear();
    world.run_to_end([user], millis(200));
}

#[test]
fn only_an_unknown_partition_proves_a_right() {
    let now = Instant::now();
    let topics = [TOPIC.id()];
    let with_code = |code| {
        let partitions = vec![PartitionData::default().with_error_code(code)];
        let topic =
            FetchableTopicResponse::default().with_topic_id(TOPIC.id().id()).with_partitions(partitions);
        FetchResponse::default().with_responses(vec![topic])
    };
    for (response, verdict) in [
        (with_code(codes::UNKNOWN_TOPIC), Some(Ok(()))),
        (with_code(codes::TOPIC_REFUSED), Some(Err(codes::TOPIC_REFUSED))),
        (with_code(codes::UNKNOWN_TOPIC_ID), Some(Err(codes::UNKNOWN_TOPIC_ID))),
        (with_code(0), Some(Err(codes::UNKNOWN))),
        (FetchResponse::default(), Some(Err(codes::UNKNOWN))),
        (FetchResponse::default().with_throttle_time_ms(100), None),
    ] {
        let mut rights = Rights::default();
        rights.handle_response(rights.missing_check(&topics, now, now).unwrap(), &response);
        assert_eq!(rights.verdict(&topics[0], now), verdict, "{response:?}");
    }
}

#[test]
fn names_and_ids_are_checked_in_their_own_versions() {
    let now = Instant::now();
    for (topics, version) in [([TOPIC.name(), TOPIC.id()], 12), ([TOPIC.id(), TOPIC.name()], 13)] {
        let check = Rights::default().missing_check(&topics, now, now).unwrap();
        assert_eq!((check.version(), check.message().topics.len()), (version, 1));
    }
}
