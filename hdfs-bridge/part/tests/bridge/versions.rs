//! A NameNode restarts, and may give the same id and generation stamp to other bytes.

use std::sync::atomic::Ordering;
use std::time::Duration;

use fabric_content::Object;
use fabric_content::outside::Tickets as _;
use fabric_content::read::Intent;
use hdfs_bridge::locations::Replica;
use hdfs_bridge::proto::{BlockHeader, ClientHeader};
use hdfs_bridge::ticket::Ticket;
use tokio::time::{sleep, timeout};

use crate::client::Calls;
use crate::cluster::token;
use crate::{Bridge, LEN, status};

/// Restarts the NameNode with these bytes in the block. Returns when the bridge has reconnected, and a client has opened the file.
pub(crate) async fn restart_with(bridge: &Bridge, bytes: &[u8]) {
    let cluster = &bridge.cluster;
    cluster.length.store(bytes.len() as u64, Ordering::Relaxed);
    cluster.stored.send_replace(bytes.to_vec().into());
    cluster.stored.closed().await;
    let reconnected = async {
        while cluster.stored.is_closed() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(Duration::from_secs(30), reconnected).await.unwrap();
    Calls::connect(bridge.calls).await.locate().await;
}

pub(crate) fn with_one_other_byte(bytes: &[u8]) -> Vec<u8> {
    let mut other = bytes.to_vec();
    other[bytes.len() / 2] ^= 1;
    other
}

#[tokio::test]
async fn a_block_has_its_own_bytes_after_a_rollback() {
    for length in [LEN, 1000] {
        let bridge = Bridge::located().await;
        bridge.read(0..LEN).await.unwrap();
        let other = with_one_other_byte(&bridge.cluster.data[..length]);
        restart_with(&bridge, &other).await;
        assert!(bridge.read(0..length).await.unwrap() == other, "{length}");
    }
}

#[tokio::test]
async fn a_block_without_checksums_is_cached_only_until_a_restart() {
    let bridge = Bridge::located().await;
    bridge.cluster.has_checksums.store(false, Ordering::Relaxed);
    for _ in 0..2 {
        assert!(bridge.read(0..LEN).await.unwrap() == bridge.cluster.data);
    }
    assert_eq!(status(&bridge.part)["origin_bytes"], LEN);
    let other = with_one_other_byte(&bridge.cluster.data);
    restart_with(&bridge, &other).await;
    assert!(bridge.read(0..LEN).await.unwrap() == other, "the bytes are from before the rollback");
}

#[tokio::test]
async fn a_restart_costs_one_digest_and_no_cached_byte() {
    let bridge = Bridge::located().await;
    bridge.read(0..LEN).await.unwrap();
    restart_with(&bridge, &bridge.cluster.data).await;
    // A first read of a footer would not wait for the digest.
    assert!(bridge.read(LEN - 8..LEN).await.unwrap() == bridge.cluster.data[LEN - 8..]);
    for _ in 0..3 {
        assert!(bridge.read(0..LEN).await.unwrap() == bridge.cluster.data);
    }
    assert_eq!(status(&bridge.part)["origin_bytes"], LEN);
    assert_eq!(bridge.cluster.digests.load(Ordering::Relaxed), 2);
}

#[tokio::test]
async fn a_block_that_an_earlier_release_has_cached_is_served_only_if_it_is_right() {
    let bridge =
        Bridge::start_with(|config| config.policy.pool = Some(fabric_content::topology::Zone::Row)).await;
    let address = Calls::connect(bridge.calls).await.locate().await[1];
    let block = BlockHeader { block: bridge.cluster.block.clone(), token: Some(token(b"right")) };
    let replicas = vec![Replica { address, uuid: String::new(), rack: String::new() }];
    let ticket = Ticket { header: ClientHeader { block, client: String::new() }, replicas, login: None };
    let object = Object { name: "/hdfs/test/BP-1/7/v=1001".parse().unwrap(), length: LEN as u64 };
    let origin = bridge.part.redeem(&object, &ticket.encode()).unwrap();
    let mut reader = bridge.content.read(&origin, 0..LEN as u64, Intent::Range);
    while !reader.rest().is_empty() {
        reader.prefetch().await.unwrap();
    }

    assert!(bridge.read(0..LEN).await.unwrap() == bridge.cluster.data);
    assert_eq!(status(&bridge.part)["origin_bytes"], LEN);
    let other = with_one_other_byte(&bridge.cluster.data);
    restart_with(&bridge, &other).await;
    assert!(bridge.read(0..LEN).await.unwrap() == other);
}
