//! Every interface that the last release documents still exists. Routes below `/api` and their fields are internal, unless its manual
//! names them. `interfaces.txt` has one line for each interface:
//!
//! | line | interface |
//! |---|---|
//! | `command`, `argument`, `flag`, `preset`, `variable` | the command line and the environment |
//! | `key`, `default`, `word` | a key of the configuration, its default, and one of its choices |
//! | `chart` | a value of the Helm chart, or one of its choices |
//! | `ansible variable` | a variable of the Ansible roles |
//! | `route`, `health`, `metric` | the admin server |
//! | `field SOURCE PATH` | a JSON field of a route or a command |
//! | `files` | a form of URL for files, with a header of the response |
//! | `written` | a file from `init` or `join` |
//! | `marker` | an item that nodes store at a pool's servers |
//! | `dpdk LINE` | a line that needs the packet path |

mod offline;
mod running;
mod survey;

use std::collections::BTreeSet;

/// Released keys and metrics that are gone on purpose. The changelog names each.
const REMOVED: [&str; 2] = ["amplification_limit", "smartswitch_embedded_amplification_limited_total"];
/// Keys whose released default is gone on purpose. The changelog names each.
const WITHOUT_DEFAULT: [&str; 1] = ["kafka.view.on_error"];

/// Returns the lines that apply to this build.
fn listed() -> BTreeSet<String> {
    include_str!("interfaces.txt")
        .lines()
        .filter(|line| cfg!(feature = "dpdk") || !line.starts_with("dpdk "))
        .filter(|line| !line.split([' ', '.', '{']).any(|word| REMOVED.contains(&word)))
        .filter(|line| !WITHOUT_DEFAULT.iter().any(|key| line.starts_with(&format!("default {key} "))))
        .map(|line| line.trim_start_matches("dpdk ").to_owned())
        .collect()
}

/// Returns the rest of each line that begins with `prefix`.
fn of_kind(prefix: &str) -> Vec<String> {
    listed().iter().filter_map(|line| line.strip_prefix(prefix)).map(str::to_owned).collect()
}

fn assert_found(expected: &BTreeSet<String>, found: &BTreeSet<String>) {
    let gone = Vec::from_iter(expected.difference(found));
    assert!(gone.is_empty(), "these released interfaces are gone: {gone:#?}");
}

#[test]
fn the_changelog_names_each_removed_interface() {
    let changelog = include_str!("../../../CHANGELOG.md");
    for name in REMOVED {
        assert!(changelog.contains(&format!("`{name}`")), "{name}");
    }
}
