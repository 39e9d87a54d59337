//! The agreement of all nodes that serve a pool about which keys they cache.
//!
//! # What it guarantees
//!
//! A hit on any node never returns a value older than the last write that was acknowledged by any node before the read arrived, nor older
//! than a value that another client has read before. [`coherence`](super) has the rules for one node. These are added:
//!
//! 1. Each bucket of keys has a *home* in each zone. The home collects a *promise* from each member, itself included, to send no
//!    write of the bucket to a server without a recall. A member gives no promise while a write is under way.
//! 2. A node caches a key only under a *lease* from a home. The lease ends before the promises do.
//! 3. A home confirms a recall when all its readers have dropped the bucket. The write leaves then, or when the promise has ended.
//! 4. One reader fetches the value after the promises were given. The home passes it on with each lease, until the promises end or are recalled.
//!    The absence of an item counts as a value.
//! 5. A node writes only while all caching nodes count it as a member, or under a [marker](super::marker) that keeps them from caching.
//!    This holds for each node of the pool, whatever it caches itself.
//!
//! So no write is under way while any node may answer with the value. Reads cost nothing, and neither do writes of keys that nobody caches.
//!
//! # Messages
//!
//! ```text
//! reader ─ Request ─► home ─ Ask ─► all members         writer ─ Recall ─► home ─ Revoke ─► readers
//!                          ◄─ Grant ─                                           ◄─ Revoked ─
//!        ◄─ Lease ─   the first reader fetches                 ◄─ Return ─
//!        ─ Fetched ─►
//!        ◄─ Lease ─   the others get the value          new node ─ Hello ─► all members
//!                                                                ◄─ Welcome ─ with the buckets that they hold
//! ```
//!
//! A recall ends only the writer's promise. Readers send a new `Request` with their `Revoked`, the home sends the writer a new `Ask` with its
//! `Return`, and the writer grants it when the write has ended. So a key is cached again right after its write. A reader whose hits do not pay for
//! these messages stops requesting the key.
//!
//! # When nodes fail
//!
//! | this happens | then |
//! |---|---|
//! | a member does not answer | nobody gets leases, until the directory says that the node is down: hot keys are read from the servers |
//! | the directory says that a member is down, but it still answers | homes go on asking it. Its writes then revoke leases even if a server lacks its marker, as after a flush or a restart |
//! | a home or a reader does not answer a recall | the write waits until the promise has ended |
//! | a node starts | it has forgotten its promises. It takes over the leases that each `Welcome` lists, so nobody drops a cache |
//! | a home restarts | it has forgotten its readers. Its `Hello` makes them drop its leases, and it confirms nothing until all have answered |
//! | a node stops in order | it ends its writes, revokes its leases, and leaves the directory's list. The others go on at once |
//! | a node stands still for more than a second | a new node may have begun to write without its `Welcome`. So it gives and takes no lease for a second |
//! | a node's registration lapses | it neither sends nor acknowledges writes until it is registered again, and all have dropped their caches |
//! | there is no directory for five seconds | the node writes under a marker. With the strict setting it refuses writes. It caches nothing |
//! | the directory is new, or another node has the servers under another pool name | the node writes under a marker |
//! | one clock is 5 % faster than another | nothing: holders give leases up before they end |
//!
//! # Known limits
//!
//! `docs/consistency.md` lists the remaining windows, under "When a value can be old". The limits of [`coherence`](super) apply too.

mod home;
mod members;
mod message;
mod probes;
mod reader;
mod registration;
mod writer;

#[cfg(test)]
mod simulation;

use std::collections::{BTreeSet, VecDeque};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use fabric_dataplane::time::Nanos;
use naming::NodeId;

use super::cells::Target;
use super::leases::Leases;
use super::{Coherence, Tracking};
use home::Home;
use members::{Changes, Members};
pub use members::{Peer, View};
pub use message::{Content, Message, Name, Outbox, Value, Version};
pub use probes::Obstacle;
use probes::Probes;
use reader::Reader;
use registration::{PAUSE, Registration};
pub use registration::{Uncounted, is_registered};
use writer::{Ask, Writer};

/// The most bytes of values that a node holds for the other nodes of a pool.
pub const MAX_HELD_BYTES: usize = home::MAX_VALUE_BYTES;

