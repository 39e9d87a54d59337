//! The client: requests to the directory.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use naming::{NameRef, NodeId};
use naming_directory::proto::Session;
use naming_directory::proto::command::Action;
use naming_directory::proto::refused::Reason;
use naming_directory::proto::reply::Outcome;
use naming_directory::{Bytes, proto};
use naming_directory_transport::identity::Fence;
use naming_directory_transport::wire::{Malformed, Response, Unwatch, request, response};
use naming_directory_transport::{Channel, Receive, Transport};
use parking_lot::{Mutex, MutexGuard};
use prost::Message;
use tokio::time::{Instant, sleep};

use crate::{Error, ShardId};

mod ask;
mod backup;
mod calls;
mod discover;
mod identity;
mod leases;
mod publish;
mod records;
mod resolve;
mod retry;
mod session;
mod snapshot;

pub use backup::Backup;
pub use leases::{LEASE, Liveness};
pub use naming_directory::catalog::Copies;
pub use publish::{Copy, Published, RefusedCopy};
pub use records::{RecordError, records_in};
pub use snapshot::Snapshot;

use ask::Answer;
pub(crate) use ask::{Role, Target};
use calls::Calls;
pub(crate) use resolve::ListedShard;
use retry::Pacing;
use session::Sessions;

use crate::shards::ShardMap;

/// Settings of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Members of the directory that the client asks first. At least one of them must answer.
    pub servers: Vec<NodeId>,
    /// The time limit of a request, with all its tries.
    pub timeout: Duration,
    /// The shortest time after which the client asks another server, too. It grows with a server's latency.
    pub try_timeout: Duration,
    /// The seed of the jitter of retries.
    pub seed: u64,
}

impl Settings {
    /// The settings of a node's own client. Its requests end in time for a second try within a [`LEASE`].
    pub fn of_node(servers: impl IntoIterator<Item = NodeId>) -> Self {
        Self { timeout: LEASE / 2, ..Self::new(servers) }
    }

    /// The default timeouts are 10 s for a request and 200 ms for a try. After 200 ms a failed leader has a
    /// successor.
    pub fn new(servers: impl IntoIterator<Item = NodeId>) -> Self {
        let servers = servers.into_iter().collect();
        let (timeout, try_timeout) = (Duration::from_secs(10), Duration::from_millis(200));
        Self { servers, timeout, try_timeout, seed: fastrand::u64(..) }
    }
}

/// A client of the directory. Clones share their state. A node has one client.
#[derive(Clone)]
pub struct Client(pub(crate) Arc<Inner>);

pub(crate) struct Inner {
    pub(crate) id: NodeId,
    pub(crate) fence: Arc<Fence>,
    pub(crate) settings: Settings,
    pub(crate) calls: Calls,
    shards: Mutex<ShardMap>,
    pacing: Mutex<Pacing>,
    /// Whether a background task looks for members.
    refreshing: AtomicBool,
    sessions: Sessions,
}

impl Client {
    /// Creates the client of node `id`. It must [receive](Receive) the node's messages of
    /// [`Channel::Response`].
    pub fn new(id: NodeId, transport: Arc<dyn Transport>, settings: Settings) -> Self {
        Self::with_fence(id, Fence::new(transport), settings)
    }

    /// Like [`Self::new`], but the client follows the same directory as the server that has this fence.
    pub fn with_fence(id: NodeId, fence: Arc<Fence>, settings: Settings) -> Self {
        let shards = Mutex::new(ShardMap::new(settings.servers.iter().copied()));
        let (calls, sessions) = (Calls::new(fence.watch()), Sessions::default());
        let (pacing, refreshing) = (Mutex::new(Pacing::new(&settings)), AtomicBool::new(false));
        Self(Arc::new(Inner { id, fence, settings, calls, shards, pacing, refreshing, sessions }))
    }

    /// Splits a shard: the names from `at` on become a new shard with the same members.
    ///
    /// # Errors
    /// If the directory refuses the command or does not answer.
    pub async fn split(&self, at: NameRef<'_>) -> Result<(), Error> {
        self.execute(Target::Name(at), Action::Split(proto::Split { at: bytes_of(at) })).await?;
        if let Some(shard) = { self.shards().find(at).map(|shard| shard.id) } {
            self.shards().forget(shard);
        }
        Ok(())
    }

    /// Enables the commands of a version in a shard. Replicas that do not know the version stop.
    ///
    /// # Errors
    /// If the shard does not answer.
    pub async fn raise_version(&self, shard: ShardId, version: u32) -> Result<(), Error> {
        self.execute(Target::Shard(shard), Action::RaiseVersion(proto::RaiseVersion { version }))
            .await
            .map(drop)
    }

    /// Executes a command exactly once.
    pub(crate) async fn execute(&self, target: Target<'_>, action: Action) -> Result<Outcome, Error> {
        let deadline = Instant::now() + self.0.settings.timeout;
        loop {
            if let Some(outcome) = self.execute_within(target, &action, deadline).await? {
                return Ok(outcome);
            }
        }
    }

