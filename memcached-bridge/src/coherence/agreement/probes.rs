//! Watches the members that may be in trouble. It tells which of them still answer, and which keep the pool from being cached.
//!
//! A probe is an ordinary `Ask`, so nodes of all releases answer it. A member that is registered and grants its rounds gets none.

use std::collections::BTreeMap;
use std::time::Duration;

use fabric_dataplane::time::Nanos;
use naming::NodeId;

use super::members::Members;
use super::{Message, Outbox};

/// Time between two probes of a member.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// A member is silent if so many probes were sent since its last message. Unlike a timeout, a count ignores pauses of this node.
const SILENT_PROBES: u32 = 5;
/// A member is reported if it has failed all probes for this time and one lease. By then the directory has dropped a node that crashed,
/// and a node that started has begun to give promises.
const REPORT_AFTER: Duration = Duration::from_secs(11);

/// The reason why a member keeps a pool from being cached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// No message arrives from it.
    Silent,
    /// Its answers take longer than a quarter of the lease.
    Slow,
    /// It answers, but promises nothing.
    Refuses,
    /// It is the reporting node itself, whose registration has lapsed.
    NotRegistered,
}

#[derive(Debug, Default)]
struct Suspect {
    /// Probes since the member became a suspect.
    probes: u32,
    /// Probes since its last message.
    unanswered: u32,
    /// Whether it refused the last probe that it answered.
    has_refused: bool,
}

#[derive(Debug)]
pub(super) struct Probes {
    suspects: BTreeMap<NodeId, Suspect>,
    /// The number of the latest probe.
    number: u64,
    /// When each probe was sent whose answer would still be in time, by number.
    sent: BTreeMap<u64, Nanos>,
    next: Nanos,
    pub(super) lease: Duration,
    /// The number of the pool's buckets.
    buckets: u32,
}

impl Probes {
    pub(super) fn new(run: u64, lease: Duration, buckets: u32) -> Self {
        // The numbers of the home's rounds begin at `run`, and never get this far.
        let number = run ^ (1 << 63);
        Self { suspects: BTreeMap::new(), number, sent: BTreeMap::new(), next: Nanos(0), lease, buckets }
    }

    /// Probes a member until it gives a promise in time.
    pub(super) fn suspect(&mut self, node: NodeId) {
        self.suspects.entry(node).or_default();
    }

    pub(super) fn is_silent(&self, node: NodeId) -> bool {
        self.suspects.get(&node).is_some_and(|suspect| suspect.unanswered >= SILENT_PROBES)
    }

    /// Returns the members that have given no promise for a long time.
    pub(super) fn obstacles(&self) -> impl Iterator<Item = (NodeId, Obstacle)> {
        let lasting = self
            .suspects
            .iter()
            .filter(|(_, suspect)| PROBE_INTERVAL * suspect.probes >= REPORT_AFTER + self.lease);
        lasting.map(|(&node, suspect)| match (self.is_silent(node), suspect.has_refused) {
            (true, _) => (node, Obstacle::Silent),
            (false, true) => (node, Obstacle::Refuses),
            (false, false) => (node, Obstacle::Slow),
        })
    }

    /// Notes a message of any kind.
    pub(super) fn receive(&mut self, from: NodeId, message: &Message, now: Nanos) {
        let Some(suspect) = self.suspects.get_mut(&from) else { return };
        suspect.unanswered = 0;
        if let Message::Grant { number, buckets } = message
            && let Some(sent) = self.sent.get(number)
        {
            suspect.has_refused = buckets.is_empty();
            if !suspect.has_refused && now.since(*sent) < super::timeout(self.lease) {
                self.suspects.remove(&from);
            }
        }
    }

    /// Sends the probes that are due. A node that is not registered probes all members, so that they go on counting it as one.
    pub(super) fn poll(&mut self, members: &Members, is_registered: bool, now: Nanos, out: &mut Outbox) {
        if now < self.next {
            return;
        }
        self.next = now + PROBE_INTERVAL;
        self.suspects.retain(|node, _| members.others.contains(node));
        for &node in &members.others {
            if !is_registered || !members.is_listed(node) {
                self.suspect(node);
            }
        }
        self.number = self.number.wrapping_add(1);
        let (number, lease) = (self.number, self.lease);
        self.sent.retain(|_, sent| now.since(*sent) < super::timeout(lease));
        self.sent.insert(number, now);
        // The buckets change with each probe, so that a key which is always being written fails few probes.
        let buckets = [number as u32, !number as u32].map(|bucket| bucket % self.buckets);
        for (&node, suspect) in &mut self.suspects {
            suspect.probes = suspect.probes.saturating_add(1);
            suspect.unanswered = suspect.unanswered.saturating_add(1);
            out.push((node, Message::Ask { number, lease, buckets: buckets.to_vec() }));
        }
    }
}
