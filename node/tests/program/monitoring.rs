//! Every metric that the alerts and the dashboard name exists.

use std::collections::BTreeSet;
use std::path::Path;

use cluster_tests::config::fabric_section;

use crate::support::{Node, fresh_directory, make_authority, write_config};

/// Another test checks that the binary exports each metric of this page.
const METRICS_PAGE: &str = include_str!("../../../docs/metrics.md");

/// Returns the names of metrics in a text, without the suffixes of histograms.
fn metrics(text: &str) -> BTreeSet<String> {
    let names = cluster_tests::metric_names::of(text).into_iter();
    names.map(|name| name.trim_end_matches("_bucket").to_owned()).collect()
}

#[test]
fn the_alerts_and_the_dashboard_name_metrics_that_exist() {
    let disk = fresh_directory();
    let pki = disk.join("pki");
    make_authority(&pki);
    let fabric = fabric_section(1, "127.0.0.1:0", &pki);
    let config = format!(
        "[admin]\nlisten = \"127.0.0.1:0\"\n[embedded]\nlisten = \"127.0.0.1:0\"\ndisk = {disk:?}\ncapacity = \"128MiB\"\n\
         [content]\nlisten = \"127.0.0.1:0\"\ndisk = {disk:?}\ncapacity = \"1GiB\"\n[directory]\n\
         {fabric}[join]\nserver = \"127.0.0.1:1\"\n\
         [[origin]]\nname = \"depot\"\nurl = \"http://127.0.0.1:1/\"\n\
         [hdfs]\ncluster = \"test\"\nnamenodes = [\"127.0.0.1:1\"]\nlisten = \"127.0.0.1:0\"\ndata = \"127.0.0.1:0\"\n\
         [kafka]\nlisten = \"127.0.0.1:0\"\nbrokers = [\"127.0.0.1:1\"]\n\
         [[kafka.view]]\ntopic = \"errors\"\nsource = \"clicks\"\nwhere = \"true\"\n\
         [[pool]]\nname = \"web\"\nlisten = \"127.0.0.1:0\"\ncoherence = \"fabric\"\n[[pool.server]]\nname = \"127.0.0.1:1\"\n"
    );
    let node = Node::start_file(&write_config("monitoring", &config));
    // Metrics of requests exist after the first one, and those of shards once the node leads one.
    node.wait_metric("smartswitch_directory_leads", 1.0);
    node.ask("get a\r\n");
    let exist = metrics(&node.http("/metrics").1);
    drop(node);
    std::fs::remove_dir_all(&disk).unwrap();

    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../ops/monitoring");
    for file in ["rules.yml", "dashboard.json"] {
        let named = metrics(&std::fs::read_to_string(folder.join(file)).unwrap());
        // This node has no packet path. The cluster test `uplinks` checks the metrics of ports, and docs/metrics.md has those of filters.
        let is_documented_filter = |name: &str| {
            name.starts_with("smartswitch_filter_") && METRICS_PAGE.contains(&format!("`{name}`"))
        };
        let missing: Vec<&String> = named
            .difference(&exist)
            .filter(|name| !name.starts_with("smartswitch_port_") && !is_documented_filter(name))
            .collect();
        assert!(
            !named.is_empty() && missing.is_empty(),
            "{file} names metrics that do not exist: {missing:?}"
        );
    }
}