    /// Executes a command at most once. Returns `None` if a split has spread the command's names over several
    /// shards. Then the caller must divide the command.
    pub(crate) async fn execute_within(
        &self,
        target: Target<'_>,
        action: &Action,
        deadline: Instant,
    ) -> Result<Option<Outcome>, Error> {
        let shard = self.shard(target, deadline).await?.id;
        match self.execute_at(shard, action, deadline).await? {
            Outcome::Refused(proto::Refused { reason: Some(reason @ Reason::WrongShard(_)) }) => {
                self.follow_split();
                if self.pause_before_retry(deadline).await { Ok(None) } else { Err(Error::Refused(reason)) }
            }
            Outcome::Refused(proto::Refused { reason: Some(reason) }) => Err(Error::Refused(reason)),
            outcome => Ok(Some(outcome)),
        }
    }

    /// Executes a command in a free session of the shard, or in a new one.
    async fn execute_at(&self, shard: ShardId, action: &Action, deadline: Instant) -> Result<Outcome, Error> {
        loop {
            let directory = self.followed();
            let mut session = match self.0.sessions.take(directory, shard) {
                Some(session) => session,
                None => self.open_session(shard).await?,
            };
            self.still_follows(directory)?;
            session.sequence += 1;
            // The sequence number is not used again, so a late execution is refused.
            let give_back = |_: &Error| self.0.sessions.give_back(directory, shard, session);
            let asked = self.send_command(shard, Some(session), action).await.inspect_err(give_back)?;
            match outcome_of(asked.body)? {
                Outcome::Refused(proto::Refused { reason: Some(Reason::SessionUnknown(reason)) }) => {
                    // All sessions of the shard are as old. The command was executed only if an earlier try
                    // arrived in time.
                    self.0.sessions.forget(shard);
                    if asked.repeated {
                        return Err(Error::OutcomeUnknown);
                    }
                    if !self.pause_before_retry(deadline).await {
                        return Err(Error::Refused(Reason::SessionUnknown(reason)));
                    }
                }
                outcome => {
                    self.0.sessions.give_back(directory, shard, session);
                    return Ok(outcome);
                }
            }
        }
    }

    async fn send_command(
        &self,
        shard: ShardId,
        session: Option<Session>,
        action: &Action,
    ) -> Result<Answer, Error> {
        let command = || proto::Command { session, action: Some(action.clone()), time_ms: 0 };
        self.ask(Target::Shard(shard), Role::Leader, || request::Body::Command(command())).await
    }

    async fn open_session(&self, shard: ShardId) -> Result<Session, Error> {
        // A retry may open two sessions. The unused one expires.
        let asked = self.send_command(shard, None, &Action::OpenSession(proto::OpenSession {})).await?;
        match outcome_of(asked.body)? {
            Outcome::SessionOpened(opened) => Ok(Session { client: opened.client, sequence: 0 }),
            Outcome::Refused(proto::Refused { reason: Some(reason) }) => Err(Error::Refused(reason)),
            _ => Err(unexpected()),
        }
    }

    /// The pause before the next attempt at something that has failed since `since`. It grows exponentially
    /// up to two seconds, and has jitter.
    pub fn backoff(&self, since: Instant) -> Duration {
        self.pacing().backoff(since.elapsed())
    }

    /// Waits before a refused request is repeated, because a server may refuse it again at once. Returns `false` if
    /// the pause would leave no time for another attempt.
    async fn pause_before_retry(&self, deadline: Instant) -> bool {
        let left = deadline.saturating_duration_since(Instant::now());
        let pause = self.pacing().backoff(self.0.settings.timeout.saturating_sub(left));
        if pause + self.0.settings.try_timeout.min(self.0.settings.timeout / 10) >= left {
            return false;
        }
        sleep(pause).await;
        true
    }

    fn pacing(&self) -> MutexGuard<'_, Pacing> {
        self.0.pacing.lock()
    }

    pub(crate) fn shards(&self) -> MutexGuard<'_, ShardMap> {
        let mut shards = self.0.shards.lock();
        if shards.directory() != self.followed() {
            shards.reset(self.followed(), self.0.fence.introducer());
        }
        shards
    }
}

impl Receive for Client {
    fn receive(&self, from: NodeId, channel: Channel, message: Bytes) {
        if channel != Channel::Response || !self.0.fence.admits(from, channel, &message) {
            return;
        }
        let Ok(Response { id, body: Some(body) }) = Response::decode(message) else { return };
        let is_watch = id != 0 && matches!(body, response::Body::Changed(_));
        if !self.0.calls.answer(from, id, body) && is_watch {
            // The watch belongs to an earlier run of this node, or the request to end it was lost.
            self.tell(from, ShardId(0), request::Body::Unwatch(Unwatch { watch: id }));
        }
    }
}

fn outcome_of(body: response::Body) -> Result<Outcome, Error> {
    match body {
        response::Body::Reply(proto::Reply { outcome: Some(outcome), .. }) => Ok(outcome),
        other => Err(error_of(other)),
    }
}

/// The error for a response that is not the expected one.
pub(crate) fn error_of(body: response::Body) -> Error {
    match body {
        response::Body::Failure(failure) => Error::Rejected(failure.text),
        _ => unexpected(),
    }
}

pub(crate) fn unexpected() -> Error {
    Error::Malformed(Malformed("the response does not match the request"))
}

pub(crate) fn bytes_of(name: NameRef<'_>) -> Bytes {
    Bytes::copy_from_slice(name.as_bytes())
}
