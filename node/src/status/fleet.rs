//! The view of all nodes, as `/api/fleet` and `smartswitch status --all` have it. This module makes it from the nodes' answers, without I/O.
//!
//! | module | contents |
//! |---|---|
//! | `gather` | asks all nodes over QUIC, and answers their calls |
//! | `agreement` | finds the nodes whose pools, routes or origins differ |
//! | `downtimes` | lets the downtime of a node advance while the directory has no leader |
//! | [`tree`] | joins the transfers of all nodes into distribution trees |
//! | [`upstreams`] | joins the origins, pools and clusters of all nodes |
//! | `text` | the view for a terminal |

mod agreement;
mod downtimes;
pub(crate) mod gather;
#[cfg(test)]
mod tests;
pub(crate) mod text;
pub mod tree;
pub mod upstreams;

use std::collections::BTreeMap;

use naming::{NodeId, Rack};
use naming_directory_part::registry::{Registered, age};
use node_part::node::Node;
use node_part::report::{Report, SharedConfig, Traffic};
use node_part::right::Right;
use serde::{Deserialize, Serialize};

use tree::Tree;
use upstreams::SharedUpstream;

/// The result of asking one node.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly all answers are reports")]
pub enum Answer {
    /// The node has sent its report.
    Report(Report),
    /// The node is registered, but has sent no report for this reason.
    Silent(String),
    /// The node's lease in the directory has expired, so it was not asked.
    Down,
}

/// The health of a node. The worst comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    /// Its lease in the directory has expired.
    Down,
    /// It is registered, but does not answer.
    Silent,
    /// One of its parts waits for something, or has a fault.
    Degraded,
    /// All its parts serve.
    Healthy,
}

impl Health {
    /// Whether the node needs attention.
    pub fn is_unwell(self) -> bool {
        self != Self::Healthy
    }
}

/// All nodes that one node knows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Fleet {
    /// The id of the node that has gathered this view.
    pub node: String,
    /// The nodes: the unwell ones first, then by rack.
    pub nodes: Vec<Member>,
    /// The zones: those with the most unwell nodes first, then by name.
    pub zones: Vec<Zone>,
    /// The traffic of each service, summed over the nodes that have reported.
    pub traffic: BTreeMap<String, Traffic>,
    /// The origins, pools and clusters: those that fail first, then the busiest.
    #[serde(default)]
    pub upstreams: Vec<SharedUpstream>,
    /// The transfers under way that have the most readers.
    pub transfers: Vec<Tree>,
    /// The differences between nodes that may be intended, and the nodes that were compared only in part.
    #[serde(default)]
    pub notes: Vec<String>,
}

/// One node of the fleet.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Member {
    /// Its id.
    pub id: String,
    /// Its name, or `node ID` if it has none or the name is unknown.
    pub name: String,
    /// Its rack.
    pub rack: String,
    /// Its rack without the last component. Empty if the rack has only one.
    pub zone: String,
    /// Its addresses in the fabric, if it is down or silent.
    #[serde(default)]
    pub addresses: Vec<String>,
    /// Seconds since its lease expired, if it is down.
    pub down_for_s: Option<u64>,
    /// Its health.
    pub health: Health,
    /// The reasons why it is unwell.
    pub problems: Vec<String>,
    /// The node's software version, if it has reported one.
    pub version: Option<String>,
    /// Milliseconds since its start, if it has reported them.
    pub uptime_ms: Option<u64>,
    /// Its use of the shared configuration, if it has reported that.
    pub config: Option<SharedConfig>,
    /// The traffic of each of its services since its start.
    pub traffic: BTreeMap<String, Traffic>,
}

/// The summary of the nodes of one zone.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Zone {
    /// Its name, such as `site/row`.
    pub name: String,
    /// The number of its nodes.
    pub nodes: usize,
    /// The number of its nodes that are down, silent or degraded.
    pub unwell: usize,
    /// The traffic of all its nodes and services.
    pub traffic: Traffic,
}

