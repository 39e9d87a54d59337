//! Stores and backups of every released format open. The archives in `tests/data` never change.
//!
//! The archive of format 1 is a store as a crash left it. Its snapshots and logs also have records and authorities, which this
//! release passes over.

use std::io::Cursor;
use std::path::{Path, PathBuf};

use crate::archive::{OWNER, archive, check, tar};
use crate::support::{Cluster, has, node, publish};
use naming_directory_server::backup::restore;

/// Returns a node that is not started, and the path of its store.
fn stopped_node() -> (Cluster, PathBuf) {
    let mut cluster = Cluster::adjusted(&[], |settings| {
        settings.group.snapshot_entries = 20;
        settings.group.retained_entries = 5;
    });
    let store = cluster.empty_disk(OWNER);
    (cluster, store)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_has_all_that_was_acknowledged_and_goes_on() {
    let (mut cluster, store) = stopped_node();
    let archive = archive(Path::new(env!("CARGO_MANIFEST_DIR")), 1);
    tar(&["-xzf", archive.to_str().unwrap()], store.parent().unwrap());
    cluster.start(OWNER);
    let client = cluster.client_of(OWNER);
    check(&client).await;

    // On through another snapshot, and another start.
    let taken = || cluster.count(OWNER, "snapshots_taken");
    assert!(publish(&client, "/new").await.unwrap());
    let before = taken();
    while taken() == before {
        publish(&client, "/new").await.unwrap();
    }
    drop(client);
    cluster.kill(OWNER);
    cluster.start(OWNER);
    let client = cluster.client_of(OWNER);
    check(&client).await;
    assert!(has(&client, "/new").await);
}

/// The backup was taken of the archive's store, with its records.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_the_first_format_is_restored() {
    let (mut cluster, store) = stopped_node();
    restore(&store, node(OWNER), &mut Cursor::new(include_bytes!("../data/format-1.backup"))).unwrap();
    cluster.start(OWNER);
    check(&cluster.client_of(OWNER)).await;
}
