//! Describes which version of the shared configuration each node runs, for `config apply` and `status --all`.

use serde::Serialize;

use super::PART;
use crate::status::fleet::{Fleet, Health, Member};

/// One node's progress toward a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Progress {
    Applied,
    /// The node has tried the version, and reports a fault.
    Failed,
    /// The node answers, but has not got the version yet.
    Behind,
    /// The node is down or silent.
    Unreachable,
}

impl Progress {
    pub(super) fn of(node: &Member, version: u64) -> Self {
        match &node.config {
            Some(config) if config.failed >= Some(version) => Self::Failed,
            Some(config) if config.version >= version => Self::Applied,
            None if matches!(node.health, Health::Down | Health::Silent) => Self::Unreachable,
            _ => Self::Behind,
        }
    }
}

/// Describes a node's progress toward `version`, and its overrides.
pub(super) fn describe(node: &Member, version: u64) -> String {
    let config = node.config.clone().unwrap_or_default();
    let fault = node.problems.iter().find_map(|problem| problem.strip_prefix(PART)?.strip_prefix(": "));
    let progress = match Progress::of(node, version) {
        Progress::Applied => format!("applied version {}", config.version),
        Progress::Failed => format!("FAILED: {}", fault.unwrap_or("run `smartswitch status` there")),
        Progress::Behind => format!("still runs version {}; run `smartswitch status` there", config.version),
        Progress::Unreachable => "down or silent; it applies the newest version when it is back".to_owned(),
    };
    if config.overrides.is_empty() {
        return progress;
    }
    format!("{progress}; local sections override {}", config.overrides.join(", "))
}

pub(super) fn line(node: &Member, version: u64) -> String {
    format!("  {} ({}): {}", node.name, node.id, describe(node, version))
}

/// Returns the lines for `status --all`: the newest version, and at most `max_nodes` nodes that deviate from it. Nodes that have a fault
/// or do not answer are in the table of nodes already.
pub(crate) fn summary(fleet: &Fleet, max_nodes: usize) -> Vec<String> {
    let configs = fleet.nodes.iter().filter_map(|node| node.config.as_ref());
    let Some(newest @ 1..) = configs.map(|config| config.failed.unwrap_or(config.version)).max() else {
        return Vec::new();
    };
    let applied = fleet.nodes.iter().filter(|node| Progress::of(node, newest) == Progress::Applied).count();
    let mut deviating = fleet.nodes.iter().filter(|node| {
        Progress::of(node, newest) == Progress::Behind
            || node.config.as_ref().is_some_and(|config| !config.overrides.is_empty())
    });
    let mut lines =
        vec![format!("shared configuration: version {newest} on {applied} of {} nodes", fleet.nodes.len())];
    lines.extend(deviating.by_ref().take(max_nodes).map(|node| line(node, newest)));
    let more = deviating.count();
    lines.extend((more > 0).then(|| format!("  {more} nodes are not listed: use --json")));
    lines
}
