//! Watches and requests of many nodes that restart, die and retry.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use naming::NodeId;
use naming_directory::proto::{Command, OpenSession, command::Action};
use naming_directory::{Bytes, ShardId};
use naming_directory_client::cache::Size;
use naming_directory_transport::wire::{self, Freshness, Request, request};
use naming_directory_transport::{Channel, Receive};
use prost::Message;

use crate::support::{Cluster, copy, name, node, publish, until};

fn send(cluster: &Cluster, from: u64, to: u64, id: u64, body: request::Body) {
    let request =
        Request { id, shard: ShardId::FIRST.0, timeout_ms: 60_000, silent: Vec::new(), body: Some(body) };
    cluster.server(to).receive(node(from), Channel::Request, request.encode_to_vec().into());
}

/// Counts the messages to a node, and never ends a watch.
#[derive(Default)]
struct Deaf(AtomicU64);

impl Receive for Deaf {
    fn receive(&self, _: NodeId, _: Channel, _: Bytes) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_watches_of_a_thousand_nodes_end_with_their_runs() {
    let cluster = Cluster::found(&[1]);
    let (_, positions) =
        cluster.client(100).list(name("/").as_name(), Freshness::Linearizable).await.unwrap();
    let (nodes, after) = (1000..2000, wire::position_to(positions[&ShardId::FIRST]));
    // The status is answered after all earlier events.
    let counts = || {
        until_handled(&cluster);
        ["watches_ended", "watches_refused"].map(|counter| cluster.count(1, counter))
    };
    for epoch in 1..=5 {
        let live: BTreeMap<_, _> = nodes.clone().map(|number| (node(number), epoch)).collect();
        cluster.server(1).set_live_nodes(live.clone());
        for number in nodes.clone() {
            for (id, prefix) in [(2 * epoch, "/node"), (2 * epoch + 1, "/origin")] {
                let prefix = name(prefix).as_bytes().to_vec().into();
                send(&cluster, number, 1, id, request::Body::Watch(wire::Watch { prefix, after }));
            }
        }
        cluster.server(1).set_live_nodes(live);
        assert_eq!(counts(), [2000 * (epoch - 1), 0]);
    }
    cluster.server(1).set_live_nodes(BTreeMap::new());
    assert_eq!(counts(), [10_000, 0]);
}

fn until_handled(cluster: &Cluster) {
    while cluster.server(1).status().is_empty() {}
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_that_is_ended_while_its_node_runs_loses_nothing() {
    let cluster = Cluster::found(&[1]);
    let cache = cluster.client(101).cache(name("/c"), Size { names: 10, bytes: 1 << 20 }).await.unwrap();
    until("the watch is ended", || {
        cluster.server(1).set_live_nodes(BTreeMap::new());
        cluster.count(1, "watches_ended") > 0
    })
    .await;
    publish(&cluster.client(100), "/c/1").await.unwrap();
    until("the change is seen", || matches!(cache.resolve(name("/c/1").as_name()), Ok(Some(_)))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retries_of_an_open_command_add_nothing_to_the_log() {
    // The leader outlasts the time without its follower.
    let cluster = Cluster::adjusted(&[1, 2], |settings| settings.group.election_ticks = 300);
    let (leader, answers) = (cluster.leader().await, Arc::new(Deaf::default()));
    cluster.network.attach(node(50), answers.clone());
    cluster.separate(1, 2);
    let before = cluster.count(leader, "requests");
    let command = Command { action: Some(Action::OpenSession(OpenSession {})), ..Default::default() };
    (0..10).for_each(|_| send(&cluster, 50, leader, 7, request::Body::Command(command.clone())));
    until("the tries have arrived", || cluster.count(leader, "requests") >= before + 10).await;
    cluster.network.heal();
    until("the command is answered", || answers.0.load(Ordering::Relaxed) > 0).await;
    cluster.agree(ShardId::FIRST).await;
    assert_eq!(answers.0.load(Ordering::Relaxed), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn others_may_retire_the_copies_of_a_node_only_while_it_is_down() {
    let cluster = Cluster::adjusted(&[1], |settings| settings.trusts_clients = false);
    cluster.client(8).publish(node(8), 1, vec![copy("/a")]).await.unwrap();
    let client = cluster.client(7);
    cluster.server(1).set_live_nodes([(node(7), 1), (node(8), 1)].into());
    assert!(client.retire_holder(node(8), 1).await.is_err());
    cluster.server(1).set_live_nodes([(node(7), 1)].into());
    client.retire_holder(node(8), 1).await.unwrap();
    assert_eq!(client.list(name("/").as_name(), Freshness::Linearizable).await.unwrap().0, []);
}
