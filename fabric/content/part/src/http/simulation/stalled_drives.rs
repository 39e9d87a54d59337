//! A file that is replaced, deleted or refused while a drive is out of use is not served again. All other files keep their protection
//! against outages.

use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use fabric_web::Outcome;
use fastrand::Rng;
use naming::{Component, Name};
use tokio::time::sleep;

use super::file::File;
use super::fleet::Fleet;
use super::web_server::Behavior;
use super::{SECOND, with_keys};

const LIFETIMES: &str = "honor_max_age = true\nstale_if_error = true";

/// Caches `count` public files on the disk of node 0, which then restarts. Returns their paths.
async fn cache_files(fleet: &Fleet, count: usize) -> Vec<String> {
    let paths = Vec::from_iter((0..count).map(|number| format!("/{number}")));
    for path in &paths {
        fleet.server.put(path, File::with_lifetime(5000));
        fleet.fetch(0, path).await;
    }
    fleet.restart(0);
    paths
}

fn refuse(fleet: &Fleet, path: &str, status: u16) {
    fleet.server.put(path, File { refusal: status.try_into().ok(), ..fleet.server.file(path) });
}

/// Sends a request to node 0 that no lifetime answers, and checks its response.
async fn reload(fleet: &Fleet, method: Method, path: &str) {
    let headers = HeaderMap::from_iter([(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"))]);
    fleet.request_with(0, method, path, headers).await.finish().await;
}

async fn write(fleet: &Fleet, method: Method, path: &str) {
    assert_eq!(fleet.request(0, method, path, None).await.response.status(), StatusCode::NO_CONTENT);
}

/// Replaces, deletes or refuses a file, and lets node 0 see that.
async fn withdraw(fleet: &Fleet, path: &str, random: &mut Rng) {
    let read = if random.bool() { Method::GET } else { Method::HEAD };
    match random.u8(..4) {
        0 => {
            fleet.server.change(path);
            write(fleet, Method::PUT, path).await;
        }
        1 => {
            refuse(fleet, path, 404);
            write(fleet, Method::DELETE, path).await;
        }
        2 => {
            fleet.server.change(path);
            reload(fleet, read, path).await;
        }
        _ => {
            refuse(fleet, path, random.choice([401, 403, 404, 410]).unwrap());
            reload(fleet, read, path).await;
        }
    }
}

/// Reads files at a node during an outage. A `withdrawn` one must fail or be current, and a `kept` one must be served.
async fn check_in_outage(fleet: &Fleet, node: usize, withdrawn: &[String], kept: &[String]) {
    fleet.server.set_script(|_| Behavior::Fail);
    for path in withdrawn {
        let download = fleet.get(node, path).await;
        if !download.response.status().is_server_error() {
            println!("{path} is served: {:?}", download.outcome());
            download.finish().await;
        }
    }
    for path in kept {
        fleet.fetch(node, path).await;
    }
    fleet.server.set_script(|_| Behavior::Send);
}

/// Lets drives stall and return, while files are withdrawn.
async fn random_stalls(fleet: &Fleet, mut random: Rng) {
    let disk = &fleet.world.nodes()[0].disk;
    let drives = random.usize(1..=3);
    disk.set_drives(drives);
    let mut kept = cache_files(fleet, 30).await;
    let mut withdrawn = Vec::new();
    random.shuffle(&mut kept);
    for _ in 0..4 {
        // Some records are in memory too.
        for path in &kept {
            if random.u8(..8) != 0 {
                continue;
            }
            fleet.fetch(0, path).await;
        }
        let drive = random.usize(..drives);
        if random.bool() {
            disk.stall(drive)
        } else {
            disk.stall_in_next_read(drive)
        }
        for path in kept.split_off(kept.len() - 5) {
            withdraw(fleet, &path, &mut random).await;
            withdrawn.push(path);
        }
        for method in [Method::GET, Method::HEAD] {
            reload(fleet, method, random.choice(&kept).unwrap()).await;
        }
        disk.resume(drive);
        sleep(random.u32(..3) * SECOND).await;
        if random.bool() {
            check_in_outage(fleet, 0, &withdrawn, &[]).await;
        }
    }
    sleep(3 * SECOND).await;
    if random.bool() {
        fleet.restart(0);
    }
    check_in_outage(fleet, 0, &withdrawn, &kept).await;
    check_in_outage(fleet, random.usize(1..6), &withdrawn, &[]).await;
}

#[test]
fn no_withdrawn_file_returns_with_its_drive() {
    with_keys("stale_if_error = true", random_stalls);
}

#[test]
fn no_withdrawn_file_is_a_hit_when_its_drive_returns() {
    with_keys(LIFETIMES, random_stalls);
}

#[test]
fn a_drive_that_returns_beside_a_failed_one_is_repaired() {
    with_keys(LIFETIMES, async |fleet, mut random| {
        let disk = &fleet.world.nodes()[0].disk;
        disk.set_drives(3);
        let paths = cache_files(fleet, 12).await;
        disk.stall(0);
        disk.stall(1);
        for path in &paths {
            withdraw(fleet, path, &mut random).await;
        }
        disk.resume(1);
        sleep(3 * SECOND).await;
        if random.bool() {
            fleet.restart(0);
        } else {
            disk.resume(0);
        }
        check_in_outage(fleet, 0, &paths, &[]).await;
    });
}

#[test]
fn a_record_that_a_stall_has_hidden_is_found_by_a_later_write() {
    with_keys(LIFETIMES, async |fleet, mut random| {
        let disk = &fleet.world.nodes()[0].disk;
        let paths = cache_files(fleet, 1).await;
        disk.stall_in_next_read(0);
        reload(fleet, Method::HEAD, &paths[0]).await;
        disk.resume(0);
        sleep(random.u32(..5) * SECOND).await;
        withdraw(fleet, &paths[0], &mut random).await;
        fleet.restart(0);
        check_in_outage(fleet, 0, &paths, &[]).await;
    });
}

#[test]
fn a_refusal_counts_if_the_drive_stalls_under_a_hit() {
    with_keys(LIFETIMES, async |fleet, _| {
        let disk = &fleet.world.nodes()[0].disk;
        let paths = cache_files(fleet, 1).await;
        fleet.fetch(0, &paths[0]).await;
        refuse(fleet, &paths[0], 403);
        disk.stall_in_next_read(0);
        fleet.fetch(0, &paths[0]).await;
        disk.resume(0);
        check_in_outage(fleet, 0, &paths, &[]).await;
    });
}

#[test]
fn removals_that_a_stalled_drive_has_lost_are_repeated() {
    with_keys(LIFETIMES, async |fleet, mut random| {
        let disk = &fleet.world.nodes()[0].disk;
        let paths = cache_files(fleet, 6).await;
        check_in_outage(fleet, 0, &[], &paths).await;
        disk.lose_removals();
        disk.stall(0);
        for path in &paths {
            withdraw(fleet, path, &mut random).await;
        }
        disk.evict_memory();
        disk.resume(0);
        sleep(3 * SECOND).await;
        fleet.restart(0);
        check_in_outage(fleet, 0, &paths, &[]).await;
    });
}

#[test]
fn a_peer_does_not_bring_back_a_file_that_was_refused_during_a_stall() {
    with_keys(LIFETIMES, async |fleet, _| {
        let paths = cache_files(fleet, 1).await;
        fleet.fetch(1, &paths[0]).await;
        fleet.restart(0);
        fleet.world.nodes()[0].disk.stall(0);
        refuse(fleet, &paths[0], 403);
        reload(fleet, Method::HEAD, &paths[0]).await;
        fleet.fetch(0, &paths[0]).await;
    });
}

#[test]
fn a_refusal_during_a_stall_ends_the_permissions_of_its_user() {
    with_keys("remember_s = 60\ngrace_s = 3600\nstale_if_error = true", async |fleet, _| {
        let disk = &fleet.world.nodes()[0].disk;
        fleet.server.put("/a", File::private(5000));
        fleet.fetch(0, "/a").await;
        assert_eq!(fleet.get(0, "/a").await.outcome(), Outcome::Hit);
        fleet.cache(0).cache.records.forget_all();
        disk.stall(0);
        refuse(fleet, "/a", 403);
        fleet.fetch(0, "/a").await;
        disk.resume(0);
        check_in_outage(fleet, 0, &["/a".to_owned()], &[]).await;
    });
}

#[test]
fn a_flood_of_writes_during_a_stall_loses_no_invalidation_and_no_other_file() {
    with_keys(LIFETIMES, async |fleet, mut random| {
        let disk = &fleet.world.nodes()[0].disk;
        let paths = cache_files(fleet, 12).await;
        let (withdrawn, kept) = paths.split_at(8);
        disk.stall(0);
        for (index, path) in withdrawn.iter().enumerate() {
            withdraw(fleet, path, &mut random).await;
            // The longest keys fill the tables soonest.
            for number in 0..500 {
                let key = format!("{:04000}", 500 * index + number);
                let key = Name::of([Component::generic(key.as_bytes())]).unwrap();
                fleet.cache(0).cache.records.invalidate(&key).await;
            }
        }
        disk.resume(0);
        check_in_outage(fleet, 0, &withdrawn[6..], &[]).await;
        sleep(3 * SECOND).await;
        fleet.restart(0);
        check_in_outage(fleet, 0, withdrawn, kept).await;
    });
}
