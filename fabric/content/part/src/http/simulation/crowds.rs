//! Racks that read one file at once, over uplinks that are as slow as the origin's. Times are in *transfers*: copies over one uplink.

use std::ops::Range;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue, Method, header};
use content_simulation::seeds;
use fabric_content::chunk::CHUNK_LEN;
use fastrand::Rng;
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use test_kit::size::sized;
use tokio::time::{Instant, sleep, timeout};

use super::file::File;
use super::fleet::Fleet;
use super::web_server::Behavior;
use super::{SECOND, simulate_nodes};

/// The time of a chunk on an uplink of 66 Mbit/s. The pieces of a chunk take whole milliseconds, which is the clock's resolution.
const CHUNK_TIME: Duration = Duration::from_millis(128);
const PATH: &str = "/model";
const ORIGIN_KEYS: &str = "honor_max_age = true\ndigest_paths = ['*/blobs/{sha256}']";

/// A program that downloads a file.
#[derive(Clone, Copy, Debug)]
enum Client {
    Plain,
    /// Sends `Range: bytes=0-`.
    OpenRange,
    /// Requests parts of so many bytes, with so many threads.
    Parts(u64, usize),
    /// Like `Parts`, with credentials that sign the range.
    SignedParts(u64, usize),
}

const BOTO3: Client = Client::SignedParts(8 * CHUNK_LEN, 10);
const HF_TRANSFER: Client = Client::Parts(10 * CHUNK_LEN, 100);
const TWO_THREADS: Client = Client::Parts(8 * CHUNK_LEN, 2);

/// Runs a story with one node in each rack.
fn with_racks(count: usize, story: impl AsyncFn(&Fleet, Rng)) {
    for seed in seeds(sized(1, 3)) {
        let nodes = (0..count).map(|rack| (format!("rack{rack}"), CHUNK_TIME, Duration::ZERO)).collect();
        simulate_nodes(seed, ORIGIN_KEYS, nodes, &story);
    }
}

fn limit_origin_link(fleet: &Fleet) {
    fleet.server.limit_uplink((CHUNK_LEN as f64 / CHUNK_TIME.as_secs_f64()) as u64);
}

/// Lets each connection of the origin carry as much as an uplink does.
fn limit_origin_connections(fleet: &Fleet) {
    fleet.server.set_script(|_| Behavior::Throttle(CHUNK_TIME / 4));
}

fn transfers(time: Duration, length: u64) -> f64 {
    time.div_duration_f64(CHUNK_TIME) * CHUNK_LEN as f64 / length as f64
}

/// Returns the chunks that each node has sent to its peers.
fn sent_chunks(fleet: &Fleet) -> Vec<u64> {
    fleet.world.nodes().iter().map(|node| node.up.chunks() as u64).collect()
}

impl Client {
    async fn read(self, fleet: &Fleet, node: usize, range: Range<u64>) {
        let (len, threads) = match self {
            Self::Plain | Self::OpenRange => (range.end, 1),
            Self::Parts(len, threads) | Self::SignedParts(len, threads) => (len, threads),
        };
        let requests = range.clone().step_by(len as usize).map(|start| async move {
            // Threads overtake each other.
            sleep(SECOND * fastrand::u32(..10) / 1000).await;
            let headers = self.headers(start..range.end.min(start + len));
            fleet.request_with(node, Method::GET, PATH, headers).await.finish().await;
        });
        stream::iter(requests).buffer_unordered(threads).count().await;
    }

    fn headers(self, Range { start, end }: Range<u64>) -> HeaderMap {
        let range = match self {
            Self::Plain => return HeaderMap::new(),
            Self::OpenRange => format!("bytes={start}-"),
            Self::Parts(..) | Self::SignedParts(..) => format!("bytes={start}-{}", end - 1),
        };
        let mut headers = HeaderMap::from_iter([(header::RANGE, range.try_into().unwrap())]);
        if matches!(self, Self::SignedParts(..)) {
            let signature = HeaderValue::from_static("AWS4-HMAC-SHA256 SignedHeaders=host;range");
            headers.insert(header::AUTHORIZATION, signature);
        }
        headers
    }
}

/// Lets all racks download a file, a few milliseconds apart. Returns the transfers that the last one takes, and the origin's copies.
async fn crowd(fleet: &Fleet, random: &mut Rng, client: Client, file: File) -> (f64, f64) {
    fleet.server.put(PATH, file);
    let began = Instant::now();
    let delays = Vec::from_iter(fleet.world.nodes().iter().map(|_| SECOND * random.u32(..20) / 1000));
    let download = async |(node, delay)| {
        sleep(delay).await;
        client.read(fleet, node, 0..file.length).await;
    };
    join_all(delays.into_iter().enumerate().map(download)).await;
    let time = transfers(began.elapsed(), file.length);
    let copies = fleet.server.sent_bytes() as f64 / file.length as f64;
    println!(
        "{client:?}, {} chunks: {time:.2} transfers, {copies:.2} copies, {} requests, the nodes sent {:?}",
        file.length / CHUNK_LEN,
        fleet.server.requests(),
        sent_chunks(fleet)
    );
    (time, copies)
}

