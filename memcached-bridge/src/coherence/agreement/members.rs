//! The members of a pool: the nodes that the directory lists, those that have just said `Hello`, and those that the
//! directory has given up but that still answer. The last ones may still write, so homes ask for their promises.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fabric_dataplane::time::Nanos;
use naming::NodeId;

use super::{Message, Outbox, Uncounted};
use crate::random::Random;

/// Time within which the directory lists a new node. Until then, its greeting makes it a member.
const NEWCOMER: Duration = Duration::from_secs(10);
/// The longest time between two greetings of a node that has not answered.
const GREETING_PAUSE: Duration = Duration::from_millis(125);

/// The nodes of a pool, as the directory lists them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct View {
    /// Changes when this node's registration has lapsed. The first view of a session has all nodes that had joined the pool when this node
    /// was registered again.
    pub session: u64,
    /// The epoch of this node's registration.
    pub epoch: u64,
    /// The live nodes that may write to the pool, this one included.
    pub peers: BTreeMap<NodeId, Peer>,
    /// The live nodes that do not serve the pool.
    pub outsiders: BTreeSet<NodeId>,
    /// Nodes that have stopped in order, with their epochs.
    pub stopped: BTreeMap<NodeId, u64>,
    /// Whether this node's previous run has stopped in order. Then none of its writes is on the way.
    pub follows_stop: bool,
    /// Why `peers` may lack a node that uses the pool's servers. `None` if the list is complete.
    pub blind_spot: Option<Uncounted>,
}

impl View {
    /// Returns whether the node is known not to write to the pool.
    fn rules_out(&self, node: NodeId) -> bool {
        self.outsiders.contains(&node) || self.stopped.contains_key(&node)
    }
}

/// A node that may write to a pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Whether it has published the pool. If not, its names may not have arrived yet.
    pub is_home: bool,
    /// Equal for nodes that are near each other.
    pub zone: u64,
}

#[derive(Debug)]
pub(super) struct Members {
    pub(super) this: NodeId,
    /// The hash of [`Message::Hello`].
    pub(super) hash: u64,
    pub(super) view: Option<View>,
    /// The members without this node.
    pub(super) others: BTreeSet<NodeId>,
    /// Time and epoch of each recent `Hello`.
    newcomers: BTreeMap<NodeId, (Nanos, u64)>,
    /// Members that have not welcomed this node yet, each with the flag `adopts` of its `Hello`.
    greeted: BTreeMap<NodeId, bool>,
    /// Those of them that have not answered at all.
    silent: BTreeSet<NodeId>,
    /// Number of each `Hello`. It changes when all members are greeted anew.
    number: u64,
    next_greeting: Nanos,
    pause: Duration,
}

/// The effect of an update on the members.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Changes {
    pub(super) any: bool,
    /// Whether a member is gone that has neither welcomed this node nor stopped in order.
    pub(super) lost_silent: bool,
}

impl Members {
    pub(super) fn new(this: NodeId, hash: u64, run: u64, lease: Duration) -> Self {
        Self {
            this,
            hash,
            view: None,
            others: BTreeSet::new(),
            newcomers: BTreeMap::new(),
            greeted: BTreeMap::new(),
            silent: BTreeSet::new(),
            number: run,
            next_greeting: Nanos(0),
            pause: GREETING_PAUSE.min(lease / 8),
        }
    }

    pub(super) fn contains(&self, node: NodeId) -> bool {
        node == self.this || self.others.contains(&node)
    }

    /// Returns whether a member may get leases. One that the directory has given up may not, because a node that joins would not know it.
    pub(super) fn may_cache(&self, node: NodeId) -> bool {
        node == self.this || self.is_listed(node) || self.newcomers.contains_key(&node)
    }

    /// Returns whether a member may get promises. It must have answered a `Hello`, which shows that it puts keys into the same buckets.
    pub(super) fn may_be_promised(&self, node: NodeId) -> bool {
        self.view.is_some() && self.may_cache(node) && !self.silent.contains(&node)
    }

    pub(super) fn have_all_answered(&self) -> bool {
        self.view.is_some() && self.silent.is_empty()
    }

    pub(super) fn have_all_welcomed(&self) -> bool {
        self.view.is_some() && self.greeted.is_empty()
    }

    /// Returns the home of a bucket in this node's zone, by rendezvous hashing. Nodes need not agree on it: a further home only costs more.
    pub(super) fn home_of(&self, bucket: u32) -> Option<NodeId> {
        let peers = &self.view.as_ref()?.peers;
        let zone = peers.get(&self.this).map(|peer| peer.zone);
        let homes = peers.iter().filter(|(_, peer)| peer.is_home && Some(peer.zone) == zone);
        let salt = Random(bucket.into()).word();
        let home = homes.map(|(node, _)| *node).max_by_key(|node| Random(node.get() ^ salt).word());
        // There is none if the directory is too full for the nodes' names.
        home.or(Some(self.this))
    }

