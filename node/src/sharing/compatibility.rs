//! Keeps a shared configuration from nodes whose release is too old for it. Such a node would reject the whole version, and all later ones.

use node_join::release::Release;
use node_sharing::{Requirement, Sections};

use crate::status::fleet::{Fleet, Member};

/// Maximum number of nodes, and of requirements, that a message lists.
const MAX_LISTED: usize = 10;

/// Returns the requirements that a change adds. The others do not count, so that an older node blocks no unrelated change.
pub(super) fn added(current: &Sections, next: &Sections) -> Vec<Requirement> {
    let existing = current.requirements();
    next.requirements().into_iter().filter(|requirement| !existing.contains(requirement)).collect()
}

/// Checks that all nodes meet the requirements. Returns a warning if some nodes have not told their release.
///
/// # Errors
/// A message with the nodes that are too old.
pub(super) fn check_fleet(requirements: &[Requirement], fleet: &Fleet) -> Result<Option<String>, String> {
    let Some(highest) = requirements.iter().max_by_key(|requirement| requirement.addition.release) else {
        return Ok(None);
    };
    let mut outdated = Vec::new();
    let mut unknown = Vec::new();
    for node in &fleet.nodes {
        match release_of(node) {
            Some(release) if release < highest.addition.release => outdated.push((node, release)),
            Some(_) => {}
            None => unknown.push(format!("{} ({})", node.name, node.id)),
        }
    }
    if let Some(oldest) = outdated.iter().map(|(_, release)| *release).min() {
        let nodes =
            outdated.iter().map(|(node, release)| format!("{} ({}) runs {release}", node.name, node.id));
        return Err(format!(
            "some nodes are too old for the change, so all nodes keep what they have\n  {}\n  {}\n\
             Upgrade these nodes first, or share the sections without those settings",
            list(unmet(requirements, oldest), "\n  "),
            list(nodes.collect(), "\n  "),
        ));
    }
    if !fleet.is_complete() {
        return Err(format!("{highest}, but this node does not know all nodes at the moment; try again"));
    }
    if unknown.is_empty() {
        return Ok(None);
    }
    Ok(Some(format!(
        "{highest}. If these nodes have an older one, upgrade them before they return: {}",
        list(unknown, ", ")
    )))
}

/// Checks that a node of this release can use the shared sections.
///
/// # Errors
/// A message for the joining node.
pub(super) fn check_joining_node(shared: &Sections, release: Release) -> Result<(), String> {
    let unmet = unmet(&shared.requirements(), release);
    if unmet.is_empty() {
        return Ok(());
    }
    Err(format!("upgrade this machine first, because the fleet's shared {}", list(unmet, "; ")))
}

fn release_of(node: &Member) -> Option<Release> {
    node.version.as_deref()?.parse().ok()
}

/// Describes the requirements that a release does not meet.
fn unmet(requirements: &[Requirement], release: Release) -> Vec<String> {
    let unmet = requirements.iter().filter(|requirement| requirement.addition.release > release);
    unmet.map(ToString::to_string).collect()
}

fn list(mut items: Vec<String>, separator: &str) -> String {
    if items.len() > MAX_LISTED {
        let more = items.drain(MAX_LISTED..).count();
        items.push(format!("and {more} more"));
    }
    items.join(separator)
}

#[cfg(test)]
mod tests {
    use naming::NodeId;
    use node_part::report::Report;

    use super::*;
    use crate::status::fleet::Answer;

    const PYPI: &str = "kind = 'pypi'";
    const IMMUTABLE: &str = "immutable_paths = ['/*']";

    fn origin(keys: &str) -> Sections {
        format!("[[origin]]\nname = 'a'\n{keys}").try_into().unwrap()
    }

    /// Checks a change of an origin in a fleet of these versions. A node with an empty version is down.
    fn check(before: &str, after: &str, versions: &[&str]) -> Result<Option<String>, String> {
        let answer = |version: &str| match version {
            "" => Answer::Down,
            _ => Answer::Report(Report { version: version.to_owned(), ..Report::default() }),
        };
        let node =
            |(id, version): (u64, &&str)| (NodeId::new(id).unwrap(), "r".parse().unwrap(), answer(version));
        let fleet = Fleet::new(NodeId::FIRST, (1..).zip(versions).map(node).collect());
        check_fleet(&added(&origin(before), &origin(after)), &fleet)
    }

    #[test]
    fn a_new_key_or_value_is_refused_while_an_older_node_runs() {
        let message = check("", &format!("{PYPI}\n{IMMUTABLE}"), &["0.8.0+a", "0.7.0+b"]).unwrap_err();
        let lines: Vec<&str> = message.lines().map(str::trim).collect();
        assert_eq!(
            lines[1..3],
            [
                "origin.a has `kind = \"pypi\"`, which needs release 0.8.0",
                "node 2 (0000000000000002) runs 0.7.0"
            ]
        );
        for keys in ["node_names = ['a']", "permission_folders = ['/a/']"] {
            assert!(check("", keys, &["0.8.0+a", "0.7.0+b"]).is_err(), "{keys}");
        }
        assert!(check("", IMMUTABLE, &["0.8.0+a", "0.6.0+b"]).is_err());
    }

    #[test]
    fn an_older_node_blocks_no_other_change() {
        assert_eq!(check("", PYPI, &["0.8.0+a", "0.10.0+b"]), Ok(None));
        assert_eq!(check("", IMMUTABLE, &["0.8.0+a", "0.7.0+b"]), Ok(None));
        assert_eq!(check(PYPI, "kind = 'packages'", &["0.8.0+a", "0.5.0+b", ""]), Ok(None));
        assert_eq!(check(PYPI, &format!("{PYPI}\ngrace_s = 1"), &["0.8.0+a", "0.7.0+b"]), Ok(None));
    }

    #[test]
    fn a_node_that_is_down_gives_a_warning() {
        let warning = check("", PYPI, &["0.8.0+a", ""]).unwrap().unwrap();
        assert!(warning.contains("needs release 0.8.0") && warning.contains("node 2"), "{warning}");
    }

    #[test]
    fn a_node_may_join_only_if_it_can_use_the_shared_sections() {
        let older = Release::of_joining_node(None);
        assert!(check_joining_node(&origin(PYPI), older).unwrap_err().contains("needs release 0.8.0"));
        assert_eq!(check_joining_node(&origin("kind = 'packages'"), older), Ok(()));
        assert_eq!(check_joining_node(&origin(PYPI), Release::of_joining_node(Some("0.8.0"))), Ok(()));
    }
}
