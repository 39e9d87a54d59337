//! Spreads replicas and leaders over the nodes, one step at a time. Each round asks all nodes for their
//! status, lets [the core](naming_directory::balance) decide on a step, and takes it.
//!
//! The leader of the first shard calls [`Balancer::round`] in a loop. Two nodes may do so at the same time
//! without harm: each change of members names the expected voters, and is refused if they have changed.
//!
//! A voter counts as dead if its server has answered neither a leader nor this node for long. Its node may still run.

use std::sync::Arc;
use std::time::{Duration, Instant};

use naming_directory::balance::{self, Action, Learner, View};
use node_budget::Counter;

use crate::{Client, Error, ShardId};

mod departure;
mod observe;
mod survey;

pub use departure::{HandOverError, hand_over};
pub use naming_directory::balance::Step;
pub use observe::{Observer, StepRequest};
pub use survey::Survey;

/// The pauses between two rounds while replicas move, and while there is nothing to do.
const BUSY: Duration = Duration::from_millis(500);
const IDLE: Duration = Duration::from_secs(5);

node_budget::atomic_counters! {
    /// Counters since the start. They only grow.
    pub struct Counters {
        /// Leaders that this node moved to spread them, or to remove a voter.
        leaders_moved,
        /// Learners that this node added to move or to add a replica.
        replicas_added,
        /// Learners that this node made voters.
        replicas_promoted,
        /// Learners that this node removed before they became voters.
        replicas_dropped,
        /// Replicas that this node told former members to delete.
        replicas_retired,
        /// Rounds of moving replicas and leaders that failed.
        balance_steps_failed,
    }
}

impl Counters {
    fn of(&self, action: Action) -> &Counter {
        match action {
            Action::Lead(_) => &self.leaders_moved,
            Action::Add(_) => &self.replicas_added,
            Action::Promote { .. } => &self.replicas_promoted,
            Action::Drop(_) => &self.replicas_dropped,
            Action::Retire(_) => &self.replicas_retired,
        }
    }
}

/// Moves replicas and leaders.
pub struct Balancer {
    client: Client,
    replicas: usize,
    observer: Observer,
    counters: Arc<Counters>,
    began: Instant,
    /// Whether a replica is moving.
    busy: bool,
}

impl Balancer {
    /// Creates a balancer that gives each shard `replicas` voters. It replaces a voter that has been silent for
    /// `replace_after`; `None`: never.
    pub fn new(
        client: Client,
        replicas: usize,
        replace_after: Option<Duration>,
        counters: Arc<Counters>,
    ) -> Self {
        let observer = Observer::new(replace_after);
        Self { client, replicas, observer, counters, began: Instant::now(), busy: false }
    }

    /// Asks for the status of all nodes, and takes one step if that improves the placement.
    ///
    /// # Errors
    /// If the directory does not answer, or refuses the step because the shard has changed.
    pub async fn round(&mut self) -> Result<Option<Step>, Error> {
        self.try_round().await.inspect_err(|_| {
            self.busy = false;
            self.counters.balance_steps_failed.add(1);
        })
    }

    /// The pause before the next round.
    pub fn pause(&self) -> Duration {
        if self.busy { BUSY } else { IDLE }
    }

    async fn try_round(&mut self) -> Result<Option<Step>, Error> {
        let survey = survey::survey(&self.client).await?;
        let view = self.observer.view(&survey, self.began.elapsed());
        let step = balance::next_step(&view, self.replicas);
        let coming =
            |shard: &balance::Shard| shard.learners.values().any(|learner| *learner != Learner::Foreign);
        self.busy = step.is_some() || view.shards.values().any(coming);
        let Some(Step { shard, action, reason }) = step else { return Ok(None) };
        self.take(&view, shard, action).await?;
        self.observer.note(shard, action, self.began.elapsed());
        self.counters.of(action).add(1);
        Ok(Some(Step { shard, action, reason }))
    }

    async fn take(&self, view: &View, id: ShardId, action: Action) -> Result<(), Error> {
        let members = self.client.members(id);
        match self.observer.request(view, id, action) {
            StepRequest::TransferLeader(node) => members.transfer_leader(node).await,
            StepRequest::ChangeMembers(change) => members.request_change(change).await,
            StepRequest::Retire { node, through } => members.retire(node, through).await,
        }
    }
}