/// The clocks of two nodes may differ by this part of the time that has passed.
const DRIFT: u32 = 16;
/// Time after which `status` reports another node's marker. One lease is added to it.
const REPORT_MARKER_AFTER: Duration = Duration::from_secs(16);
/// Time for which `status` remembers another node's marker. A node looks for the marker only when it fetches a hot key from a
/// server, and the nodes take turns at that.
const FORGET_MARKER_AFTER: Duration = Duration::from_secs(5);
/// The longest time between two removals of ended leases.
const CLEANING_PAUSE: Duration = Duration::from_secs(1);

/// The settings of one node's part in an [`Agreement`].
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// This node.
    pub node: NodeId,
    /// A random number.
    pub run: u64,
    /// Equal only for nodes whose loopback addresses lead to the same servers.
    pub host: u64,
    /// The pool's `coherence` on this node.
    pub mode: Mode,
}

/// How a node caches, and what it does while it is cut off. In all modes it gives promises to the nodes that ask for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// The node caches under leases. While it is cut off, it writes under a marker.
    Fabric,
    /// The node caches under leases. While it is cut off, it refuses writes.
    Strict,
    /// The node caches without leases, so it may miss the writes of other nodes for one lease.
    Node,
}

/// One node's part in the agreement about one pool.
///
/// Call [`set_view`](Self::set_view) when the pool's nodes change or the registration is renewed, [`receive`](Self::receive) with each message, and
/// [`poll`](Self::poll) after each [`poll_interval`](Self::poll_interval). Call [`react`](Self::react) when [`is_wanted`](Self::is_wanted) says
/// so. They return whether threads have something to do: writes that waited, or fills.
#[derive(Debug)]
pub struct Agreement {
    tracking: Tracking,
    members: Members,
    probes: Probes,
    registration: Registration,
    writer: Writer,
    home: Home,
    reader: Reader,
    /// Time from which the node's previous run has no readers any more.
    earlier_readers_until: Nanos,
    /// Time from which the node gives and takes leases again after a pause. Until then it hears of the nodes that joined meanwhile.
    leases_from: Nanos,
    next_cleaning: Nanos,
    /// Whether the last poll found the list of members current.
    was_current: bool,
    /// The first and the last of the polls that have found a marker.
    marker_seen: Option<(Nanos, Nanos)>,
    is_leaving: bool,
}

/// The state that the roles of a node share during one call.
struct Context<'a> {
    tracking: &'a Tracking,
    members: &'a Members,
    probes: &'a mut Probes,
    now: Nanos,
    /// Whether the node may ask for leases and give them.
    may_lease: bool,
    /// Whether the node's previous run has no readers any more.
    knows_all_readers: bool,
    out: &'a mut Outbox,
    /// Messages from one role of this node to another.
    own: VecDeque<Message>,
    wakes_threads: bool,
}

/// The roles of a node.
struct Roles<'a> {
    writer: &'a mut Writer,
    home: &'a mut Home,
    reader: &'a mut Reader,
}

impl Agreement {
    /// Begins to take part at `now`. `None` if the pool is not [shared](super::CoherenceLimits::shared).
    pub fn new(tracking: &Tracking, settings: Settings, now: Nanos) -> Option<Self> {
        let Settings { node, run, host, mode } = settings;
        let leases = tracking.coherence.leases.as_ref()?;
        let hash = tracking.hasher.hash(0, b"which bucket?") ^ tracking.coherence.epochs.buckets() as u64;
        leases.configure(leases.lease(), mode != Mode::Node);
        let mut registration = Registration::new(mode == Mode::Strict, now);
        registration.update(leases, false, now);
        Some(Self {
            tracking: tracking.clone(),
            members: Members::new(node, hash, run, leases.lease()),
            probes: Probes::new(run, leases.lease(), tracking.coherence.epochs.buckets() as u32),
            registration,
            writer: Writer::new(Numbers(run), now + leases.lease()),
            home: Home::new(Numbers(run)),
            reader: Reader::new(Numbers(run), host),
            earlier_readers_until: now + with_drift(leases.lease()),
            leases_from: now,
            next_cleaning: now,
            was_current: false,
            marker_seen: None,
            is_leaving: false,
        })
    }

