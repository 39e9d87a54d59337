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
const REMOVED: [&str; 18] = [
    "pool.amplification_limit",
    "dataplane.stations",
    "filter.at_least",
    "filter.at_most",
    "filter.bytes",
    "filter.contains",
    "filter.field",
    "filter.is",
    "filter.offset",
    "hdfs.web_redirect",
    "proxy.coalesce_us",
    "smartswitch_content_request_seconds",
    "smartswitch_content_response_bytes_total",
    "smartswitch_embedded_amplification_limited_total",
    "smartswitch_fabric_certificate_expires_seconds",
    "smartswitch_pool_server_alive",
    "smartswitch_proxy_server_alive",
    "smartswitch_proxy_server_requests_total",
];
/// A metric that has got the label `outcome`. The changelog says so.
const WITH_OUTCOME: &str = "metric smartswitch_content_wait_seconds";
/// Keys whose released default is gone on purpose. The changelog names each.
const WITHOUT_DEFAULT: [&str; 1] = ["kafka.view.on_error"];

/// Returns the lines that apply to this build.
fn listed() -> BTreeSet<String> {
    include_str!("interfaces.txt")
        .lines()
        .filter(|line| cfg!(feature = "dpdk") || !line.starts_with("dpdk "))
        .filter(|line| !WITHOUT_DEFAULT.iter().any(|key| line.starts_with(&format!("default {key} "))))
        .map(|line| line.trim_start_matches("dpdk "))
        .filter(|line| !is_removed(line))
        .map(with_new_labels)
        .collect()
}

fn with_new_labels(line: &str) -> String {
    if line.starts_with(WITH_OUTCOME) { line.replace('}', ",outcome}") } else { line.to_owned() }
}

fn is_removed(line: &str) -> bool {
    let subject = line.split([' ', '{']).nth(1).unwrap_or_default();
    let mut suffixes = REMOVED.iter().filter_map(|name| subject.strip_prefix(name));
    suffixes.any(|suffix| ["", "_bucket", "_count", "_sum"].contains(&suffix))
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
    for path in REMOVED {
        let name = path.rsplit('.').next().unwrap();
        assert!(changelog.contains(&format!("`{name}`")), "{name}");
    }
}
