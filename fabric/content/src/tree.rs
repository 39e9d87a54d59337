//! The distribution trees of one object, as its arbiter sees them. There is one tree for each [stripe](crate::Stripe).
//!
//! A node that reads both stripes from different nodes is *inner* in one tree and a leaf in the other. It sends its stripe to two
//! children, which is one copy of the object. So all uplinks work, and the last rack needs little more than one transfer.
//!
//! All state comes from claims and from the directory. So a new arbiter has rebuilt it after one [`PERIOD`].
//!
//! This module keeps the books. `choice` decides who reads from whom. `spans` notes who has fetched which large ranges, `requests`
//! which nodes want the same ones, and `versions` separates the readers of different versions.

mod choice;
mod requests;
mod spans;
#[cfg(test)]
mod tests;
pub(crate) mod versions;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use naming::{NodeId, Rack};
use tokio::time::Instant;

use crate::Stripe;
use crate::claim::{Assignment, Claim, Progress, Source};

/// The pause between two claims of a node that is reading.
pub const PERIOD: Duration = Duration::from_secs(1);
/// A reader whose last claim is so old counts as gone.
const SILENCE: Duration = Duration::from_millis(2500);
/// How long a slow stripe stays so after a move, unless it shows a good throughput.
const TRIAL: Duration = Duration::from_millis(2500);
/// How long the directory's list of holders is used.
const LISTING_TTL: Duration = Duration::from_secs(10);
/// How long a node that has failed a child gets no new children, if other nodes can take them.
const SUSPICION: Duration = Duration::from_secs(30);
/// A holder is dropped when so many readers have found that it lacks their bytes.
const MAX_MISSES: u8 = 2;
/// A stripe is slow if its source delivers less than one of these percentages: of the best throughput between two nodes of the tree, or
/// of the typical one. The children of an overloaded node get half of the typical throughput, and must not count as slow.
const PERCENT_OF_BEST: u64 = 25;
const PERCENT_OF_TYPICAL: u64 = 40;
/// The bytes per second below which a stripe is slow although no faster one is known.
const MIN_THROUGHPUT: u64 = 256 << 10;

/// Returns the rack of a node, or `None` if the node is down.
pub type Racks<'a> = &'a dyn Fn(NodeId) -> Option<Rack>;

/// The nodes that read an object or have cached some of it.
#[derive(Clone, Debug, Default)]
pub struct Tree {
    members: BTreeMap<NodeId, Member>,
    /// The node that fetches from the origin for all. It keeps that job while it is idle, so that it collects the short ranges of an object.
    fetcher: Option<NodeId>,
    /// The large ranges that single nodes have fetched, the oldest first.
    spans: VecDeque<spans::Span>,
    requests: requests::Requests,
    /// Whether the nodes probably read the same bytes: one reads all of them, has a copy of unknown extent, or overlaps the span of
    /// another. New ranges then follow the tree, and do not become spans.
    is_shared: bool,
    version: Option<u64>,
    /// Breaks ties, so that equal holders share the readers of different objects.
    salt: u64,
    listed_at: Option<Instant>,
    swept_at: Option<Instant>,
    crowd: Crowd,
}

/// Facts that hold only until the last reader is done.
#[derive(Clone, Copy, Debug, Default)]
struct Crowd {
    /// The highest throughput of a stripe between two nodes, in bytes per second.
    best_throughput: u64,
    /// The moving average over the stripes that are not slow.
    typical_throughput: u64,
    /// When a reader went to the origin because holders lacked its bytes. Earlier holders probably have an old version.
    outdated_before: Option<Instant>,
    /// The one reader that was sent to the origin because its parent was slow.
    bypasser: Option<NodeId>,
}

#[derive(Clone, Debug)]
struct Member {
    rack: Rack,
    state: State,
    /// The stripe that the node passes on. `None` if it reads both from one source.
    inner: Option<Stripe>,
    /// The first byte that it reads.
    start: u64,
    links: [Link; 2],
    /// The stripes that it was ever told to send.
    given: u32,
    misses: u8,
    is_listed: bool,
    /// Whether its last claim named the version of the tree.
    knows_version: bool,
    suspect_until: Option<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The node is reading. Its last claim came at this time.
    Reading(Instant),
    /// The node has had some of the bytes since this time.
    Holding(Instant),
    /// The node is not known to have any bytes.
    Empty,
}

/// A member's position in the tree of one stripe.
#[derive(Clone, Debug, Default)]
struct Link {
    progress: Progress,
    children: Vec<Child>,
    /// The number of nodes above it.
    depth: u32,
    /// Claims in a row in which the stripe was slow.
    slow_claims: u32,
    /// Moves in a row that did not help, and the time of the last one.
    moves: u32,
    moved_at: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct Child {
    node: NodeId,
    /// Whether it passes nothing of this stripe on, so that it can move without harm.
    is_leaf: bool,
}

impl Crowd {
    fn is_slow(&self, ceiling: u64) -> bool {
        let relative = (self.best_throughput / 100 * PERCENT_OF_BEST)
            .max(self.typical_throughput / 100 * PERCENT_OF_TYPICAL);
        ceiling < relative.max(MIN_THROUGHPUT)
    }

