//! The shared configuration in a node. The crate `node_sharing` has the rules, and `reload/shared.rs` gives a version to the parts.
//!
//! | module | contents |
//! |---|---|
//! | `cli` | `smartswitch config apply`, `diff`, `show` and `rollback` |
//! | `api` | the routes of those commands, which write the directory's record |
//! | `compatibility` | refuses a change, a joining node or an upgrade if the release of a node is too old for it |
//! | `follow` | the task that applies the record's newest version, and its status |
//! | `state` | the file with the version that the node runs |
//! | `rollout` | describes which version each node runs |

pub(crate) mod api;
pub(crate) mod cli;
pub(crate) mod compatibility;
pub(crate) mod follow;
pub(crate) mod rollout;
pub(crate) mod state;

use naming_directory_part::{Directory, Record};
use node_join::release::Release;
use node_sharing::{History, Refusal};

/// The name of the shared configuration in the status.
pub(crate) const PART: &str = "config";
/// The key of the record in the directory.
const RECORD: &str = "config";

fn history_in(record: Option<&Record>) -> Result<History, Refusal> {
    record.map_or_else(|| Ok(History::default()), |record| History::decode(&record.value))
}

/// Checks that a node of this release can use the newest version.
///
/// # Errors
/// A message for the joining node.
pub(crate) fn check_joining_node(directory: &Directory, release: Release) -> Result<(), String> {
    let record = directory.records().watch().borrow().get(RECORD).cloned();
    // A later release may have written the record, and the joining node may be able to read it.
    let history = history_in(record.as_ref()).unwrap_or_default();
    compatibility::check_joining_node(&history.newest().sections, release)
}

/// Describes how a node's files differ from the fleet's sections. The arguments are those fields of [`node_sharing::Merged`].
pub(crate) fn notes(overrides: &[String], unapplied: &[String]) -> Vec<String> {
    let overridden =
        |key| format!("a local section overrides {key}; to use the fleet's, delete it and reload");
    let differs = |key| {
        format!(
            "{key} has `fleet = true`, but the fleet does not have it in this form; `smartswitch config diff` shows what `config apply` would change"
        )
    };
    overrides.iter().map(overridden).chain(unapplied.iter().map(differs)).collect()
}
