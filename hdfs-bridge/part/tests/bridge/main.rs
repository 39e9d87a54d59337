//! The bridge between a client and a cluster that can fail, over sockets of the loopback interface.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on ends here")]

mod client;
mod cluster;
mod early;
mod seeks;
mod versions;
mod web;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use client::{Calls, Reads};
use cluster::{Cluster, Mode, token};
use fabric_content::Content;
use fabric_store::{Settings, Store};
use hdfs_bridge::proto::{Status, Token};
use hdfs_part::config::{Config, NameNode, Paths};
use hdfs_part::{HdfsPart, Opened};
use naming::NameRef;
use node_budget::Budget;
use node_part::Part as _;
use node_part::right::Right;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// More than two chunks, and no whole number of checksums.
const LEN: usize = 2_500_123;

struct Bridge {
    cluster: Arc<Cluster>,
    part: Arc<HdfsPart>,
    store: Store,
    content: Content,
    calls: SocketAddr,
    data: SocketAddr,
    /// The node drains once this is true.
    drain: watch::Sender<bool>,
}

impl Bridge {
    async fn start() -> Self {
        Self::start_with(|_| {}).await
    }

    async fn start_with(change: impl FnOnce(&mut Config)) -> Self {
        Self::start_within("default", Budget::new(512 << 20), change).await
    }

    async fn start_within(rack: &str, budget: Budget, change: impl FnOnce(&mut Config)) -> Self {
        let cluster = Cluster::start(LEN).await;
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        let mut config = Config {
            policy: Default::default(),
            cluster: "test".to_owned(),
            namenodes: vec![NameNode {
                address: cluster.namenode.to_string(),
                listen: any,
                web: String::new(),
            }],
            data: any,
            clients: vec!["127.0.0.0/8".parse().unwrap()],
            read_ahead: 64 << 20,
            paths: Paths::default(),
            as_observer: true,
            erasure_coded: Default::default(),
            web: None,
            intercept: false,
        };
        change(&mut config);
        let store = Store::open(Settings { memory: 64 << 20, disks: Vec::new() }).await.unwrap();
        let content = Content::new(Arc::new(store.clone()), None, budget);
        let part = Arc::new(HdfsPart::new(
            Opened::open(config).unwrap(),
            rack.parse().unwrap(),
            content.clone(),
            store.clone(),
            Default::default(),
        ));
        let (drain, draining) = watch::channel(false);
        tokio::spawn(Arc::clone(&part).run(draining));
        let status = status(&part);
        let address = |value: &serde_json::Value| value.as_str().unwrap().parse().unwrap();
        let (calls, data) = (address(&status["listen"][0]), address(&status["data"]));
        Self { cluster, part, store, content, calls, data, drain }
    }

    /// Starts a bridge, and asks it for the locations of the file.
    async fn located() -> Self {
        let bridge = Self::start().await;
        assert_eq!(Calls::connect(bridge.calls).await.locate().await[0], bridge.data);
        bridge
    }

    async fn read(&self, range: std::ops::Range<usize>) -> Result<Vec<u8>, Status> {
        let mut reads = Reads::connect(self.data).await;
        reads.read(&self.cluster.block, token(b"right"), range, true).await
    }

