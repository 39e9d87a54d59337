//! Watches the names under a prefix.
//!
//! A watch begins with a listing and continues with changes. Each event describes the new *state* of a name,
//! so repeated events are harmless. If a server fails, another server continues after the last change. If no
//! server has that part of the log any more, or if the shard was split, the watch sends a new listing. It
//! replaces everything that the reader knew. So no change is ever lost. A new or restored directory is listed again too.

use std::time::Duration;

use naming::{Name, NodeId};
use naming_directory::catalog::{Change, Event};
use naming_directory::{DirectoryId, Position};
use naming_directory_transport::wire::{
    self, FailureKind, Freshness, PROGRESS, event_of, position_of, position_to, request, response,
};
use tokio::time::{Instant, sleep, sleep_until};

use crate::client::{ListedShard, Target, bytes_of};
use crate::{Client, Error, ShardId};

/// The shortest time between two starts of a watch.
const PAUSE: Duration = Duration::from_millis(100);
/// The time without a message after which a watch continues at another server.
const SILENCE: Duration = PROGRESS.saturating_mul(3);

/// A message to the reader of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seen {
    /// The state of all names from `from` to `until`. It replaces everything that the reader knew of them.
    Listing {
        /// The first name of the range.
        from: Name,
        /// The first name behind the range. `None`: the range ends with the prefix.
        until: Option<Name>,
        /// The state of the names. It contains everything that was acknowledged before the request, and may
        /// contain later changes, which are then repeated.
        events: Vec<Event>,
    },
    /// Changes of names. May be empty, so that the reader can end the watch.
    Changes {
        /// The first name of the listing that the changes belong to.
        from: Name,
        /// The new state of the names, oldest change first.
        events: Vec<Event>,
    },
}

/// A watch of the names under a prefix in one shard. [`Client::watch`] starts it.
pub struct Watch {
    client: Client,
    prefix: Name,
    /// Whether listings include the nodes whose lease has expired.
    with_down_nodes: bool,
    /// The first name of the range.
    from: Name,
    /// The first name of the next watch, if there is one.
    until: Option<Name>,
    /// The shard and the last change that was sent. `None` if a listing is needed.
    at: Option<(ShardId, Position)>,
    /// The directory of the last listing.
    directory: Option<DirectoryId>,
    /// A counter that selects the next server.
    turn: usize,
    /// The time of the last listing or message with changes.
    heard: Instant,
}

/// The reason why a server's stream of changes ended.
enum Ended {
    /// Another server may continue.
    Lost,
    /// A new listing is needed.
    Gap,
}

impl Client {
    /// Watches the names under `prefix` and calls `seen` until it returns `false`. If several shards contain
    /// the names, each shard has its own task with a clone of `seen`, and its changes arrive in order.
    ///
    /// # Errors
    /// If the directory does not answer the first listing. Later listings are repeated until it answers.
    pub async fn watch(
        &self,
        prefix: Name,
        seen: impl FnMut(Seen) -> bool + Send + Clone + 'static,
    ) -> Result<(), Error> {
        Watch::new(self.clone(), prefix.clone(), prefix, None).start(seen).await
    }

    /// Watches all registered nodes. Listings include dead nodes, in the form of [`Self::registrations`].
    ///
    /// # Errors
    /// As [`Self::watch`].
    pub async fn watch_registrations(
        &self,
        seen: impl FnMut(Seen) -> bool + Send + Clone + 'static,
    ) -> Result<(), Error> {
        let prefix = naming::space::nodes();
        Watch { with_down_nodes: true, ..Watch::new(self.clone(), prefix.clone(), prefix, None) }
            .start(seen)
            .await
    }
}

impl Watch {
    fn new(client: Client, prefix: Name, from: Name, until: Option<Name>) -> Self {
        let turn = client.0.id.get() as usize;
        Self {
            client,
            prefix,
            from,
            until,
            with_down_nodes: false,
            at: None,
            directory: None,
            turn,
            heard: Instant::now(),
        }
    }

    async fn start(
        mut self,
        mut seen: impl FnMut(Seen) -> bool + Send + Clone + 'static,
    ) -> Result<(), Error> {
        if self.list(&mut seen).await? {
            self.spawn(seen);
        }
        Ok(())
    }

    fn spawn(self, seen: impl FnMut(Seen) -> bool + Send + Clone + 'static) {
        tokio::spawn(self.run(seen));
    }

    async fn run(mut self, mut seen: impl FnMut(Seen) -> bool + Send + Clone + 'static) {
        loop {
            let Some((shard, after)) = self.at else {
                match self.list(&mut seen).await {
                    Ok(true) => continue,
                    Ok(false) => return,
                    Err(error) => {
                        tracing::warn!(%error, prefix = %self.prefix, "a watch of the directory is interrupted; trying again");
                        // An invalid answer may arrive at once. Do not repeat the request at once.
                        sleep(PROGRESS + self.client.backoff(self.heard)).await;
                        continue;
                    }
                }
            };
            let earliest = Instant::now() + PAUSE.max(self.client.backoff(self.heard));
            let replaced = self.client.has_left(self.directory);
            let ended = tokio::select! {
                biased;
                () = replaced => Some(Ended::Gap),
                ended = self.follow(shard, after, &mut seen) => ended,
            };
            match ended {
                Some(Ended::Lost) => {
                    self.turn = self.turn.wrapping_add(1);
                    self.client.refresh_in_background();
                }
                Some(Ended::Gap) => self.at = None,
                None => return,
            }
            // A stream that ended at once may end at once on the next server, too.
            sleep_until(earliest).await;
        }
    }

