//! Unmodified Hadoop clients read a real HDFS through the node, and get the same bytes as without it.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on ends here")]

mod erasure_coding;
mod faults;
mod jobs;
mod kerberos;
mod locality;
mod page;
mod silence;
mod upgrade;
mod web;

use std::net::SocketAddr;

use cluster_tests::hadoop::{
    BRIDGE, DATANODE, PATIENCE, SERVERS, Shell, Site, returning_settings, server_settings, with,
};
use cluster_tests::rack::Process;
use cluster_tests::random::Random;
use cluster_tests::wait;

/// MiB for blocks in the node's memory.
const MEMORY: u64 = 128;

/// Five blocks, the last one short.
fn content(seed: u64) -> Vec<u8> {
    Random::new(seed).bytes(9_000_123)
}

/// Runs Python's clients of WebHDFS at the node.
fn check_web(site: &Site) {
    let program = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/hadoop/web.py");
    site.hadoop.python("client", &[program, &BRIDGE.to_string()]);
}

/// Reads two blocks of an uncached file, and the third one after the node has fetched it ahead.
fn check_read_ahead(site: &Site, client: &mut Shell, path: &str) {
    const BLOCK: u64 = 2 << 20;
    let fetched = site.count("ahead_bytes");
    let used = site.count("ahead_used_bytes");
    client.run(&format!("hold {path}"));
    client.run(&format!("next {}", 2 * BLOCK - 1));
    wait::until_true("the third block", PATIENCE, || site.count("ahead_bytes") >= fetched + BLOCK).unwrap();
    client.run("next 2");
    assert!(site.count("ahead_used_bytes") > used);
}

#[test]
fn clients_get_the_same_bytes_from_the_bridge() {
    let mut site = Site::start("hdfs", MEMORY, &[]);
    // Hadoop never refreshes the locations of an open file whose blocks are all on the client's machine.
    site.make_servers_remote();
    let mut client = site.shell("client");
    let first = content(1);
    let copy = client.write("-put", &first, "/file");

    // All of it from the bridge, the second time without a DataNode.
    assert!(client.read("/file") == first);
    assert_eq!(site.count("served_bytes"), first.len() as u64);
    let origin = site.count("origin_bytes");
    assert_eq!(origin, first.len() as u64);
    assert!(client.read("/file") == first);
    client.run(&format!("ranges /file {} 200", copy.display()));
    assert_eq!(site.count("origin_bytes"), origin);
    assert!(site.count("served_bytes") > 2 * origin);
    assert!(client.run("-checksum /file").contains("CRC32C"));

    // An older client, and one that is not written in Java.
    site.hadoop.release = "hadoop-3.3";
    let mut older = site.shell("returning");
    site.wait_served(|| assert!(older.read("/file") == first));
    let served = site.count("served_bytes");
    assert!(site.hadoop.read_native("client", "/file") == first);
    assert_eq!((site.count("served_bytes") - served, site.count("origin_bytes")), (origin, origin));

    // Changed files. The last block is in the cache with its old end.
    client.write("-appendToFile", b"more", "/file");
    let appended = [&first[..], b"more"].concat();
    assert!(client.read("/file") == appended);
    client.run("-truncate -w 5000000 /file");
    assert!(client.read("/file") == first[..5_000_000]);
    client.write("-appendToFile", b"other", "/file");
    assert!(client.read("/file") == [&first[..5_000_000], b"other"].concat());
    let second = content(2);
    client.write("-put -f", &second, "/file");
    check_read_ahead(&site, &mut client, "/file");
    assert!(client.read("/file") == second);
    client.write("-put", &first, "/another");
    client.run("-rm -skipTrash /file");
    client.run("-mv /another /file");
    assert!(client.read("/file") == first);
    assert_eq!(site.count("refused_requests"), 0);

    // Files that nobody has read yet.
    client.run("-mkdir /new");
    client.write("-put", &second, "/new/a");
    client.write("-put", &first[..100], "/new/b");
    let holders = site.smartswitch("where", &["hdfs:///new"]);
    assert!(holders.contains(&format!("DataNode   {SERVERS}:9866")) && !holders.contains('%'), "{holders}");
    let printed = site.command(&["prefetch", "/new"]);
    for path in ["hdfs://cluster/new", "/new/b"] {
        let holders = site.smartswitch("where", &[path]);
        assert!(holders.contains("in memory") && holders.contains(": 100 %"), "{holders}");
    }
    assert!(printed.contains("/new: 2 files cached"), "{printed}");
    let origin = site.count("origin_bytes");
    assert!(client.read("/new/a") == second);
    assert_eq!(site.count("origin_bytes"), origin);
    let status = site.command(&["status"]);
    assert!(status.contains("/new/a"), "{status}");

    // No host is named twice, and an excluded file keeps its locations.
    assert_eq!(client.run("hosts /new/b"), format!("{BRIDGE} {SERVERS}\n"));
    client.run("-mv /new/b /new/b.uncached");
    assert_eq!(client.run("hosts /new/b.uncached"), format!("{SERVERS}\n"));
    check_web(&site);

    // A client that would never come back stays during a restart, although its connection ends.
    client.run("-ls /");
    site.stop_node();
    site.start_node(&[(SERVERS, 8020).into()]);
    assert!(client.read("/file") == first);
    assert!(site.count("served_bytes") > 0);

    // Clients go on with the NameNode and the DataNode themselves.
    older.run("hold /file");
    site.kill_node();
    assert!(client.read("/file") == first && older.read("/file") == first);
    older.run("held");

    // With the recommended settings they come back, also for an open file that has only the DataNode's locations.
    older.run("hold /file");
    site.start_node(&[(SERVERS, 8020).into()]);
    site.wait_served(|| assert!(older.read("/file") == first));
    site.wait_served(|| _ = older.run("held"));
}

