//! The nodes that an order is for: `all`, `zone:PREFIX`, or ids.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use naming::{NodeId, Rack};
use tokio::time::timeout;

use super::Dispatcher;

/// How long a job waits for the list of nodes after a start.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Selection {
    /// Never empty.
    pub(super) nodes: BTreeSet<NodeId>,
    /// Whether the operator has named each node. Otherwise those without `[content]` are passed over.
    pub(super) is_by_id: bool,
}

impl Selection {
    /// Selects among the nodes in `racks`. A zone is a prefix of a rack that ends before a slash.
    pub(super) fn of(text: &str, racks: &BTreeMap<NodeId, Rack>) -> Result<Self, String> {
        if text == "all" {
            return Ok(Self { nodes: racks.keys().copied().collect(), is_by_id: false });
        }
        if let Some(zone) = text.strip_prefix("zone:") {
            let prefix = format!("{}/", zone.trim_matches('/'));
            let is_inside =
                |rack: &Rack| format!("{}/", rack.as_str().trim_matches('/')).starts_with(&prefix);
            let nodes: BTreeSet<_> =
                racks.iter().filter(|(_, rack)| is_inside(rack)).map(|(node, _)| *node).collect();
            return match nodes.is_empty() {
                true => Err(format!("no node has a `rack` in the zone `{}`", zone.escape_debug())),
                false => Ok(Self { nodes, is_by_id: false }),
            };
        }
        let nodes = text
            .split(',')
            .map(|id| id.trim().parse())
            .collect::<Result<BTreeSet<NodeId>, _>>()
            .map_err(|_| {
                format!(
                    "`{}` names no nodes: give `all`, a zone such as `zone:fra/row1`, or ids such as `1,2a`",
                    text.escape_debug()
                )
            })?;
        if let Some(node) = nodes.iter().find(|node| !racks.contains_key(node)) {
            return Err(format!(
                "the directory does not know node {node}; `smartswitch status --all` lists the nodes"
            ));
        }
        Ok(Self { nodes, is_by_id: true })
    }
}

impl Dispatcher {
    /// Waits for the list of nodes if `selection` needs it. Without the list, a job for all nodes would succeed on this one alone.
    pub(super) async fn await_list_of_nodes(&self, selection: &str) -> Result<(), String> {
        let Some(directory) = &self.directory else { return Ok(()) };
        let needs_list = selection.parse() != Ok(self.node);
        if !needs_list || directory.knows_fleet() {
            return Ok(());
        }
        let mut nodes = directory.nodes();
        if timeout(LIST_TIMEOUT, nodes.wait_for(|nodes| !nodes.is_empty())).await.is_ok() {
            return Ok(());
        }
        let remedy = format!("see `smartswitch status`, or give `--nodes {}` for this node alone", self.node);
        Err(format!("this node knows no other node, because it has not reached the directory; {remedy}"))
    }

    /// Returns the racks of this node and of all that the directory knows, also those that are down.
    pub(super) fn racks(&self) -> BTreeMap<NodeId, Rack> {
        let mut racks = BTreeMap::new();
        if let Some(directory) = &self.directory {
            racks.extend(directory.nodes().borrow().iter().map(|(node, known)| (*node, known.rack.clone())));
        }
        racks.insert(self.node, self.rack.clone());
        racks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zone_ends_before_a_slash() {
        let racks = [("1", "fra/1/a"), ("2", "/fra/10/a"), ("3", "frankfurt")];
        let racks = racks.map(|(node, rack)| (node.parse().unwrap(), rack.parse().unwrap())).into();
        let ids =
            |text| Some(Selection::of(text, &racks).ok()?.nodes.iter().map(|node| node.get()).collect());
        for (text, expected) in [
            ("all", Some(vec![1, 2, 3])),
            ("zone:fra", Some(vec![1, 2])),
            ("zone:/fra/1/", Some(vec![1])),
            ("zone:frankfurt", Some(vec![3])),
            ("2, 03,2", Some(vec![2, 3])),
            ("2,a", None),
            ("zone:fr", None),
            ("zone:", None),
            ("", None),
        ] {
            assert_eq!(ids(text), expected, "{text}");
        }
    }
}
