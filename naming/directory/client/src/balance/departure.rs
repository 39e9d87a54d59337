//! Takes a departing node out of all shards, by the steps that [`Departure`] selects.

use std::sync::Arc;
use std::time::Duration;

use naming::NodeId;
use naming_directory::balance::Action;
use naming_directory::balance::departure::{Departure, Next, Obstacle};
use tokio::time::{Instant, sleep};

use super::{Balancer, survey};
use crate::{Client, Error, ShardId};

/// The time for which an obstacle or the lack of a successor must last. It covers an election, or a late answer.
const CONFIRM_AFTER: Duration = Duration::from_secs(3);
/// The range of the pause between two steps. The jitter keeps two departing voters from passing the leadership back and forth.
const PAUSE_MS: std::ops::Range<u64> = 50..300;

/// The reason why a node is still a member of some shard.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum HandOverError {
    #[error(transparent)]
    Unsafe(#[from] Obstacle),
    #[error(
        "the members of shard {0} have not changed in time: look at `smartswitch directory status`, and run the command again"
    )]
    TimedOut(ShardId),
    #[error(transparent)]
    Directory(#[from] Error),
}

/// Hands the votes of `node` to other nodes, or shrinks the shards if there are none. Returns the number of voters of the
/// smallest shard. The call can be repeated after an interruption.
///
/// # Errors
/// If a shard has no quorum, would lose it, or does not change within `timeout`.
pub async fn hand_over(client: &Client, node: NodeId, timeout: Duration) -> Result<usize, HandOverError> {
    let shards = client.all_shards().await?;
    // This balancer only observes and takes steps, so it needs no goals.
    let mut balancer = Balancer::new(client.clone(), 0, None, Arc::default());
    let (mut departure, began, mut blocked) = (Departure::new(node), Instant::now(), None);
    loop {
        let mut view = balancer.observer.view(&survey::survey(client).await?, began.elapsed());
        // A shard is missing from the view if none of its members has answered. It then counts as one without a leader.
        shards.iter().for_each(|shard| _ = view.shards.entry(*shard).or_default());
        let next = departure.next_step(&view);
        blocked = next.is_err().then(|| blocked.unwrap_or_else(Instant::now));
        let step = match next {
            Err(obstacle) if blocked.is_some_and(|since| since.elapsed() > CONFIRM_AFTER) => {
                return Err(obstacle.into());
            }
            Ok(None) => return Ok(view.shards.values().map(|shard| shard.voters.len()).min().unwrap_or(0)),
            Ok(Some((shard, _))) if began.elapsed() > timeout => return Err(HandOverError::TimedOut(shard)),
            Ok(Some((shard, Next::Act(action)))) => Some((shard, action)),
            Ok(Some((shard, Next::Shrink))) if began.elapsed() > CONFIRM_AFTER => {
                Some((shard, Action::Drop(node)))
            }
            _ => None,
        };
        if let Some((shard, action)) = step
            && is_still_safe(client, shard, action).await
        {
            match balancer.take(&view, shard, action).await {
                Ok(()) => tracing::info!(%shard, "{action}: node {node} departs"),
                Err(error) => tracing::debug!(%error, %shard, "a step of a departure failed; trying again"),
            }
        }
        sleep(Duration::from_millis(fastrand::u64(PAUSE_MS))).await;
    }
}

/// Checks before a promotion that the learner has its replica and is not departing. A departing node refuses shards first, and
/// then looks for its memberships. So either this check sees the refusal, or that node sees that it is a member.
async fn is_still_safe(client: &Client, shard: ShardId, action: Action) -> bool {
    let Action::Promote { node, .. } = action else { return true };
    let answers = client.describe_all([node].into()).await;
    answers.iter().any(|(_, answer)| answer.accepts && answer.shards.iter().any(|own| own.shard == shard.0))
}