#[test]
fn long_encrypted_transfers_stay_encrypted() {
    let encrypted = [("dfs.encrypt.data.transfer", "true")];
    let aes = [("dfs.encrypt.data.transfer.cipher.suites", "AES/CTR/NoPadding")];
    let mut site = Site::start("hdfs-encrypted", MEMORY, &encrypted);
    let namenode = SocketAddr::from((SERVERS, 8020));
    let bridge = SocketAddr::from((BRIDGE, 8020));
    site.hadoop.configure("aes", "cluster", &with(returning_settings(&[namenode, bridge]), &aes));
    let (mut client, mut with_aes) = (site.shell("client"), site.shell("aes"));
    let file = content(1);
    let copy = client.write("-put", &file, "/file");
    for client in [&mut client, &mut with_aes] {
        assert!(client.read("/file") == file);
        client.run(&format!("ranges /file {} 100", copy.display()));
        assert!(client.run("-checksum /file").contains("CRC32C"));
    }
    assert_eq!(site.count("refused_requests"), 0);
    assert!(site.count("served_bytes") > 2 * file.len() as u64);
    assert_eq!(site.count("origin_bytes"), file.len() as u64);

    // The DataNode knows AES as well now.
    let settings = with(with(server_settings(SERVERS), &encrypted), &aes);
    site.hadoop.configure("server", &namenode.to_string(), &settings);
    site.hadoop.start("datanode", "server", None, &[DATANODE]);
    let reported = |node: &Process| node.log_tail().contains("Successfully sent block report");
    site.hadoop.process("datanode").wait_ready("its blocks", PATIENCE, reported).unwrap();
    client.write("-put", &file, "/new");
    let printed = site.command(&["prefetch", "/new"]);
    assert!(printed.contains("/new: 1 file cached"), "{printed}");
    assert!(with_aes.read("/new") == file);
    assert_eq!(site.count("origin_bytes"), 2 * file.len() as u64);
}
