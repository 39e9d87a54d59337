//! The Prometheus that the playbook installed on the first host.

use std::time::Duration;

use cluster_tests::{metric_names, wait};
use serde_json::Value;

use crate::DEADLINE;
use crate::lab::ops;

/// The metric of the alert for brokers.
pub(crate) const KAFKA_METRIC: &str = "smartswitch_kafka_broker_alive";
/// Metrics with these words have no data, because the deployed nodes do not use those features.
/// The tests `monitoring` and `uplinks` check that they exist.
const ABSENT: [&str; 6] = ["_disk_", "_hdfs_", "_kafka_", "_port_", "_join_", "_content_served_"];

/// Checks each query of the dashboard, and each metric that an alert names. It must be valid, and find data unless it is [`ABSENT`].
pub(crate) fn check_queries() {
    let read = |file| std::fs::read_to_string(ops().join("monitoring").join(file)).unwrap();
    let dashboard: Value = serde_json::from_str(&read("dashboard.json")).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    let targets = panels.iter().flat_map(|panel| panel["targets"].as_array().unwrap());
    let queries = targets.map(|target| target["expr"].as_str().unwrap().replace("$__rate_interval", "1m"));

    let rules = read("rules.yml");
    let metrics = metric_names::of(&rules);

    for query in queries.chain(metrics.into_iter().map(str::to_owned)) {
        let is_absent = ABSENT.iter().any(|part| query.contains(part));
        let is_right = || finds(&query).is_some_and(|found| found || is_absent);
        wait::until_true(format!("data for {query}"), DEADLINE, is_right).unwrap();
    }
}

fn finds(query: &str) -> Option<bool> {
    let config = ureq::Agent::config_builder().timeout_global(Some(Duration::from_secs(5))).build();
    let request = ureq::Agent::new_with_config(config).get("http://10.77.0.1:9090/api/v1/query");
    let mut reply = request.query("query", query).call().ok()?;
    let reply: Value = serde_json::from_reader(reply.body_mut().as_reader()).ok()?;
    Some(!reply["data"]["result"].as_array()?.is_empty())
}