    /// Returns whether this is the agreement about the pool with this state.
    pub fn is_about(&self, tracking: &Tracking) -> bool {
        Arc::ptr_eq(&self.tracking.coherence, &tracking.coherence)
    }

    /// Whether another node may serve the pool now. If not, ten polls in a second are enough.
    pub fn has_members(&self) -> bool {
        !self.members.others.is_empty()
    }

    /// Whether a greeting comes from a node that hashes keys in another way. The two cannot agree, and nobody caches the pool.
    pub fn is_foreign(&self, message: &Message) -> bool {
        matches!(message, Message::Hello { hash, .. } if *hash != self.members.hash)
    }

    /// Returns the time between two polls while the pool [has members](Self::has_members).
    pub fn poll_interval(&self) -> Duration {
        poll_interval(leases_of(&self.tracking).lease())
    }

    /// Returns the members that keep this node from caching the pool, each with the reason.
    pub fn obstacles(&self, now: Nanos) -> Vec<(NodeId, Obstacle)> {
        if !leases_of(&self.tracking).is_coherent() {
            return Vec::new();
        }
        let obstacles =
            Vec::from_iter(self.probes.obstacles().filter(|(node, _)| self.members.contains(*node)));
        if self.registration.has_lapsed(now) && !obstacles.is_empty() {
            // Its list of members is outdated, and the others are right to refuse it.
            return vec![(self.members.this, Obstacle::NotRegistered)];
        }
        obstacles
    }

    /// Returns why this node may write only under a marker, if that is so.
    pub fn uncounted(&self, now: Nanos) -> Option<Uncounted> {
        let (from, reason) = self.registration.marker_need()?;
        (now >= from).then_some(reason)
    }

    /// Returns whether the node has taken no writes since it began to take part. Once this is `false`, it stays so.
    pub fn is_starting(&self, now: Nanos) -> bool {
        now < self.registration.first_open
    }

    /// Returns whether this node stores the marker: it is [uncounted](Self::uncounted), and has written lately.
    pub fn stores_marker(&self, now: Nanos) -> bool {
        leases_of(&self.tracking).marker.is_stored(now)
    }

    /// Returns whether another node's marker has kept this node from caching for longer than a start or a new directory explain.
    pub fn is_blocked_by_marker(&self) -> bool {
        let limit = REPORT_MARKER_AFTER + leases_of(&self.tracking).lease();
        self.marker_seen.is_some_and(|(first, last)| last.since(first) >= limit)
    }

    /// Returns whether a thread waits for [`react`](Self::react). If not, `waker` is woken when one does, always the one of the first call.
    pub fn is_wanted(&self, waker: &Waker) -> bool {
        let leases = leases_of(&self.tracking);
        leases.set_waker(waker);
        leases.is_woken()
    }

    /// Applies a reload. Promises that were given keep their duration.
    pub fn configure(&mut self, mode: Mode, lease: Duration, now: Nanos) {
        let leases = leases_of(&self.tracking);
        let is_coherent = mode != Mode::Node;
        if lease != leases.lease() || is_coherent != leases.is_coherent() {
            leases.configure(lease, is_coherent);
            self.probes.lease = lease;
            self.tracking.coherence.epochs.bump(Target::GATE);
        }
        self.registration.is_strict = mode == Mode::Strict;
        self.update(now);
    }

    /// Notes the IPv4 addresses of the other nodes. What these write to servers over TCP, they have agreed on.
    pub fn set_addresses(&self, addresses: impl Iterator<Item = Ipv4Addr>) {
        leases_of(&self.tracking).set_addresses(addresses);
    }

