//! The records that responses hold while they wait.

use node_budget::Budget;

use super::client::Settings;
use super::world::{NODE, World};
use super::{millis, seconds};

/// Returns a world whose node has `budget`, and whose partition has about 100 kB.
fn with_budget(budget: &Budget) -> World {
    let mut world = World::with_partitions(1);
    world.fetchers[NODE].set_budget(budget);
    world.produce(0, 100, 1000);
    world
}

/// Returns the settings of a consumer that waits for more records than the partition has.
fn patient() -> Settings {
    Settings { min_bytes: 500_000, max_wait: seconds(3), pause: seconds(60), ..Settings::reading([0]) }
}

#[test]
fn a_response_waits_only_while_the_budget_has_room_for_its_records() {
    // Pending responses may take three quarters of it.
    let budget = Budget::new(400_000);
    let mut world = with_budget(&budget);
    let users = Vec::from_iter((0..10).map(|_| world.add_client(patient())));
    let answered =
        |world: &World| users.iter().filter(|user| !world.clients[**user].receipts.is_empty()).count();
    world.run_for(seconds(2));
    let stored = world.cluster.topics[0][0].bytes() as u64;
    assert_eq!((answered(&world), budget.used()), (8, 2 * stored));
    world.run_for(seconds(2));
    assert_eq!((answered(&world), budget.used()), (10, 0));
}

#[test]
fn a_response_that_waits_long_does_not_keep_an_evicted_range() {
    let mut world = with_budget(&Budget::new(u64::MAX));
    world.add_client(patient());
    world.run_for(millis(200));
    let topic = &world.exchanges.iter().find(|exchange| exchange.bytes() > 0).unwrap().response;
    let received = topic.as_ref().unwrap().responses[0].partitions[0].records.clone().unwrap();
    world.exchanges.iter_mut().for_each(|exchange| exchange.response = None);
    world.fetchers[NODE].clear_cache();
    assert!(!received.is_unique());
    world.run_for(seconds(1));
    assert!(received.is_unique());
}
