//! Errors of requests to the directory.

use std::time::Duration;

use naming::{Name, NodeId};
use naming_directory::proto::refused::Reason;
use naming_directory_transport::wire::Malformed;

use crate::ShardId;

/// An error of a request to the directory.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum Error {
    #[error(
        "no directory server named a shard for {name} within {waited:?}; asked: {}; check that they run and that this node can \
         reach them", nodes(.asked)
    )]
    NoServer { name: Name, asked: Vec<NodeId>, waited: Duration },
    #[error(
        "shard {shard} of the directory did not answer within {waited:?} ({last}); members: {}; check that a majority of them \
         runs and that they can reach each other", nodes(.members)
    )]
    NoQuorum { shard: ShardId, members: Vec<NodeId>, waited: Duration, last: String },
    #[error("the directory refused the request: {}", reason(.0))]
    Refused(Reason),
    #[error("the directory refused the request: {0}")]
    Rejected(String),
    #[error(
        "the outcome of the command is unknown, because its session expired; read the name, and repeat the command if the change \
         is missing"
    )]
    OutcomeUnknown,
    #[error("the directory was restored or replaced during the request; repeat the request")]
    Replaced,
    #[error(
        "the snapshot of shard {shard} from node {node} stopped after {chunks} chunks: {why}; start a new one"
    )]
    BrokenOff { shard: ShardId, node: NodeId, chunks: u64, why: String },
    #[error("invalid answer from a directory server: {0}; check that all nodes run compatible releases")]
    Malformed(#[from] Malformed),
}

pub(crate) fn nodes(nodes: &[NodeId]) -> String {
    match nodes {
        [] => "none".to_owned(),
        _ => nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", "),
    }
}

fn reason(reason: &Reason) -> String {
    match reason {
        Reason::Unsupported(unsupported) => {
            format!(
                "the directory has version {}, which lacks this command: upgrade all its nodes",
                unsupported.version
            )
        }
        Reason::Malformed(malformed) => malformed.problem.clone(),
        Reason::WrongShard(_) => "a name belongs to another shard".to_owned(),
        Reason::SessionUnknown(_) => "the session has expired".to_owned(),
        Reason::SequencePassed(passed) => {
            format!("command {} of the session was already executed", passed.last)
        }
        Reason::Full(full) => {
            format!("the table `{}` is full ({} items): split the shard", full.table, full.capacity)
        }
        Reason::Conflict(conflict) => format!("the record has version {}", conflict.version),
        Reason::NotFound(_) => "not found".to_owned(),
        Reason::StaleEpoch(stale) => {
            format!("the node has epoch {} or later: register it again", stale.epoch)
        }
    }
}
