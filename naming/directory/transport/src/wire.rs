//! Requests and responses, as `proto/client.proto` defines them, and their conversion to valid values.

mod proto {
    #![allow(missing_docs, reason = "the definitions are the documentation")]
    #![allow(clippy::doc_markdown, clippy::large_enum_variant, reason = "generated")]
    include!(concat!(env!("OUT_DIR"), "/smartswitch.directory.client.v1.rs"));
}

pub use naming_directory::catalog::event::{Malformed, digest_of, event_of, event_to};
pub use proto::*;

use std::collections::BTreeSet;
use std::time::Duration;

use naming::NodeId;
use naming_directory::{Position, proto as log};

/// The longest time between two messages from a server to a watcher. After three times as long the watcher tries another
/// server.
pub const PROGRESS: Duration = Duration::from_secs(1);

/// The timeout of a request that names none.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(3);

impl Request {
    /// Whether a server drops the request after it has waited in a queue for this long. The request expires after half of its
    /// timeout: otherwise an overloaded server would answer each request just when its client gives up.
    pub fn has_expired(&self, queued: Duration) -> bool {
        let timeout = match (&self.body, self.timeout_ms) {
            // These free resources of the server, and are not repeated.
            (Some(request::Body::Unwatch(_) | request::Body::Release(_)), _) => return false,
            (_, 0) => DEFAULT_TIMEOUT,
            (_, ms) => Duration::from_millis(ms.into()),
        };
        queued > timeout / 2
    }
}

impl Failure {
    /// A failure of this kind with an explanation.
    pub fn new(kind: FailureKind, text: impl ToString) -> Self {
        Self { kind: kind.into(), text: text.to_string(), leader: 0 }
    }

    /// The failure of a member that does not lead. It names the leader, if that is known.
    pub fn not_leader(leader: Option<NodeId>, text: impl ToString) -> Self {
        Self { leader: leader.map_or(0, NodeId::get), ..Self::new(FailureKind::NotLeader, text) }
    }
}

impl ChangeMembers {
    /// A request to make all `changes` in one step. Unless `voters` is empty, the current voters must be exactly these. The caller
    /// has checked that new members can read the shard.
    pub fn new(voters: &BTreeSet<NodeId>, changes: &[(member_change::Kind, NodeId)]) -> Self {
        let changes =
            changes.iter().map(|(kind, node)| MemberChange { kind: (*kind).into(), node: node.get() });
        let voters = voters.iter().map(|voter| voter.get());
        Self { changes: changes.collect(), voters: voters.collect() }
    }
}

impl Description {
    /// Returns whether the server's release can have a replica of the shard.
    pub fn can_read(&self, shard: &Shard) -> bool {
        self.known_version >= shard.version
    }
}

impl Progress {
    /// Returns whether the member has acknowledged an entry. A small lag does not prove that, because the log may be short.
    pub fn has_replica(&self) -> bool {
        self.matched > 0
    }
}

impl Shard {
    /// The voters and learners, and the outgoing voters of a change of members. A node may occur twice.
    pub fn members(&self) -> impl Iterator<Item = NodeId> + '_ {
        let all = [&self.voters, &self.learners, &self.outgoing];
        all.into_iter().flatten().filter_map(|node| NodeId::new(*node))
    }
}

/// Converts a log position. A missing message is the default position.
pub fn position_of(message: Option<log::Position>) -> Position {
    message.map_or_else(Position::default, |message| Position::new(message.term, message.index))
}

/// Converts a log position to a message.
pub fn position_to(position: Position) -> Option<log::Position> {
    Some(log::Position { term: position.term, index: position.index })
}