    /// Waits until the bridge is done with all its clients.
    async fn idle(&self) {
        let has_no_client = async {
            while status(&self.part)["connections"] != 0 {
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(Duration::from_secs(30), has_no_client).await.unwrap();
    }

    /// Returns the number of reads with each ending, as the metrics have them.
    fn endings(&self) -> String {
        let mut metrics = node_part::metrics::Metrics::default();
        self.part.metrics(&mut metrics);
        let text = metrics.render();
        let lines =
            text.lines().filter_map(|line| line.strip_prefix("smartswitch_hdfs_reads_total{result=\""));
        lines.map(|line| line.replace("\"} ", "=")).collect::<Vec<_>>().join(" ")
    }

    /// Returns the lengths of the reads that the DataNodes have answered, in KiB.
    fn requested_kib(&self) -> Vec<u64> {
        self.cluster.requested.lock().unwrap().iter().map(|range| (range.end - range.start) >> 10).collect()
    }
}

fn status(part: &HdfsPart) -> serde_json::Value {
    status_for(part, Right::Change)
}

fn status_for(part: &HdfsPart, right: Right) -> serde_json::Value {
    let mut status = node_part::status::Status::new(right);
    part.status(&mut status);
    serde_json::to_value(status).unwrap()["hdfs"].take()
}

#[tokio::test]
async fn any_range_is_read_over_one_connection() {
    let bridge = Bridge::located().await;
    let mut reads = Reads::connect(bridge.data).await;
    let ranges =
        [(0, LEN), (0, 1), (LEN - 1, LEN), (511, 513), (1 << 20, (1 << 20) + 1), ((1 << 20) - 1, 2 << 20)];
    for checksums in [true, false] {
        for (start, end) in ranges {
            let read =
                reads.read(&bridge.cluster.block, token(b"right"), start..end, checksums).await.unwrap();
            assert!(read == bridge.cluster.data[start..end], "{start} to {end}");
        }
    }
    assert_eq!(bridge.cluster.reads.load(Ordering::Relaxed), 1, "one request brings all chunks");
    assert_eq!(status(&bridge.part)["files"][0]["path"], "/file");
    let redacted = status_for(&bridge.part, Right::Monitor);
    assert!(redacted["files"][0]["bytes"].is_u64() && !redacted.to_string().contains("/file"), "{redacted}");
}

#[tokio::test]
async fn the_report_for_the_page_counts_reads_and_spared_bytes() {
    let bridge = Bridge::located().await;
    for _ in 0..2 {
        bridge.read(0..LEN).await.unwrap();
    }
    let traffic = || {
        let mut report = node_part::report::Report::default();
        bridge.part.report(&mut report);
        report.traffic["hdfs"].clone()
    };
    // The client may have the last bytes before they are counted.
    let counted = async {
        while traffic().served_bytes < 2 * LEN as u64 {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(Duration::from_secs(20), counted).await.unwrap();
    let traffic = traffic();
    assert_eq!([traffic.requests, traffic.origin_bytes, traffic.spared_bytes()], [2, LEN as u64, LEN as u64]);
}

#[tokio::test]
async fn without_room_in_the_budget_stalled_readers_get_their_bytes_after_an_eviction() {
    let bridge = Bridge::start_within("default", Budget::new(0), |_| {}).await;
    Calls::connect(bridge.calls).await.locate().await;
    let mut stalled = Vec::new();
    for _ in 0..20 {
        let mut reads = Reads::connect(bridge.data).await;
        reads.ask(&bridge.cluster.block, token(b"right"), 0..LEN, true).await;
        stalled.push(reads);
    }
    assert!(bridge.read(0..LEN).await.unwrap() == bridge.cluster.data);
    assert_eq!(bridge.store.remove_below(NameRef::default()).await, Some(3));
    // The chunks come back in parts.
    for start in [0, 1 << 20, 2 << 20] {
        bridge.read(start..start + 100).await.unwrap();
    }
    for mut reads in stalled {
        assert!(reads.take(0..LEN).await.unwrap() == bridge.cluster.data);
    }
}

#[tokio::test]
async fn each_read_is_counted_by_its_ending() {
    let bridge = Bridge::located().await;
    assert_eq!(bridge.endings(), "complete=0 client_error=0 server_error=0 cut=0 gave_up=0 left=0");
    bridge.read(0..LEN + 1).await.unwrap_err();
    bridge.cluster.set_modes([Mode::IsGone; 2]);
    bridge.read(0..100).await.unwrap_err();
    bridge.cluster.set_modes([Mode::IsCorrupt(LEN - 1); 2]);
    bridge.read(0..100).await.unwrap();
    let mut reads = Reads::connect(bridge.data).await;
    reads.ask(&bridge.cluster.block, token(b"right"), 0..LEN, true).await;
    reads.0.read_to_end(&mut Vec::new()).await.unwrap();
    bridge.idle().await;
    assert_eq!(bridge.endings(), "complete=1 client_error=1 server_error=1 cut=1 gave_up=0 left=0");
}

#[tokio::test]
async fn the_nearest_replica_is_read_first() {
    let bridge = Bridge::start_within("east/r2", Budget::new(u64::MAX), |_| {}).await;
    Calls::connect(bridge.calls).await.locate().await;
    bridge.cluster.set_modes([Mode::IsGone, Mode::Serves]);
    assert!(bridge.read(0..LEN).await.unwrap() == bridge.cluster.data);
    assert_eq!(status(&bridge.part)["failed_reads"], 0);
}

#[tokio::test]
async fn positional_reads_fetch_their_pages_once() {
    let bridge = Bridge::located().await;
    for range in [123_456..423_456, 900_000..1_200_000, 123_456..423_456, 1_000_000..1_100_000] {
        assert!(bridge.read(range.clone()).await.unwrap() == bridge.cluster.data[range]);
    }
    assert_eq!(status(&bridge.part)["origin_bytes"], 2 * 74 * 4096);
    for _ in 0..2 {
        assert!(bridge.read(0..LEN).await.unwrap() == bridge.cluster.data);
    }
    assert_eq!(status(&bridge.part)["origin_bytes"], LEN);
    assert_eq!(bridge.store.remove_below(NameRef::default()).await, Some(3), "the pages have become chunks");
}

#[tokio::test]
async fn small_ranges_are_read_in_pages_until_their_chunk_is_in_demand() {
    const MIB: usize = 1 << 20;
    let bridge = Bridge::located().await;
    let mut expected = 0;
    // The eighth miss brings the chunk. The last range goes on where that chunk ends.
    let pages = (1..8).map(|index| (index * 8192, 4096));
    for (start, fetched) in pages.chain([(8192, 0), (500_000, MIB), (70_000, 0), (MIB, MIB)]) {
        let range = start..start + 1024;
        assert_eq!(bridge.read(range.clone()).await.unwrap(), bridge.cluster.data[range]);
        expected += fetched;
        assert_eq!(status(&bridge.part)["origin_bytes"], expected, "at {start}");
    }
    assert_eq!(bridge.store.remove_below(NameRef::default()).await, Some(2));
    bridge.read(0..1024).await.unwrap();
    assert_eq!(status(&bridge.part)["origin_bytes"], expected + 4096, "an evicted chunk needs new demand");
}

#[tokio::test]
async fn the_status_names_a_dead_namenode_and_a_refused_client() {
    // This port is taken, and nobody listens there.
    let dead = tokio::net::TcpSocket::new_v4().unwrap();
    dead.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let bridge = Bridge::start_with(|config| {
        config.namenodes[0].address = dead.local_addr().unwrap().to_string();
        config.clients.clear();
        config.web = Some(config.data);
    })
    .await;
    let web = status(&bridge.part)["web"].as_str().unwrap().parse().unwrap();
    for (port, refused) in [(web, 1), (bridge.data, 2)] {
        assert_eq!(Reads::connect(port).await.0.read(&mut [0]).await.unwrap(), 0);
        assert_eq!(status(&bridge.part)["last_refused"], "127.0.0.1");
        assert_eq!(status(&bridge.part)["refused_clients"], refused);
    }
    let probed = async {
        while status(&bridge.part)["namenodes"][0]["error"].is_null() {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(Duration::from_secs(30), probed).await.unwrap();
}

#[tokio::test]
async fn all_replicas_are_tried() {
    for broken in [Mode::IsCorrupt(0), Mode::IsGone] {
        let bridge = Bridge::located().await;
        bridge.cluster.set_modes([broken, Mode::Serves]);
        assert!(bridge.read(0..LEN).await.unwrap() == bridge.cluster.data, "{broken:?}");
        let counter = if broken == Mode::IsGone { "failed_reads" } else { "corrupt_replicas" };
        assert!(status(&bridge.part)[counter].as_u64() >= Some(1), "{}", status(&bridge.part));

        let bridge = Bridge::located().await;
        bridge.cluster.set_modes([broken; 2]);
        assert_eq!(bridge.read(0..LEN).await, Err(Status::Error), "{broken:?}");
    }
}

#[tokio::test]
async fn replicas_that_are_damaged_in_different_chunks_give_the_whole_block() {
    let bridge = Bridge::located().await;
    bridge.cluster.set_modes([Mode::IsCorrupt(1 << 20), Mode::IsCorrupt(LEN - 1)]);
    assert!(bridge.read(0..LEN).await.unwrap() == bridge.cluster.data);
    assert_eq!(status(&bridge.part)["corrupt_replicas"], 2);
}

#[tokio::test]
async fn a_damaged_replica_is_reported_unless_all_seem_damaged() {
    for (second, reports) in [(Mode::Serves, 1), (Mode::IsCorrupt(0), 0)] {
        let bridge = Bridge::located().await;
        bridge.cluster.set_modes([Mode::IsCorrupt(0), second]);
        for _ in 0..2 {
            assert_eq!(bridge.read(0..100).await.is_ok(), second == Mode::Serves);
        }
        assert_eq!(bridge.cluster.reports.load(Ordering::Relaxed), reports);
    }
}

#[tokio::test]
async fn damage_that_the_node_cannot_report_is_left_to_clients() {
    let bridge = Bridge::located().await;
    bridge.cluster.set_modes([Mode::IsCorrupt(0), Mode::Serves]);
    bridge.cluster.is_standby.store(1, Ordering::Relaxed);
    assert_eq!(bridge.read(0..LEN).await, Err(Status::Error));
    bridge.cluster.is_standby.store(0, Ordering::Relaxed);
    assert!(!Calls::connect(bridge.calls).await.locate().await.contains(&bridge.data));
    assert_eq!(status(&bridge.part)["uncached"]["damaged"], 1);
}

#[tokio::test]
async fn a_block_is_read_with_its_lengths_in_snapshots_in_any_order() {
    let bridge = Bridge::start().await;
    // Ends in a checksum, at the end of one, and in the next chunk. Each reader has a token of its own.
    let lengths = [1000, 1_500_000, 1_536_000, LEN, 1_500_001, 700, LEN];
    for (reader, length) in (0..).zip(lengths) {
        let token = Token { identifier: vec![0, reader].into(), ..token(b"right") };
        *bridge.cluster.token.lock().unwrap() = token.clone();
        bridge.cluster.length.store(length as u64, Ordering::Relaxed);
        Calls::connect(bridge.calls).await.locate().await;
        let mut reads = Reads::connect(bridge.data).await;
        for is_hit in [reader > 3, true] {
            let before = status(&bridge.part)["origin_bytes"].clone();
            let read = reads.read(&bridge.cluster.block, token.clone(), 0..length, true).await;
            assert!(read.unwrap() == bridge.cluster.data[..length], "{length}");
            assert_eq!(status(&bridge.part)["origin_bytes"] == before, is_hit, "{length}");
        }
    }
    assert_eq!(status(&bridge.part)["failed_reads"], 0);
}

#[tokio::test]
async fn without_tokens_a_snapshot_does_not_shorten_a_block_for_other_readers() {
    let bridge = Bridge::located().await;
    bridge.cluster.length.store(1000, Ordering::Relaxed);
    Calls::connect(bridge.calls).await.locate().await;
    assert!(bridge.read(0..LEN).await.unwrap() == bridge.cluster.data);
}

#[tokio::test]
async fn a_request_leaves_out_a_cached_chunk() {
    let bridge = Bridge::located().await;
    bridge.read(1 << 20..2 << 20).await.unwrap();
    assert!(bridge.read(0..LEN).await.unwrap() == bridge.cluster.data);
    assert_eq!(status(&bridge.part)["origin_bytes"], LEN);
}

#[tokio::test]
async fn a_block_needs_its_token_also_when_it_is_cached() {
    let bridge = Bridge::start().await;
    assert_eq!(bridge.read(0..LEN).await, Err(Status::ErrorAccessToken), "the NameNode was not asked");
    Calls::connect(bridge.calls).await.locate().await;
    for _ in 0..2 {
        let mut reads = Reads::connect(bridge.data).await;
        let block = &bridge.cluster.block;
        assert_eq!(reads.read(block, token(b"forged"), 0..LEN, true).await, Err(Status::ErrorAccessToken));
        let mut other = block.clone();
        other.id += 1;
        assert_eq!(reads.read(&other, token(b"right"), 0..LEN, true).await, Err(Status::ErrorAccessToken));
        assert_eq!(reads.read(block, token(b"right"), 0..LEN + 1, true).await, Err(Status::Error));
        assert!(reads.read(block, token(b"right"), 0..LEN, true).await.is_ok());
    }
}

#[tokio::test]
async fn other_calls_pass_unchanged() {
    let bridge = Bridge::start().await;
    let (mut direct, mut bridged) =
        (Calls::connect(bridge.cluster.namenode).await, Calls::connect(bridge.calls).await);
    // The locations in listings have no tokens: whoever may list a file may not always read it.
    for method in
        ["addBlock", "getServerDefaults", "getAdditionalDatanode", "getListing", "getLocatedFileInfo"]
    {
        assert_eq!(direct.call(method).await, bridged.call(method).await, "{method}");
    }
    let locate = "getBlockLocations";
    assert!(direct.call(locate).await.len() < bridged.call(locate).await.len());
    bridge.cluster.is_standby.store(1, Ordering::Relaxed);
    assert_eq!(direct.call(locate).await, bridged.call(locate).await, "an error");
}

#[tokio::test]
async fn wrong_requests_end_their_connection_alone() {
    let bridge = Bridge::located().await;
    let wrong: [&[u8]; 6] = [
        b"GET / HTTP/1.1\r\n\r\n",
        // A message of 2^28 bytes.
        b"\x00\x1c\x51\xff\xff\xff\x7f",
        b"\x00\x1c\x51\x03\xff\xff\xff",
        // A write.
        b"\x00\x1c\x50\x00",
        // Logins: another number, and a huge message.
        b"\xde\xad\x00\x00",
        b"\xde\xad\xbe\xef\xff\xff\xff\x7f",
    ];
    for bytes in wrong {
        let mut reads = Reads::connect(bridge.data).await;
        reads.0.write_all(bytes).await.unwrap();
        let mut reply = Vec::new();
        // The connection may be reset, because bytes are left unread.
        _ = reads.0.read_to_end(&mut reply).await;
        assert!(reply.len() < 100, "{bytes:?}");
        assert!(bridge.read(0..LEN).await.unwrap() == bridge.cluster.data);
    }
}

#[tokio::test]
async fn a_node_that_drains_ends_idle_connections() {
    let bridge = Bridge::located().await;
    let (mut calls, mut reads) = (Calls::connect(bridge.calls).await, Reads::connect(bridge.data).await);
    calls.locate().await;
    bridge.drain.send_replace(true);
    assert_eq!(reads.0.read(&mut [0]).await.unwrap(), 0);
    assert_eq!(calls.rest().await, hdfs_bridge::rpc::reconnect());
}

/// Readers that take the first bytes of a block and then nothing, as a job does that computes.
#[tokio::test]
async fn a_thousand_slow_readers_hold_up_nobody() {
    let bridge = Bridge::located().await;
    let mut slow = Vec::new();
    for _ in 0..1000 {
        let mut reads = Reads::connect(bridge.data).await;
        reads.ask(&bridge.cluster.block, token(b"right"), 0..LEN, true).await;
        slow.push(reads);
    }
    let read = timeout(Duration::from_secs(10), bridge.read(0..LEN)).await.unwrap();
    assert!(read.unwrap() == bridge.cluster.data);
    // Longer than the bridge keeps their chunks for them.
    sleep(Duration::from_secs(3)).await;
    for mut reads in slow.into_iter().step_by(100) {
        assert!(reads.take(0..LEN).await.unwrap() == bridge.cluster.data);
    }
}
