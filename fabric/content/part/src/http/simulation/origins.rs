//! Origins that are slow, limit their rate, or have unusual headers. A node must cost them little more than direct access does.

use std::assert_matches;
use std::time::Duration;

use axum::http::Method;
use fabric_content::chunk::CHUNK_LEN;
use fabric_web::Outcome;
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use tokio::time::{Instant, sleep};

use super::file::{COMMIT, File, Tag};
use super::fleet::{Fleet, LARGE_FILE};
use super::web_server::Behavior;
use super::{PACKAGES, SECOND, simulate, with_keys, with_trees};

/// Gives the server `count` equal files, and returns their paths. `{}` in the `pattern` stands for a number.
fn publish(fleet: &Fleet, pattern: &str, count: u64, file: File) -> Vec<String> {
    let paths = Vec::from_iter((0..count).map(|number| pattern.replace("{}", &number.to_string())));
    paths.iter().for_each(|path| fleet.server.put(path, file));
    paths
}

/// Downloads files at node 0, all at once. Returns the time of the last one.
async fn fetch_all(fleet: &Fleet, paths: &[String]) -> Duration {
    join_all(paths.iter().map(|path| fleet.fetch(0, path))).await.into_iter().max().unwrap()
}

#[test]
fn hedges_do_not_load_a_full_uplink() {
    const FILES: u64 = 40;
    for connections in [4, FILES] {
        with_trees(async |fleet, mut random| {
            let length = random.u64(800_000..1_600_000);
            let paths = publish(fleet, "/{}", FILES, File::public(length));
            fleet.server.limit_uplink(connections * random.u64(30_000..120_000));
            let downloads = stream::iter(&paths).map(|path| fleet.fetch(0, path));
            downloads.buffer_unordered(connections as usize).count().await;
            let load = fleet.server.sent_bytes() as f64 / (FILES * length) as f64;
            let requests = fleet.server.requests();
            assert!(load <= 1.1 && requests <= FILES + 10, "{load:.2} times the bytes, {requests} requests");
        });
    }
}

#[test]
fn a_dying_connection_is_replaced_after_the_uplink_was_full() {
    with_trees(async |fleet, _| {
        fleet.server.limit_uplink(1_000_000);
        fetch_all(fleet, &publish(fleet, "/{}", 20, File::public(CHUNK_LEN))).await;
        fleet.server.set_script(|request| match request.number {
            0 => Behavior::TrickleAfter(CHUNK_LEN),
            _ => Behavior::Send,
        });
        let time = fleet.download(0, 0..2 * CHUNK_LEN).await;
        assert!(time < 10 * SECOND, "{time:?}");
    });
}

#[test]
fn many_connections_that_die_together_are_replaced() {
    with_trees(async |fleet, _| {
        fleet.server.set_script(|request| match request.repetition {
            0 => Behavior::TrickleAfter(0),
            _ => Behavior::Send,
        });
        let time = fetch_all(fleet, &publish(fleet, "/{}", 20, File::public(CHUNK_LEN))).await;
        assert!(time < 12 * SECOND, "{time:?}");
    });
}

#[test]
fn files_that_always_trickle_leave_hedges_for_others() {
    for start_s in [3, 10, 37, 67] {
        with_trees(async |fleet, _| {
            fleet.server.set_script(|request| match (request.path, request.repetition) {
                (LARGE_FILE, 0) => Behavior::TrickleAfter(CHUNK_LEN),
                (LARGE_FILE, _) => Behavior::Send,
                _ => Behavior::TrickleAfter(0),
            });
            let hopeless = publish(fleet, "/{}", 2, File::public(300_000));
            let other = async {
                sleep(start_s * SECOND).await;
                fleet.download(0, 0..2 * CHUNK_LEN).await
            };
            let (_, time) = tokio::join!(fetch_all(fleet, &hopeless), other);
            assert!(time < 30 * SECOND, "{time:?}");
        });
    }
}

#[test]
fn a_slow_index_shows_new_releases_to_the_second_job() {
    for (pages, tag) in [(1, Tag::Quoted), (8, Tag::Quoted), (8, Tag::Absent)] {
        with_keys(PACKAGES, async |fleet, mut random| {
            let delay = random.u32(6..40) * SECOND;
            fleet.server.set_script(move |_| Behavior::Delay(delay));
            let paths = publish(fleet, "/simple/{}/", pages, File { tag, ..File::public(2000) });
            fetch_all(fleet, &paths).await;
            // The first job reads one page after the other, as pip does.
            for path in &paths {
                fleet.server.change(path);
                assert_matches!(fleet.get(0, path).await.outcome(), Outcome::Stale(_));
            }
            sleep(delay + SECOND).await;
            fetch_all(fleet, &paths).await;
            assert!(fleet.server.requests() <= fleet.client_requests.get());
            assert!(fleet.has_note(0, "stale"));
        });
    }
}

