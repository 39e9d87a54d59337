//! One request to one source, from its choice to the end of its body.
//!
//! A peer that sends nothing is pinged. So a slow peer stays until the arbiter knows a better one, and a dead one is left within a second.

use std::future::pending;
use std::time::Duration;

use naming::NodeId;
use tokio::time::{Instant, sleep};

use super::Sources;
use crate::route::Waiting;
use crate::{Fault, Route, Stripe};

/// How long a peer may send nothing before it is pinged.
const PING_DELAY: Duration = Duration::from_millis(200);
/// The number of missed pings in a row after which a node of a pool counts as dead. Leaving an owner costs the origin its slices.
const POOL_PINGS: u32 = 2;
/// Maximum wait for one chunk from a parent in a pool. After an owner has failed, the parent may be waiting for this node.
const PARENT_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of failures outside the tree that a read remembers.
const MAX_FAILURES: usize = 128;

/// A request to one source. The default is a request to the origin that no tree knows of.
#[derive(Clone, Default)]
pub struct Attempt {
    /// The peer to ask. `None` stands for the origin.
    pub peer: Option<(NodeId, PeerRole)>,
    /// The only stripe to ask for.
    pub stripe: Option<Stripe>,
    pub(super) sources: Sources,
    /// The start of the range that the request names.
    pub(super) start: u64,
    /// Whether the arbiter has named the source, and may name another one.
    pub(super) follows_tree: bool,
}

/// The job of the peer that an [`Attempt`] asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerRole {
    /// It sends only what it has cached.
    Holder,
    /// It fetches missing bytes from its own source.
    Parent,
    /// It has the origin, which this node cannot reach by itself.
    Gateway,
    /// It owns the range, or is reading the same range from the owner.
    Pooled {
        /// The request names the owner, so that nodes with different lists of members do not pass it around.
        owner: NodeId,
    },
}

/// The reason to stop waiting for a source.
pub(crate) enum Loss {
    /// The peer is dead, or may be waiting for this node.
    Silent,
    /// The tree names another source.
    Moved,
}

impl Attempt {
    /// Returns the peer's id. `None` stands for the origin.
    pub fn node(&self) -> Option<NodeId> {
        self.peer.map(|(node, _)| node)
    }

    /// Returns the owner of the range, if the peer belongs to a pool.
    pub fn owner(&self) -> Option<NodeId> {
        match self.peer? {
            (_, PeerRole::Pooled { owner }) => Some(owner),
            _ => None,
        }
    }

    /// Moves an attempt to the [sources of the version](Sources::of_version) that its response has turned out to have.
    pub fn continue_in(&mut self, sources: &Sources) {
        self.sources = sources.clone();
        if let Some(route) = self.followed_route() {
            route.begin_at(self.node());
        }
    }

    /// Notes that the peer has only the start of the range. That goes on arriving, while the tree names another source for the rest.
    pub fn note_partial(&mut self) {
        if self.follows_tree {
            self.report(Fault::Lacking);
        }
        self.leave_tree();
    }

    /// Stays with the source, whichever one the tree names.
    pub(crate) fn leave_tree(&mut self) {
        self.follows_tree = false;
    }

    /// Waits for the response to this attempt, whose first byte is in `stripe`. Returns `None` if the peer is lost meanwhile.
    pub(super) async fn watch<T>(&self, stripe: Stripe, response: impl Future<Output = T>) -> Option<T> {
        if self.peer.is_none() {
            let _waiting = self.waiting(&Stripe::BOTH);
            return Some(response.await);
        }
        let stripes = [stripe];
        let _waiting = self.followed_route().map(|route| route.waiting(&stripes));
        tokio::select! {
            biased;
            response = response => Some(response),
            _ = self.lost(&stripes) => None,
        }
    }

    /// Waits until the source should be given up. A move counts once the source has none of `stripes`, and never if those are empty.
    pub(crate) async fn lost(&self, stripes: &[Stripe]) -> Loss {
        let moved = async {
            match self.followed_route() {
                Some(route) if !stripes.is_empty() => route.abandoned(self.node(), stripes).await,
                _ => pending().await,
            }
        };
        tokio::select! {
            biased;
            () = moved => Loss::Moved,
            () = self.ping_until_silent() => Loss::Silent,
        }
    }

    /// Pings the peer after each [`PING_DELAY`] without bytes. Returns when the peer has missed its pings and is marked as failed,
    /// or when a parent in a pool has exceeded [`PARENT_TIMEOUT`].
    async fn ping_until_silent(&self) {
        let Some((node, routes)) = self.node().zip(self.sources.routes()) else { return pending().await };
        let max_missed = if self.owner().is_some() { POOL_PINGS } else { 1 };
        let is_pool_parent = self.owner().is_some_and(|owner| owner != node);
        let began = Instant::now();
        let mut missed = 0;
        while missed < max_missed {
            let since = Instant::now();
            sleep(PING_DELAY).await;
            if is_pool_parent && began.elapsed() >= PARENT_TIMEOUT {
                self.sources.history().avoids_parents = true;
                return;
            }
            let has_sent = || self.sources.history().heard.get(&node).is_some_and(|heard| *heard > since);
            let is_alive = has_sent() || routes.answers_ping(node, since).await || has_sent();
            missed = if is_alive { 0 } else { missed + 1 };
        }
        routes.note_silent(node);
        self.report(Fault::Failed);
    }

    /// Keeps the next attempt away from this peer.
    pub(crate) fn report(&self, fault: Fault) {
        let Some(node) = self.node() else { return };
        if let Some(route) = self.followed_route() {
            return route.report(node, fault);
        }
        let mut history = self.sources.history();
        history.failures.push_front((node, self.start));
        history.failures.truncate(MAX_FAILURES);
    }

    /// Like [`Self::report`], for a request without a usable response. An unreachable owner also loses its slices for a while.
    pub(super) fn report_unanswered(&self, fault: Fault) {
        if let Some((node, routes)) = self.node().zip(self.sources.routes())
            && self.owner().is_some()
            && fault == Fault::Failed
        {
            routes.note_silent(node);
        }
        self.report(fault);
    }

    /// Notes that bytes have arrived, so that the peer needs no ping.
    pub(crate) fn note_alive(&self) {
        if let Some(node) = self.node() {
            self.sources.history().heard.insert(node, Instant::now());
        }
    }

    /// Tells the tree that `len` bytes of one chunk have arrived, from `position` on. The object has `length` bytes.
    pub(crate) fn note_progress(&self, position: u64, len: usize, length: u64) {
        if let Some(route) = self.sources.route() {
            route.received(position, len, length);
        }
    }

    /// Tells the tree that a request waits for these stripes, until the result is dropped.
    pub(crate) fn waiting<'a>(&self, stripes: &'a [Stripe]) -> Option<Waiting<'a>> {
        Some(self.sources.route()?.waiting(stripes))
    }

    /// Whether the tree now names other sources for all of these stripes.
    pub(crate) fn has_moved(&self, stripes: &[Stripe]) -> bool {
        self.followed_route().is_some_and(|route| !route.uses(self.node(), stripes))
    }

    /// Whether the tree now names different peers for the two stripes.
    pub(crate) fn is_split(&self) -> bool {
        self.follows_tree && self.sources.is_split()
    }

    fn followed_route(&self) -> Option<&Route> {
        if self.follows_tree { self.sources.route() } else { None }
    }
}