fn assert_about_one_transfer(racks: usize, client: Client, file: File, max_transfers: f64) {
    with_racks(racks, async |fleet, mut random| {
        limit_origin_link(fleet);
        let (time, copies) = crowd(fleet, &mut random, client, file).await;
        assert!(time <= max_transfers && copies <= 1.1, "{time:.2} transfers, {copies:.2} copies");
    });
}

#[test]
fn four_racks_take_about_one_transfer_with_each_client() {
    for chunks in [64, 256].into_iter().take(sized(1, 2)) {
        for client in [Client::Plain, Client::OpenRange, TWO_THREADS, BOTO3, HF_TRANSFER] {
            assert_about_one_transfer(4, client, File::with_lifetime(chunks * CHUNK_LEN), 1.3);
        }
    }
}

#[test]
fn four_racks_take_about_one_transfer_for_the_parts_of_a_private_file() {
    for client in [TWO_THREADS, HF_TRANSFER] {
        assert_about_one_transfer(4, client, File::private(96 * CHUNK_LEN), 1.4);
    }
}

#[test]
fn parts_need_not_begin_where_chunks_do() {
    for client in [Client::Parts(7_500_000, 4), Client::SignedParts(7_500_000, 4)] {
        assert_about_one_transfer(4, client, File::with_lifetime(100_000_000), 1.4);
    }
}

#[test]
fn twelve_racks_take_little_longer_than_four() {
    for client in [TWO_THREADS, BOTO3] {
        assert_about_one_transfer(12, client, File::with_lifetime(128 * CHUNK_LEN), 1.5);
    }
}

#[test]
fn a_crowd_takes_about_one_transfer_for_parts_that_one_rack_has() {
    for first_client in [Client::Plain, HF_TRANSFER] {
        with_racks(5, async |fleet, _| {
            const LENGTH: u64 = 64 * CHUNK_LEN;
            fleet.server.put(PATH, File::with_lifetime(LENGTH));
            first_client.read(fleet, 0, 0..LENGTH).await;
            sleep(60 * SECOND).await;
            let began = Instant::now();
            join_all((1..5).map(|node| TWO_THREADS.read(fleet, node, 0..LENGTH))).await;
            let time = transfers(began.elapsed(), LENGTH);
            assert!(time < 1.3, "{time:.2} transfers, the nodes sent {:?}", sent_chunks(fleet));
            assert_eq!(fleet.server.sent_bytes(), LENGTH);
        });
    }
}

#[test]
fn racks_at_their_own_pace_receive_each_part_once() {
    const LENGTH: u64 = 64 * CHUNK_LEN;
    for client in [Client::Parts(8 * CHUNK_LEN, 1), Client::SignedParts(8 * CHUNK_LEN, 1)] {
        with_racks(4, async |fleet, _| {
            limit_origin_link(fleet);
            fleet.server.put(PATH, File::with_lifetime(LENGTH));
            let download = async |node| {
                for start in (0..LENGTH).step_by(8 * CHUNK_LEN as usize) {
                    sleep(SECOND * fastrand::u32(..700) / 1000).await;
                    client.read(fleet, node, start..start + 8 * CHUNK_LEN).await;
                }
            };
            join_all((0..4).map(download)).await;
            let sent = sent_chunks(fleet);
            let origin = fleet.server.sent_bytes() / CHUNK_LEN;
            assert!(origin <= 70 && sent.iter().sum::<u64>() <= 3 * 70, "{origin} and {sent:?} chunks");
        });
    }
}

#[test]
fn the_parts_of_a_crowd_survive_the_death_of_any_rack() {
    const LENGTH: u64 = 32 * CHUNK_LEN;
    for client in [TWO_THREADS, BOTO3] {
        for victim in 0..4 {
            with_racks(4, async |fleet, mut random| {
                limit_origin_link(fleet);
                fleet.server.put(PATH, File::with_lifetime(LENGTH));
                let lifetime = SECOND * random.u32(200..4000) / 1000;
                let download = async |node| {
                    if node != victim {
                        return client.read(fleet, node, 0..LENGTH).await;
                    }
                    _ = timeout(lifetime, client.read(fleet, node, 0..LENGTH)).await;
                    fleet.world.pause(victim);
                };
                let began = Instant::now();
                join_all((0..4).map(download)).await;
                let time = transfers(began.elapsed(), LENGTH);
                assert!(time < 4.0, "{time:.2} transfers");
            });
        }
    }
}

#[test]
fn racks_fetch_their_own_parts_after_one_that_all_have_read() {
    const SHARE: u64 = 32 * CHUNK_LEN;
    for client in [TWO_THREADS, BOTO3] {
        with_racks(4, async |fleet, _| {
            fleet.server.put(PATH, File::with_lifetime(5 * SHARE));
            join_all((0..4).map(|node| client.read(fleet, node, 0..8 * CHUNK_LEN))).await;
            let before = sent_chunks(fleet);
            let share = |node: usize| SHARE * (node as u64 + 1)..SHARE * (node as u64 + 2);
            join_all((0..4).map(|node| client.read(fleet, node, share(node)))).await;
            assert_eq!(sent_chunks(fleet), before);
        });
    }
}

