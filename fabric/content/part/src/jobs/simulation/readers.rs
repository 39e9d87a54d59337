//! Tests of purges while clients go on reading.

use std::cell::Cell;
use std::time::Duration;

use fabric_content::job_log::Purge;
use fastrand::Rng;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::nodes::{Nodes, new_purge};
use super::{LIFETIMES, assert_hit};
use crate::http::simulation::file::File;
use crate::http::simulation::fleet::Fleet;
use crate::http::simulation::{PACKAGES, POOLED, SECOND, with_keys};

/// In a package repository, the paths in this folder that end with a slash are indexes.
const FOLDER: &str = "/simple/";
const FILE_LEN: u64 = 5000;

/// Returns `count` paths in [`FOLDER`].
fn paths(count: usize, ending: &str) -> Vec<String> {
    (0..count).map(|number| format!("{FOLDER}{number}{ending}")).collect()
}

/// Gives the server a file at each path, and caches them at the first `nodes`.
async fn cache(fleet: &Fleet, paths: &[String], nodes: usize, file: File) {
    for path in paths {
        fleet.server.put(path, file);
        for node in 0..nodes {
            fleet.fetch(node, path).await;
        }
    }
    sleep(2 * SECOND).await;
}

/// Lets two clients of each node read for as long as `purge` runs, and for a second more. Only a request that begins after the purge
/// must get the current version.
async fn read_during(fleet: &Fleet, paths: &[String], mut random: Rng, purge: impl Future<Output = ()>) {
    let is_purged = Cell::new(false);
    let is_reading = Cell::new(true);
    let read = async |node: usize, mut random: Rng| {
        while is_reading.get() {
            let must_be_current = is_purged.get();
            let download = fleet.get(node, &paths[random.usize(..paths.len())]).await;
            if must_be_current {
                download.finish().await;
            } else {
                download.finish_any_version().await;
            }
            sleep(Duration::from_millis(random.u64(1..100))).await;
        }
    };
    let clients = (0..2 * fleet.world.nodes().len()).map(|client| read(client / 2, random.fork()));
    let operator = async {
        purge.await;
        is_purged.set(true);
        sleep(SECOND).await;
        is_reading.set(false);
    };
    tokio::join!(join_all(clients), operator);
}

/// Purges changed files under readers. The seed chooses the path, the speed of each drive, and when each node gets the order and the
/// entry of the log.
async fn purge_changed_files(fleet: &Fleet, mut random: Rng, file: File, ending: &str) {
    let nodes = Nodes::start(fleet);
    let count = fleet.world.nodes().len();
    let paths = paths(5, ending);
    cache(fleet, &paths[..4], count, file).await;
    // The first responses for this file are under way when the purge begins.
    fleet.server.put(&paths[4], file);
    fleet.server.delay_responses(random.fork(), 2 * SECOND);
    for (index, node) in fleet.world.nodes().iter().enumerate() {
        node.disk.set_removal_time(Duration::from_millis(random.u64(1..50)));
        if random.bool() {
            nodes.disconnect(index);
        }
    }
    let purged = match random.u8(..3) {
        0 => vec![FOLDER.to_owned()],
        1 => vec![String::new()],
        _ => paths.clone(),
    };
    let has_quorum = random.bool();
    let order = async |node: usize, purge: &Purge, delay_ms: u64| {
        sleep(Duration::from_millis(delay_ms)).await;
        nodes.order(node, purge).await;
    };
    read_during(fleet, &paths, random.fork(), async {
        sleep(SECOND / 2).await;
        paths.iter().for_each(|path| fleet.server.change(path));
        for path in &purged {
            let purge = if has_quorum { nodes.log_purge(0, path).await } else { new_purge(path) };
            let orders = join_all((0..count).map(|node| order(node, &purge, random.u64(..500))));
            timeout(60 * SECOND, orders).await.expect("the purge does not end");
        }
    })
    .await;

    for path in &paths {
        for node in 0..count {
            fleet.fetch(node, path).await;
        }
        assert_hit(fleet, path).await;
    }
}

