//! Clients that read a file in many ranges. A range costs at most one request, and dense reads cost few. Each response has one version,
//! and only readers with a permission get bytes.

use std::assert_matches;
use std::cell::RefCell;
use std::ops::Range;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use fabric_content::Store as _;
use fabric_content::chunk::CHUNK_LEN;
use fabric_web::outcome::is_unconfirmed;
use fabric_web::{Outcome, Reason};
use fastrand::Rng;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::client::Download;
use super::file::File;
use super::fleet::Fleet;
use super::web_server::Behavior;
use super::{POOLED, SECOND, with_keys};

const PATH: &str = "/image";
const LENGTH: u64 = 40 * CHUNK_LEN;
const STEP: u64 = 128 << 10;
const LIFETIMES: &str = "honor_max_age = true";
const PERMITS: &str = "remember_s = 60";
/// The key with which peers send private bytes by name.
const TRUST: &str = "trust_peers = true";
/// Credentials that the server refuses for a private file.
const INTRUDER: &str = "Bearer mallory";

/// Returns consecutive ranges, as a lazily mounted image reads them.
fn consecutive(bytes: Range<u64>) -> Vec<Range<u64>> {
    bytes.step_by(STEP as usize).map(|start| start..start + STEP).collect()
}

/// Returns ranges that each begin a little before the end of the last one, as those of `qemu-img` do.
fn overlapping(bytes: Range<u64>) -> Vec<Range<u64>> {
    bytes.step_by(298_000).map(|start| start..start + 305_000).collect()
}

/// Returns `count` ranges that begin at random places in `bytes`.
fn scattered(bytes: Range<u64>, count: usize, random: &mut Rng) -> Vec<Range<u64>> {
    (0..count).map(|_| random.u64(bytes.clone())).map(|start| start..start + STEP / 2).collect()
}

/// Requests a range, and waits for the status line. Without a `login`, the request for a private file has a valid token.
async fn begin(fleet: &Fleet, node: usize, range: &Range<u64>, login: Option<&'static str>) -> Download {
    let range = format!("bytes={}-{}", range.start, range.end - 1);
    let mut headers = HeaderMap::from_iter([(header::RANGE, range.try_into().unwrap())]);
    headers.extend(login.map(|login| (header::AUTHORIZATION, HeaderValue::from_static(login))));
    fleet.request_with(node, Method::GET, PATH, headers).await
}

/// Reads one range after the other, and returns the requests and the bytes that this has cost the origin.
async fn cost(fleet: &Fleet, node: usize, ranges: &[Range<u64>]) -> (usize, u64) {
    fleet.server.set_script(|_| Behavior::Send);
    for range in ranges {
        begin(fleet, node, range, None).await.finish().await;
    }
    sleep(5 * SECOND).await;
    (fleet.server.requests() as usize, fleet.server.sent_bytes())
}

/// Returns the cost of direct access.
fn direct_cost(ranges: &[Range<u64>]) -> (usize, u64) {
    (ranges.len(), ranges.iter().map(|range| range.end - range.start).sum())
}

#[test]
fn overlapping_ranges_cost_one_request_each_and_no_byte_twice() {
    for keys in ["", TRUST, POOLED] {
        for file in [File::public(LENGTH), File::private(LENGTH)] {
            with_keys(keys, async |fleet, _| {
                fleet.server.put(PATH, file);
                let ranges = overlapping(0..4 * CHUNK_LEN);
                assert_eq!(cost(fleet, 0, &ranges).await, (ranges.len(), ranges.last().unwrap().end));
                assert_eq!(cost(fleet, 2, &ranges).await, (ranges.len(), 0));
            });
        }
    }
}

#[test]
fn within_a_lifetime_the_gaps_from_a_peer_cost_no_request() {
    with_keys(LIFETIMES, async |fleet, _| {
        fleet.server.put(PATH, File::with_lifetime(LENGTH));
        fleet.fetch(0, PATH).await;
        sleep(5 * SECOND).await;
        assert_eq!(cost(fleet, 2, &overlapping(0..12 * CHUNK_LEN)).await, (0, 0));
        // Another node must not begin a new lifetime with such a response.
        let end = 30 * CHUNK_LEN;
        cost(fleet, 2, &consecutive(end - STEP..end)).await;
        let download = begin(fleet, 2, &(end - STEP..end + STEP), None).await;
        assert_eq!(download.outcome(), Outcome::Partial);
        assert!(is_unconfirmed(download.response.headers()));
    });
}

