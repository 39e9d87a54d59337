//! The first bytes of a block do not wait for its digest.

use std::sync::atomic::Ordering;

use futures_util::future::join_all;
use hdfs_bridge::proto::Status;
use naming::NameRef;

use crate::client::{Calls, Reads};
use crate::cluster::token;
use crate::versions::{restart_with, with_one_other_byte};
use crate::{Bridge, LEN, status};

/// Returns a bridge whose DataNodes hold back the digest of a block with this length.
async fn without_digest(length: usize) -> Bridge {
    let bridge = Bridge::start().await;
    bridge.cluster.length.store(length as u64, Ordering::Relaxed);
    bridge.cluster.digest_gate.close_after(0);
    Calls::connect(bridge.calls).await.locate().await;
    bridge
}

#[tokio::test]
async fn a_footer_and_a_column_are_served_at_once_and_stored_with_the_digest() {
    let bridge = without_digest(LEN).await;
    for range in [LEN - 8..LEN, LEN - 9008..LEN] {
        assert!(bridge.read(range.clone()).await.unwrap() == bridge.cluster.data[range]);
    }
    let mut reads = Reads::connect(bridge.data).await;
    reads.ask(&bridge.cluster.block, token(b"right"), 5000..LEN, true).await;
    assert!(reads.take_and_leave(5000, 100_000).await == bridge.cluster.data[5000..105_000]);
    assert_eq!(bridge.store.remove_below(NameRef::default()).await, Some(0));

    bridge.cluster.digest_gate.open();
    assert!(bridge.read(0..LEN).await.unwrap() == bridge.cluster.data);
    let requested = bridge.cluster.requested.lock().unwrap().clone();
    let has_column = |range: &&std::ops::Range<u64>| range.contains(&200_000);
    assert_eq!(requested.iter().filter(has_column).count(), 1, "{requested:?}");
    assert_eq!(bridge.cluster.digests.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_small_block_is_fetched_once_for_all_reads_and_readers() {
    const SMALL: usize = 50_000;
    let bridge = without_digest(SMALL).await;
    for range in [SMALL - 8..SMALL, SMALL - 3000..SMALL, 4..SMALL] {
        for read in join_all((0..16).map(|_| bridge.read(range.clone()))).await {
            assert!(read.unwrap() == bridge.cluster.data[range.clone()]);
        }
    }
    assert_eq!(status(&bridge.part)["origin_bytes"], SMALL);
}

#[tokio::test]
async fn a_file_below_a_chunk_does_not_wait_if_no_copy_can_exist() {
    let bridge = without_digest(900_000).await;
    assert!(bridge.read(0..900_000).await.unwrap() == bridge.cluster.data[..900_000]);
}

#[tokio::test]
async fn an_early_frame_needs_the_token_too() {
    let bridge = without_digest(1000).await;
    bridge.read(0..1000).await.unwrap();
    let mut reads = Reads::connect(bridge.data).await;
    let forged = reads.read(&bridge.cluster.block, token(b"forged"), 0..1000, true).await;
    assert_eq!(forged, Err(Status::ErrorAccessToken));
}

#[tokio::test]
async fn bytes_from_before_a_rollback_do_not_get_the_name_from_after_it() {
    let bridge = without_digest(LEN).await;
    let middle = LEN / 2 - 10..LEN / 2 + 10;
    assert!(bridge.read(middle.clone()).await.unwrap() == bridge.cluster.data[middle.clone()]);
    let other = with_one_other_byte(&bridge.cluster.data);
    restart_with(&bridge, &other).await;
    bridge.cluster.digest_gate.open();
    // This read gives the first digest time to arrive.
    bridge.read(0..(1 << 20) + 1).await.unwrap();
    assert!(bridge.read(middle.clone()).await.unwrap() == other[middle]);
    assert!(bridge.read(0..LEN).await.unwrap() == other);
}