    /// Sends a listing. Returns whether to continue.
    async fn list(
        &mut self,
        seen: &mut (impl FnMut(Seen) -> bool + Send + Clone + 'static),
    ) -> Result<bool, Error> {
        let (prefix, from) = (self.prefix.as_name(), self.from.as_name());
        let directory = self.client.followed();
        let ListedShard { shard, position, until, mut events } =
            self.client.list_shard(prefix, from, Freshness::Linearizable, self.with_down_nodes).await?;
        self.client.still_follows(directory)?;
        self.directory = directory.or(self.client.followed());
        (self.at, self.heard) = (Some((shard, position)), Instant::now());
        let until = until.filter(|until| until.as_name().starts_with(prefix));
        let ends = until.filter(|until| self.until.as_ref().is_none_or(|known| until < known));
        let (rest, until) = (ends.clone(), ends.or_else(|| self.until.clone()));
        // Another watch covers the names outside the range.
        events.retain(|event| self.covers(event) && until.as_ref().is_none_or(|until| event.name < *until));
        let go_on = seen(Seen::Listing { from: self.from.clone(), until, events });
        if let Some(rest) = rest.filter(|_| go_on) {
            // The remaining names are in another shard.
            let until = self.until.replace(rest.clone());
            Self::new(self.client.clone(), self.prefix.clone(), rest, until).spawn(seen.clone());
        }
        Ok(go_on)
    }

    /// Reads the changes from one server until its stream ends. Returns `None` if the reader ended the watch.
    async fn follow(
        &mut self,
        shard: ShardId,
        mut after: Position,
        seen: &mut impl FnMut(Seen) -> bool,
    ) -> Option<Ended> {
        let deadline = Instant::now() + self.client.0.settings.timeout;
        let Ok(known) = self.client.shard(Target::Shard(shard), deadline).await else {
            return Some(Ended::Gap);
        };
        let node = self.pick(&known.members);
        let client = self.client.clone();
        let mut call = client.0.calls.open();
        let watch = wire::Watch { prefix: bytes_of(self.prefix.as_name()), after: position_to(after) };
        client.send(&call, node, shard, request::Body::Watch(watch), Instant::now() + SILENCE);
        let ended = loop {
            let Some((_, body)) = call.next(Instant::now() + SILENCE).await else {
                break Some(Ended::Lost);
            };
            match body {
                response::Body::Changed(changed) => match self.take(&mut after, shard, changed, seen) {
                    Ok(true) => {}
                    Ok(false) => break None,
                    Err(ended) => break Some(ended),
                },
                response::Body::Failure(failure) if failure.kind() == FailureKind::Gap => {
                    break Some(Ended::Gap);
                }
                // The server has no replica or too many watches, or it has ended the watch.
                _ => break Some(Ended::Lost),
            }
        };
        client.tell(node, shard, request::Body::Unwatch(wire::Unwatch { watch: call.id }));
        ended
    }

    fn take(
        &mut self,
        after: &mut Position,
        shard: ShardId,
        changed: wire::Changed,
        seen: &mut impl FnMut(Seen) -> bool,
    ) -> Result<bool, Ended> {
        self.heard = Instant::now();
        if position_of(changed.after).index > after.index {
            // The message before this one was lost.
            return Err(Ended::Lost);
        }
        let events: Result<Vec<Event>, _> = changed.events.into_iter().map(event_of).collect();
        let mut events = events.map_err(|_| Ended::Gap)?;
        events.retain(|event| self.covers(event));
        let split = events.iter().any(|event| event.change == Change::Split);
        *after = position_of(changed.position);
        self.at = Some((shard, *after));
        let go_on = seen(Seen::Changes { from: self.from.clone(), events });
        if split && go_on {
            // Some of the names are in another shard now.
            self.client.shards().forget(shard);
            return Err(Ended::Gap);
        }
        Ok(go_on)
    }

    /// Whether an event belongs to this watch. In a new directory, one shard may have the ranges of several watches.
    fn covers(&self, event: &Event) -> bool {
        matches!(event.change, Change::Split | Change::HolderRetired { .. })
            || (event.name >= self.from && self.until.as_ref().is_none_or(|until| event.name < *until))
    }

    /// Selects this node first if it is a member, then the members in turn.
    fn pick(&self, members: &[NodeId]) -> NodeId {
        let own = self.client.0.id;
        let first = self.turn == own.get() as usize && members.contains(&own);
        let turn = members.get(self.turn % members.len().max(1)).copied();
        if first { own } else { turn.unwrap_or(own) }
    }
}
