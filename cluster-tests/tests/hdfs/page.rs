//! The page shows the reads of a Hadoop client, and a NameNode that stops and returns.

use cluster_tests::browser::Browser;
use cluster_tests::hadoop::{BRIDGE, NAMENODE, Site};

use crate::{MEMORY, content};

#[test]
fn long_the_page_shows_the_reads_of_a_client_and_a_namenode_that_is_down() {
    let mut site = Site::start("hdfs-page", MEMORY, &[]);
    let mut client = site.shell("client");
    let file = content(1);
    client.write("-put", &file, "/file");
    // Each read of the file requests its five blocks.
    (0..2).for_each(|_| assert!(client.read("/file") == file));
    let browser = Browser::start();
    browser.open(&format!("http://{BRIDGE}:9311/"));
    let figures = [("Requests", "10"), ("Failed", "0"), ("Hit ratio", "50.0 %")];
    browser.wait_for_row("#upstreams", "HDFS test", &figures);
    browser.wait_for_text("main", &["of 17.2 MiB", "/file"]);

    site.hadoop.kill("namenode");
    browser.wait_for_row("#outages", "HDFS test", &figures);
    browser.wait_for_text("#outages", &["1 of 1 NameNodes down", "start them"]);
    browser.wait_for_text("#parts", &["no NameNode answers"]);
    let fleet = site.smartswitch("status", &["--all"]);
    assert!(fleet.contains("OUTAGE: HDFS cluster test") && fleet.contains("nodes: healthy (1)"), "{fleet}");

    site.hadoop.start("namenode", "server", None, &[NAMENODE]);
    browser.wait_for_row("#upstreams", "HDFS test", &figures);
    assert_eq!((browser.count("#outages .card"), browser.errors()), (0, Vec::new()));
}
