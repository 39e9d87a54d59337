//! A client's cache, of nodes that come and go and shards that are split.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::support::{Cluster, copy, name, node, until};
use naming::{Name, NodeId};
use naming_directory_client::cache::{Size, Unknown};
use naming_directory_client::{Cache, Client};
use naming_directory_transport::wire::Freshness;

const AMPLE: Size = Size { names: 100_000, bytes: 16 << 20 };
const ANY: Duration = Duration::MAX;
/// What a cache that hears something every second may be asked for.
const FRESH: Duration = Duration::from_secs(3);

fn holders(cache: &Cache, name: &Name, max_age: Duration) -> Result<Vec<NodeId>, Unknown> {
    let known = cache.resolve(name.as_name(), max_age)?;
    Ok(known.map(|copies| copies.holders).unwrap_or_default())
}

/// Waits until the cache has the same copies of these names as the directory.
async fn check(cache: &Cache, client: &Client, names: &[Name]) {
    let refs: Vec<_> = names.iter().map(Name::as_name).collect();
    let resolved = client.resolve(&refs, Freshness::Linearizable).await.unwrap();
    let expected: Vec<_> = resolved.into_iter().map(|found| Ok(found.copies)).collect();
    let cached = || refs.iter().map(|name| cache.resolve(*name, FRESH)).collect::<Vec<_>>();
    until("the cache agrees with the directory", || cached() == expected).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cache_follows_the_directory() {
    let cluster = Cluster::found(&[1, 2, 3]);
    let client = cluster.client(100);
    let names = ["/c/1/v=1", "/c/2/v=1", "/c/d/3/v=1", "/c/none"].map(name);
    let published = names[..3].iter().map(|name| copy(&name.to_string())).collect::<Vec<_>>();
    client.publish(node(7), 1, published.clone()).await.unwrap();
    let cache = cluster.client(101).cache(name("/c"), AMPLE).await.unwrap();
    check(&cache, &client, &names).await;
    client.publish(node(8), 1, published).await.unwrap();
    check(&cache, &client, &names).await;
    assert_eq!(holders(&cache, &names[0], FRESH), Ok(vec![node(7), node(8)]));
    client.withdraw(node(8), vec![names[0].clone()]).await.unwrap();
    client.retire_holder(node(7), 1).await.unwrap();
    check(&cache, &client, &names).await;
    assert_eq!(holders(&cache, &names[0], FRESH), Ok(vec![]));
    let (events, _) = client.list(name("/c").as_name(), Freshness::Linearizable).await.unwrap();
    let listed = cache.list(name("/c").as_name(), FRESH).unwrap();
    assert!(listed.len() == events.len() && events.iter().all(|event| listed.contains(event)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_cache_says_which_names_it_lacks() {
    let cluster = Cluster::found(&[1]);
    let client = cluster.client(100);
    let names: Vec<Name> = (0..50).map(|number| name(&format!("/c/{number}/v=1"))).collect();
    let copies = names.iter().map(|name| copy(&name.to_string())).collect();
    client.publish(node(7), 1, copies).await.unwrap();
    let cache = cluster.client(101).cache(name("/"), Size { names: 20, ..AMPLE }).await.unwrap();
    let known = names.iter().filter(|name| match holders(&cache, name, ANY) {
        Ok(holders) => holders == [node(7)],
        Err(unknown) => unknown != Unknown::NotKept,
    });
    assert_eq!(known.count(), 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_split_under_the_prefix_loses_nothing() {
    let cluster = Cluster::found(&[1, 2, 3]);
    let client = cluster.client(100);
    let names: Vec<Name> = ('a'..='z').map(|letter| name(&format!("/c/{letter}/v=1"))).collect();
    let publish = async |number| {
        let copies = names.iter().map(|name| copy(&name.to_string())).collect();
        client.publish(node(number), 1, copies).await.unwrap();
    };
    publish(7).await;
    let cache = cluster.client(101).cache(name("/c"), AMPLE).await.unwrap();
    let stop = Arc::new(AtomicBool::new(false));
    let reader = {
        let (cache, stop, names) = (cache.clone(), Arc::clone(&stop), names.clone());
        tokio::spawn(async move {
            while !stop.load(Ordering::Relaxed) {
                for name in &names {
                    let known = cache.resolve(name.as_name(), ANY).unwrap();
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
        check(&cache, &client, &names).await;
    }
    stop.store(true, Ordering::Relaxed);
    reader.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn whoever_tells_may_die() {
    let mut cluster = Cluster::found(&[1, 2, 3]);
    let client = cluster.client(100);
    let cache = cluster.client(101).cache(name("/c"), AMPLE).await.unwrap();
    let mut names = Vec::new();
    for round in 0..6_u64 {
        let gone = round % 3 + 1;
        cluster.kill(gone);
        for number in 0..20 {
            let name = name(&format!("/c/{round}/{number}/v=1"));
            client.publish(node(7 + number % 3), 1, vec![copy(&name.to_string())]).await.unwrap();
            names.push(name);
        }
        check(&cache, &client, &names).await;
        cluster.start(gone);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cache_that_hears_nothing_new_says_so() {
    let cluster = Cluster::found(&[1, 2, 3]);
    let client = cluster.client(100);
    let key = name("/c/1/v=1");
    client.publish(node(7), 1, vec![copy("/c/1/v=1")]).await.unwrap();
    let cache = cluster.client(101).cache(name("/"), AMPLE).await.unwrap();
    assert_eq!(holders(&cache, &key, FRESH), Ok(vec![node(7)]));
    // Two servers do not reach it. The third one does, and reaches none of them.
    for (one, other) in [(1, 101), (2, 101), (1, 3), (2, 3), (3, 1), (3, 2)] {
        cluster.network.cut(node(one), node(other));
    }
    client.publish(node(8), 1, vec![copy("/c/1/v=1")]).await.unwrap();
    let long = Duration::from_secs(12);
    until(
        "it has grown old",
        || matches!(holders(&cache, &key, FRESH), Err(Unknown::TooOld(age)) if age > long),
    )
    .await;
    assert_eq!(holders(&cache, &key, ANY), Ok(vec![node(7)]), "as it was last heard");
    cluster.network.heal();
    until("it is told again", || holders(&cache, &key, FRESH) == Ok(vec![node(7), node(8)])).await;
    // Nobody reaches it.
    (1..=3).for_each(|server| cluster.network.cut(node(server), node(101)));
    until("it has grown old", || holders(&cache, &key, FRESH).is_err()).await;
}
