//! The agreement of all nodes that serve a pool about which keys they cache.
//!
//! # What it guarantees
//!
//! A hit on any node never returns a value older than the last write that was acknowledged by any node before the read arrived, nor older
//! than a value that another client has read before. [`coherence`](super) has the rules for one node. These are added:
//!
//! 1. A node caches a key only under a *lease* from each other node of the pool. Each of them promises to send no write of the key to a
//!    server without recalling the lease first.
//! 2. A node that wants to write a key that it has leased out recalls the lease. It sends the write when all holders have given the key up,
//!    or when their leases have ended.
//! 3. While a write is under way, its node grants no lease for the key.
//!
//! So reads cost nothing, and neither do writes of keys that nobody caches. Only a write of a key that others cache waits: for one round
//! trip, or for the end of the lease if a holder does not answer.
//!
//! Leases are for buckets of keys, as everything in [`coherence`](super). All nodes put a key into the same bucket.
//!
//! # Messages
//!
//! ```text
//! a node that starts          ─ Hello ─►   all others: they drop what they have cached, and ask the new node from now on
//!                             ◄─ Welcome ─ now it may write
//! a node with a hot key       ─ Ask ─►     all others
//!                             ◄─ Grant ─
//! a node with a write         ─ Recall ─►  the holders: they drop the key
//!                             ◄─ Return ─
//! ```
//!
//! Any message may be lost, repeated or late. So each has a number, and an answer repeats it.
//!
//! # When nodes fail
//!
//! | this happens | then |
//! |---|---|
//! | a node does not answer | nobody gets leases, until the directory says that the node is down: hot keys are read from the servers |
//! | a holder does not answer a recall | the write waits until its lease has ended |
//! | a node restarts | it has forgotten which leases it granted. It writes when all others have said `Welcome`, or after one lease |
//! | there is no directory when a node starts | it writes after five seconds, and caches nothing |
//! | one clock is 5 % faster than another | nothing: holders give leases up before they end |
//!
//! # Known limits
//!
//! - A node that is cut off from the others, but reaches the servers. When the directory has given it up, or if it never knew the node, the
//!   others may miss its writes for one lease.
//! - A write over UDP that reaches its server later than one lease. Other nodes may then miss it for one more lease.
//! - Those of [`coherence`](super).

#[cfg(test)]
mod simulation;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use fabric_dataplane::time::Nanos;
use naming::NodeId;

use super::cells::Target;
use super::leases::Leases;
use super::{Coherence, Tracking};

/// The clocks of two nodes may differ by this part of the time that has passed.
const DRIFT: u32 = 16;
/// How long writes wait for the directory to say who the other nodes are, unless a lease is longer.
const DIRECTORY_PATIENCE: Duration = Duration::from_secs(5);
/// Time within which the directory lists a new node. Until then, its greeting makes it a member.
const NEWCOMER: Duration = Duration::from_secs(10);

/// A message between two nodes that serve a pool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Says that the sender has started. It has granted no leases yet.
    Hello {
        /// Repeated in the answer.
        number: u64,
        /// Hash of a fixed key. It shows whether both nodes put keys into the same buckets.
        hash: u64,
    },
    /// Answers a `Hello`. From now on the sender asks the new node for leases.
    Welcome {
        /// Number of the `Hello`.
        number: u64,
    },
    /// Asks for leases.
    Ask {
        /// Repeated in the answer.
        number: u64,
        /// Duration of the leases.
        lease: Duration,
        /// The buckets.
        buckets: Vec<u32>,
    },
    /// Grants some of the buckets that were asked for.
    Grant {
        /// Number of the `Ask`.
        number: u64,
        /// The buckets.
        buckets: Vec<u32>,
    },
    /// Asks the receiver to drop these buckets from its cache. An empty list stands for the whole pool.
    Recall {
        /// Repeated in the answer.
        number: u64,
        /// The buckets.
        buckets: Vec<u32>,
    },
    /// Confirms that the buckets are dropped.
    Return {
        /// Number of the `Recall`.
        number: u64,
    },
}

/// Messages on their way out, with their receivers.
pub type Outbox = Vec<(NodeId, Message)>;

/// A request for leases that some nodes have not answered yet.
#[derive(Debug)]
struct Round {
    asked: Nanos,
    /// Nodes that have not answered.
    waiting: BTreeSet<NodeId>,
    buckets: BTreeSet<u32>,
}

