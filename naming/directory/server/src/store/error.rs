//! Errors of the store.

use std::path::PathBuf;

use naming::NodeId;
use naming_directory::ShardId;

use super::identity::FORMAT;

/// An error of a node's disk.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum StoreError {
    #[error("{path}: {problem}; check that it is a directory that this process may write to, and that its disk is not full", path = path.display())]
    Io { path: PathBuf, problem: std::io::Error },
    #[error(
        "{path} contains `{file}` and is not a directory store: give the directory its own folder",
        path = path.display(), file = file.display()
    )]
    NotEmpty { path: PathBuf, file: PathBuf },
    #[error(
        "{path} belongs to node {owner}, this is node {node}: give each node its own folder, or start this \
         one as node {owner}",
        path = path.display()
    )]
    OtherNode { path: PathBuf, owner: NodeId, node: NodeId },
    #[error(
        "{path} has format {format}, this release reads formats up to {FORMAT}: upgrade this node",
        path = path.display()
    )]
    NewerFormat { path: PathBuf, format: u32 },
    #[error("{path} has no valid identity: {REPLACE}", path = path.display())]
    Identity { path: PathBuf },
    #[error("{path} has lost its database: {REPLACE}", path = path.display())]
    NoDatabase { path: PathBuf },
    #[error("{path} is in use by another process: stop that one first", path = path.display())]
    InUse { path: PathBuf },
    #[error("cannot open {path}: {problem}; check that the disk works and is not full; only if the store is damaged, {REPLACE}", path = path.display())]
    Open { path: PathBuf, problem: rocksdb::Error },
    #[error("the log or state of shard {shard} is damaged: {problem}; {REPLACE}")]
    Damaged { shard: ShardId, problem: String },
    #[error("cannot read the store: {0}")]
    Read(rocksdb::Error),
    #[error("cannot write the store: {0}; check that the disk is not full")]
    Write(rocksdb::Error),
}

impl StoreError {
    /// Returns whether the disk has failed, which may pass. Damaged or foreign data stays as it is.
    pub(crate) fn is_of_disk(&self) -> bool {
        match self {
            Self::Io { .. } | Self::Write(_) => true,
            Self::Open { problem, .. } => problem.kind() == rocksdb::ErrorKind::IOError,
            _ => false,
        }
    }
}

/// The remedy for damage. A member without its promises must not vote under the same id.
const REPLACE: &str = "delete only `directory` in this node's data folder, because `pki` beside it may hold the only copy of the CA's \
    key; run `smartswitch directory remove-node` for this node on another one, and add the node again under another id";