    /// Notes the throughput of a stripe between two nodes.
    fn note(&mut self, throughput: u64, ceiling: Option<u64>) {
        self.best_throughput = self.best_throughput.max(throughput);
        if throughput > 0 && ceiling.is_some_and(|ceiling| !self.is_slow(ceiling)) {
            self.typical_throughput =
                self.typical_throughput - self.typical_throughput / 16 + throughput / 16;
        }
    }
}

impl Member {
    fn is_reading(&self) -> bool {
        matches!(self.state, State::Reading(_))
    }

    fn link(&self, stripe: Stripe) -> &Link {
        &self.links[stripe.index()]
    }

    fn reads_origin(&self) -> bool {
        self.links[0].progress.source == Some(Source::Origin)
    }

    /// Returns the number of stripes that it sends. Two are one copy of the object.
    fn load(&self) -> usize {
        self.links.iter().map(|link| link.children.len()).sum()
    }
}

impl Link {
    fn parent(&self) -> Option<NodeId> {
        self.progress.source?.node()
    }

    fn is_slow(&self) -> bool {
        self.slow_claims > 0
    }
}

impl Tree {
    /// Creates a tree without members. `salt` should differ between objects.
    pub fn new(salt: u64) -> Self {
        Self { salt, ..Self::default() }
    }

    /// Returns the memory of the tree in units of one member. Four spans count as one member.
    pub fn size(&self) -> usize {
        self.members.len() + self.spans.len() / 4 + self.requests.size()
    }

    /// Whether a claim has come `since` then, give or take a [`PERIOD`].
    pub(crate) fn is_used(&self, since: Instant) -> bool {
        self.swept_at.max(self.listed_at).is_some_and(|at| at >= since)
    }

    /// Returns the nodes that have some of the bytes.
    pub(crate) fn holders(&self) -> impl Iterator<Item = NodeId> {
        self.members
            .iter()
            .filter(|(_, member)| matches!(member.state, State::Holding(_)))
            .map(|(node, _)| *node)
    }

    /// Whether the directory should be asked for holders before a new reader gets its sources.
    pub fn needs_listing(&self, now: Instant) -> bool {
        self.listed_at.is_none_or(|at| now >= at + LISTING_TTL)
    }

    /// Notes the holders that the directory lists. Those that it listed before, and lists no more, have evicted the object.
    pub fn list(&mut self, now: Instant, holders: &[NodeId], racks: Racks<'_>) {
        self.listed_at = Some(now);
        for member in self.members.values_mut() {
            if std::mem::take(&mut member.is_listed) && !member.is_reading() {
                member.state = State::Empty;
            }
        }
        // A copy of unknown age must not count as newer than the version that readers fetch now.
        let since = self.crowd.outdated_before.unwrap_or(now);
        for holder in holders {
            self.is_shared |= !self.members.contains_key(holder);
            let member = self.member(*holder, racks);
            member.is_listed = true;
            if member.state == State::Empty {
                member.state = State::Holding(since);
            }
        }
    }

    /// Notes the claim of `node`, and returns its sources.
    pub fn claim(&mut self, now: Instant, node: NodeId, claim: &Claim, racks: Racks<'_>) -> Assignment {
        self.sweep(now);
        self.is_shared |= claim.demand.may_stripe;
        self.blame_former_parents(now, node, claim, racks);
        self.leave(node);
        if claim.is_done {
            let member = self.member(node, racks);
            let is_holder = claim.has_bytes || member.is_listed;
            member.state = if is_holder { State::Holding(now) } else { State::Empty };
            return [Source::Origin; 2];
        }
        self.note_progress(now, node, claim, racks);
        self.adopt_reported_sources(now, node, claim, racks);
        choice::decide(self, now, node, claim, racks);
        Stripe::BOTH.map(|stripe| match self.members[&node].link(stripe).parent() {
            None => Source::Origin,
            Some(parent) if self.fetches(parent) => Source::Parent(parent),
            Some(holder) => Source::Holder(holder),
        })
    }

    /// Whether a node fetches the bytes that its children want and it lacks.
    fn fetches(&self, node: NodeId) -> bool {
        self.fetcher == Some(node) || self.members.get(&node).is_some_and(Member::is_reading)
    }

    fn member(&mut self, node: NodeId, racks: Racks<'_>) -> &mut Member {
        self.members.entry(node).or_insert_with(|| Member {
            rack: racks(node).unwrap_or_default(),
            state: State::Empty,
            inner: None,
            start: 0,
            links: Default::default(),
            given: 0,
            misses: 0,
            is_listed: false,
            knows_version: false,
            suspect_until: None,
        })
    }

