//! Nodes that come and go, and disks that are full.

use std::assert_matches;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::support::{Cluster, PATIENCE, connect, copy, has, name, node, publish, until};
use naming_directory_client::{Client, Error, ShardId};
use naming_directory_server::{Begin, Settings};
use naming_directory_transport::wire::Freshness;
use tempfile::TempDir;

/// Snapshots after a few entries, so that whoever is away misses some of the log.
fn frequent_snapshots(settings: &mut Settings) {
    settings.group.snapshot_entries = 50;
    settings.group.retained_entries = 10;
}

/// Publishes one number after the other, and withdraws the number before. Returns the last one.
async fn count_up(client: Client, writer: u64, stop: Arc<AtomicBool>) -> u64 {
    let text = |count| format!("/count/{writer}/{count}");
    let (mut count, mut is_retry) = (0, false);
    while is_retry || !stop.load(Ordering::Relaxed) {
        let step = async {
            let added = publish(&client, &text(count + 1)).await?;
            Ok((added, client.withdraw(node(100), vec![name(&text(count))]).await?))
        };
        match step.await {
            Ok(changes) => {
                // A command that is executed twice changes nothing the second time. A lost number cannot be withdrawn.
                assert!(is_retry || changes == (true, count.min(1)), "writer {writer}: {changes:?}");
                (count, is_retry) = (count + 1, false);
            }
            Err(Error::NoQuorum { .. } | Error::NoServer { .. }) => is_retry = true,
            Err(error) => panic!("writer {writer}: {error}"),
        }
    }
    count
}