#[test]
fn a_gap_gives_no_bytes_to_a_reader_that_the_origin_refuses() {
    for keys in ["", TRUST, &format!("{TRUST}\n{PERMITS}")] {
        for peer_has_gap in [false, true] {
            with_keys(keys, async |fleet, _| {
                fleet.server.put(PATH, File::private(LENGTH));
                if peer_has_gap {
                    fleet.fetch(2, PATH).await;
                }
                cost(fleet, 0, &consecutive(0..STEP)).await;
                let download = begin(fleet, 0, &(0..2 * STEP), Some(INTRUDER)).await;
                assert_eq!(download.response.status(), StatusCode::UNAUTHORIZED);
            });
        }
    }
}

#[test]
fn a_gap_of_another_version_is_a_miss() {
    for peer_has_gap in [false, true] {
        with_keys("", async |fleet, _| {
            fleet.server.put(PATH, File::public(LENGTH));
            if peer_has_gap {
                fleet.fetch(2, PATH).await;
            }
            cost(fleet, 0, &consecutive(0..STEP)).await;
            fleet.server.change(PATH);
            let download = begin(fleet, 0, &(0..2 * STEP), None).await;
            assert_eq!(download.outcome(), Outcome::Miss(Reason::Changed));
            download.finish().await;
        });
    }
}

#[test]
fn dense_reads_cost_few_requests_if_a_lifetime_or_a_permit_makes_them_hits() {
    const END: u64 = 24 * CHUNK_LEN;
    // With pooled disks, two nodes may each store a part of these bytes. Each begins with short requests, so that row allows more.
    for (keys, file, max_requests) in [
        (LIFETIMES, File::with_lifetime(LENGTH), 13),
        (&format!("{LIFETIMES}\n{POOLED}"), File::with_lifetime(LENGTH), 22),
        (PERMITS, File::private(LENGTH), 13),
    ] {
        for ranges in [consecutive(0..END), overlapping(0..END)] {
            with_keys(keys, async |fleet, _| {
                fleet.server.put(PATH, file);
                let (requests, bytes) = cost(fleet, 0, &ranges).await;
                assert!(
                    requests <= max_requests && bytes <= END + 9 * CHUNK_LEN,
                    "{requests}, {bytes} bytes"
                );
            });
        }
    }
}

#[test]
fn columns_and_scattered_places_cost_no_more_than_directly() {
    with_keys(LIFETIMES, async |fleet, mut random| {
        fleet.server.put(PATH, File::with_lifetime(LENGTH));
        let columns =
            (0..640).filter(|index| index % 16 < 2).map(|index| index * 20_000..(index + 1) * 20_000);
        for ranges in [columns.collect(), scattered(LENGTH / 2..LENGTH - STEP, 20, &mut random)] {
            let (requests, bytes) = cost(fleet, 0, &ranges).await;
            let (max_requests, max_bytes) = direct_cost(&ranges);
            assert!(requests <= max_requests && bytes <= max_bytes, "{requests}, {bytes} bytes");
        }
    });
}

#[test]
fn evicted_bytes_do_not_make_a_file_dense() {
    with_keys(LIFETIMES, async |fleet, _| {
        fleet.server.put(PATH, File::with_lifetime(LENGTH));
        cost(fleet, 0, &[0..CHUNK_LEN, CHUNK_LEN..8 * CHUNK_LEN]).await;
        let disk = &fleet.world.nodes()[0].disk;
        for name in disk.names().iter().filter(|name| name.to_string().contains("/seg=")) {
            disk.remove(name.as_name());
        }
        assert_eq!(cost(fleet, 0, &consecutive(8 * CHUNK_LEN..8 * CHUNK_LEN + STEP)).await, (1, STEP));
    });
}

