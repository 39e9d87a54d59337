//! Joins the upstreams of all nodes, so that each origin, pool and cluster is listed once.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use naming::NodeId;
use node_part::report::{Report, Traffic, Upstream};
use serde::{Deserialize, Serialize};

/// An origin, a pool or a cluster, as all nodes see it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SharedUpstream {
    /// Its [kind](Upstream::kind).
    pub kind: String,
    /// Its name.
    pub name: String,
    /// The number of nodes that report it.
    pub nodes: usize,
    /// Its traffic, summed over these nodes.
    pub traffic: Traffic,
    /// The ids of the nodes that cannot use all of it.
    pub failing_nodes: Vec<String>,
    /// The problem that most of the failing nodes report, with its remedy.
    pub problem: Option<String>,
}

/// Returns the upstreams that fail, and then the others. Within both groups, the busiest come first.
pub(super) fn join<'a>(reports: impl Iterator<Item = (NodeId, &'a Report)>) -> Vec<SharedUpstream> {
    let mut views = BTreeMap::<(&str, &str), BTreeMap<NodeId, &Upstream>>::new();
    for (node, report) in reports {
        for upstream in &report.upstreams {
            views.entry((&upstream.kind, &upstream.name)).or_default().insert(node, upstream);
        }
    }
    let mut upstreams = Vec::from_iter(views.iter().map(|((kind, name), views)| merge(kind, name, views)));
    upstreams.sort_by_key(|upstream| (upstream.problem.is_none(), Reverse(upstream.traffic.requests)));
    upstreams
}

fn merge(kind: &str, name: &str, views: &BTreeMap<NodeId, &Upstream>) -> SharedUpstream {
    let mut traffic = Traffic::default();
    let mut failing_nodes = Vec::new();
    let mut problems = BTreeMap::<&str, usize>::new();
    for (node, view) in views {
        traffic.add(&view.traffic);
        if let Some(problem) = &view.problem {
            failing_nodes.push(node.to_string());
            *problems.entry(problem).or_default() += 1;
        }
    }
    let problem = problems.into_iter().max_by_key(|(_, nodes)| *nodes).map(|(problem, _)| problem.to_owned());
    SharedUpstream {
        kind: kind.to_owned(),
        name: name.to_owned(),
        nodes: views.len(),
        traffic,
        failing_nodes,
        problem,
    }
}