impl Fleet {
    /// Makes the view from the answers that the node `this` has gathered.
    pub fn new(this: NodeId, mut answers: Vec<(NodeId, Rack, Answer)>) -> Self {
        let mut notes = agreement::compare(&mut answers);
        let reports = answers.iter().filter_map(|(node, _, answer)| match answer {
            Answer::Report(report) => Some((*node, report)),
            _ => None,
        });
        let transfers = tree::join(reports.clone().map(|(node, report)| (node, &report.transfers[..])));
        if reports.clone().any(|(_, report)| report.omits_upstreams) {
            notes.push("some nodes have too many origins and pools to report the least busy ones; the metrics have all".to_owned());
        }
        let upstreams = upstreams::join(reports);
        let mut nodes: Vec<Member> = answers.into_iter().map(Member::new).collect();
        nodes.sort_by_cached_key(|node| (node.health, node.rack.clone(), node.id.clone()));
        let (mut zones, mut traffic) = (BTreeMap::<&str, Zone>::new(), BTreeMap::<String, Traffic>::new());
        for node in &nodes {
            let new = || Zone { name: node.zone.clone(), ..Zone::default() };
            let zone = zones.entry(&node.zone).or_insert_with(new);
            zone.nodes += 1;
            zone.unwell += usize::from(node.health.is_unwell());
            for (service, counters) in &node.traffic {
                zone.traffic.add(counters);
                traffic.entry(service.clone()).or_default().add(counters);
            }
        }
        let mut zones: Vec<Zone> = zones.into_values().collect();
        zones.sort_by_key(|zone| std::cmp::Reverse(zone.unwell));
        Self { node: this.to_string(), nodes, zones, traffic, upstreams, transfers, notes }
    }

    /// Returns the view as a client with this right sees it.
    pub fn redacted(mut self, right: Right) -> Self {
        for problem in self.nodes.iter_mut().flat_map(|node| &mut node.problems) {
            right.redact_message(problem);
        }
        for problem in self.upstreams.iter_mut().flat_map(|upstream| &mut upstream.problem) {
            right.redact_message(problem);
        }
        self.transfers.iter_mut().for_each(|tree| right.redact_name(&mut tree.label));
        self
    }

    /// Describes the nodes that are down or silent by their registrations in the directory.
    pub fn with_registrations(
        mut self,
        mut registry: BTreeMap<NodeId, Registered>,
        is_revoked: impl Fn(NodeId) -> bool,
    ) -> Self {
        for member in self.nodes.iter_mut().filter(|member| member.health <= Health::Silent) {
            if let Ok(node) = member.id.parse::<NodeId>() {
                member.add_registration(registry.remove(&node).unwrap_or_default(), is_revoked(node));
            }
        }
        self
    }
}

/// Returns a node's name, or `node ID` if it has none.
fn label(node: NodeId, name: &str) -> String {
    if name.is_empty() || name == Node::default().name {
        return format!("node {:x}", node.get());
    }
    name.to_owned()
}

impl Member {
    fn add_registration(&mut self, Registered { node, name, down_for_s }: Registered, is_revoked: bool) {
        if let Some(name) = name {
            self.name = name;
        }
        self.addresses = node.addresses;
        self.down_for_s = down_for_s.filter(|_| self.health == Health::Down);
        let Some(problem) = self.problems.first_mut() else { return };
        if is_revoked {
            "it was revoked".clone_into(problem);
        }
        problem.extend(self.addresses.first().map(|address| format!("; its address is {address}")));
        if let Some(seconds) = self.down_for_s {
            let start = if is_revoked { "" } else { "start it, or " };
            let remedy = format!("{start}run `smartswitch directory remove-node {}`", self.id);
            *problem += &format!("; it has been down for {}: {remedy}", age(seconds));
        } else if self.health == Health::Silent && !is_revoked {
            *problem += "; check that it runs, and that UDP reaches its [fabric] address";
        }
    }

    fn new((id, rack, answer): (NodeId, Rack, Answer)) -> Self {
        let (health, problems, report) = match answer {
            Answer::Report(report) if report.problems.is_empty() => (Health::Healthy, vec![], Some(report)),
            Answer::Report(report) => (Health::Degraded, report.problems.clone(), Some(report)),
            Answer::Silent(reason) => (Health::Silent, vec![reason], None),
            Answer::Down => (Health::Down, vec!["its lease in the directory has expired".to_owned()], None),
        };
        Self {
            id: id.to_string(),
            name: label(id, report.as_ref().map_or("", |report| &report.name)),
            rack: rack.to_string(),
            zone: rack.as_str().rsplit_once('/').map_or("", |(zone, _)| zone).to_owned(),
            addresses: Vec::new(),
            down_for_s: None,
            health,
            problems,
            version: report.as_ref().map(|report| report.version.clone()),
            uptime_ms: report.as_ref().map(|report| report.uptime_ms),
            config: report.as_ref().and_then(|report| report.config.clone()),
            traffic: report.map(|report| report.traffic).unwrap_or_default(),
        }
    }
}
