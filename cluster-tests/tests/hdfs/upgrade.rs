//! `smartswitch upgrade` while a client reads.

use std::process::Command;

use cluster_tests::hadoop::{BRIDGE, PATIENCE, SERVERS, Site, client_settings, with};
use cluster_tests::random::Random;
use cluster_tests::upgrade::Successor;

use crate::MEMORY;

/// More than the sockets and the read-ahead hold, so a paused read needs the cache again.
const BLOCK: usize = 40 << 20;

/// Overwrites the DataNode's blocks. Their checksums stay, because a new process asks for them before it serves a block.
fn destroy_replicas(site: &Site) {
    let mut find = Command::new("find");
    find.arg(site.hadoop.folder()).args(["-regex", ".*/blk_[0-9]+"]);
    find.args(["-exec", "shred", "--exact", "--iterations=1", "{}", ";", "-print"]);
    let destroyed = String::from_utf8(find.output().unwrap().stdout).unwrap();
    assert_eq!(destroyed.lines().count(), 2, "{destroyed}");
}

#[test]
fn long_an_open_file_outlasts_an_upgrade_without_its_replicas() {
    let mut site = Site::prepare("hdfs-upgrade", MEMORY);
    site.has_disk = true;
    site.start_servers(&[]);
    // Both addresses are the node's, so the client cannot fail over to the NameNode.
    let settings = client_settings(&[(BRIDGE, 8020).into(); 2]);
    site.hadoop.configure("bridged", "cluster", &with(settings, &[("dfs.blocksize", &BLOCK.to_string())]));
    let (mut client, file) = (site.shell("bridged"), Random::new(1).bytes(BLOCK + 1000));
    client.write("-put", &file, "/file");
    let read_rest = format!("next {BLOCK}");
    client.run("hold /file");
    client.run("next 1000");
    let checksum = client.run(&read_rest);

    // Now only the node's disk has the file.
    site.stop_node();
    site.start_node(&[(SERVERS, 8020).into()]);
    client.run("hold /file");
    client.run("next 1000");
    destroy_replicas(&site);

    let _successor = Successor::start(&format!("{BRIDGE}:9311"));
    assert_eq!(client.run(&read_rest), checksum);
    assert!(site.node().wait_end(PATIENCE).unwrap().success());
    assert!(site.count("served_bytes") <= 1000, "the old process has finished the first block");
    assert!(client.read("/file") == file);
}
