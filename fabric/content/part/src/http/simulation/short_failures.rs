//! A single error of the origin brings no old version back. A lasting one delays few clients, and costs the origin few requests.

use std::time::Duration;

use axum::http::StatusCode;
use fabric_web::Outcome;
use tokio::time::{Instant, sleep};

use super::file::File;
use super::fleet::Fleet;
use super::web_server::Behavior;
use super::{SECOND, with_keys, with_trees};

const STALE: &str = "stale_if_error = true";

/// Caches the files `/0`, `/1` and so on at node 0.
async fn cache_files(fleet: &Fleet, count: usize) -> Vec<String> {
    let paths = Vec::from_iter((0..count).map(|number| format!("/{number}")));
    for path in &paths {
        fleet.server.put(path, File::public(5000));
        fleet.fetch(0, path).await;
    }
    paths
}

/// Changes a cached file, and lets the origin fail once. The client must get the new version.
async fn read_after_one_error(fleet: &Fleet, path: &str, error: Behavior) {
    fleet.server.change(path);
    fleet.server.set_script(move |request| if request.number == 0 { error } else { Behavior::Send });
    fleet.fetch(0, path).await;
}

#[test]
fn one_error_brings_no_old_version_back() {
    with_keys(STALE, async |fleet, _| {
        cache_files(fleet, 1).await;
        for pause in [None, Some("1"), Some("60")] {
            read_after_one_error(fleet, "/0", Behavior::Limit(pause)).await;
            read_after_one_error(fleet, "/0", Behavior::Unavailable(pause)).await;
        }
    });
}

#[test]
fn a_slow_revalidation_does_not_fail_if_the_lifetime_ends_meanwhile() {
    for (node, has_changed) in [(0, false), (0, true), (1, false), (1, true)] {
        with_trees(async |fleet, _| {
            let file =
                File { cache_control: Some("public, max-age=4"), has_date: true, ..File::public(5000) };
            fleet.server.put("/0", file);
            fleet.fetch(0, "/0").await;
            if has_changed {
                fleet.server.change("/0");
            }
            // The first response is slow, and the second is a 503. A client without a cache would send one request and get the file.
            fleet.server.set_script(|request| match request.number {
                0 => Behavior::Delay(8 * SECOND),
                1 => Behavior::Unavailable(None),
                _ => Behavior::Send,
            });
            fleet.fetch(node, "/0").await;
        });
    }
}

#[test]
fn an_outage_delays_only_its_first_clients() {
    with_keys(STALE, async |fleet, _| {
        let paths = cache_files(fleet, 30).await;
        fleet.server.set_script(|_| Behavior::Unavailable(None));
        for (number, path) in paths.iter().enumerate() {
            let began = Instant::now();
            assert!(matches!(fleet.get(0, path).await.outcome(), Outcome::Stale(_)));
            let limit = if number < 2 { 3 * SECOND } else { SECOND / 5 };
            assert!(began.elapsed() < limit, "client {number} has waited {:?}", began.elapsed());
        }
        assert_eq!(fleet.server.requests(), 30 + 2 * 4);
    });
}

#[test]
fn an_origin_that_asks_for_a_long_pause_gets_one_further_request() {
    with_keys(STALE, async |fleet, _| {
        cache_files(fleet, 1).await;
        fleet.server.set_script(|_| Behavior::Limit(Some("60")));
        assert!(fleet.fetch(0, "/0").await < SECOND);
        assert_eq!(fleet.server.requests(), 2);
    });
}

#[test]
fn an_earlier_failure_does_not_make_one_error_an_outage() {
    // The number of URLs that have failed, the time since then, and whether the origin has served a request meanwhile.
    for (failing, pause, has_served) in
        [(1, Duration::ZERO, false), (2, 11 * SECOND, false), (2, Duration::ZERO, true)]
    {
        with_keys(STALE, async |fleet, _| {
            let paths = cache_files(fleet, 3).await;
            fleet.server.set_script(|_| Behavior::Unavailable(None));
            for path in paths[..failing].iter().cycle().take(6) {
                fleet.fetch(0, path).await;
            }
            sleep(pause).await;
            if has_served {
                fleet.server.set_script(|_| Behavior::Send);
                fleet.fetch(0, "/0").await;
            }
            read_after_one_error(fleet, "/2", Behavior::Unavailable(None)).await;
        });
    }
}

#[test]
fn by_default_each_node_passes_the_error_on() {
    with_trees(async |fleet, _| {
        cache_files(fleet, 1).await;
        fleet.server.set_script(|_| Behavior::Unavailable(None));
        for node in 0..6 {
            assert_eq!(fleet.get(node, "/0").await.response.status(), StatusCode::SERVICE_UNAVAILABLE);
        }
    });
}

#[test]
fn stale_if_error_counts_from_the_last_revalidation() {
    with_trees(async |fleet, _| {
        fleet.server.put("/a", File { cache_control: Some("stale-if-error=600"), ..File::public(5000) });
        fleet.fetch(0, "/a").await;
        sleep(3600 * SECOND).await;
        fleet.fetch(0, "/a").await;
        fleet.server.set_script(|_| Behavior::Unavailable(None));
        sleep(590 * SECOND).await;
        fleet.fetch(0, "/a").await;
        sleep(10 * SECOND).await;
        assert_eq!(fleet.get(0, "/a").await.response.status(), StatusCode::SERVICE_UNAVAILABLE);
    });
}
