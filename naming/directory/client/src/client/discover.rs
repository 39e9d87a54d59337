//! Learns the shards and their members from servers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use naming::{Name, NameRef, NodeId, space};
use naming_directory_transport::wire::{self, Describe, request, response};
use tokio::time::Instant;

use super::retry::{MIN_PAUSE, Tries};
use super::{Client, Target, bytes_of};
use crate::shards::Shard;
use crate::{Error, ShardId};

impl Client {
    /// The shard of a target. Asks all known nodes if the shard is not known.
    pub(crate) async fn shard(&self, target: Target<'_>, deadline: Instant) -> Result<Arc<Shard>, Error> {
        if let Some(shard) = self.known(target) {
            return Ok(shard);
        }
        let (describe, name) = match target {
            Target::Name(name) => (Describe { name: Some(bytes_of(name)), shard: 0 }, name.to_name()),
            Target::Shard(shard) => (Describe { name: None, shard: shard.0 }, Name::root()),
        };
        let (began, mut call, mut tries) = (Instant::now(), self.0.calls.open(), Tries::default());
        loop {
            let (now, contacts) = (Instant::now(), self.shards().contacts());
            for &node in &contacts {
                let body = request::Body::Describe(describe.clone());
                if tries.is_due(node, now) && self.send(&call, node, ShardId(0), body, deadline) {
                    tries.sent(node, now, &mut self.pacing());
                }
            }
            // A caller that is out of time still gets one short round.
            let until = (now + self.backoff(began)).min(deadline.max(now + MIN_PAUSE));
            loop {
                let answer = call.next(until).await;
                let is_over = answer.is_none();
                if let Some((node, body)) = answer {
                    let latency = tries.answered(node, Instant::now());
                    latency.into_iter().for_each(|latency| self.pacing().record(node, latency));
                    self.learn(body);
                }
                // Another request may have learned the shard, too.
                match self.known(target) {
                    Some(shard) => return Ok(shard),
                    None if is_over => break,
                    None => {}
                }
            }
            if Instant::now() >= deadline {
                let (asked, waited) = (contacts.into_iter().collect(), self.0.settings.timeout);
                return Err(Error::NoServer { name, asked, waited });
            }
        }
    }

    fn known(&self, target: Target<'_>) -> Option<Arc<Shard>> {
        let shards = self.shards();
        match target {
            Target::Name(name) => shards.find(name),
            Target::Shard(id) => shards.shard(id),
        }
        .cloned()
    }

    /// Asks all known nodes for their shards, in the background. Helps when the known members are outdated.
    pub(crate) fn refresh_in_background(&self) {
        if self.0.refreshing.swap(true, Ordering::Relaxed) {
            return;
        }
        let client = self.clone();
        tokio::spawn(async move {
            client.refresh().await;
            client.0.refreshing.store(false, Ordering::Relaxed);
        });
    }

    /// Refreshes the shard map in the background, after a server has reported a split. It always starts a new refresh, because a running
    /// one may have begun before the split.
    ///
    /// The old shard stays in the map meanwhile. If it were removed, the client would accept the first description that arrives, and a
    /// near node with an outdated one would mislead it each time.
    pub(crate) fn follow_split(&self) {
        let client = self.clone();
        tokio::spawn(async move { client.refresh().await });
    }

    /// Asks all known nodes for their shards. The newest description of each shard wins.
    async fn refresh(&self) {
        let until = Instant::now() + self.0.settings.timeout / 4;
        let mut call = self.0.calls.open();
        let contacts = self.shards().contacts();
        let body = || request::Body::Describe(Describe::default());
        let asked = contacts.iter().filter(|node| self.send(&call, **node, ShardId(0), body(), until));
        for _ in 0..asked.count() {
            let Some((_, body)) = call.next(until).await else { break };
            self.learn(body);
        }
    }

    /// Asks these nodes for their shards and hints, and notes the answers. Also returns them.
    pub async fn discover(&self, nodes: BTreeSet<NodeId>) -> Vec<(NodeId, wire::Description)> {
        let directory = self.followed();
        let mut answers = self.describe_all(nodes).await;
        if directory != self.followed() {
            answers.clear();
        }
        answers.iter().for_each(|(_, answer)| self.learn(response::Body::Description(answer.clone())));
        answers
    }

    fn learn(&self, body: response::Body) {
        let response::Body::Description(description) = body else { return };
        let mut shards = self.shards();
        description.shards.iter().for_each(|shard| shards.learn(shard));
        description.elsewhere.iter().for_each(|shard| shards.learn_hint(shard));
    }

    /// Returns the shards that the client has learned, with all members as voters. They may be outdated.
    pub fn known_shards(&self) -> Vec<wire::Shard> {
        let shards = self.shards();
        shards.ids().filter_map(|id| shards.hints(id)).collect()
    }

    /// Hints for other clients: the requested shard, the shard of the nodes, and the first shard, whose leader
    /// knows all others.
    pub fn hints(&self, asked: &Describe) -> Vec<wire::Shard> {
        let (shards, nodes) = (self.shards(), space::nodes());
        let name = asked.name.as_ref().and_then(|name| NameRef::from_bytes(name).ok());
        let found = name.into_iter().chain([nodes.as_name()]).filter_map(|name| Some(shards.find(name)?.id));
        let ids: BTreeSet<ShardId> =
            [ShardId::FIRST, ShardId(asked.shard)].into_iter().chain(found).collect();
        ids.into_iter().filter_map(|id| shards.hints(id)).collect()
    }
}
