//! Compares the releases of the fleet's nodes with what a step needs.
//!
//! A node whose release is too old for a shared configuration would reject the whole version, and all later ones. A node before
//! [`Release::OLDEST_PEER`] completes a handshake with this release, so `upgrade` and a join have to refuse it.

use std::fmt;

use node_join::release::Release;
use node_sharing::{Requirement, Sections};
use serde::Deserialize;

use crate::status::fleet::gather::INCOMPLETE;

/// Maximum number of nodes, and of requirements, that a message lists.
const MAX_LISTED: usize = 10;

/// The releases of all nodes. It has only those fields of `/api/fleet` that a node of any release sends.
#[derive(Deserialize)]
pub(crate) struct Versions {
    nodes: Vec<NodeVersion>,
}

#[derive(Deserialize)]
struct NodeVersion {
    id: String,
    name: String,
    /// `None` if the node is down or silent.
    version: Option<String>,
    problems: Vec<String>,
}

impl NodeVersion {
    fn release(&self) -> Option<Release> {
        self.version.as_deref()?.parse().ok()
    }
}

impl fmt::Display for NodeVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.name, self.id)
    }
}

impl Versions {
    /// Returns a line for each node that runs a release before `needed`, or `None` if there is no such node.
    fn list_older(&self, needed: Release) -> Option<String> {
        let releases = self.nodes.iter().filter_map(|node| Some((node, node.release()?)));
        let older = releases.filter(|(_, release)| *release < needed);
        list(older.map(|(node, release)| format!("{node} runs {release}")).collect(), "\n  ")
    }

    /// Names the nodes that have not told their release. Returns `None` if all have.
    fn list_unknown(&self) -> Option<String> {
        let unknown = self.nodes.iter().filter(|node| node.release().is_none());
        list(unknown.map(ToString::to_string).collect(), ", ")
    }

    /// Returns whether the node that has gathered the versions knew all nodes.
    fn is_complete(&self) -> bool {
        !self.nodes.iter().flat_map(|node| &node.problems).any(|problem| problem == INCOMPLETE)
    }
}

/// Checks that this release works beside all nodes. Returns a warning if some releases are unknown. That is no error, because a
/// fleet with a dead node or without its directory may need the upgrade.
///
/// # Errors
/// A message with the nodes that are too old.
pub(crate) fn check_upgrade(versions: &Versions) -> Result<Option<String>, String> {
    let needed = Release::OLDEST_PEER;
    if let Some(older) = versions.list_older(needed) {
        return Err(format!(
            "nothing has changed, because this release needs at least {needed} on all nodes\n  {older}\n\
             Install release {needed} on these nodes first, and then repeat the upgrade (docs/upgrading.md)"
        ));
    }
    if !versions.is_complete() {
        return Ok(Some(unchecked_upgrade("this node does not know all nodes at the moment")));
    }
    Ok(versions.list_unknown().map(|nodes| unchecked_upgrade(&format!("these nodes do not answer: {nodes}"))))
}

/// Returns the warning for an upgrade that could not check all releases for this reason.
pub(crate) fn unchecked_upgrade(reason: &str) -> String {
    format!("all nodes need at least release {}, but not all were checked: {reason}", Release::OLDEST_PEER)
}

/// Returns the requirements that a change adds. The others do not count, so that an older node blocks no unrelated change.
pub(super) fn added(current: &Sections, next: &Sections) -> Vec<Requirement> {
    let existing = current.requirements();
    next.requirements().into_iter().filter(|requirement| !existing.contains(requirement)).collect()
}

/// Checks that all nodes meet the requirements. Returns a warning if some nodes have not told their release.
///
/// # Errors
/// A message with the nodes that are too old.
pub(super) fn check_fleet(
    requirements: &[Requirement],
    versions: &Versions,
) -> Result<Option<String>, String> {
    let Some(highest) = requirements.iter().max_by_key(|requirement| requirement.addition.release) else {
        return Ok(None);
    };
    let oldest = versions.nodes.iter().filter_map(NodeVersion::release).min();
    if let Some(unmet) = oldest.and_then(|oldest| list(unmet(requirements, oldest), "\n  "))
        && let Some(older) = versions.list_older(highest.addition.release)
    {
        return Err(format!(
            "some nodes are too old for the change, so all nodes keep what they have\n  {unmet}\n  {older}\n\
             Upgrade these nodes first, or share the sections without those settings"
        ));
    }
    if !versions.is_complete() {
        return Err(format!("{highest}, but this node does not know all nodes at the moment; try again"));
    }
    let warning = |nodes| {
        format!("{highest}. If these nodes have an older one, upgrade them before they return: {nodes}")
    };
    Ok(versions.list_unknown().map(warning))
}

