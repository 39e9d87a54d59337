//! Replicas and leaders are moved to where they should be, by whichever node leads the first shard.

use std::sync::Arc;
use std::time::Duration;

use naming_directory_client::ShardId;
use naming_directory_client::balance::{Balancer, Step};

use crate::{Directory, Shards};

/// Between two looks at who leads the first shard.
const LOOK: Duration = Duration::from_secs(1);
/// The name under which failed rounds are recorded.
const TASK: &str = "balance";

/// Moves what is to be moved, whenever this node leads the first shard.
pub(super) async fn keep(directory: Arc<Directory>) {
    let Shards { replicas, replace_after, .. } = directory.shards;
    let fresh =
        || Balancer::new(directory.client.clone(), replicas, replace_after, Arc::clone(&directory.balanced));
    let mut balancer = None;
    loop {
        if !directory.replicas.borrow().iter().any(|shard| shard.shard == ShardId::FIRST.0 && shard.leads) {
            // What was seen before is old by the time that it leads again.
            balancer = None;
            directory.retries.succeed(TASK);
            tokio::time::sleep(LOOK).await;
            continue;
        }
        let balancer = balancer.get_or_insert_with(fresh);
        match balancer.round().await {
            Ok(step) => {
                directory.retries.succeed(TASK);
                if let Some(Step { shard, action, reason }) = step {
                    tracing::info!(%shard, "{action}: {reason}");
                }
            }
            Err(error) => {
                let remedy = "`smartswitch directory status` shows the members of each shard";
                directory
                    .retries
                    .fail(TASK, format!("shards are not balanced at the moment: {error}; {remedy}"));
            }
        }
        tokio::time::sleep(balancer.pause()).await;
    }
}
