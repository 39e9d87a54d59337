//! The reasons why a read goes to the DataNodes, past the cache.

/// The reason why a read is not cached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bypass {
    /// A connection to a NameNode is signed or encrypted.
    ProtectedRpc,
    /// A reply with locations is too long, or finds no room in the budget.
    LargeReply,
    /// The configuration leaves the file out.
    Excluded,
    /// The block is still written.
    Written,
    /// The client's host has a replica.
    Local,
    /// The block lacks a good replica, or has a damaged one that a client has to report.
    Damaged,
    /// The configuration leaves an erasure-coded block out, or its policy is unknown.
    ErasureCoded,
    /// A DataNode serves a read over WebHDFS.
    WebHdfs,
}

impl Bypass {
    /// All reasons, in the order of their numbers.
    pub const ALL: [Self; 8] = [
        Self::ProtectedRpc,
        Self::LargeReply,
        Self::Excluded,
        Self::Written,
        Self::Local,
        Self::Damaged,
        Self::ErasureCoded,
        Self::WebHdfs,
    ];

    /// Returns the name in the status and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::ProtectedRpc => "protected_rpc",
            Self::LargeReply => "large_reply",
            Self::Excluded => "excluded",
            Self::Written => "being_written",
            Self::Local => "local_replica",
            Self::Damaged => "damaged",
            Self::ErasureCoded => "erasure_coded",
            Self::WebHdfs => "webhdfs",
        }
    }

    /// Returns the words that follow the count in `hdfs status`.
    pub fn description(self) -> &'static str {
        match self {
            Self::ProtectedRpc => "connections with `hadoop.rpc.protection` = integrity or privacy",
            Self::LargeReply => "replies of NameNodes that were too large for the budget",
            Self::Excluded => "blocks that `include` or `exclude` leaves out",
            Self::Written => "blocks that were still being written",
            Self::Local => "blocks with a replica on the client's host",
            Self::Damaged => "blocks with damaged or missing replicas",
            Self::ErasureCoded => "blocks that `erasure_coded` leaves out, or whose policy is unknown",
            Self::WebHdfs => "reads over WebHDFS that a DataNode served",
        }
    }
}
