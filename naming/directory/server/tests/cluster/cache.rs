//! A client's cache, of nodes that come and go and shards that are split.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::support::{Cluster, copy, name, node, until};
use naming::Name;
use naming_directory_client::cache::{Size, Unknown};
use naming_directory_client::client::Copy;
use naming_directory_client::{Cache, Client};
use naming_directory_transport::wire::{Freshness, PROGRESS};

const AMPLE: Size = Size { names: 100_000, bytes: 16 << 20 };

/// Waits until the cache has the same copies as the directory. Returns their number.
async fn check(cache: &Cache, client: &Client) -> usize {
    let prefix = name("/c");
    let (expected, _) = client.list(prefix.as_name(), Freshness::Linearizable).await.unwrap();
    until("the cache agrees with the directory", || cache.list(prefix.as_name()).as_ref() == Ok(&expected))
        .await;
    expected.len()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cache_follows_the_directory() {
    let cluster = Cluster::found(&[1, 2, 3]);
    let client = cluster.client(100);
    let published = ["/c/1/v=1", "/c/2/v=1", "/c/d/3/v=1"].map(copy);
    client.publish(node(7), 1, published.to_vec()).await.unwrap();
    let cache = cluster.client(101).cache(name("/c"), AMPLE).await.unwrap();
    assert_eq!(check(&cache, &client).await, 3);
    client.publish(node(8), 1, published.to_vec()).await.unwrap();
    assert_eq!(check(&cache, &client).await, 6);
    client.withdraw(node(8), vec![name("/c/1/v=1")]).await.unwrap();
    client.retire_holder(node(7), 1).await.unwrap();
    assert_eq!(check(&cache, &client).await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_cache_says_which_names_it_lacks() {
    let cluster = Cluster::found(&[1]);
    let client = cluster.client(100);
    let names: Vec<Name> = (0..50).map(|number| name(&format!("/c/{number}/v=1"))).collect();
    let copies = names.iter().map(|name| copy(&name.to_string())).collect();
    client.publish(node(7), 1, copies).await.unwrap();
    let cache = cluster.client(101).cache(name("/"), Size { names: 20, ..AMPLE }).await.unwrap();
    let known = names.iter().filter(|name| match cache.resolve(name.as_name()) {
        Ok(copies) => copies.is_some_and(|copies| copies.holders == [node(7)]),
        Err(unknown) => unknown != Unknown::NotKept,
    });
    assert_eq!(known.count(), 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_split_under_the_prefix_loses_nothing() {
    let cluster = Cluster::found(&[1, 2, 3]);
    let client = cluster.client(100);
    let copies: Vec<_> = ('a'..='z').map(|letter| copy(&format!("/c/{letter}/v=1"))).collect();
    let publish = async |number| client.publish(node(number), 1, copies.clone()).await.unwrap();
    publish(7).await;
    let cache = cluster.client(101).cache(name("/c"), AMPLE).await.unwrap();
    let stop = Arc::new(AtomicBool::new(false));
    let reader = {
        let (cache, stop, copies) = (cache.clone(), Arc::clone(&stop), copies.clone());
        tokio::spawn(async move {
            while !stop.load(Ordering::Relaxed) {
                for Copy { name, .. } in &copies {
                    let known = cache.resolve(name.as_name()).unwrap();
                    let copies = known.unwrap_or_else(|| panic!("{name} is lost"));
                    assert!(copies.holders.contains(&node(7)));
                }
                tokio::task::yield_now().await;
            }
        })
    };
    // The second one is of the half that the first one made.
    for (at, number) in [("/c/m", 8), ("/c/t", 9), ("/c", 10)] {
        client.split(name(at).as_name()).await.unwrap();
        publish(number).await;
        check(&cache, &client).await;
    }
    stop.store(true, Ordering::Relaxed);
    reader.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn whoever_tells_may_die() {
    let mut cluster = Cluster::found(&[1, 2, 3]);
    let client = cluster.client(100);
    let cache = cluster.client(101).cache(name("/c"), AMPLE).await.unwrap();
    for round in 0..6_u64 {
        let gone = round % 3 + 1;
        cluster.kill(gone);
        for number in 0..20 {
            let copy = copy(&format!("/c/{round}/{number}/v=1"));
            client.publish(node(7 + number % 3), 1, vec![copy]).await.unwrap();
        }
        check(&cache, &client).await;
        cluster.start(gone);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cache_that_is_cut_off_keeps_its_names_and_catches_up() {
    let cluster = Cluster::found(&[1, 2, 3]);
    let client = cluster.client(100);
    client.publish(node(7), 1, vec![copy("/c/1/v=1")]).await.unwrap();
    let cache = cluster.client(101).cache(name("/"), AMPLE).await.unwrap();
    (1..=3).for_each(|server| cluster.network.cut(node(server), node(101)));
    client.publish(node(8), 1, vec![copy("/c/1/v=1")]).await.unwrap();
    // The cut lasts longer than a watch waits for its server.
    tokio::time::sleep(4 * PROGRESS).await;
    assert_eq!(cache.list(name("/c").as_name()).unwrap().len(), 1, "as it was last heard");
    cluster.network.heal();
    assert_eq!(check(&cache, &client).await, 2);
}