    /// Notes the pool's nodes, and the end of this node's registration.
    pub fn set_view(&mut self, view: View, registered_until: Nanos, now: Nanos, out: &mut Outbox) -> bool {
        let leases = leases_of(&self.tracking);
        let session = self.members.view.as_ref().map(|view| view.session);
        let (is_new_session, follows_stop) = (session != Some(view.session), view.follows_stop);
        self.registration.blind_spot = view.blind_spot;
        let changes = self.members.set_view(view, may_write(&self.registration, &self.probes), now);
        self.registration.until = Some(registered_until);
        if is_new_session {
            // The others may have missed writes of this node. Then their leases cannot be taken over.
            let adopts = session.is_none() && !self.registration.may_have_written(leases, now);
            self.registration.begin_joining(leases, now);
            self.members.greet_all(adopts);
            if session.is_some() {
                self.writer.grants_from = now + leases.lease();
                self.drop_all(now, out);
            } else if follows_stop {
                self.writer.grants_from = now;
            }
        }
        self.follow_members(changes, now, out);
        self.poll(now, out)
    }

    /// Stops writing and caching for good. The node goes on giving promises, so that the others lose no hits.
    pub fn leave(&mut self, now: Nanos, out: &mut Outbox) {
        self.is_leaving = true;
        leases_of(&self.tracking).stop_writes();
        self.update(now);
        self.drop_all(now, out);
    }

    /// Whether the node has [left](Self::leave), and has neither readers nor writes under way. The others may then go on without it.
    pub fn has_left(&self, now: Nanos) -> bool {
        let coherence = &self.tracking.coherence;
        // The threads that would do this may have ended.
        coherence.sweep(now, usize::MAX);
        let has_no_writes = now >= self.writer.grants_from && !coherence.epochs.is_any_written();
        self.is_leaving && !self.home.is_revoking() && has_no_writes
    }

    /// Takes a message.
    pub fn receive(&mut self, from: NodeId, message: Message, now: Nanos, out: &mut Outbox) -> bool {
        self.probes.receive(from, &message, now);
        if matches!(message, Message::Ask { .. })
            && !self.registration.is_strict
            && self.members.note_ask(from)
        {
            self.home.restart_rounds();
        }
        match message {
            _ if from == self.members.this || self.is_foreign(&message) => false,
            Message::Hello { number, epoch, adopts, .. } => {
                self.members.add_newcomer(from, epoch, now);
                self.update(now) | self.act(now, out, |roles, cx| roles.welcome(from, number, adopts, cx))
            }
            Message::Welcome { number, is_provisional, lease, buckets } => {
                if self.members.note_welcome(from, number, is_provisional) && self.registration.is_joining() {
                    self.act(now, out, |roles, cx| roles.writer.adopt(from, lease, &buckets, cx));
                }
                self.update(now)
            }
            message => self.update(now) | self.act(now, out, |roles, cx| roles.receive(from, message, cx)),
        }
    }

    /// Handles the events of threads that must not wait for the next poll: a write waits, a write has ended, or a value has arrived.
    pub fn react(&mut self, now: Nanos, out: &mut Outbox) -> bool {
        leases_of(&self.tracking).clear_woken();
        let is_open = self.update(now);
        let has_work = self.act(now, out, |roles, cx| {
            roles.writer.react(cx);
            roles.reader.react(cx);
        });
        is_open | has_work
    }

    /// Does all that is due. Keys that threads want to cache are requested here, so that many share one round.
    pub fn poll(&mut self, now: Nanos, out: &mut Outbox) -> bool {
        if now >= self.next_cleaning {
            self.next_cleaning = now + CLEANING_PAUSE.min(leases_of(&self.tracking).lease());
            let changes = self.members.forget(may_write(&self.registration, &self.probes), now);
            self.follow_members(changes, now, out);
            self.writer.clean(now);
            self.home.clean(now);
            self.reader.clean(now);
        }
        let is_open = self.update(now);
        self.marker_seen.take_if(|(_, last)| now.since(*last) >= FORGET_MARKER_AFTER);
        if self.tracking.coherence.is_marked(now) {
            let first = self.marker_seen.map_or(now, |(first, _)| first);
            self.marker_seen = Some((first, now));
        }
        let is_current = self.knows_all_writers(now);
        if std::mem::replace(&mut self.was_current, is_current) && !is_current {
            self.drop_all(now, out);
        }
        if !self.is_leaving {
            self.members.poll(now, out);
            self.probes.poll(&self.members, !self.registration.has_lapsed(now), now, out);
        }
        let has_work = self.act(now, out, |roles, cx| {
            roles.writer.poll(cx);
            roles.reader.poll(cx);
        });
        is_open | has_work | self.react(now, out) | self.act(now, out, |roles, cx| roles.home.poll(cx))
    }