#[test]
fn a_rate_limit_suspends_background_revalidations() {
    // The date is half an hour after the start.
    for (retry_after, pause_s) in
        [(Some("1800"), 1800), (Some("Fri, 15 Jan 2027 08:30:00 GMT"), 1800), (None, 60)]
    {
        with_keys(PACKAGES, async |fleet, mut random| {
            let jar = File { cache_control: Some("max-age=2"), ..File::public(5000) };
            let paths = publish(fleet, "/part{}-1.0.jar", random.u64(30..60), jar);
            let build = async || {
                for path in &paths {
                    assert_eq!(fleet.get(0, path).await.outcome(), Outcome::Hit);
                }
            };
            fetch_all(fleet, &paths).await;
            fleet.server.set_script(move |_| Behavior::Limit(retry_after));
            for _ in 0..3 {
                sleep(pause_s * SECOND / 4).await;
                build().await;
            }
            sleep(SECOND).await;
            // Only the requests that were in flight at the first response count, and one probe for each later build.
            assert!(fleet.server.requests() <= 16 + 2, "{} requests", fleet.server.requests());
            assert!(fleet.has_note(0, "limits"));

            fleet.server.set_script(|_| Behavior::Send);
            sleep(pause_s * SECOND).await;
            build().await;
            sleep(SECOND).await;
            assert_eq!(fleet.server.requests(), paths.len() as u64);
        });
    }
}

#[test]
fn a_retry_waits_for_the_pause_that_it_was_told() {
    with_trees(async |fleet, _| {
        let end = Instant::now() + 10 * SECOND;
        fleet.server.set_script(move |request| match request.repetition {
            _ if Instant::now() >= end => Behavior::Send,
            0 => Behavior::ResetAfter(1),
            _ => Behavior::Limit(Some("10")),
        });
        fetch_all(fleet, &publish(fleet, "/{}", 5, File::public(CHUNK_LEN))).await;
        assert_eq!(fleet.server.requests(), 5 * 3);
    });
}

#[test]
fn many_downloads_share_their_retries_in_an_outage() {
    const FILES: u64 = 50;
    with_trees(async |fleet, _| {
        let end = Instant::now() + 10 * SECOND;
        fleet.server.set_script(move |request| match request.repetition {
            0 => Behavior::ResetAfter(0),
            _ if Instant::now() < end => Behavior::Fail,
            _ => Behavior::Send,
        });
        fetch_all(fleet, &publish(fleet, "/{}", FILES, File::public(5000))).await;
        assert!(fleet.server.requests() <= 5 * FILES, "{} requests", fleet.server.requests());
    });
}

#[test]
fn a_file_whose_etag_has_no_quotes_crosses_the_uplink_once() {
    for keys in ["", PACKAGES] {
        with_keys(keys, async |fleet, _| {
            fleet.server.put("/a", File { tag: Tag::Bare, ..File::public(2 * CHUNK_LEN) });
            join_all((0..12).map(|client| fleet.fetch(client % 6, "/a"))).await;
            assert_eq!(fleet.server.sent_bytes(), 2 * CHUNK_LEN);
        });
    }
}

#[test]
fn each_client_of_a_hub_gets_the_headers_that_only_a_head_has() {
    for length in [CHUNK_LEN, 700] {
        with_keys("kind = 'huggingface'\nhonor_max_age = true", async |fleet, mut random| {
            let path = format!("/team/model/resolve/{COMMIT}/file");
            fleet.server.put(&path, File { tag: Tag::OnlyInHead, ..File::public(length) });
            let download = async |node| {
                fleet.request(node, Method::HEAD, &path, None).await.finish().await;
                fleet.fetch(node, &path).await;
                sleep(2 * SECOND).await;
            };
            for node in [0, random.usize(..6), 0, random.usize(..6)] {
                download(node).await;
            }
            // The record has the headers by now.
            fleet.server.set_script(|_| Behavior::Fail);
            download(0).await;
            assert_eq!(fleet.server.requests(), 0);
        });
    }
}

#[test]
fn the_x_id_of_an_sdk_takes_no_memory() {
    let record_bytes = |query: &str| {
        simulate(0, "", async |fleet, _| {
            for path in publish(fleet, "/{}", 20, File::public(100)) {
                let url = format!("{path}{query}");
                fleet.server.put(&url, fleet.server.file(&path));
                fleet.fetch(0, &url).await;
            }
            fleet.cache(0).fills()[0].bytes
        })
    };
    assert_eq!(record_bytes("?x-id=GetObject"), record_bytes(""));
}