/// The recall of leases before a write.
#[derive(Debug)]
struct Recall {
    number: u64,
    /// Nodes that have not confirmed the recall.
    waiting: BTreeSet<NodeId>,
    /// The end of the last lease.
    ends: Nanos,
    /// End of a short time without new leases, so that the write can begin. `None` until all nodes have confirmed.
    reserved_until: Option<Nanos>,
}

/// Another node of the pool.
#[derive(Clone, Copy, Debug)]
struct Member {
    /// Time of the last `Hello` to this node. `None` after its `Welcome`.
    greeted: Option<Nanos>,
    /// Time of the last `Hello` from this node. For [`NEWCOMER`] it counts as a member, even if the directory does not list it yet.
    came: Option<Nanos>,
}

/// One node's part in the agreement about one pool.
#[derive(Debug)]
pub struct Agreement {
    coherence: Arc<Coherence>,
    /// The hash of [`Message::Hello`].
    hash: u64,
    started: Nanos,
    members: BTreeMap<NodeId, Member>,
    /// Nodes that are up. `None` until the directory has told.
    live: Option<BTreeSet<NodeId>>,
    rounds: BTreeMap<u64, Round>,
    /// Number in each `Hello` of this node. It changes with each start.
    run: u64,
    /// Number of the last `Ask` or `Recall`.
    last: u64,
    /// Time of the next removal of ended leases.
    next_cleaning: Nanos,
    /// Leases of other nodes by bucket, each with its end.
    granted: HashMap<u32, BTreeMap<NodeId, Nanos>>,
    recalls: HashMap<Target, Recall>,
}

impl Agreement {
    /// Begins to take part at `now`. `None` if the pool is not [shared](super::CoherenceLimits::shared). `hash` must differ for nodes that put keys
    /// into other buckets, and `run` is a random number.
    pub fn new(coherence: Arc<Coherence>, hash: u64, run: u64, now: Nanos) -> Option<Self> {
        let leases = coherence.leases.as_ref()?;
        leases.allow_writes(now + with_drift(leases.lease()).max(DIRECTORY_PATIENCE));
        Some(Self {
            coherence,
            hash,
            started: now,
            members: BTreeMap::new(),
            live: None,
            rounds: BTreeMap::new(),
            run,
            last: run,
            next_cleaning: now,
            granted: HashMap::new(),
            recalls: HashMap::new(),
        })
    }

    /// Returns whether this is the agreement about the pool with this state.
    pub fn is_about(&self, tracking: &Tracking) -> bool {
        Arc::ptr_eq(&self.coherence, &tracking.coherence)
    }

    /// Whether another node may serve the pool now.
    pub fn has_members(&self) -> bool {
        !self.members.is_empty()
    }

    /// Whether a greeting comes from a node that hashes keys in another way. The two cannot agree, and nobody caches the pool.
    pub fn is_foreign(&self, message: &Message) -> bool {
        matches!(message, Message::Hello { hash, .. } if *hash != self.hash)
    }

    fn leases(&self) -> &Leases {
        self.coherence.leases.as_ref().expect("`new` has checked it")
    }

    /// Whether a write waits for [`poll`](Self::poll). If not, `waker` is woken when one does, always the one of the first call.
    pub fn is_wanted(&self, waker: &Waker) -> bool {
        self.leases().set_waker(waker);
        !self.leases().recalls.is_empty()
    }

    /// Notes which other nodes live, as the directory says.
    pub fn set_members(&mut self, live: &BTreeSet<NodeId>, now: Nanos, out: &mut Outbox) {
        if self.live.replace(live.clone()).is_none() {
            // What this node granted before it was restarted has ended then.
            self.leases().allow_writes(now + with_drift(self.leases().lease()));
        }
        for node in live {
            if !self.members.contains_key(node) {
                self.admit(*node, Member { greeted: Some(now), came: None }, out);
            }
        }
        self.forget_members(now);
    }

    /// Forgets nodes that are gone.
    fn forget_members(&mut self, now: Nanos) {
        let Some(live) = &self.live else { return };
        let before = self.members.len();
        let is_new = |member: &Member| member.came.is_some_and(|came| now.since(came) < NEWCOMER);
        self.members.retain(|node, member| live.contains(node) || is_new(member));
        if self.members.len() != before {
            self.rounds.clear();
        }
        self.see_who_knows();
    }

