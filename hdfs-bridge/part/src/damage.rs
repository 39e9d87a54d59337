//! Reports damaged replicas to the NameNode, which then replaces them.
//!
//! The node cannot log in with Kerberos. If its report fails, it leaves the block to clients for a while. They find the damage, and
//! report it themselves.

use std::net::SocketAddr;
use std::time::Duration;

use hdfs_bridge::locations::Replica;
use hdfs_bridge::proto::Block;
use node_budget::Budget;
use quick_cache::sync::Cache;
use tokio::time::{Instant, timeout};

use crate::namenode::NameNodeClient;

/// The user who reports. HDFS takes reports from anybody.
const USER: &str = "smartswitch";
/// How long each NameNode may take for a report. A reader waits meanwhile.
const TIMEOUT: Duration = Duration::from_secs(3);
/// How long a report is not repeated, and how long a block is left to clients if its report has failed.
const PERIOD: Duration = Duration::from_secs(600);
/// Entries in each table. A forgotten replica is reported again.
const MAX_ENTRIES: usize = 10_000;

pub(crate) struct Reports {
    namenodes: Vec<String>,
    budget: Budget,
    /// The times of reports, by the id and the generation stamp of the block, and the DataNode.
    sent: Cache<(u64, u64, SocketAddr), Instant>,
    /// The times of reports that no NameNode took, by the id of the block.
    failed: Cache<u64, Instant>,
}

impl Reports {
    pub(crate) fn new(namenodes: Vec<String>, budget: Budget) -> Self {
        Self { namenodes, budget, sent: Cache::new(MAX_ENTRIES), failed: Cache::new(MAX_ENTRIES) }
    }

    /// Reports a replica. Returns whether a NameNode knows of it now.
    pub(crate) async fn send(&self, block: &Block, replica: &Replica) -> bool {
        let key = (block.id, block.generation, replica.address);
        if is_recent(self.sent.get(&key)) {
            return true;
        }
        if self.is_left_to_clients(block) {
            return false;
        }
        let mut errors = Vec::new();
        for address in &self.namenodes {
            let report = async {
                NameNodeClient::open(address, USER, &self.budget).await?.report(block, replica).await
            };
            match timeout(TIMEOUT, report).await.unwrap_or_else(|late| Err(late.into())) {
                Ok(()) => {
                    self.sent.insert(key, Instant::now());
                    return true;
                }
                Err(error) => errors.push(format!("{address}: {error}")),
            }
        }
        tracing::warn!(
            block = block.id,
            ?errors,
            "no NameNode accepts the report of a damaged replica; clients read the block themselves"
        );
        self.failed.insert(block.id, Instant::now());
        false
    }

    /// Whether a block has a damaged replica that the node could not report.
    pub(crate) fn is_left_to_clients(&self, block: &Block) -> bool {
        is_recent(self.failed.get(&block.id))
    }
}

fn is_recent(time: Option<Instant>) -> bool {
    time.is_some_and(|time| time.elapsed() < PERIOD)
}
