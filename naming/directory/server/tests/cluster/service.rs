//! What clients get, from nodes that stay.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::support::{Cluster, copy, has, name, node, publish, until};
use naming::{Digest, Location, Name};
use naming_directory::catalog::{Change, Event};
use naming_directory_client::client::Copy;
use naming_directory_client::watch::Seen;
use naming_directory_client::{Client, Error, ShardId};
use naming_directory_transport::wire::Freshness;

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_of_one_node_keeps_what_it_is_told() {
    let mut cluster = Cluster::found(&[1]);
    let client = cluster.client_of(1);
    let chunks = ["/hdfs/c1/b/1/v=3/seg=0", "/hdfs/c1/b/1/v=3/seg=1"];
    let published = client.publish(node(7), 1, chunks.map(copy).to_vec()).await.unwrap();
    assert_eq!((published.added, published.refused), (2, 0));
    drop(client);
    cluster.kill(1);
    cluster.start(1);
    let client = cluster.client_of(1);
    let names = chunks.map(name);
    let refs: Vec<_> = names.iter().map(Name::as_name).collect();
    let resolved = client.resolve(&refs, Freshness::Linearizable).await.unwrap();
    let copies = resolved[1].as_ref().unwrap();
    assert_eq!((copies.digest, &copies.holders[..]), (Digest::of(chunks[1].as_bytes()), &[node(7)][..]));
    assert_eq!(client.withdraw(node(7), names.to_vec()).await.unwrap(), 2);
    assert_eq!(client.resolve(&refs, Freshness::Local).await.unwrap()[0], None);
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_at_any_replica_see_what_was_acknowledged_before() {
    let cluster = Cluster::found(&[1, 2, 3]);
    let writer = cluster.client(100);
    let readers = [1, 2, 3].map(|number| cluster.client_of(number));
    for round in 0..60_u32 {
        let text = format!("/p/{round}");
        publish(&writer, &text).await.unwrap();
        for reader in &readers {
            assert!(has(reader, &text).await, "round {round}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn batches_are_divided_and_listed_whole() {
    let cluster = Cluster::found(&[1, 2, 3]);
    let client = cluster.client(100);
    let copies: Vec<Copy> = (0..10_000).rev().map(|number| copy(&format!("/b/{number:05}/v=1"))).collect();
    let before = cluster.server(cluster.leader().await).status()[0].last;
    let published = client.publish(node(7), 1, copies.clone()).await.unwrap();
    assert_eq!(published.added, 10_000);
    let entries = cluster.server(cluster.leader().await).status()[0].last - before;
    assert!(entries < 20, "{entries} entries for one batch");
    let (events, places) = client.list(name("/b").as_name(), Freshness::Linearizable).await.unwrap();
    assert_eq!((events.len(), places.len()), (10_000, 1));
    assert!(events.is_sorted_by_key(|event| event.name.clone()));
    // A name stands for one content.
    let other = Copy { digest: Digest::of(b"other"), ..copies[0].clone() };
    let refused = client.publish(node(8), 1, vec![other]).await.unwrap();
    assert_eq!((refused.added, refused.refused, &refused.refusals[0].name), (0, 1, &copies[0].name));
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_end_unless_they_are_renewed() {
    let cluster = Cluster::found(&[1, 2, 3]);
    let client = cluster.client(100);
    let lease = Duration::from_millis(400);
    let address = "192.0.2.1:6363".parse().unwrap();
    let location = Location { node: node(7), rack: "/r1".parse().unwrap(), addresses: vec![address] };
    let mut liveness = client.register(&location, 11, lease).await.unwrap();
    assert!(liveness.renew(&client).await.unwrap());
    let gone = |events: &[Event]| !events.iter().any(|event| matches!(event.change, Change::NodeUp { .. }));
    while !gone(&client.nodes().await.unwrap()) {
        tokio::time::sleep(lease / 20).await;
    }
    // It was away, and is the same again.
    assert!(liveness.renew(&client).await.unwrap() && !gone(&client.nodes().await.unwrap()));
    client.remove_node(node(7)).await.unwrap();
    assert!(!liveness.renew(&client).await.unwrap());
}

/// What a watcher knows: of each name its newest holder.
type Known = Arc<Mutex<BTreeMap<Name, u64>>>;

async fn watch(client: &Client, prefix: &str) -> Known {
    let known = Known::default();
    let sink = Arc::clone(&known);
    let seen = move |seen: Seen| {
        let mut known = sink.lock().unwrap();
        let events = match seen {
            Seen::Listing { from, until, events } => {
                known.retain(|name, _| *name < from || until.as_ref().is_some_and(|until| name >= until));
                events
            }
            Seen::Changes { events, .. } => events,
        };
        for event in events {
            if let Change::Copy { node, .. } = event.change {
                known.insert(event.name, node.get());
            }
        }
        true
    };
    client.watch(name(prefix), seen).await.unwrap();
    known
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_sees_all_that_is_and_all_that_changes() {
    let mut cluster = Cluster::found(&[1, 2, 3]);
    let client = cluster.client(100);
    let put = async |number: u32, holder| {
        client.publish(node(holder), 1, vec![copy(&format!("/w/{number}"))]).await.unwrap();
    };
    put(1, 7).await;
    let known = watch(&cluster.client(101), "/w").await;
    let is = |number: u32, holder| known.lock().unwrap().get(&name(&format!("/w/{number}"))) == Some(&holder);
    assert!(is(1, 7));
    put(2, 8).await;
    until("the change is seen", || is(2, 8)).await;
    // Whoever tells is gone, each in turn; so is the watcher for a while.
    for gone in [1, 2, 3] {
        cluster.kill(gone);
        put(10 + gone as u32, 8).await;
        until("the change is seen", || is(10 + gone as u32, 8)).await;
        cluster.start(gone);
    }
    for number in [1, 2, 3] {
        cluster.network.cut(node(number), node(101));
    }
    put(1, 9).await;
    put(2, 9).await;
    cluster.network.heal();
    until("what was unheard is seen", || is(1, 9) && is(2, 9)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gap_in_the_history_is_listed() {
    // No history at all.
    let cluster = Cluster::adjusted(&[1], |settings| settings.history_bytes = 0);
    let client = cluster.client(100);
    let known = watch(&cluster.client(101), "/w").await;
    for number in 0..50 {
        publish(&client, &format!("/w/{number}")).await.unwrap();
    }
    until("everything is seen", || known.lock().unwrap().len() == 50).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_split_shard_serves_and_is_watched_as_before() {
    let mut cluster = Cluster::found(&[1, 2, 3]);
    let client = cluster.client(100);
    let names: Vec<Name> = ["/a/1", "/m/1", "/z/1"].map(name).to_vec();
    let put = async |holder| {
        for name in &names {
            client.publish(node(holder), 1, vec![copy(&name.to_string())]).await.unwrap();
        }
    };
    put(7).await;
    let known = watch(&cluster.client(101), "/").await;
    let refs: Vec<_> = names.iter().map(Name::as_name).collect();
    let unaware = cluster.client(103);
    unaware.resolve(&refs, Freshness::Linearizable).await.unwrap();
    client.split(name("/m").as_name()).await.unwrap();
    put(8).await;
    let all = |holder| {
        let known = known.lock().unwrap();
        names.iter().all(|name| known.get(name) == Some(&holder))
    };
    until("changes of both shards are seen", || all(8)).await;
    let shards = |cluster: &Cluster| {
        cluster.server(1).status().into_iter().map(|shard| ShardId(shard.shard)).collect::<Vec<_>>()
    };
    assert_eq!(shards(&cluster).len(), 2);
    // Clients that do not know of the split, or of anything, and one batch over both.
    let stranger = cluster.client(102);
    for client in [&unaware, &stranger] {
        let resolved = client.resolve(&refs, Freshness::Linearizable).await.unwrap();
        assert!(resolved.iter().all(|one| one.as_ref().unwrap().holders == [node(7), node(8)]));
    }
    let published = client.publish(node(7), 1, ["/a/c/v=1", "/z/c/v=1"].map(copy).to_vec()).await.unwrap();
    assert_eq!(published.added, 2);
    let (events, places) = stranger.list(name("/").as_name(), Freshness::Linearizable).await.unwrap();
    assert_eq!((events.len(), places.len()), (8, 2));
    for number in [1, 2, 3] {
        cluster.kill(number);
    }
    for number in [1, 2, 3] {
        cluster.start(number);
    }
    put(9).await;
    until("changes of both shards are seen", || all(9)).await;
    for shard in shards(&cluster) {
        cluster.agree(shard).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_speaks_only_for_itself() {
    let cluster = Cluster::adjusted(&[1], |settings| settings.trusts_clients = false);
    let client = cluster.client(7);
    let refused = |outcome: Result<(), Error>| {
        let error = outcome.unwrap_err().to_string();
        assert!(error.contains("for itself only"), "{error}");
    };
    let chunk = copy("/files/a/v=1/seg=0");
    client.publish(node(7), 1, vec![chunk.clone()]).await.unwrap();
    refused(client.publish(node(8), 1, vec![chunk.clone()]).await.map(drop));
    refused(client.withdraw(node(8), vec![chunk.name]).await.map(drop));
    refused(client.retire_holder(node(8), 1).await);
    let location = Location { node: node(8), rack: Default::default(), addresses: Vec::new() };
    refused(client.register(&location, 1, Duration::from_secs(10)).await.map(drop));
}