    /// Notes the IPv4 addresses of the other nodes. What these write to servers over TCP, they have agreed on.
    pub fn set_addresses(&self, addresses: impl Iterator<Item = Ipv4Addr>) {
        self.leases().set_addresses(addresses);
    }

    /// From now on `node` is asked before anything is cached. What was cached without it is void.
    fn admit(&mut self, node: NodeId, member: Member, out: &mut Outbox) {
        self.members.insert(node, member);
        self.leases().set_alone(false);
        self.give_up(Target::GATE);
        if member.greeted.is_some() {
            out.push((node, Message::Hello { number: self.run, hash: self.hash }));
        }
    }

    /// Lets writes go on as soon as all others know this node.
    fn see_who_knows(&mut self) {
        if self.live.is_none() {
            return;
        }
        self.leases().set_alone(self.members.is_empty());
        if self.members.values().all(|member| member.greeted.is_none()) {
            self.leases().allow_writes(Nanos(0));
        }
    }

    /// Takes a message. Returns whether writes may go on that waited.
    pub fn receive(&mut self, from: NodeId, message: Message, now: Nanos, out: &mut Outbox) -> bool {
        match message {
            Message::Hello { hash, .. } if hash != self.hash => {}
            Message::Hello { number, .. } => {
                let greeted = self.members.get(&from).map_or(Some(now), |member| member.greeted);
                self.admit(from, Member { greeted, came: Some(now) }, out);
                out.push((from, Message::Welcome { number }));
            }
            Message::Welcome { number } => {
                if let Some(member) = self.members.get_mut(&from).filter(|_| number == self.run) {
                    member.greeted = None;
                    self.see_who_knows();
                    return true;
                }
            }
            Message::Ask { number, lease, buckets } => {
                let buckets = self.grant(from, lease, buckets, now);
                out.push((from, Message::Grant { number, buckets }));
            }
            Message::Grant { number, buckets } => self.is_granted(from, number, &buckets),
            Message::Recall { number, buckets } => {
                self.targets(&buckets).into_iter().for_each(|target| self.give_up(target));
                out.push((from, Message::Return { number }));
            }
            Message::Return { number } => {
                let target = self.recalls.iter_mut().find(|(_, recall)| recall.number == number);
                if let Some((&target, recall)) = target {
                    recall.waiting.remove(&from);
                    return self.finish_recall(target, now);
                }
            }
        }
        false
    }

    /// Does what is due: asks for what threads want to cache, recalls what they want to write. Returns whether writes may go on that waited.
    pub fn poll(&mut self, now: Nanos, out: &mut Outbox) -> bool {
        let lease = self.leases().lease();
        for (node, member) in &mut self.members {
            if member.greeted.is_some_and(|greeted| now >= greeted + lease / 8) {
                member.greeted = Some(now);
                out.push((*node, Message::Hello { number: self.run, hash: self.hash }));
            }
        }
        let mut goes_on = false;
        while let Some(target) = self.leases().recalls.pop() {
            if !self.recalls.contains_key(&target) {
                goes_on |= self.recall(target, now, out);
            }
        }
        self.recalls.retain(|_, recall| recall.reserved_until.is_none_or(|until| until > now));
        let has_ended = |(target, recall): (&Target, &mut Recall)| {
            let has_ended = recall.reserved_until.is_none() && recall.ends <= now;
            has_ended.then(|| recall.waiting.clear()).map(|()| *target)
        };
        let ended: Vec<Target> = self.recalls.iter_mut().filter_map(has_ended).collect();
        for target in ended {
            goes_on |= self.finish_recall(target, now);
        }
        if now >= self.next_cleaning {
            self.next_cleaning = now + lease;
            self.forget_members(now);
            self.granted.retain(|_, holders| holders.values().any(|until| *until > now));
        }
        self.ask(now, out);
        goes_on
    }

    fn ask(&mut self, now: Nanos, out: &mut Outbox) {
        let lease = self.leases().lease();
        self.rounds.retain(|_, round| now.since(round.asked) < lease / 4);
        let mut buckets = BTreeSet::new();
        while let Some(bucket) = self.leases().wanted.pop() {
            buckets.insert(bucket as u32);
        }
        buckets.retain(|bucket| !self.rounds.values().any(|round| round.buckets.contains(bucket)));
        if buckets.is_empty() || self.members.is_empty() {
            return;
        }
        self.last = self.last.wrapping_add(1);
        let (number, waiting) = (self.last, self.members.keys().copied().collect());
        let ask = Message::Ask { number, lease, buckets: buckets.iter().copied().collect() };
        out.extend(self.members.keys().map(|node| (*node, ask.clone())));
        self.rounds.insert(number, Round { asked: now, waiting, buckets });
    }