/// Requests all the rest of a file, and leaves after so many chunks.
async fn seek_and_leave(fleet: &Fleet, node: usize, path: &str, chunks: u64) {
    let download = fleet.request(node, Method::GET, path, Some("bytes=1000-".to_owned())).await;
    let mut body = download.response.into_body().into_data_stream();
    let mut read = 0;
    while read < chunks * CHUNK_LEN {
        read += body.next().await.unwrap().unwrap().len() as u64;
    }
    // A player has filled its buffer, and then seeks elsewhere.
    sleep(2 * SECOND).await;
}

#[test]
fn racks_that_leave_the_same_seek_early_get_no_stripes() {
    with_racks(4, async |fleet, _| {
        fleet.server.put(PATH, File::with_lifetime(64 * CHUNK_LEN));
        join_all((0..4).map(|node| seek_and_leave(fleet, node, PATH, 3))).await;
        let received: u64 = sent_chunks(fleet).iter().sum();
        assert!(received <= 3 * 6, "{received} chunks");
    });
}

#[test]
fn a_short_gap_of_a_long_seek_gets_no_stripes() {
    with_racks(4, async |fleet, _| {
        fleet.server.put(PATH, File::with_lifetime(128 * CHUNK_LEN));
        join_all((0..4).map(|node| TWO_THREADS.read(fleet, node, 32 * CHUNK_LEN..48 * CHUNK_LEN))).await;
        let before: u64 = sent_chunks(fleet).iter().sum();
        join_all((0..4).map(|node| seek_and_leave(fleet, node, PATH, 3))).await;
        let received = sent_chunks(fleet).iter().sum::<u64>() - before;
        assert!(received <= 3 * 6, "{received} chunks");
    });
}

#[test]
fn a_full_link_gets_one_further_connection_and_then_none() {
    with_racks(1, async |fleet, _| {
        limit_origin_link(fleet);
        for path in ["/a", "/b", "/c"] {
            fleet.server.put(path, File::public(64 * CHUNK_LEN));
            fleet.fetch(0, path).await;
        }
        assert_eq!(fleet.server.requests(), 3 + 1);
        let wasted = fleet.server.sent_bytes() - 3 * 64 * CHUNK_LEN;
        assert!(wasted < 2 * CHUNK_LEN, "{wasted} bytes");
    });
}

#[test]
fn medium_files_are_split_at_once_after_a_split_has_helped() {
    with_racks(1, async |fleet, _| {
        limit_origin_connections(fleet);
        for (path, chunks, max_transfers) in [("/a", 24, 0.75), ("/b", 24, 0.35), ("/c", 16, 0.5)] {
            fleet.server.put(path, File::public(chunks * CHUNK_LEN));
            let time = transfers(fleet.fetch(0, path).await, chunks * CHUNK_LEN);
            assert!(time < max_transfers, "{path}: {time:.2} transfers");
        }
        assert!(fleet.server.sent_bytes() < 68 * CHUNK_LEN, "{} bytes", fleet.server.sent_bytes());
    });
}

#[test]
fn an_open_range_of_a_blob_is_split_only_once_its_client_has_stayed() {
    with_racks(1, async |fleet, _| {
        limit_origin_connections(fleet);
        fleet.server.put(PATH, File::public(24 * CHUNK_LEN));
        fleet.fetch(0, PATH).await;
        for (chunks, is_split) in [(5, false), (16, true)] {
            let blob = format!("/blobs/{chunks:064}");
            fleet.server.put(&blob, File::public(64 * CHUNK_LEN));
            let before = fleet.server.requests();
            seek_and_leave(fleet, 0, &blob, chunks).await;
            assert_eq!(fleet.server.requests() - before > 1, is_split, "after {chunks} chunks");
        }
    });
}

#[test]
fn splits_end_once_the_link_has_become_the_limit() {
    with_racks(1, async |fleet, _| {
        let requests_for = async |path| {
            let before = fleet.server.requests();
            fleet.server.put(path, File::public(32 * CHUNK_LEN));
            fleet.fetch(0, path).await;
            fleet.server.requests() - before
        };
        limit_origin_connections(fleet);
        assert!(requests_for("/a").await > 2);
        fleet.server.set_script(|_| Behavior::Send);
        limit_origin_link(fleet);
        requests_for("/b").await;
        assert_eq!(requests_for("/c").await, 1);
    });
}

#[test]
fn the_root_of_a_crowd_splits_if_the_origin_limits_each_connection() {
    with_racks(4, async |fleet, mut random| {
        // One connection needs five transfers.
        fleet.server.set_script(|_| Behavior::Throttle(CHUNK_TIME * 5 / 4));
        let (time, copies) = crowd(fleet, &mut random, Client::Plain, File::public(64 * CHUNK_LEN)).await;
        assert!(time < 2.3 && copies < 1.1, "{time:.2} transfers, {copies:.2} copies");
    });
}
