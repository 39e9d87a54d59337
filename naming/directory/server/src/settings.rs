//! Settings of a server.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use naming::NodeId;
use naming_directory::group::Config;
use node_budget::limit;

/// The length of a tick. Short ticks make it unlikely that two followers miss their leader in the same tick.
pub(crate) const TICK: Duration = Duration::from_millis(10);

/// The pause between two trims of the log, of the changes for watchers, and of RocksDB's write buffers. Their limits suit a busy
/// directory, and a quiet one would take hours to grow to them.
pub(crate) const TRIM: Duration = Duration::from_secs(180);

/// Settings of a node's server.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The node.
    pub node: NodeId,
    /// The directory of the store. Nothing else may use it.
    pub path: PathBuf,
    /// The behaviour with a new store.
    pub begin: Begin,
    /// Whether the server starts although its store cannot be opened, and opens it as soon as it can.
    pub waits_for_disk: bool,
    /// The settings of each group. `id` and `seed` are set when a group is opened.
    pub group: Config,
    /// The length of the changes that each state remembers for watchers.
    pub history_bytes: usize,
    /// The number of names at which a leader splits its shard. 0: never.
    pub split_names: u64,
    /// Whether balancers may place replicas on this node.
    pub accepts: bool,
    /// Whether a client may register nodes and publish copies in the name of other nodes. Only tests do.
    pub trusts_clients: bool,
    /// The time without a message after which an empty replica is removed.
    pub forget_empty_after: Duration,
    /// The rate limit for snapshots to all nodes together.
    pub snapshot_bytes_per_second: u64,
}

/// The behaviour of a node with a new store. A store that had a shard before and is empty now always waits to
/// be added.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Begin {
    /// Founds a directory with these nodes at once. All of them must begin with the same list. The caller
    /// guarantees that no disk is new because an old one was lost.
    Found(Vec<NodeId>),
    /// Waits to be added to a directory. The caller guarantees that the node was never a member.
    Join,
    /// Asks other nodes first, because the store may be new after the loss of a disk. See
    /// [`beginning`](crate::beginning). The caller sends the questions and passes on the answers with
    /// [`Server::take_answers`](crate::Server::take_answers).
    Ask {
        /// The founders of the directory, including this node. Empty: the node waits to be added.
        founders: BTreeSet<NodeId>,
        /// Other nodes that may know this one.
        peers: BTreeSet<NodeId>,
    },
}

impl Settings {
    /// Settings for a network within a building. Followers notice the loss of their leader after 200 to 400 ms.
    pub fn new(node: NodeId, path: impl Into<PathBuf>, begin: Begin) -> Self {
        let default = Config::new(node, 0);
        let group = Config {
            election_ticks: 20,
            heartbeat_ticks: 5,
            pass_time_ticks: 50,
            read_retry_ticks: 20,
            read_timeout_ticks: 300,
            // A leader may send all unsent entries in one message.
            max_uncommitted_bytes: 8 << 20,
            snapshot_bytes: limit::scaled_len(default.snapshot_bytes),
            retained_bytes: limit::scaled_len(default.retained_bytes),
            ..default
        };
        Self {
            node,
            path: path.into(),
            begin,
            waits_for_disk: false,
            group,
            history_bytes: limit::capped(16 << 20, 128) as usize,
            split_names: 1_000_000,
            accepts: true,
            trusts_clients: false,
            forget_empty_after: Duration::from_secs(60),
            snapshot_bytes_per_second: 64 << 20,
        }
    }
}
