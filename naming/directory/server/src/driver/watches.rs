//! Sends changes to watchers.
//!
//! There is no queue for a slow watcher: its next message is made from the state's history. Each message
//! names the change that it continues from, so a watcher notices a lost message and starts again from its
//! last change.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::RangeBounds;
use std::time::Instant;

use naming::{Name, NameRef, NodeId};
use naming_directory::replica::Replica;
use naming_directory::{Bytes, Position, ShardId};
use naming_directory_transport::Channel;
use naming_directory_transport::wire::{
    self, Failure, FailureKind, PROGRESS, event_to, position_of, position_to, response,
};
use prost::Message;

use super::Driver;
use crate::counters::count;

/// The approximate limit for the length of a message.
const MESSAGE_BYTES: usize = 1 << 20;
/// The limit for watches. Further ones are refused. A node has a few, and all nodes may use the same member.
const MAX_WATCHES: usize = 1 << 16;

/// A node and the id of its request.
type Watcher = (NodeId, u64);

struct Watch {
    shard: ShardId,
    prefix: Name,
    /// The log position up to which changes were sent.
    sent: Position,
    /// The epoch of the watcher's node when the watch began. `None`: the node was not known to live.
    epoch: Option<u64>,
}

pub(super) struct Watches {
    all: BTreeMap<Watcher, Watch>,
    next_progress: Instant,
}

impl Watches {
    pub(super) fn new() -> Self {
        Self { all: BTreeMap::new(), next_progress: Instant::now() }
    }

    pub(super) fn end(&mut self, from: NodeId, id: u64) {
        self.all.remove(&(from, id));
    }

    pub(super) fn end_all_of(&mut self, shard: ShardId) -> Vec<Watcher> {
        self.all.extract_if(.., |_, watch| watch.shard == shard).map(|(key, _)| key).collect()
    }
}

impl Driver {
    pub(super) fn watch(&mut self, from: NodeId, id: u64, shard: ShardId, watch: &wire::Watch) {
        let Ok(prefix) = NameRef::from_bytes(&watch.prefix) else {
            return self.refuse(
                from,
                id,
                Failure::new(FailureKind::Refused, "the prefix is not a valid name"),
            );
        };
        if self.watches.all.len() >= MAX_WATCHES {
            count(&self.shared.counters.watches_refused);
            return self.refuse(from, id, Failure::new(FailureKind::Busy, "too many watches"));
        }
        let (sent, epoch) =
            (position_of(watch.after), self.live_nodes.as_ref().and_then(|live| live.get(&from)));
        self.watches
            .all
            .insert((from, id), Watch { shard, prefix: prefix.to_name(), sent, epoch: epoch.copied() });
        self.notify((from, id)..=(from, id), |_| true, true);
    }

    /// Ends the watches of nodes that are down or have a new epoch. A node may begin a watch before it registers,
    /// so each watcher is told. One that still runs continues from its last change, and loses nothing.
    pub(super) fn end_stale_watches(&mut self) {
        let (Some(live), own) = (&self.live_nodes, self.shared.settings.node) else { return };
        let is_stale = |(node, _): &Watcher, watch: &mut Watch| {
            *node != own && live.get(node).is_none_or(|epoch| watch.epoch != Some(*epoch))
        };
        let stale: Vec<_> = self.watches.all.extract_if(.., is_stale).collect();
        for ((node, id), _) in stale {
            count(&self.shared.counters.watches_ended);
            self.refuse(node, id, Failure::new(FailureKind::Busy, "the watcher's registration has changed"));
        }
    }

    pub(super) fn notify_watchers(&mut self, shard: ShardId) {
        self.notify(.., |of| of == shard, false);
    }

    /// Sends a message to all watchers at regular intervals, even without changes. Skips replicas that hear
    /// no leader, so that their watchers move to another server.
    pub(super) fn report_progress(&mut self, now: Instant) {
        if now < self.watches.next_progress {
            return;
        }
        self.watches.next_progress = now + PROGRESS;
        let led: BTreeSet<ShardId> = self
            .replicas
            .iter()
            .filter(|(_, replica)| replica.group().hears_leader())
            .map(|(shard, _)| *shard)
            .collect();
        self.notify(.., |shard| led.contains(&shard), true);
    }

    /// Sends new changes to the selected watchers. With `anyway`, sends a message even without changes.
    /// Watchers at the same position share the encoded message.
    fn notify(&mut self, whom: impl RangeBounds<Watcher>, of: impl Fn(ShardId) -> bool, anyway: bool) {
        let Self { replicas, watches, shared, .. } = self;
        let mut encoded: HashMap<(ShardId, Position, &Name), Result<Next, Failure>> = HashMap::new();
        let mut failed = Vec::new();
        for (watcher, watch) in watches.all.range_mut(whom).filter(|(_, watch)| of(watch.shard)) {
            let Watch { shard, prefix, sent, .. } = watch;
            let Some(replica) = replicas.get(shard) else { continue };
            let mut anyway = anyway;
            loop {
                let next =
                    encoded.entry((*shard, *sent, &*prefix)).or_insert_with(|| next(replica, prefix, *sent));
                let next = match next {
                    Ok(next) => next,
                    Err(failure) => break failed.push((*watcher, failure.clone())),
                };
                if next.is_empty && !anyway {
                    break;
                }
                anyway = false;
                *sent = next.sent;
                let (to, id) = *watcher;
                shared.send(to, Channel::Response, next.response(id));
                if next.is_all {
                    break;
                }
            }
        }
        for ((from, id), failure) in failed {
            self.watches.end(from, id);
            self.refuse(from, id, failure);
        }
    }
}

/// The next message to watchers.
struct Next {
    /// The encoded body of the response.
    body: Vec<u8>,
    /// The log position after this message.
    sent: Position,
    /// Whether there are no changes.
    is_empty: bool,
    /// Whether there are no further changes.
    is_all: bool,
}

impl Next {
    /// The whole response. Protobuf allows its fields in any order.
    fn response(&self, id: u64) -> Bytes {
        let id = wire::Response { id, body: None };
        let mut message = Vec::with_capacity(id.encoded_len() + self.body.len());
        message.extend(id.encode_to_vec());
        message.extend_from_slice(&self.body);
        message.into()
    }
}

/// Makes the next message for watchers of `prefix` that are at position `sent`.
fn next(replica: &Replica, prefix: &Name, sent: Position) -> Result<Next, Failure> {
    let state = replica.state();
    let gap = |error: naming_directory::catalog::Gap| Failure::new(FailureKind::Gap, error);
    let (mut events, mut bytes, mut position) = (Vec::new(), 0, sent);
    let mut is_all = true;
    for changes in state.changes_since(sent).map_err(gap)? {
        if bytes >= MESSAGE_BYTES {
            is_all = false;
            break;
        }
        let concerned = changes.events.iter().filter(|event| event.concerns(prefix.as_name()));
        for event in concerned.map(event_to) {
            bytes += event.encoded_len();
            events.push(event);
        }
        position = changes.position;
    }
    // The watcher may be ahead of this replica. Its position never goes back.
    if is_all && state.position().index >= position.index {
        position = state.position();
    }
    let is_empty = events.is_empty() && is_all;
    let current = is_all && replica.group().leader().is_some();
    let changed =
        wire::Changed { after: position_to(sent), position: position_to(position), events, current };
    let mut body = Vec::new();
    response::Body::Changed(changed).encode(&mut body);
    Ok(Next { body, sent: position, is_empty, is_all })
}