/// Checks that a node of this release can use the shared sections.
///
/// # Errors
/// A message for the joining node.
pub(super) fn check_joining_node(shared: &Sections, release: Release) -> Result<(), String> {
    match list(unmet(&shared.requirements(), release), "; ") {
        Some(unmet) => Err(format!("upgrade this machine first, because the fleet's shared {unmet}")),
        None => Ok(()),
    }
}

/// Describes the requirements that a release does not meet.
fn unmet(requirements: &[Requirement], release: Release) -> Vec<String> {
    let unmet = requirements.iter().filter(|requirement| requirement.addition.release > release);
    unmet.map(ToString::to_string).collect()
}

/// Joins the first items, and counts the rest. Returns `None` if there are none.
fn list(mut items: Vec<String>, separator: &str) -> Option<String> {
    if items.is_empty() {
        return None;
    }
    if items.len() > MAX_LISTED {
        let more = items.drain(MAX_LISTED..).count();
        items.push(format!("and {more} more"));
    }
    Some(items.join(separator))
}

#[cfg(test)]
mod tests {
    use naming::NodeId;
    use node_part::report::Report;

    use super::*;
    use crate::status::fleet::{Answer, Fleet};

    const NEW_KEY: &str = "stale_if_error = true";

    fn origin(keys: &str) -> Sections {
        format!("[[origin]]\nname = 'a'\n{keys}").try_into().unwrap()
    }

    /// Returns a fleet of these versions. A node with an empty version is down.
    fn fleet(versions: &[&str]) -> Versions {
        let answer = |version: &str| match version {
            "" => Answer::Down,
            _ => Answer::Report(Report { version: version.to_owned(), ..Report::default() }),
        };
        let node =
            |(id, version): (u64, &&str)| (NodeId::new(id).unwrap(), "r".parse().unwrap(), answer(version));
        let fleet = Fleet::new(NodeId::FIRST, (1..).zip(versions).map(node).collect());
        serde_json::from_value(serde_json::to_value(fleet).unwrap()).unwrap()
    }

    /// Checks a change of an origin in a fleet of these versions.
    fn check(before: &str, after: &str, versions: &[&str]) -> Result<Option<String>, String> {
        check_fleet(&added(&origin(before), &origin(after)), &fleet(versions))
    }

    #[test]
    fn a_new_key_is_refused_while_an_older_node_runs() {
        let message = check("", NEW_KEY, &["0.9.0+a", "0.8.0+b"]).unwrap_err();
        let lines: Vec<&str> = message.lines().map(str::trim).collect();
        assert_eq!(
            lines[1..3],
            [
                "origin.a has `stale_if_error`, which needs release 0.9.0",
                "node 2 (0000000000000002) runs 0.8.0"
            ]
        );
    }

    #[test]
    fn an_older_node_blocks_no_other_change() {
        assert_eq!(check("", NEW_KEY, &["0.9.0+a", "0.10.0+b"]), Ok(None));
        assert_eq!(check("", "kind = 'pypi'", &["0.9.0+a", "0.8.0+b", ""]), Ok(None));
        assert_eq!(check(NEW_KEY, &format!("{NEW_KEY}\ngrace_s = 1"), &["0.9.0+a", "0.8.0+b"]), Ok(None));
    }

    #[test]
    fn a_node_that_is_down_gives_a_warning() {
        let warning = check("", NEW_KEY, &["0.9.0+a", ""]).unwrap().unwrap();
        assert!(warning.contains("needs release 0.9.0") && warning.contains("node 2"), "{warning}");
    }

    #[test]
    fn an_upgrade_warns_if_it_cannot_check_all_nodes() {
        assert_eq!(check_upgrade(&fleet(&["0.8.0+a", "0.10.0+b"])), Ok(None));
        let warning = check_upgrade(&fleet(&["0.8.0+a", ""])).unwrap().unwrap();
        assert!(warning.contains("release 0.8.0") && warning.contains("node 2"), "{warning}");
        let mut cut_off = fleet(&["0.8.0+a"]);
        cut_off.nodes[0].problems.push(INCOMPLETE.to_owned());
        assert!(check_upgrade(&cut_off).unwrap().unwrap().contains("does not know all nodes"));
    }

    #[test]
    fn a_node_may_join_only_if_it_can_use_the_shared_sections() {
        let older = Release::OLDEST_PEER;
        assert!(check_joining_node(&origin(NEW_KEY), older).unwrap_err().contains("needs release 0.9.0"));
        assert_eq!(check_joining_node(&origin("kind = 'pypi'"), older), Ok(()));
        assert_eq!(check_joining_node(&origin(NEW_KEY), "0.9.0".parse().unwrap()), Ok(()));
    }
}