    /// Returns whether the node may rely on its list of members for caching.
    fn knows_all_writers(&self, now: Nanos) -> bool {
        self.registration.is_current(now) && self.uncounted(now).is_none()
    }

    fn may_cache(&self, now: Nanos) -> bool {
        !self.is_leaving && self.knows_all_writers(now) && now >= self.leases_from
    }

    fn follow_members(&mut self, changes: Changes, now: Nanos, out: &mut Outbox) {
        if changes.lost_silent && self.registration.is_joining() {
            // That member may have given leases since the others have listed theirs.
            self.members.greet_again();
        }
        if changes.any {
            self.act(now, out, |roles, cx| {
                roles.home.restart_rounds();
                roles.reader.forget_homes(cx);
            });
        }
    }

    /// Tells the threads whether they may write, and whether they need leases. Returns whether writes may go on that waited.
    fn update(&mut self, now: Nanos) -> bool {
        let leases = leases_of(&self.tracking);
        if self.registration.note_time(now) {
            self.leases_from = now + PAUSE;
            // The epochs may not show a write that is still on its way, until its thread runs again.
            self.writer.grants_from = self.writer.grants_from.max(self.leases_from);
        }
        if self.members.have_all_answered() {
            self.earlier_readers_until = Nanos(0);
        }
        let was_joining = self.registration.is_joining();
        let is_open =
            !self.is_leaving && self.registration.update(leases, self.members.have_all_welcomed(), now);
        if was_joining && !self.registration.is_joining() {
            self.members.stop_adopting();
        }
        let is_alone = !self.has_members() && self.may_cache(now);
        let was_alone = leases.alone_until.get() > Nanos(0);
        let alone_until = self.registration.current_until().min(now + PAUSE);
        leases.alone_until.set(if is_alone { alone_until } else { Nanos(0) });
        if was_alone && !is_alone {
            // These values have no leases that a new member could take over.
            self.tracking.coherence.epochs.bump(Target::GATE);
        }
        is_open
    }

    /// Empties the cache of this node and those of its readers.
    fn drop_all(&mut self, now: Nanos, out: &mut Outbox) {
        self.act(now, out, |roles, cx| roles.give_up(Target::GATE, None, cx));
    }

    /// Calls `act`, and delivers the messages that the node sends to itself.
    fn act(
        &mut self,
        now: Nanos,
        out: &mut Outbox,
        act: impl FnOnce(&mut Roles<'_>, &mut Context<'_>),
    ) -> bool {
        let may_lease = self.may_cache(now);
        let mut roles = Roles { writer: &mut self.writer, home: &mut self.home, reader: &mut self.reader };
        let mut cx = Context {
            tracking: &self.tracking,
            members: &self.members,
            probes: &mut self.probes,
            now,
            may_lease,
            knows_all_readers: now >= self.earlier_readers_until,
            out,
            own: VecDeque::new(),
            wakes_threads: false,
        };
        act(&mut roles, &mut cx);
        while let Some(message) = cx.own.pop_front() {
            roles.receive(self.members.this, message, &mut cx);
        }
        cx.wakes_threads
    }
}