#[test]
fn a_widened_range_does_not_wait_for_the_extra_bytes_and_the_next_ones_join_it() {
    with_keys(LIFETIMES, async |fleet, _| {
        fleet.server.put(PATH, File::with_lifetime(LENGTH));
        let start = 8 * CHUNK_LEN;
        begin(fleet, 0, &(0..start), None).await.finish().await;
        fleet.server.set_script(|_| Behavior::Throttle(SECOND / 10));
        let began = Instant::now();
        let download = begin(fleet, 0, &(start..start + STEP), None).await;
        assert_matches!(download.outcome(), Outcome::Miss(_));
        download.finish().await;
        assert!(began.elapsed() < SECOND / 4, "{:?}", began.elapsed());
        let later = start + 6 * CHUNK_LEN;
        begin(fleet, 0, &(later..later + STEP), None).await.finish().await;
        sleep(5 * SECOND).await;
        assert_eq!((fleet.server.requests(), fleet.server.sent_bytes()), (1, STEP + 8 * CHUNK_LEN));
    });
}

#[test]
fn concurrent_ranges_do_not_fetch_the_same_bytes_ahead() {
    const START: u64 = 8 * CHUNK_LEN;
    let ascending = consecutive(START..START + 16 * STEP);
    let descending = ascending.iter().rev().cloned().collect();
    for (ranges, max_requests, max_steps) in [(ascending, 1, 1), (descending, 16, 32)] {
        with_keys(LIFETIMES, async |fleet, _| {
            fleet.server.put(PATH, File::with_lifetime(LENGTH));
            begin(fleet, 0, &(0..START), None).await.finish().await;
            fleet.server.set_script(|_| Behavior::Delay(SECOND));
            join_all(ranges.iter().zip(0..).map(async |(range, index)| {
                sleep(index * SECOND / 100).await;
                begin(fleet, 0, range, None).await.finish().await;
            }))
            .await;
            sleep(5 * SECOND).await;
            let requests = fleet.server.requests();
            let bytes = fleet.server.sent_bytes();
            assert!(
                requests <= max_requests && bytes <= 8 * CHUNK_LEN + max_steps * STEP,
                "{requests}, {bytes} bytes"
            );
        });
    }
}

#[test]
fn readers_of_a_gap_do_not_learn_of_a_change_one_after_the_other() {
    with_keys("", async |fleet, _| {
        fleet.server.put(PATH, File::public(LENGTH));
        cost(fleet, 0, &consecutive(0..STEP)).await;
        fleet.server.change(PATH);
        fleet.server.set_script(|_| Behavior::Delay(SECOND));
        let began = Instant::now();
        join_all((0..16).map(async |_| begin(fleet, 0, &(0..2 * STEP), None).await.finish().await)).await;
        assert!(began.elapsed() < 6 * SECOND, "{:?}", began.elapsed());
    });
}

#[test]
fn readers_of_a_gap_wait_for_only_one_request_that_hangs() {
    with_keys("", async |fleet, _| {
        fleet.server.put(PATH, File::public(LENGTH));
        cost(fleet, 0, &consecutive(0..STEP)).await;
        fleet.server.set_script(|_| Behavior::Hang);
        let range = 0..2 * STEP;
        _ = timeout(10 * SECOND, join_all((0..8).map(|_| begin(fleet, 0, &range, None)))).await;
        assert!(fleet.server.requests() >= 8, "{}", fleet.server.requests());
    });
}

#[test]
fn a_download_is_not_cut_if_a_peer_has_only_the_start_of_its_gap_and_the_file_has_changed() {
    for (node, peer) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
        with_keys(LIFETIMES, async |fleet, _| {
            fleet.server.put(PATH, File::with_lifetime(CHUNK_LEN));
            begin(fleet, node, &(0..2 * STEP), None).await.finish().await;
            begin(fleet, peer, &(0..5 * STEP), None).await.finish().await;
            sleep(5 * SECOND).await;
            fleet.server.change(PATH);
            fleet.get(node, PATH).await.finish_any_version().await;
        });
    }
}

#[test]
fn extra_bytes_that_nobody_waits_for_are_not_requested_again() {
    with_keys(LIFETIMES, async |fleet, _| {
        fleet.server.put(PATH, File::with_lifetime(LENGTH));
        let start = 8 * CHUNK_LEN;
        begin(fleet, 0, &(0..start), None).await.finish().await;
        fleet.server.set_script(|_| Behavior::ResetAfter(2 * CHUNK_LEN));
        begin(fleet, 0, &(start..start + STEP), None).await.finish().await;
        sleep(10 * SECOND).await;
        assert_eq!(fleet.server.requests(), 1);
    });
}

