//! The Prometheus that the playbook installed on the first host.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster_tests::wait;
use serde_json::Value;

use crate::DEADLINE;
use crate::lab::ops;

/// The metric of the alert for brokers.
pub(crate) const KAFKA_METRIC: &str = "smartswitch_kafka_broker_alive";
/// The first racks have no cache disks, Kafka or packet path, and did not `join`. The tests `monitoring` and `uplinks` check those metrics.
const ABSENT: [&str; 4] = ["_disk_", "_kafka_", "_port_", "_join_"];

/// Checks each query of the dashboard, and each metric that an alert names. It must be valid, and find data unless it is [`ABSENT`].
pub(crate) fn check_queries() {
    let read = |file| std::fs::read_to_string(ops().join("monitoring").join(file)).unwrap();
    let dashboard: Value = serde_json::from_str(&read("dashboard.json")).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    let targets = panels.iter().flat_map(|panel| panel["targets"].as_array().unwrap());
    let queries = targets.map(|target| target["expr"].as_str().unwrap().replace("$__rate_interval", "1m"));

    let rules = read("rules.yml");
    let words = rules.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
    let metrics: BTreeSet<&str> = words.filter(|word| word.starts_with("smartswitch_")).collect();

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