impl Roles<'_> {
    fn receive(&mut self, from: NodeId, message: Message, cx: &mut Context<'_>) {
        match message {
            Message::Hello { .. } | Message::Welcome { .. } => {}
            Message::Ask { number, lease, buckets } => {
                self.writer.answer(Ask { from, round: number, lease, arrived: cx.now }, buckets, cx);
            }
            Message::Grant { number, buckets } => self.home.granted(from, number, buckets, cx),
            Message::Recall { number, buckets } => {
                let answer = (from, Message::Return { number });
                self.give_up(cx.target_of(&buckets), Some(answer), cx);
            }
            Message::Return { number } => self.writer.confirm(from, number, cx),
            Message::Request { number, name } => self.home.request(from, number, name, cx),
            Message::Lease { number, lease, content } => {
                self.reader.lease(number, lease, content, self.writer, cx);
            }
            Message::Fetched { ticket, name, value } => self.home.fetched(ticket, &name, value, cx),
            Message::Revoke { number, buckets } => {
                match cx.target_of(&buckets).index() {
                    Some(bucket) => self.reader.give_up_bucket(bucket as u32, self.writer, cx),
                    // A home needs only its own leases back.
                    None => self.reader.give_up_home(from, cx),
                }
                cx.send(from, Message::Revoked { number });
            }
            Message::Revoked { number } => self.home.revoked(from, number, cx),
        }
    }

    /// Answers a `Hello`.
    fn welcome(&mut self, to: NodeId, number: u64, adopts: bool, cx: &mut Context<'_>) {
        self.home.restart_rounds();
        if !adopts {
            return self.give_up(Target::GATE, Some((to, Message::empty_welcome(number))), cx);
        }
        // The sender may have restarted, and so cannot revoke its leases.
        self.reader.give_up_home(to, cx);
        let (mut end, mut buckets) = (cx.now, BTreeSet::new());
        for (bucket, until) in self.home.holdings().chain(self.reader.holdings()) {
            if until > cx.now {
                end = end.max(until);
                buckets.insert(bucket);
            }
        }
        let (is_provisional, lease) = (!cx.knows_all_readers, end.since(cx.now));
        cx.send(to, Message::Welcome { number, is_provisional, lease, buckets: Vec::from_iter(buckets) });
    }

    /// Drops a target here and at this node's readers, and then sends `answer`.
    fn give_up(&mut self, target: Target, answer: Option<(NodeId, Message)>, cx: &mut Context<'_>) {
        match target.index() {
            Some(bucket) => self.reader.give_up_bucket(bucket as u32, self.writer, cx),
            None => self.reader.give_up_all(cx),
        }
        self.home.revoke(target, answer, cx);
    }
}

impl<'a> Context<'a> {
    fn coherence(&self) -> &'a Coherence {
        &self.tracking.coherence
    }

    fn leases(&self) -> &'a Leases {
        leases_of(self.tracking)
    }

    fn lease(&self) -> Duration {
        self.leases().lease()
    }

    fn timeout(&self) -> Duration {
        timeout(self.lease())
    }

    fn bucket_of(&self, key: &[u8]) -> u32 {
        self.coherence().epochs.bucket_of(self.tracking.hasher.hash(0, key)) as u32
    }

    /// Returns a target that covers the buckets of a message. Nodes name one bucket or none.
    fn target_of(&self, buckets: &[u32]) -> Target {
        match buckets {
            [bucket] => self.coherence().target(*bucket).unwrap_or(Target::GATE),
            _ => Target::GATE,
        }
    }

    fn send(&mut self, to: NodeId, message: Message) {
        match to == self.members.this {
            true => self.own.push_back(message),
            false => self.out.push((to, message)),
        }
    }
}

/// The numbers of a role's messages. They begin at random, so that an answer to an earlier run matches none.
#[derive(Debug)]
struct Numbers(u64);

impl Numbers {
    fn take(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(1);
        self.0
    }
}

/// Returns a test for whether a member that the directory has given up may still write. In a strict pool, it refuses writes.
fn may_write(registration: &Registration, probes: &Probes) -> impl Fn(NodeId) -> bool {
    |node| !registration.is_strict && !probes.is_silent(node)
}

fn leases_of(tracking: &Tracking) -> &Leases {
    tracking.coherence.leases.as_ref().expect("`Agreement::new` has checked it")
}

/// Returns the list of buckets by which a message names a target.
fn list_of(target: Target) -> Vec<u32> {
    target.index().map(|bucket| bucket as u32).into_iter().collect()
}

/// Returns how long a request or a round may take.
fn timeout(lease: Duration) -> Duration {
    lease / 4
}

/// Returns the time between two polls. A refresh takes two polls, which is half of the time that it has.
fn poll_interval(lease: Duration) -> Duration {
    (lease / 32).clamp(Duration::from_millis(2), Duration::from_millis(32))
}

/// Returns a time that is at least as long by any other clock.
pub(super) fn with_drift(time: Duration) -> Duration {
    time + time / DRIFT
}

/// Returns a time that is at most as long by any other clock.
fn without_drift(time: Duration) -> Duration {
    time - time / DRIFT
}