    /// Drops silent readers and useless members, once in a period.
    fn sweep(&mut self, now: Instant) {
        if self.swept_at.is_some_and(|at| now < at + PERIOD) {
            return;
        }
        self.swept_at = Some(now);
        self.requests.expire(now);
        let is_silent = |member: &Member| matches!(member.state, State::Reading(at) if now >= at + SILENCE);
        let silent: Vec<NodeId> =
            self.members.iter().filter(|(_, member)| is_silent(member)).map(|(node, _)| *node).collect();
        silent.into_iter().for_each(|node| self.drop_reader(node));
        let fetcher = self.fetcher;
        self.members.retain(|node, member| {
            member.state != State::Empty || member.load() > 0 || fetcher == Some(*node)
        });
        if !self.members.values().any(Member::is_reading) {
            self.crowd = Crowd::default();
        }
    }

    fn drop_reader(&mut self, node: NodeId) {
        self.leave(node);
        self.members.entry(node).and_modify(|member| member.state = State::Empty);
        self.fetcher.take_if(|fetcher| *fetcher == node);
    }

    fn blame_former_parents(&mut self, now: Instant, node: NodeId, claim: &Claim, racks: Racks<'_>) {
        let [even, odd] = self.member(node, racks).links.each_ref().map(Link::parent);
        for former in even.into_iter().chain(odd.filter(|_| odd != even)) {
            let member = self.member(former, racks);
            if claim.failed.contains(&former) {
                member.suspect_until = Some(now + SUSPICION);
            } else if claim.lacking.contains(&former) && !member.is_reading() {
                member.misses = member.misses.saturating_add(1);
                if member.misses >= MAX_MISSES {
                    member.state = State::Empty;
                }
            }
        }
    }

    fn note_progress(&mut self, now: Instant, node: NodeId, claim: &Claim, racks: Racks<'_>) {
        let mut crowd = self.crowd;
        let member = self.member(node, racks);
        if !member.is_reading() {
            (member.inner, member.misses) = (None, 0);
            for link in &mut member.links {
                *link = Link { children: std::mem::take(&mut link.children), ..Link::default() };
            }
        }
        (member.state, member.start) = (State::Reading(now), claim.start);
        member.knows_version = claim.version.is_some();
        for (link, progress) in member.links.iter_mut().zip(claim.stripes) {
            // One sample may be a burst out of buffers. And the origin's link says nothing of the links between racks.
            if progress.source.and_then(Source::node).is_some() {
                crowd.note(progress.throughput.min(link.progress.throughput), progress.ceiling);
            }
            link.progress = Progress { source: None, ..progress };
            match progress.ceiling {
                Some(ceiling) if crowd.is_slow(ceiling) => {
                    link.slow_claims = link.slow_claims.saturating_add(1);
                }
                // A new source has not been measured yet.
                _ if link.moved_at.is_some_and(|at| now < at + TRIAL)
                    && crowd.is_slow(progress.throughput) => {}
                _ => (link.slow_claims, link.moves) = (0, 0),
            }
        }
        self.crowd = crowd;
    }

    /// Takes the sources that the node uses as facts, unless they form a cycle. Another arbiter may have named them.
    fn adopt_reported_sources(&mut self, now: Instant, node: NodeId, claim: &Claim, racks: Racks<'_>) {
        for (stripe, progress) in Stripe::BOTH.into_iter().zip(claim.stripes) {
            let Some(source) = progress.source else { continue };
            if let Some(parent) = source.node() {
                if self.is_below(parent, node, stripe) {
                    continue;
                }
                if !self.members.contains_key(&parent) {
                    self.member(parent, racks).state = State::Holding(now);
                }
            }
            self.attach(node, stripe, Some(source));
        }
        let reader_of_origin = self.members[&node].reads_origin().then_some(node);
        if self.fetcher.is_none_or(|fetcher| racks(fetcher).is_none()) {
            self.fetcher = claim.demand.origin_node.or(reader_of_origin);
        }
        if let Some(fetcher) = self.fetcher {
            self.member(fetcher, racks);
        }
    }

    /// Whether `node` is `ancestor`, or gets a stripe through it.
    fn is_below(&self, node: NodeId, ancestor: NodeId, stripe: Stripe) -> bool {
        let parent = |node: &NodeId| self.members.get(node)?.link(stripe).parent();
        std::iter::successors(Some(node), parent).any(|above| above == ancestor)
    }

    fn leave(&mut self, node: NodeId) {
        Stripe::BOTH.into_iter().for_each(|stripe| self.attach(node, stripe, None));
    }

    /// Replaces the source of a stripe. The caller has made sure that no cycle arises.
    fn attach(&mut self, node: NodeId, stripe: Stripe, source: Option<Source>) {
        let Some(member) = self.members.get(&node) else { return };
        let (former, index) = (member.link(stripe).parent(), stripe.index());
        let is_leaf =
            member.inner.is_some_and(|inner| inner != stripe) && member.link(stripe).children.is_empty();
        if let Some(former) = former.and_then(|former| self.members.get_mut(&former)) {
            former.links[index].children.retain(|child| child.node != node);
        }
        let mut depth = 0;
        if let Some(parent) = source.and_then(|source| self.members.get_mut(&source.node()?)) {
            parent.links[index].children.push(Child { node, is_leaf });
            depth = parent.links[index].depth.saturating_add(1);
        }
        if let Some(member) = self.members.get_mut(&node) {
            (member.links[index].progress.source, member.links[index].depth) = (source, depth);
        }
    }
}