/// Publishes 100 names that take 20 kB together.
async fn publish_batch(client: &Client, batch: u32) -> Result<(), Error> {
    let copies = (0..100).map(|number| copy(&format!("/b/{batch}/{number}/{}", "x".repeat(160))));
    client.publish(node(100), 1, copies.collect()).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_that_was_acknowledged_is_lost_and_nothing_is_done_twice() {
    let mut cluster = Cluster::adjusted(&[1, 2, 3], frequent_snapshots);
    let client = cluster.client(100);
    let stop = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> =
        (0..8).map(|writer| tokio::spawn(count_up(client.clone(), writer, Arc::clone(&stop)))).collect();
    let written = || async { client.list(name("/count").as_name(), Freshness::Local).await };
    for round in 0..4 {
        // The leader, then a follower, then all at once.
        let leader = cluster.leader().await;
        let victims = match round {
            0 | 3 => vec![leader],
            1 => vec![leader % 3 + 1],
            _ => vec![1, 2, 3],
        };
        victims.iter().for_each(|victim| cluster.kill(*victim));
        if victims.len() == 1 {
            let before = cluster.server(cluster.leader().await).status()[0].applied;
            let leader = cluster.leader().await;
            until("the others go on", || cluster.server(leader).status()[0].applied > before + 50).await;
        }
        victims.iter().for_each(|victim| cluster.start(*victim));
        cluster.leader().await;
    }
    stop.store(true, Ordering::Relaxed);
    let mut total = 0;
    for (writer, task) in writers.into_iter().enumerate() {
        let count = task.await.unwrap();
        let own = name(&format!("/count/{writer}"));
        let (found, _) = client.list(own.as_name(), Freshness::Linearizable).await.unwrap();
        let found: Vec<_> = found.iter().map(|event| event.name.to_string()).collect();
        assert_eq!(found, [format!("{own}/{count}")]);
        total += count;
    }
    assert!(total > 50, "{total} numbers");
    cluster.agree(ShardId::FIRST).await;
    assert!(written().await.is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_majority_it_is_said_who_is_missing() {
    let mut cluster = Cluster::found(&[1, 2, 3]);
    let prefix = name("/p");
    let client = cluster.client(100);
    publish(&client, "/p").await.unwrap();
    cluster.kill(2);
    cluster.kill(3);
    let mut settings = naming_directory_client::client::Settings::new([node(1)]);
    (settings.timeout, settings.try_timeout) = (Duration::from_secs(2), Duration::from_millis(300));
    let hasty = connect(&cluster.network, 101, settings);
    let error = publish(&hasty, "/p").await.unwrap_err();
    let text = error.to_string();
    assert_matches!(error, Error::NoQuorum { .. }, "{text}");
    assert!(text.contains("0000000000000003") && text.contains("majority"), "{text}");
    let error = hasty.resolve(&[prefix.as_name()], Freshness::Linearizable).await.unwrap_err();
    assert_matches!(error, Error::NoQuorum { .. }, "{error}");
    // What it has it tells, to whom that will do.
    let local = hasty.resolve(&[prefix.as_name()], Freshness::Local).await.unwrap();
    assert!(local[0].is_some());
    cluster.start(2);
    publish(&client, "/p").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_was_away_for_long_gets_a_snapshot() {
    let mut cluster = Cluster::adjusted(&[1, 2, 3], frequent_snapshots);
    let client = cluster.client(100);
    cluster.leader().await;
    cluster.kill(3);
    for number in 0..300 {
        // Few names: the more a state has, the less often it is written.
        publish(&client, &format!("/p/{}", number % 40)).await.unwrap();
    }
    let leader = cluster.leader().await;
    until("the log is compacted", || cluster.count(leader, "snapshots_taken") >= 4).await;
    cluster.start(3);
    cluster.agree(ShardId::FIRST).await;
    assert!(cluster.count(3, "snapshots_received") >= 1);
    // It stands on its own.
    cluster.kill(3);
    cluster.start(3);
    cluster.agree(ShardId::FIRST).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_is_sent_again_after_the_connection_was_lost() {
    let mut cluster = Cluster::adjusted(&[1, 2, 3], |settings| {
        frequent_snapshots(settings);
        settings.group.snapshot_bytes = 1 << 20;
        // Slow enough to be interrupted.
        settings.snapshot_bytes_per_second = 2 << 20;
    });
    let client = cluster.client(100);
    cluster.leader().await;
    cluster.kill(3);
    for number in 0..150 {
        publish_batch(&client, number).await.unwrap();
    }
    cluster.start(3);
    let leader = cluster.leader().await;
    let sent = || cluster.count(leader, "snapshot_bytes_sent");
    until("a snapshot is on its way", || sent() > 512 << 10).await;
    let failed = || cluster.count(leader, "snapshots_failed");
    cluster.network.cut(node(leader), node(3));
    until("the stream breaks", || failed() > 0).await;
    cluster.network.heal();
    cluster.agree(ShardId::FIRST).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_node_grows_to_three_and_the_first_one_goes() {
    let mut cluster = Cluster::adjusted(&[1], frequent_snapshots);
    let client = cluster.client(100);
    let stop = Arc::new(AtomicBool::new(false));
    let writer = tokio::spawn(count_up(client.clone(), 0, Arc::clone(&stop)));
    for number in [2, 3] {
        cluster.start(number);
        client.members(ShardId::FIRST).replace(None, node(number), PATIENCE).await.unwrap();
    }
    // Again is no error.
    client.members(ShardId::FIRST).replace(None, node(3), PATIENCE).await.unwrap();
    assert_eq!(client.members(ShardId::FIRST).status().await.unwrap().voters, [1, 2, 3]);
    client.members(ShardId::FIRST).remove(node(1), PATIENCE).await.unwrap();
    assert!(cluster.server(1).status().is_empty(), "node 1 gave up what it had");
    // Nor has it anything on its disk, and it founds no directory of its own.
    cluster.kill(1);
    cluster.start(1);
    assert!(cluster.server(1).status().is_empty());
    cluster.kill(1);
    stop.store(true, Ordering::Relaxed);
    assert!(writer.await.unwrap() > 0);
    publish(&client, "/p").await.unwrap();
    assert_eq!(client.members(ShardId::FIRST).status().await.unwrap().voters, [2, 3]);
    cluster.agree(ShardId::FIRST).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_node_is_replaced() {
    let mut cluster = Cluster::adjusted(&[1, 2, 3], frequent_snapshots);
    let client = cluster.client(100);
    for number in 0..100 {
        publish(&client, &format!("/p/{number}")).await.unwrap();
    }
    let dead = cluster.leader().await;
    cluster.kill(dead);
    cluster.start(4);
    client.members(ShardId::FIRST).replace(Some(node(dead)), node(4), PATIENCE).await.unwrap();
    let expected: Vec<u64> = [1, 2, 3, 4].into_iter().filter(|number| *number != dead).collect();
    assert_eq!(client.members(ShardId::FIRST).status().await.unwrap().voters, expected);
    cluster.agree(ShardId::FIRST).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_directory_of_its_own_is_not_added_to_another_one() {
    let mut cluster = Cluster::found(&[1]);
    cluster.adjust = |settings| settings.begin = Begin::Found(vec![node(2)]);
    cluster.start(2);
    let settings = naming_directory_client::client::Settings::new([node(2)]);
    let (ours, theirs) = (cluster.client(100), connect(&cluster.network, 101, settings));
    let put = async |client: &Client| publish(client, "/p").await;
    put(&ours).await.unwrap();
    put(&theirs).await.unwrap();
    let error = ours.members(ShardId::FIRST).replace(None, node(2), PATIENCE).await.unwrap_err().to_string();
    assert!(error.contains("node 0000000000000002 has a directory of its own"), "{error}");
    put(&ours).await.unwrap();
    put(&theirs).await.unwrap();
    assert_eq!(ours.members(ShardId::FIRST).status().await.unwrap().voters, [1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drained_node_leads_nothing() {
    let cluster = Cluster::found(&[1, 2, 3]);
    let client = cluster.client(100);
    let leader = cluster.leader().await;
    publish(&client, "/p").await.unwrap();
    assert!(cluster.server(leader).drain(PATIENCE));
    assert_ne!(cluster.leader().await, leader);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_lost_its_disk_says_so_and_has_no_say() {
    let mut cluster = Cluster::found(&[1, 2, 3]);
    let client = cluster.client(100);
    publish(&client, "/p").await.unwrap();
    cluster.agree(ShardId::FIRST).await;
    let lost = cluster.leader().await % 3 + 1;
    cluster.kill(lost);
    cluster.lose_disk(lost);
    cluster.start(lost);
    let failure = || cluster.shard(lost, ShardId::FIRST).map(|shard| shard.failure).unwrap_or_default();
    until("it says so", || failure().contains("add it again")).await;
    publish(&client, "/p").await.unwrap();
}

/// A file system of its own, of a given size. Unmounted when dropped.
struct Disk(TempDir);

impl Disk {
    fn new(bytes: usize) -> Self {
        let dir = TempDir::new().unwrap();
        let size = format!("size={bytes}");
        let mounted =
            Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(dir.path()).status();
        assert!(mounted.unwrap().success(), "mounting a file system needs root");
        Self(dir)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.0.path()).status();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn root_a_full_disk_stops_a_node_until_there_is_room_again() {
    let disk = Disk::new(24 << 20);
    let network = naming_directory_transport::Network::default();
    let mut settings = Settings::new(node(1), disk.0.path().join("directory"), Begin::Found(vec![node(1)]));
    settings.group.snapshot_bytes = 4 << 20;
    let server = Arc::new(crate::support::serve(settings, network.transport(node(1))).unwrap());
    network.attach(node(1), server.clone());
    let client = connect(&network, 100, naming_directory_client::client::Settings::new([node(1)]));
    let put = async |number: u64| publish(&client, &format!("/p/{number}")).await;
    put(1).await.unwrap();
    // Somebody else fills the disk.
    let ballast = disk.0.path().join("ballast");
    let mut file = std::fs::File::create(&ballast).unwrap();
    let _ = std::io::copy(&mut std::io::repeat(1), &mut file);
    drop(file);
    for _ in 0..2000 {
        let put = publish_batch(&client, 0);
        if tokio::time::timeout(Duration::from_secs(2), put).await.is_err() {
            break;
        }
    }
    let failed = || server.counters().lives_failed.get();
    until("the disk is full", || failed() > 0).await;
    std::fs::remove_file(&ballast).unwrap();
    until("the node recovers", || !server.status().is_empty()).await;
    put(2).await.unwrap();
    assert!(has(&client, "/p/1").await);
}
