//! A client requests all the rest of a block, and leaves when it has enough.

use std::sync::atomic::Ordering;

use crate::client::Reads;
use crate::cluster::token;
use crate::{Bridge, LEN, status};

/// Returns a bridge that knows the block's name, and has none of its bytes.
async fn with_known_name() -> Bridge {
    let bridge = Bridge::located().await;
    // A range of over a chunk waits for the digest.
    bridge.read(1 << 20..LEN - 1).await.unwrap();
    assert_eq!(bridge.store.remove_below(naming::NameRef::default()).await, Some(2));
    bridge.cluster.requested.lock().unwrap().clear();
    bridge
}

async fn ask_for_the_rest(bridge: &Bridge, start: usize) -> Reads {
    let mut reads = Reads::connect(bridge.data).await;
    reads.ask(&bridge.cluster.block, token(b"right"), start..LEN, true).await;
    reads
}

async fn seek(bridge: &Bridge, start: usize, len: usize) {
    let data = ask_for_the_rest(bridge, start).await.take_and_leave(start, len).await;
    assert!(data == bridge.cluster.data[start..][..len]);
}

#[tokio::test]
async fn a_seek_fetches_short_requests_over_one_connection() {
    let bridge = with_known_name().await;
    for start in [100_000, 1_300_000] {
        // The second request is answered only after the client has left.
        bridge.cluster.read_gate.close_after(1);
        seek(&bridge, start, 30_000).await;
        bridge.cluster.read_gate.open();
        bridge.idle().await;
    }
    let requested = bridge.requested_kib();
    assert_eq!(requested.iter().filter(|kib| **kib == 64).count(), 2, "{requested:?}");
    assert!(requested.iter().all(|kib| [64, 192].contains(kib)) && requested.len() <= 4, "{requested:?}");
    assert_eq!(bridge.cluster.read_connections.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_scan_after_a_seek_takes_few_requests_and_stores_whole_chunks() {
    let bridge = with_known_name().await;
    assert!(bridge.read(4..LEN).await.unwrap() == bridge.cluster.data[4..]);
    assert_eq!(bridge.requested_kib(), [64, 192, 768, (LEN as u64 >> 10) - 1024]);
    assert_eq!(bridge.store.remove_below(naming::NameRef::default()).await, Some(3));
}

#[tokio::test]
async fn a_client_that_leaves_does_not_stop_the_frame_of_another() {
    let bridge = with_known_name().await;
    let before = status(&bridge.part)["origin_bytes"].as_u64().unwrap();
    bridge.cluster.read_gate.close_after(2);
    let mut staying = ask_for_the_rest(&bridge, 4).await;
    seek(&bridge, 4, 256_000).await;
    bridge.cluster.read_gate.open();
    assert!(staying.take(4..LEN).await.unwrap() == bridge.cluster.data[4..]);
    assert_eq!(status(&bridge.part)["origin_bytes"], before + LEN as u64);
}

#[tokio::test]
async fn a_client_that_reads_nothing_costs_no_more_than_its_receive_buffer_takes() {
    let bridge = with_known_name().await;
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(16 << 10).unwrap();
    let mut stalled = Reads(socket.connect(bridge.data).await.unwrap());
    stalled.ask(&bridge.cluster.block, token(b"right"), 4..LEN, true).await;
    stalled.0.peek(&mut [0]).await.unwrap();
    // Meanwhile, the bridge would have had time for all requests of the stalled client.
    for _ in 0..20 {
        bridge.read(LEN - 100..LEN).await.unwrap();
    }
    let requested = bridge.cluster.requested.lock().unwrap().clone();
    assert!(requested.iter().all(|range| range.end <= 64 << 10 || range.start >= 2 << 20), "{requested:?}");
    assert!(stalled.take(4..LEN).await.unwrap() == bridge.cluster.data[4..]);
}

#[tokio::test]
async fn the_header_of_a_block_comes_before_its_first_chunk_is_complete() {
    let bridge = Bridge::located().await;
    // A frame with this byte would never reach the client.
    bridge.cluster.set_modes([crate::Mode::IsCorrupt(500_000); 2]);
    seek(&bridge, 0, 1000).await;
}
