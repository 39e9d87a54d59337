//! Describes the node's shards, for clients and operators.

use naming_directory_transport::{control, wire};

use super::Driver;

impl Driver {
    pub(super) fn describe(&self) -> Vec<wire::Shard> {
        let running = self.replicas.iter().filter_map(|(shard, replica)| control::describe(*shard, replica));
        let failed = self.failed.iter().map(|(shard, failure)| wire::Shard {
            shard: shard.0,
            failure: failure.clone(),
            ..wire::Shard::default()
        });
        running.chain(failed).collect()
    }
}
