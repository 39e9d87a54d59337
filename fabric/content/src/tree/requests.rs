//! Remembers the large ranges that clients have requested lately, to recognize a crowd that downloads an object in parts.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

use naming::NodeId;
use tokio::time::Instant;

use crate::span::is_part;

/// Maximum number of remembered ranges. The oldest one makes room.
const MAX_REQUESTS: usize = 256;
/// How long a range is remembered after its first request.
const REQUEST_TTL: Duration = Duration::from_secs(30);
/// How long a crowd is expected to want the following parts too, after a further node has requested one of its parts.
const CROWD_TTL: Duration = Duration::from_secs(5);
/// The time within which a client's threads send their requests, in any order.
const CONCURRENT: Duration = Duration::from_millis(500);
/// The number of remembered node ids that take as much memory as one member of a tree.
const IDS_PER_MEMBER: usize = 16;
/// The memory of a range without its nodes, in node ids.
const IDS_PER_REQUEST: usize = 8;

/// The recent requests for large ranges of one object, the oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct Requests(VecDeque<Request>);

#[derive(Clone, Debug)]
struct Request {
    range: Range<u64>,
    nodes: BTreeSet<NodeId>,
    began: Instant,
    /// When a further node last requested this range or the parts that lead up to it, if the tree's root has requested them too.
    shared_at: Option<Instant>,
}

impl Requests {
    /// Notes that a client of `node` requests `range`. `root` is the node that fetches for the tree.
    ///
    /// Returns `true` if only other nodes had requested the range.
    pub(super) fn note(
        &mut self,
        now: Instant,
        node: NodeId,
        range: &Range<u64>,
        root: Option<NodeId>,
    ) -> bool {
        self.expire(now);
        if let Some(request) = self.0.iter_mut().find(|request| request.range == *range) {
            let has_joined = request.nodes.insert(node);
            if has_joined && root.is_some_and(|root| request.nodes.contains(&root)) {
                request.shared_at = Some(now);
            }
            return has_joined;
        }
        let shared_at = self.crowd_before(now, range.start);
        if self.0.len() == MAX_REQUESTS {
            self.0.pop_front();
        }
        self.0.push_back(Request { range: range.clone(), nodes: [node].into(), began: now, shared_at });
        false
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.0.retain(|request| now < request.began + REQUEST_TTL);
    }

    /// Whether a range that begins at `start` is the next part that the root and other nodes download together.
    pub(super) fn continues_crowd(&self, now: Instant, start: u64) -> bool {
        self.crowd_before(now, start).is_some()
    }

    /// Returns when a crowd last showed itself in the parts that end at `position`, if that was within [`CROWD_TTL`].
    fn crowd_before(&self, now: Instant, position: u64) -> Option<Instant> {
        let previous = self.0.iter().filter(|request| request.range.end == position);
        previous.filter_map(|request| request.shared_at).find(|at| now < *at + CROWD_TTL)
    }

    /// Whether `node` and another node have requested the same range.
    pub(super) fn is_in_crowd(&self, node: NodeId) -> bool {
        self.0.iter().any(|request| request.nodes.len() > 1 && request.nodes.contains(&node))
    }

    /// Returns the nodes that download parts together with `node`, which has reached the byte at `position`.
    pub(super) fn crowd_at(&self, now: Instant, node: NodeId, position: u64) -> BTreeSet<NodeId> {
        if !self.is_in_crowd(node) {
            return BTreeSet::new();
        }
        let parts = self.0.iter().filter(|request| request.nodes.len() > 1 && is_part(&request.range));
        let is_current = |part: &&Request| {
            now < part.began + CONCURRENT || part.range.contains(&position) && part.nodes.contains(&node)
        };
        parts.filter(is_current).flat_map(|part| part.nodes.iter().copied()).collect()
    }

    /// Returns the memory in units of one member of a tree.
    pub(super) fn size(&self) -> usize {
        self.0.iter().map(|request| IDS_PER_REQUEST + request.nodes.len()).sum::<usize>() / IDS_PER_MEMBER
    }
}