#[test]
fn nothing_from_before_a_purge_is_served_afterwards() {
    with_keys(LIFETIMES, async |fleet, random| {
        purge_changed_files(fleet, random, File::with_lifetime(FILE_LEN), "").await;
    });
}

#[test]
fn no_owner_serves_anything_from_before_a_purge() {
    with_keys(&format!("{LIFETIMES}\n{POOLED}"), async |fleet, random| {
        purge_changed_files(fleet, random, File::with_lifetime(FILE_LEN), "").await;
    });
}

#[test]
fn no_index_from_before_a_purge_is_served_afterwards() {
    with_keys(PACKAGES, async |fleet, random| {
        purge_changed_files(fleet, random, File::with_lifetime(FILE_LEN).without_tag(), "/").await;
    });
}

#[test]
fn a_response_that_a_purge_overtakes_is_no_hit() {
    with_keys(LIFETIMES, async |fleet, random| {
        let nodes = Nodes::start(fleet);
        fleet.server.put("/a", File::with_lifetime(FILE_LEN));
        fleet.server.delay_responses(random, 2 * SECOND);
        let purge = async {
            // The server has read the file by then.
            sleep(SECOND / 5).await;
            fleet.server.change("/a");
            nodes.order(0, &new_purge("/a")).await;
        };
        tokio::join!(fleet.fetch(0, "/a"), purge);
        fleet.fetch(0, "/a").await;
    });
}

#[test]
fn the_work_of_a_purge_is_fixed_when_it_begins() {
    with_keys(LIFETIMES, async |fleet, random| {
        let nodes = Nodes::start(fleet);
        let paths = paths(30, "");
        cache(fleet, &paths, 1, File::with_lifetime(FILE_LEN)).await;
        let disk = &fleet.world.nodes()[0].disk;
        let removal_time = SECOND / 10;
        disk.set_removal_time(removal_time);
        let limit = removal_time * disk.names().len() as u32 + SECOND;
        read_during(fleet, &paths, random, async {
            timeout(limit, nodes.order(0, &new_purge(FOLDER))).await.expect("the purge does not end");
        })
        .await;
    });
}

#[test]
fn nodes_share_a_file_again_after_its_purge() {
    with_keys(LIFETIMES, async |fleet, _| {
        let nodes = Nodes::start(fleet);
        let paths = paths(1, "");
        cache(fleet, &paths, 2, File::with_lifetime(FILE_LEN)).await;
        let purge = new_purge(FOLDER);
        join_all((0..fleet.world.nodes().len()).map(|node| nodes.order(node, &purge))).await;
        sleep(SECOND).await;
        fleet.fetch(1, &paths[0]).await;
        sleep(2 * SECOND).await;
        let requests = fleet.server.requests();
        fleet.fetch(0, &paths[0]).await;
        assert_eq!(fleet.server.requests(), requests);
    });
}

#[test]
fn a_node_takes_no_purged_file_from_a_peer_that_has_missed_the_purge() {
    with_keys(LIFETIMES, async |fleet, _| {
        let nodes = Nodes::start(fleet);
        let paths = paths(1, "");
        cache(fleet, &paths, 2, File::with_lifetime(FILE_LEN)).await;
        fleet.server.change(&paths[0]);
        nodes.order(0, &new_purge(FOLDER)).await;
        sleep(60 * SECOND).await;
        fleet.fetch(0, &paths[0]).await;
        assert_hit(fleet, &paths[0]).await;
    });
}

#[test]
fn purges_that_a_node_replays_at_its_start_cost_no_revalidation() {
    with_keys(LIFETIMES, async |fleet, _| {
        let mut nodes = Nodes::start(fleet);
        nodes.disconnect(0);
        nodes.log_purge(1, FOLDER).await;
        sleep(SECOND).await;
        let path = format!("{FOLDER}a");
        fleet.server.put(&path, File::with_lifetime(FILE_LEN));
        fleet.fetch(1, &path).await;
        nodes.restart(0, Duration::ZERO);
        nodes.connect(0);
        sleep(2 * SECOND).await;
        let requests = fleet.server.requests();
        fleet.fetch(0, &path).await;
        assert_eq!(fleet.server.requests(), requests);
    });
}