    /// Returns whether the directory lists the node as a live member.
    pub(super) fn is_listed(&self, node: NodeId) -> bool {
        self.view.as_ref().is_some_and(|view| view.peers.contains_key(&node))
    }

    /// Applies a view of the directory. New members are greeted by the next [`poll`](Self::poll).
    pub(super) fn set_view(&mut self, view: View, keeps: impl Fn(NodeId) -> bool, now: Nanos) -> Changes {
        let mut is_larger = false;
        for node in view.peers.keys() {
            is_larger |= self.admit(*node);
        }
        self.newcomers.retain(|node, (_, epoch)| view.stopped.get(node) != Some(epoch));
        self.view = Some(view);
        let changes = self.forget(keeps, now);
        Changes { any: changes.any || is_larger, ..changes }
    }

    /// Notes a `Hello`.
    pub(super) fn add_newcomer(&mut self, node: NodeId, epoch: u64, now: Nanos) {
        // A late `Hello` of an earlier run must not make the node look stopped. The epoch 0 is unknown, so it may be the latest.
        let epoch = if epoch == 0 { u64::MAX } else { epoch };
        let known = self.newcomers.get(&node).map_or(0, |(_, known)| *known);
        let has_stopped = self.view.as_ref().and_then(|view| view.stopped.get(&node)) == Some(&epoch);
        if !has_stopped {
            self.newcomers.insert(node, (now, epoch.max(known)));
            self.admit(node);
        }
    }

    /// Notes an `Ask`, which shows that its sender serves the pool. Returns whether the sender is a new member.
    pub(super) fn note_ask(&mut self, from: NodeId) -> bool {
        self.view.as_ref().is_some_and(|view| !view.rules_out(from)) && self.admit(from)
    }

    fn admit(&mut self, node: NodeId) -> bool {
        let is_new = node != self.this && self.others.insert(node);
        if is_new {
            self.greeted.insert(node, true);
            self.silent.insert(node);
            self.next_greeting = Nanos(0);
        }
        is_new
    }

    /// Forgets the members that are gone. `keeps` decides about those that the directory has given up.
    pub(super) fn forget(&mut self, keeps: impl Fn(NodeId) -> bool, now: Nanos) -> Changes {
        let (Some(view), mut changes) = (&self.view, Changes::default()) else { return Changes::default() };
        self.newcomers.retain(|_, (came, _)| now.since(*came) < NEWCOMER);
        self.others.retain(|node| {
            let may_write = !view.rules_out(*node) && keeps(*node);
            let stays = view.peers.contains_key(node) || self.newcomers.contains_key(node) || may_write;
            if !stays {
                self.silent.remove(node);
                changes.any = true;
                changes.lost_silent |=
                    self.greeted.remove(node).is_some() && !view.stopped.contains_key(node);
            }
            stays
        });
        changes
    }

    /// Greets all members anew. Answers to earlier greetings do not count.
    pub(super) fn greet_all(&mut self, adopts: bool) {
        self.number = self.number.wrapping_add(1);
        self.greeted = self.others.iter().map(|node| (*node, adopts)).collect();
        self.silent.clone_from(&self.others);
        self.next_greeting = Nanos(0);
    }

    /// Asks all members for another `Welcome`. Those that still have to drop their caches are told so again.
    pub(super) fn greet_again(&mut self) {
        self.number = self.number.wrapping_add(1);
        self.others.iter().for_each(|node| _ = self.greeted.entry(*node).or_insert(true));
        self.next_greeting = Nanos(0);
    }

    /// Asks the members that have not welcomed this node to drop their caches, because it writes from now on.
    pub(super) fn stop_adopting(&mut self) {
        self.number = self.number.wrapping_add(1);
        self.greeted.values_mut().for_each(|adopts| *adopts = false);
        self.next_greeting = Nanos(0);
    }

    /// Notes a `Welcome`. Returns whether it ends the greeting of its sender.
    pub(super) fn note_welcome(&mut self, from: NodeId, number: u64, is_provisional: bool) -> bool {
        if number != self.number {
            return false;
        }
        self.silent.remove(&from);
        !is_provisional && self.greeted.remove(&from).is_some()
    }

    /// Sends the greetings that are due.
    pub(super) fn poll(&mut self, now: Nanos, out: &mut Outbox) {
        let Some(view) = self.view.as_ref().filter(|_| now >= self.next_greeting) else { return };
        self.next_greeting = now + self.pause;
        let (number, hash, epoch) = (self.number, self.hash, view.epoch);
        let hello =
            |(&node, &adopts): (&NodeId, &bool)| (node, Message::Hello { number, hash, epoch, adopts });
        out.extend(self.greeted.iter().map(hello));
    }
}
