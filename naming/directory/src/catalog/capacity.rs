//! Capacities of the state. Commands beyond a capacity are refused. All replicas must have the
//! same capacities, so a change needs a new [version](super::VERSION).

/// The limit for the length of an encoded command.
pub const MAX_COMMAND_LEN: usize = 4 << 20;
/// The limit for names or nodes in a command.
pub const MAX_BATCH: usize = 4096;
/// The limit for refused copies that a reply lists. It counts all of them.
pub const MAX_REFUSALS_LISTED: usize = 64;
/// The limit for addresses of a node.
pub const MAX_ADDRESSES: usize = 8;
/// The longest lease in milliseconds: one day.
pub const MAX_LEASE_MS: u64 = 24 * 3600 * 1000;

/// Nodes per shard.
pub const NODES: usize = 1 << 16;
/// Nodes with copies or with retired epochs, per shard.
pub const HOLDERS: usize = 1 << 20;
/// Names with copies per shard. They take about 4 GB of memory.
pub const NAMES: usize = 1 << 26;
/// Copies per name.
pub const COPIES_OF_A_NAME: usize = 64;
/// Sessions per shard.
pub const SESSIONS: usize = 1 << 16;

/// Maximum number of records that are not revocations.
pub const MUTABLE_RECORDS: usize = 64;
/// Maximum number of revocations.
pub const REVOCATIONS: usize = (1 << 14) - MUTABLE_RECORDS;
/// Maximum length of a record's key.
pub const MAX_KEY_LEN: usize = 128;
/// Maximum length of a record's value. Each change sends all of it to every node.
pub const MAX_RECORD_LEN: usize = 256 << 10;
/// Maximum length of a revocation's value.
pub const MAX_REVOCATION_LEN: usize = 1 << 10;

/// The time without a command after which a session expires: ten minutes, in milliseconds.
pub const SESSION_MS: u64 = 600_000;
/// The limit for sessions that expire with one command.
pub const EXPIRED_AT_ONCE: usize = 64;
/// The limit for names that one command checks for copies of retired holders.
pub const PURGED_AT_ONCE: usize = 256;
