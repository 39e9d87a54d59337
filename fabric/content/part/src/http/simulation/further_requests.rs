//! Direct access sends one request, and nodes may send several. A fault of a further one, or of another client's, must harm no client.

use std::time::Duration;

use axum::http::Method;
use fabric_content::chunk::CHUNK_LEN;
use fastrand::Rng;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::file::File;
use super::fleet::Fleet;
use super::web_server::Behavior;
use super::{POOLED, SECOND, simulate, with_keys, with_trees, with_trees_and_owners};

/// Reads a file or a random range of it at a random node. Returns how long that took.
async fn read_randomly(fleet: &Fleet, path: &str, mut random: Rng) -> Duration {
    sleep(SECOND.mul_f64(random.f64())).await;
    let length = fleet.server.file(path).length;
    let first = random.u64(..length);
    let range = random.bool().then(|| format!("bytes={first}-{}", random.u64(first..length)));
    let began = Instant::now();
    fleet.request(random.usize(..6), Method::GET, path, range).await.finish().await;
    began.elapsed()
}

/// Lets small crowds read files that change between them. The second request for each client may fail. Returns the times of all reads.
async fn random_crowds(fleet: &Fleet, mut random: Rng) -> Vec<Duration> {
    const PATHS: [&str; 4] = ["/a", "/b", "/c", "/d"];
    for path in PATHS {
        let length = random.choice([5000, CHUNK_LEN, 3 * CHUNK_LEN + 1]).unwrap();
        fleet.server.put(path, File { length, is_private: random.bool(), ..File::default() });
    }
    let mut faults = random.fork();
    fleet.server.set_script(move |request| match (request.repetition, faults.u8(..8)) {
        (1, 0) => Behavior::Hang,
        (1, 1) => Behavior::Fail,
        (1, 2) => Behavior::Refuse,
        (1, 3) => Behavior::Limit(Some("1")),
        (1, 4) => Behavior::ResetAfter(faults.u64(..CHUNK_LEN)),
        (1, 5) => Behavior::TrickleAfter(faults.u64(..CHUNK_LEN)),
        _ => Behavior::Send,
    });
    let mut times = Vec::new();
    for _ in 0..30 {
        let path = random.choice(PATHS).unwrap();
        // A public file may be served stale after a fault, so only private ones change.
        if fleet.server.file(path).is_private && random.bool() {
            fleet.server.change(path);
        }
        let readers = (0..random.u8(1..4)).map(|_| read_randomly(fleet, path, random.fork()));
        times.extend(join_all(readers).await);
        sleep(random.u32(..10) * SECOND).await;
    }
    times
}

#[test]
fn random_reads_finish_whatever_happens_to_their_second_request() {
    with_trees_and_owners(async |fleet, random| {
        let times = random_crowds(fleet, random).await;
        assert!(times.iter().all(|time| *time < 20 * SECOND), "{times:?}");
        assert!(fleet.server.requests() <= 3 * fleet.client_requests.get());
    });
}

#[test]
fn a_seed_repeats_its_run() {
    assert_eq!(simulate(1, "", random_crowds), simulate(1, "", random_crowds));
}

#[test]
fn other_nodes_do_not_wait_for_a_first_request_that_hangs() {
    with_trees(async |fleet, mut random| {
        fleet.server.put("/a", File::public(5000));
        fleet.server.set_script(|request| {
            if request.number == 0 { Behavior::Delay(60 * SECOND) } else { Behavior::Send }
        });
        let second = async {
            sleep(SECOND).await;
            fleet.fetch(random.usize(1..6), "/a").await
        };
        let (_, time) = tokio::join!(fleet.fetch(0, "/a"), second);
        assert!(time < 7 * SECOND, "{time:?}");
    });
}

#[test]
fn a_reader_leaves_a_hanging_request_for_a_gap_whose_token_has_expired() {
    with_trees(async |fleet, _| {
        fleet.download(0, 0..100_000).await;
        fleet.server.set_script(|request| {
            if request.number == 0 { Behavior::Delay(60 * SECOND) } else { Behavior::Send }
        });
        let second = async {
            sleep(SECOND).await;
            fleet.server.expire_token();
            fleet.download(0, 0..CHUNK_LEN).await
        };
        let (_, time) = tokio::join!(fleet.download(0, 0..CHUNK_LEN), second);
        assert!(time < 10 * SECOND, "{time:?}");
    });
}

#[test]
fn uncacheable_downloads_leave_their_owners_despite_an_error() {
    with_keys(POOLED, async |fleet, _| {
        fleet
            .server
            .set_script(|request| if request.repetition == 1 { Behavior::Fail } else { Behavior::Send });
        let mut downloads = Vec::new();
        for path in ["/a", "/b", "/c"] {
            fleet.server.put(path, File { cache_control: Some("no-store"), ..File::public(8 * CHUNK_LEN) });
            downloads.push(fleet.get(0, path).await);
        }
        (1..6).for_each(|node| fleet.world.pause(node));
        for download in downloads {
            download.finish().await;
        }
    });
}
