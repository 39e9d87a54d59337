//! Fetch sessions: those of the node at brokers, and those of clients and peers at the node.

use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};

use super::client::Settings;
use super::cluster::{TOPIC, address};
use super::world::{LATENCY, NODE, ROUND_TRIP, World};
use super::{millis, seconds};
use crate::codes;
use crate::fetch::session::next_epoch;
use crate::fetch::{ClientInfo, ConsumerId, MAX_SESSION_PARTITIONS, PEER_SESSION_TIMEOUT};

/// Returns a world in which a client has waited for a while at the end of all partitions.
fn with_client(width: i32, session_slots: usize) -> World {
    let mut world = World::with_partitions(width as usize);
    world.cluster.session_slots = session_slots;
    world.add_client(Settings::reading(0..width));
    world.run_for(seconds(5));
    world
}

/// Passes a request for the first partitions of a topic to the node. Returns its error for the whole response.
fn send(world: &mut World, consumer: ConsumerId, session: (i32, i32), width: i32) -> Option<i16> {
    let partitions = (0..width).map(|index| FetchPartition::default().with_partition(index)).collect();
    let topic = FetchTopic::default().with_topic_id(TOPIC.id().id()).with_partitions(partitions);
    let request = request_in(session).with_topics(vec![topic]);
    world.fetchers[NODE].handle_request(consumer, &request, ClientInfo::default(), world.now).err()
}

fn request_in((id, epoch): (i32, i32)) -> FetchRequest {
    FetchRequest::default().with_session_id(id).with_session_epoch(epoch)
}

#[test]
fn an_evicted_session_is_opened_again_without_an_error_for_the_client() {
    let mut world = with_client(3, 1);
    world.cluster.evict_sessions();
    for _ in 0..3 {
        assert!(world.latency_of(0, 1) < 3 * ROUND_TRIP);
    }
    assert_eq!(world.cluster.session_count(), 1);
    assert!(world.clients[0].receipts.iter().all(|receipt| receipt.errors.is_empty()));
}

#[test]
fn a_broker_without_sessions_gets_full_requests_and_is_named() {
    let mut world = with_client(3, 0);
    assert!(world.fetchers[NODE].brokers_without_sessions().is_empty());
    world.run_for(seconds(20));
    assert!(world.exchanges.iter().all(|exchange| exchange.listed() == 3));
    assert_eq!(world.fetchers[NODE].brokers_without_sessions(), [address(0)].into());
    assert_eq!(world.latency_of(0, 1), LATENCY);
    world.cluster.session_slots = 1;
    world.run_for(seconds(3));
    assert!(world.fetchers[NODE].brokers_without_sessions().is_empty());
}

#[test]
fn a_single_partition_takes_no_slot_at_the_broker() {
    assert_eq!(with_client(1, 1).cluster.session_count(), 0);
}

#[test]
fn the_node_closes_a_session_that_nobody_needs() {
    let mut world = with_client(2, 1);
    assert_eq!(world.cluster.session_count(), 1);
    world.disconnect(0);
    world.run_for(seconds(15));
    assert_eq!(world.cluster.session_count(), 0);
}

#[test]
fn a_dropped_response_is_not_lost_to_the_session() {
    let mut world = World::with_partitions(3);
    world.faults.dropped_response = 50;
    world.add_client(Settings::reading(0..3));
    for partition in (0..3).cycle().take(30) {
        world.latency_of(0, partition);
        world.run_for(millis(100));
    }
}

#[test]
fn a_request_outside_of_its_session_is_refused_and_leaves_the_session_intact() {
    let mut world = World::with_partitions(1);
    let consumer = world.fetchers[NODE].add_consumer();
    let other = world.fetchers[NODE].add_consumer();
    let id = consumer.0;
    assert_eq!(send(&mut world, consumer, (id, 1), 1), Some(codes::SESSION_NOT_FOUND));
    assert_eq!(send(&mut world, consumer, (0, 0), 1), None);
    assert_eq!(send(&mut world, other, (0, 0), 1), None);
    assert_eq!(send(&mut world, other, (id, 1), 1), Some(codes::SESSION_NOT_FOUND));
    for epoch in [2, -2, i32::MAX] {
        assert_eq!(send(&mut world, consumer, (id, epoch), 1), Some(codes::INVALID_SESSION_EPOCH));
    }
    assert_eq!(send(&mut world, consumer, (id, 1), 1), None);
    assert_eq!(send(&mut world, consumer, (id, 1), 1), Some(codes::INVALID_SESSION_EPOCH));
    assert_eq!(send(&mut world, consumer, (id, -1), 1), None);
    assert_eq!(send(&mut world, consumer, (id, 2), 1), Some(codes::SESSION_NOT_FOUND));
}

#[test]
fn epochs_and_ids_wrap_around_to_one() {
    assert_eq!(next_epoch(i32::MAX), 1);
    let mut world = World::with_partitions(1);
    world.fetchers[NODE].last_consumer = i32::MAX;
    assert_eq!(world.fetchers[NODE].add_consumer(), ConsumerId(1));
    world.fetchers[NODE].last_consumer = i32::MAX;
    assert_eq!(world.fetchers[NODE].add_consumer(), ConsumerId(2));
}

#[test]
fn a_full_table_refuses_sessions_until_others_end() {
    let mut world = World::with_partitions(1);
    world.fetchers[NODE].session_partitions = MAX_SESSION_PARTITIONS - 3;
    let first = world.fetchers[NODE].add_consumer();
    let second = world.fetchers[NODE].add_consumer();
    let opens = |world: &mut World, consumer: ConsumerId| {
        assert_eq!(send(world, consumer, (0, 0), 2), None);
        send(world, consumer, (consumer.0, 1), 0).is_none()
    };
    assert!(opens(&mut world, first));
    assert!(!opens(&mut world, second));
    world.fetchers[NODE].remove_consumer(first);
    assert!(opens(&mut world, second));
}

#[test]
fn a_peer_reaches_only_the_sessions_of_peers_and_they_expire() {
    let mut world = World::with_partitions(1);
    let client = world.fetchers[NODE].add_consumer();
    send(&mut world, client, (0, 0), 1);
    let peer = world.fetchers[NODE].consumer_of_peer(&request_in((client.0, 0))).unwrap();
    send(&mut world, peer, (0, 0), 1);
    let find = |world: &mut World, id| world.fetchers[NODE].consumer_of_peer(&request_in((id, 1)));
    assert_eq!(find(&mut world, client.0), Err(codes::SESSION_NOT_FOUND));
    assert_eq!(find(&mut world, peer.0), Ok(peer));
    world.run_for(PEER_SESSION_TIMEOUT + seconds(3));
    assert_eq!(find(&mut world, peer.0), Err(codes::SESSION_NOT_FOUND));
    assert_eq!(send(&mut world, client, (client.0, 1), 0), None);
}
