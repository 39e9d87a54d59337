//! Tests purges in the [simulated HTTP cache](crate::http::simulation). Each node runs the real [`Jobs`](super::Jobs), with
//! [simulated I/O](super::Outside).
//!
//! | module | contents |
//! |---|---|
//! | `readers` | tests: a purge ends and holds while clients go on reading |
//! | `nodes` | starts the jobs of each node, and gives them purges |
//! | `directory` | the fleet's records, and each node's mirror of them |

mod directory;
mod nodes;
mod readers;

use fabric_content::chunk::CHUNK_LEN;
use fabric_web::Outcome;
use futures_util::future::join_all;
use tokio::time::sleep;

use crate::http::simulation::client::Download;
use crate::http::simulation::file::File;
use crate::http::simulation::fleet::{Fleet, LARGE_FILE, LENGTH};
use crate::http::simulation::{SECOND, with_keys, with_trees_and_owners};
use nodes::Nodes;

/// With this key a cached file is served without a revalidation, so only a purge ends an outdated one.
const LIFETIMES: &str = "honor_max_age = true";
const PURGED: &str = "/purged";
const SPARED: &str = "/spared";

/// Caches two small files at node 0, and waits until its peers can find them.
async fn cache_files(fleet: &Fleet) {
    for path in [PURGED, SPARED] {
        fleet.server.put(path, File::with_lifetime(5000));
        fleet.fetch(0, path).await;
    }
    sleep(2 * SECOND).await;
}

/// Checks that node 0 answers from its cache with the origin's current version.
async fn assert_hit(fleet: &Fleet, path: &str) {
    let download = fleet.get(0, path).await;
    assert_eq!(download.outcome(), Outcome::Hit, "{path}");
    download.finish().await;
}

#[test]
fn a_purge_during_a_download_removes_its_chunks_and_does_not_cut_it() {
    with_trees_and_owners(async |fleet, mut random| {
        let nodes = Nodes::start(fleet);
        let downloads = join_all([0, 2].map(|node| fleet.begin(node, 0..LENGTH))).await;
        // Both clients have the first chunk by then. The whole file takes over two seconds.
        let delay = SECOND.mul_f64(0.8 + random.f64() / 2.0);
        let purge = async {
            sleep(delay).await;
            let purge = nodes.log_purge(1, LARGE_FILE).await;
            let mut removed = 0;
            for node in 0..fleet.world.nodes().len() {
                removed += nodes.order(node, &purge).await;
                assert_eq!(fleet.chunks_on_disk(node), 0, "node {node}");
            }
            assert!(removed > 1, "{removed} chunks");
        };
        let (times, ()) = tokio::join!(join_all(downloads.into_iter().map(Download::finish)), purge);
        assert!(times.iter().all(|time| *time > delay), "{times:?} ended before the purge");

        let sent = fleet.server.sent_bytes();
        fleet.download(4, 0..CHUNK_LEN).await;
        assert!(fleet.server.sent_bytes() >= sent + CHUNK_LEN, "a node still has the first chunk");
    });
}

#[test]
fn a_node_that_returns_after_a_purge_executes_it_before_it_serves() {
    with_keys(LIFETIMES, async |fleet, _| {
        let mut nodes = Nodes::start(fleet);
        cache_files(fleet).await;
        nodes.disconnect(0);
        fleet.server.change(PURGED);
        nodes.log_purge(1, PURGED).await;

        // The client comes first, the log second, and the list of origins last. The replay needs that list.
        nodes.restart(0, 2 * SECOND);
        let connect = async {
            sleep(SECOND).await;
            nodes.connect(0);
        };
        let (time, ()) = tokio::join!(fleet.fetch(0, PURGED), connect);
        assert!(time < 5 * SECOND, "{time:?}");
        assert_hit(fleet, SPARED).await;

        // The cursor keeps the next start from repeating the purge.
        sleep(SECOND).await;
        nodes.restart(0, SECOND);
        nodes.connect(0);
        assert_hit(fleet, PURGED).await;
    });
}

#[test]
fn a_node_that_has_missed_a_purge_does_not_spread_the_file() {
    with_keys(LIFETIMES, async |fleet, _| {
        let nodes = Nodes::start(fleet);
        cache_files(fleet).await;
        nodes.disconnect(0);
        let sent = fleet.server.sent_bytes();
        fleet.fetch(1, SPARED).await;
        assert_eq!(fleet.server.sent_bytes(), sent, "node 0 serves peers that know of no purge");

        nodes.log_purge(1, PURGED).await;
        sleep(SECOND).await;
        assert_hit(fleet, PURGED).await;
        fleet.server.change(PURGED);
        fleet.fetch(1, PURGED).await;

        nodes.connect(0);
        sleep(SECOND).await;
        fleet.fetch(0, PURGED).await;
    });
}

#[test]
fn the_log_does_not_repeat_a_purge_that_came_as_an_order() {
    with_keys(LIFETIMES, async |fleet, _| {
        let nodes = Nodes::start(fleet);
        cache_files(fleet).await;
        nodes.disconnect(0);
        fleet.server.change(PURGED);
        let purge = nodes.log_purge(1, PURGED).await;
        nodes.order(0, &purge).await;
        fleet.fetch(0, PURGED).await;

        nodes.connect(0);
        sleep(SECOND).await;
        assert_hit(fleet, PURGED).await;
    });
}

#[test]
fn a_purge_drops_a_decoded_record_that_the_store_has_evicted() {
    with_keys(LIFETIMES, async |fleet, _| {
        let nodes = Nodes::start(fleet);
        fleet.server.put("/folder/empty", File::with_lifetime(0));
        fleet.fetch(0, "/folder/empty").await;
        fleet.world.nodes()[0].disk.clear();
        assert_hit(fleet, "/folder/empty").await;
        fleet.server.change("/folder/empty");
        nodes.order(0, &nodes::new_purge("/folder/")).await;
        fleet.fetch(0, "/folder/empty").await;
    });
}
