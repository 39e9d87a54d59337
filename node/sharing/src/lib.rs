//! The shared configuration of a fleet, without I/O: origins, pools and routes that are configured once for all nodes.
//!
//! An operator marks sections with `fleet = true`. `smartswitch config apply` makes a new [`Version`] of them, and stores it in one
//! record of the directory. Each node merges the newest version with its own files. The commands, and the task that follows the record,
//! are in the binary's module `sharing`. `docs/shared-configuration.md` has the rules for users.
//!
//! | module | contents |
//! |---|---|
//! | `sections` | [`Sections`] by their key, such as `pool.web`, and which of them may be shared |
//! | `history` | [`History`], the content of the record, and how one version follows from another |
//! | `merge` | a node's [`State`], and which of two sections with the same key the node uses |

mod history;
mod merge;
mod sections;

pub use history::{History, Version};
pub use merge::{Merged, State};
pub use sections::{Requirement, Sections};

/// Why a version cannot be made or used.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum Refusal {
    #[error("{key} cannot be shared, because {reason}; keep it in the nodes' files, without `fleet = true`")]
    Unshareable { key: String, reason: &'static str },
    #[error("the shared sections have {0} bytes, and the limit is {limit}; keep some local, or find servers by DNS", limit = Version::MAX_BYTES)]
    TooLarge(usize),
    #[error(
        "the fleet has no section `{0}`; give a key that `smartswitch config show` lists, such as `pool.web`"
    )]
    NoSuchSection(String),
    #[error("{0} has `fleet = true` in this node's files; delete it there first")]
    StillMarked(String),
    #[error("version {0} is not stored; `smartswitch config show` lists the versions")]
    NoSuchVersion(u64),
    #[error("the shared configuration cannot be read: {0}; upgrade this node if others run a later release")]
    Malformed(String),
}

#[cfg(test)]
mod tests;