    fn is_granted(&mut self, from: NodeId, number: u64, buckets: &[u32]) {
        let Some(asked) = self.rounds.get_mut(&number) else { return };
        asked.buckets.retain(|bucket| buckets.contains(bucket));
        asked.waiting.remove(&from);
        if asked.waiting.is_empty()
            && let Some(Round { asked, buckets, .. }) = self.rounds.remove(&number)
        {
            let lease = self.leases().lease();
            buckets
                .iter()
                .for_each(|bucket| self.leases().hold(*bucket as usize, asked + (lease - lease / DRIFT)));
        }
    }

    /// Lets `to` cache buckets, except those that this node writes.
    fn grant(&mut self, to: NodeId, lease: Duration, mut buckets: Vec<u32>, now: Nanos) -> Vec<u32> {
        // A write from before a restart may still be on its way to its server.
        let is_known = self.members.get(&to).is_some_and(|member| member.greeted.is_none());
        let is_ready = now >= self.started + self.leases().lease();
        // A delayed `flush_all` is a write to all keys, too.
        let is_flushed = self.recalls.contains_key(&Target::GATE) || !self.coherence.is_open(now);
        if !is_known || !is_ready || is_flushed {
            return Vec::new();
        }
        let until = now + lease;
        buckets.retain(|bucket| {
            let Some(target) = self.coherence.target(*bucket) else { return false };
            let is_written = |target| self.coherence.epochs.word(target).is_written();
            !self.recalls.contains_key(&target)
                && self
                    .leases()
                    .grant(*bucket as usize, until, || is_written(target) || is_written(Target::GATE))
        });
        for bucket in &buckets {
            self.granted.entry(*bucket).or_default().insert(to, until);
        }
        buckets
    }

    /// Recalls the leases of a target. Returns whether there were none.
    fn recall(&mut self, target: Target, now: Nanos, out: &mut Outbox) -> bool {
        let buckets: Vec<u32> = target.index().map(|bucket| bucket as u32).into_iter().collect();
        let holders = match buckets.first() {
            Some(bucket) => self.granted.get(bucket).into_iter().flatten().collect::<Vec<_>>(),
            None => self.granted.values().flatten().collect(),
        };
        self.last = self.last.wrapping_add(1);
        let mut recall =
            Recall { number: self.last, waiting: BTreeSet::new(), ends: now, reserved_until: None };
        for (node, until) in holders.into_iter().filter(|(_, until)| **until > now) {
            recall.ends = recall.ends.max(*until);
            if recall.waiting.insert(*node) {
                out.push((*node, Message::Recall { number: self.last, buckets: buckets.clone() }));
            }
        }
        self.recalls.insert(target, recall);
        self.finish_recall(target, now)
    }

    /// Allows writes of a target if all its leases have ended. Returns whether they have.
    fn finish_recall(&mut self, target: Target, now: Nanos) -> bool {
        let lease = self.leases().lease();
        let Some(recall) = self.recalls.get_mut(&target).filter(|recall| recall.waiting.is_empty()) else {
            return false;
        };
        recall.reserved_until = Some(now + lease / 32);
        match target.index() {
            Some(bucket) => _ = self.granted.remove(&(bucket as u32)),
            None => {
                for (bucket, _) in std::mem::take(&mut self.granted) {
                    self.leases().end_granted(Target::bucket(bucket as usize));
                }
            }
        }
        self.leases().end_granted(target);
        true
    }

    /// The buckets of a message, or the whole pool.
    fn targets(&self, buckets: &[u32]) -> Vec<Target> {
        match buckets {
            [] => vec![Target::GATE],
            some => some.iter().filter_map(|bucket| self.coherence.target(*bucket)).collect(),
        }
    }

    /// Drops what this node caches of a target.
    fn give_up(&mut self, target: Target) {
        match target.index() {
            Some(bucket) => {
                self.rounds.values_mut().for_each(|round| _ = round.buckets.remove(&(bucket as u32)))
            }
            None => self.rounds.clear(),
        }
        self.leases().give_up(target);
        self.coherence.epochs.bump(target);
    }
}

fn with_drift(time: Duration) -> Duration {
    time + time / DRIFT
}