/// The widened request reaches the end of the file, so the peer takes it for a seek, whose gaps it would request only later.
#[test]
fn a_peer_promises_no_extra_bytes_of_a_version_that_is_gone() {
    with_keys(LIFETIMES, async |fleet, _| {
        fleet.server.put(PATH, File::with_lifetime(CHUNK_LEN));
        begin(fleet, 2, &(0..5 * STEP), None).await.finish().await;
        fleet.server.change(PATH);
        let began = Instant::now();
        for range in consecutive(0..CHUNK_LEN) {
            begin(fleet, 0, &range, None).await.finish_any_version().await;
        }
        assert!(began.elapsed() < 2 * SECOND, "{:?}", began.elapsed());
    });
}

/// The versions of a file that changes while it is read.
struct Versions {
    /// The time for which a replaced version may still be served.
    max_staleness: Duration,
    /// The time at which each version was replaced.
    replaced: RefCell<Vec<Instant>>,
}

impl Versions {
    /// Reads a range, and checks that all its bytes have the version of its `ETag`, and that this one is recent enough.
    async fn read(&self, fleet: &Fleet, node: usize, range: Range<u64>) {
        let began = Instant::now();
        let response = begin(fleet, node, &range, None).await.response;
        assert_eq!(response.status(), StatusCode::PARTIAL_CONTENT);
        let tag = response.headers()[header::ETAG].to_str().unwrap();
        let version = u64::from_str_radix(tag.trim_matches('"'), 16).unwrap();
        let replaced = self.replaced.borrow().get(version as usize).copied();
        assert!(
            replaced.is_none_or(|time| began <= time + self.max_staleness),
            "version {version} is too old"
        );
        let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.expect("the range is cut");
        let file = File { version, ..fleet.server.file(PATH) };
        assert!(body == file.bytes(range.clone()), "{range:?} has bytes of another version than {version}");
    }

    /// Reads the file's start in one of the patterns. An intruder tries some of the ranges of a private file first.
    async fn read_pattern(&self, fleet: &Fleet, mut random: Rng) {
        let start = random.u64(..4 * CHUNK_LEN);
        let bytes = start..start + 6 * CHUNK_LEN;
        let node = random.usize(..3);
        let patterns =
            [consecutive(bytes.clone()), overlapping(bytes), scattered(0..4 * CHUNK_LEN, 40, &mut random)];
        for range in random.choice(patterns).unwrap() {
            if fleet.server.file(PATH).is_private && random.u8(..4) == 0 {
                let download = begin(fleet, node, &range, Some(INTRUDER)).await;
                assert_eq!(download.response.status(), StatusCode::UNAUTHORIZED);
            }
            self.read(fleet, node, range).await;
        }
    }
}

#[test]
fn ranges_of_a_changing_file_mix_no_versions_and_leak_nothing() {
    let with_lifetime = File { cache_control: Some("public, max-age=2"), ..File::public(LENGTH) };
    for (keys, file, max_staleness) in [
        ("", File::public(LENGTH), Duration::ZERO),
        ("", File::private(LENGTH), Duration::ZERO),
        (TRUST, File::private(LENGTH), Duration::ZERO),
        (LIFETIMES, with_lifetime, 2 * SECOND),
        ("remember_s = 2\ntrust_peers = true", File::private(LENGTH), 2 * SECOND),
    ] {
        for layout in ["", POOLED] {
            with_keys(&format!("{keys}\n{layout}"), async |fleet, mut random| {
                fleet.server.put(PATH, file);
                let versions = Versions { max_staleness, replaced: RefCell::default() };
                let readers = join_all((0..5).map(|_| versions.read_pattern(fleet, random.fork())));
                let writer = async {
                    for _ in 0..4 {
                        sleep(SECOND.mul_f64(2.0 * random.f64())).await;
                        fleet.server.change(PATH);
                        versions.replaced.borrow_mut().push(Instant::now());
                    }
                };
                tokio::join!(readers, writer);
            });
        }
    }
}
