//! A refusal of one request stops no request that another client waits for. It stops background work only while the origin serves nobody.

use std::time::Duration;

use axum::http::StatusCode;
use fabric_content::chunk::CHUNK_LEN;
use fastrand::Rng;
use tokio::time::{Instant, sleep};

use super::file::File;
use super::fleet::{Fleet, LENGTH};
use super::web_server::Behavior;
use super::{PACKAGES, SECOND, with_keys, with_trees};

const WHEEL: &str = "/bad-1.0.whl";

fn random_refusal(random: &mut Rng) -> Behavior {
    let pause = random.choice([Some("3000"), Some("3000"), Some("100"), None]).unwrap();
    if random.bool() { Behavior::Limit(pause) } else { Behavior::Unavailable(pause) }
}

/// Lets the origin refuse Alice, who keeps trying. Meanwhile Bob downloads a file, and his requests meet `fault`, which gets
/// their repetition. Returns the time of his download.
async fn download_beside_alice(
    fleet: &Fleet,
    mut random: Rng,
    length: u64,
    fault: impl Fn(u64) -> Behavior + Send + 'static,
) -> Duration {
    let refusal = random_refusal(&mut random);
    fleet.server.put("/a", File::public(5000));
    fleet.server.put("/b", File::public(length));
    fleet.server.set_script(move |request| match request.user {
        Some("alice") => refusal,
        _ => fault(request.repetition),
    });
    let alice = async {
        loop {
            assert!(!fleet.get_as("alice", 0, "/a").await.response.status().is_success());
            sleep(SECOND.mul_f64(random.f64())).await;
        }
    };
    let bob = async {
        sleep(SECOND).await;
        fleet.get_as("bob", 0, "/b").await.finish().await
    };
    tokio::select! {
        biased;
        time = bob => time,
        time = alice => time,
    }
}

#[test]
fn a_limited_user_takes_no_retry_from_another() {
    with_trees(async |fleet, random| {
        let fault = |repetition| match repetition {
            0 => Behavior::ResetAfter(CHUNK_LEN),
            1..4 => Behavior::Unavailable(None),
            _ => Behavior::Send,
        };
        let time = download_beside_alice(fleet, random, 3 * CHUNK_LEN, fault).await;
        assert!(time < 5 * SECOND, "{time:?}");
    });
}

#[test]
fn a_limited_user_takes_no_hedge_from_another() {
    with_trees(async |fleet, random| {
        let fault =
            |repetition| if repetition == 0 { Behavior::TrickleAfter(CHUNK_LEN) } else { Behavior::Send };
        let time = download_beside_alice(fleet, random, 3 * CHUNK_LEN, fault).await;
        assert!(time < 10 * SECOND, "{time:?}");
    });
}

#[test]
fn a_limited_user_takes_no_parallel_range_from_another() {
    with_trees(async |fleet, random| {
        // One connection needs 47 seconds.
        let time = download_beside_alice(fleet, random, LENGTH, |_| Behavior::Throttle(SECOND / 5)).await;
        assert!(time < 12 * SECOND, "{time:?}");
    });
}

#[test]
fn a_download_outlasts_the_limit_of_the_user_who_began_its_transfer() {
    with_trees(async |fleet, mut random| {
        let fault = if random.bool() { Behavior::ResetAfter } else { Behavior::TrickleAfter };
        let file = File { cache_control: Some("public"), ..File::public(30 * CHUNK_LEN) };
        fleet.server.put("/a", file);
        fleet.server.set_script(move |request| match (request.user, request.number) {
            (_, 0) => fault(20 * CHUNK_LEN),
            (Some("alice"), _) => Behavior::Limit(Some("3000")),
            _ => Behavior::Send,
        });
        let _alice = fleet.get_as("alice", 0, "/a").await;
        let time = fleet.get_as("bob", 0, "/a").await.finish().await;
        assert!(time < 20 * SECOND, "{time:?}");
    });
}

#[test]
fn a_download_that_was_asked_for_a_pause_sends_no_further_hedge() {
    with_trees(async |fleet, _| {
        fleet.server.set_script(|request| match request.number {
            0 => Behavior::Throttle(4 * SECOND),
            _ => Behavior::Limit(Some("1800")),
        });
        fleet.download(0, 0..4 * CHUNK_LEN).await;
        assert_eq!(fleet.server.requests(), 2);
    });
}

/// Withdraws a cached wheel, while clients poll a URL that always fails. `is_cached` tells whether that URL is a hit, whose
/// revalidations fail. Returns the time for which the wheel is still served.
async fn withdraw_beside_failing_url(
    fleet: &Fleet,
    mut random: Rng,
    is_cached: bool,
    has_misses: bool,
) -> Duration {
    const FAILING: &str = "/failing-1.0.whl";
    let file = File { cache_control: Some("max-age=2"), ..File::public(5000) };
    fleet.server.put(WHEEL, file);
    fleet.server.put(FAILING, file);
    fleet.fetch(0, WHEEL).await;
    if is_cached {
        fleet.fetch(0, FAILING).await;
    }
    let refusal = random_refusal(&mut random);
    fleet.server.set_script(move |request| if request.path == FAILING { refusal } else { Behavior::Send });
    for _ in 0..random.u32(5..100) {
        fleet.get(0, FAILING).await;
        sleep(SECOND).await;
    }
    fleet.server.put(WHEEL, File { refusal: Some(StatusCode::NOT_FOUND), ..file });
    let began = Instant::now();
    for second in 0..600 {
        fleet.get(0, FAILING).await;
        sleep(SECOND).await;
        if has_misses {
            let path = format!("/good{second}-1.0.whl");
            fleet.server.put(&path, file);
            fleet.fetch(0, &path).await;
        }
        if fleet.get(0, WHEEL).await.response.status() == StatusCode::NOT_FOUND {
            break;
        }
    }
    began.elapsed()
}

#[test]
fn a_failing_url_keeps_no_withdrawn_package_cached() {
    for is_cached in [false, true] {
        with_keys(PACKAGES, async |fleet, random| {
            let time = withdraw_beside_failing_url(fleet, random, is_cached, true).await;
            assert!(time < 5 * SECOND, "{time:?}");
        });
    }
}

#[test]
fn a_failing_url_keeps_no_withdrawn_package_cached_if_all_else_are_hits() {
    for is_cached in [false, true] {
        with_keys(PACKAGES, async |fleet, random| {
            let time = withdraw_beside_failing_url(fleet, random, is_cached, false).await;
            assert!(time < 65 * SECOND, "{time:?}");
        });
    }
}
