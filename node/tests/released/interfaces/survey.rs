//! Collects the routes, JSON fields and metrics of running nodes, as lines of `interfaces.txt`.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::of_kind;
use crate::support::{Node, agent};

/// The running nodes, and the interfaces that were seen so far.
#[derive(Default)]
pub(super) struct Survey {
    pub(super) found: BTreeSet<String>,
    /// Each node with the routes and commands whose JSON is collected.
    nodes: Vec<(Node, &'static [&'static str])>,
}

impl Survey {
    /// Collects a node's routes and health checks, and keeps the node for [`Self::poll`].
    pub(super) fn add_node(&mut self, node: Node, sources: &'static [&'static str]) {
        for route in of_kind("route ") {
            // No route has this method. So it changes nothing, and a route that exists answers 405.
            let url = format!("http://{}{}", node.admin, route.split_once(' ').unwrap().1);
            if agent().delete(url).call().unwrap().status() == 405 {
                self.found.insert(format!("route {route}"));
            }
        }
        for part in of_kind("health ") {
            if matches!(node.http(&format!("/healthz/{part}")).0, 200 | 503) {
                self.found.insert(format!("health {part}"));
            }
        }
        self.nodes.push((node, sources));
    }

    /// Collects the fields of a JSON value. Their lines begin with `prefix`.
    pub(super) fn add_fields(&mut self, prefix: &str, value: &Value) {
        fields(value, format!("{prefix} "), &mut self.found);
    }

    /// Collects the fields and metrics of all nodes. Some appear only a while after the start.
    pub(super) fn poll(&mut self) {
        for (node, sources) in &self.nodes {
            self.found.extend(metrics(&node.http("/metrics").1));
            for source in *sources {
                let output = if source.starts_with('/') {
                    node.http(source).1.into_bytes()
                } else {
                    // The exit code is ignored, because `status` fails while a part waits.
                    node.command(source).arg("--json").output().unwrap().stdout
                };
                if let Ok(value) = serde_json::from_slice(&output) {
                    fields(&value, format!("field {source} "), &mut self.found);
                }
            }
        }
    }
}

fn fields(value: &Value, path: String, found: &mut BTreeSet<String>) {
    match value {
        Value::Object(object) => {
            object.iter().for_each(|(key, value)| fields(value, format!("{path}.{key}"), found))
        }
        Value::Array(items) => {
            items.iter().for_each(|item| fields(item, format!("{path}[]"), found));
            found.insert(path + "[]");
        }
        _ => _ = found.insert(path),
    }
}

/// Lists metrics with the names of their labels and their type.
fn metrics(text: &str) -> Vec<String> {
    let types: BTreeMap<&str, &str> =
        text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' ')).collect();
    let describe = |line: &str| {
        let (name, rest) = line.split_once(['{', ' ']).unwrap();
        let labels: BTreeSet<&str> =
            rest.split(',').filter_map(|label| Some(label.split_once('=')?.0)).collect();
        let kind = types.get(name).unwrap_or_else(|| &types[name.rsplit_once('_').unwrap().0]);
        format!("metric {name}{{{}}} {kind}", Vec::from_iter(labels).join(","))
    };
    text.lines().filter(|line| !line.starts_with('#')).map(describe).collect()
}
