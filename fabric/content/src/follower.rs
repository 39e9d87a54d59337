//! A node's own view of one read: the source of each stripe, its progress, and the peers that have failed it.

use std::time::Duration;

use naming::NodeId;
use tokio::time::Instant;

use crate::Stripe;
use crate::chunk::CHUNK_LEN;
use crate::claim::{Assignment, Claim, Demand, Progress, Source};

/// The shortest time over which throughput is measured.
const MIN_SAMPLE: Duration = Duration::from_millis(500);
/// The fewest bytes that tell something about a peer's throughput.
const MIN_SAMPLE_BYTES: u64 = 256 << 10;
/// The idle time after which a read counts as done. A read that has reached the object's end is done at once.
const LINGER: Duration = Duration::from_millis(500);
/// How long a peer that has failed this read is avoided.
const AVOID: Duration = Duration::from_secs(10);
/// After so many peers have failed lately, or have lacked the bytes, the read goes to the origin.
const MAX_FAILED: usize = 8;
const MAX_LACKING: usize = 4;

/// The reason why a peer is no good source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// It does not answer, or sends wrong bytes.
    Failed,
    /// Its response ends early. A holder's does so at the first byte that it lacks.
    BrokeOff,
    /// It does not have the bytes, and cannot get them.
    Lacking,
    /// It answers pings, but the request has timed out. It probably waits for the origin, as other peers would.
    Late,
}

pub(crate) struct Follower {
    start: u64,
    /// The size of the object. 0 until bytes have arrived.
    length: u64,
    has_bytes: bool,
    /// Whether the last byte of the object has come since the read was last done.
    is_at_end: bool,
    lanes: [Lane; 2],
    failed: Vec<(NodeId, Instant)>,
    lacking: Vec<NodeId>,
    /// Whether so many peers were of no use that the read stays at the origin.
    has_given_up: bool,
    /// When a request last began or ended.
    used_at: Instant,
    /// Peers and their bytes per second, for the node's experience.
    measured: Vec<(NodeId, u64)>,
}

/// The state of one stripe.
struct Lane {
    source: Option<Source>,
    position: u64,
    /// Requests that wait for bytes.
    waiters: u32,
    /// The size of the last piece of data from the present source. `None` until it has sent any.
    piece: Option<u64>,
    sample: Sample,
    /// A lower bound for the source's bytes per second, from the last complete sample.
    throughput: u64,
}

struct Sample {
    began: Instant,
    bytes: u64,
    /// The time with waiters, up to `counted_until`. A slow client must not look like a slow source.
    waited: Duration,
    counted_until: Instant,
}

impl Sample {
    fn new(now: Instant) -> Self {
        Self { began: now, bytes: 0, waited: Duration::ZERO, counted_until: now }
    }
}

impl Lane {
    fn count_wait(&mut self, now: Instant) {
        if self.waiters > 0 {
            self.sample.waited += now - self.sample.counted_until;
        }
        self.sample.counted_until = now;
    }

    /// Begins a new sample. Returns the peer's speed in the old one, if that is meaningful.
    fn end_sample(&mut self, now: Instant) -> Option<(NodeId, u64)> {
        self.count_wait(now);
        let Sample { bytes, waited, .. } = std::mem::replace(&mut self.sample, Sample::new(now));
        (bytes >= MIN_SAMPLE_BYTES).then_some(())?;
        Some((self.source?.node()?, per_second(bytes, waited)))
    }

    fn set_source(&mut self, now: Instant, source: Option<Source>) -> Option<(NodeId, u64)> {
        let mut measured = None;
        if self.source.map(Source::node) != source.map(Source::node) {
            measured = self.end_sample(now);
            self.piece = None;
        }
        self.source = source;
        measured
    }
}

fn per_second(bytes: u64, time: Duration) -> u64 {
    (bytes as f64 / time.as_secs_f64().max(1e-4)) as u64
}

impl Follower {
    /// Begins a read at the byte `position`.
    pub(crate) fn new(now: Instant, position: u64) -> Self {
        let lane = |_| Lane {
            source: None,
            position,
            waiters: 0,
            piece: None,
            sample: Sample::new(now),
            throughput: 0,
        };
        let (lanes, failed, lacking) = (Stripe::BOTH.map(lane), Vec::new(), Vec::new());
        Self {
            start: position,
            length: 0,
            has_bytes: false,
            is_at_end: false,
            lanes,
            failed,
            lacking,
            has_given_up: false,
            used_at: now,
            measured: Vec::new(),
        }
    }

    pub(crate) fn source(&self, stripe: Stripe) -> Option<Source> {
        self.lanes[stripe.index()].source
    }

    pub(crate) fn needs_source(&self) -> bool {
        self.lanes.iter().any(|lane| lane.source.is_none())
    }

    /// Notes that a request begins to wait for a stripe, or stops to.
    pub(crate) fn set_waiting(&mut self, now: Instant, stripe: Stripe, is_waiting: bool) {
        let lane = &mut self.lanes[stripe.index()];
        lane.count_wait(now);
        lane.waiters = if is_waiting { lane.waiters + 1 } else { lane.waiters.saturating_sub(1) };
        self.used_at = now;
    }

    /// Notes that `len` bytes of one chunk have arrived, from `position` on. The object has `length` bytes.
    pub(crate) fn received(&mut self, now: Instant, position: u64, len: u64, length: u64) {
        self.length = length;
        self.is_at_end |= position.saturating_add(len) >= length;
        // The position was a guess if the read is for the last bytes of an object of unknown length.
        if !std::mem::replace(&mut self.has_bytes, true) {
            self.lanes.iter_mut().for_each(|lane| lane.position = position);
        }
        self.start = self.start.min(position);
        let lane = &mut self.lanes[Stripe::at(position).index()];
        lane.count_wait(now);
        lane.position = lane.position.max(position.saturating_add(len));
        lane.sample.bytes += len;
        if lane.piece.replace(len).is_none() {
            self.measured.extend(lane.end_sample(now));
        }
    }

    /// Returns the size of the object and the progress of each stripe, while bytes of it are being read.
    pub(crate) fn progress(&self, now: Instant) -> Option<(u64, [Progress; 2])> {
        let progress = |&Lane { source, position, throughput, .. }: &Lane| Progress {
            source,
            position,
            throughput,
            ceiling: None,
        };
        (self.has_bytes && !self.is_done(now)).then(|| (self.length, self.lanes.each_ref().map(progress)))
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.lanes.iter().all(|lane| lane.waiters == 0)
    }

    pub(crate) fn is_done(&self, now: Instant) -> bool {
        self.is_idle() && (self.is_at_end || now >= self.used_at + LINGER)
    }

    /// Returns the size of the object, if the read has reached its end and no request waits.
    pub(crate) fn finished_length(&self) -> Option<u64> {
        (self.is_idle() && self.is_at_end).then_some(self.length)
    }

    /// Whether the read is at the origin because holders lacked some bytes. They may have others.
    pub(crate) fn has_passed_holders(&self) -> bool {
        !self.lacking.is_empty() && self.source(Stripe::Even) == Some(Source::Origin)
    }

    pub(crate) fn avoids(&self, node: NodeId) -> bool {
        self.lacking.contains(&node) || self.has_failed(node)
    }

    pub(crate) fn has_failed(&self, node: NodeId) -> bool {
        self.failed.iter().any(|(failed, _)| *failed == node)
    }

    /// Stops reading from a peer.
    pub(crate) fn report(&mut self, now: Instant, node: NodeId, fault: Fault) {
        match fault {
            _ if self.avoids(node) => {}
            Fault::BrokeOff if self.lanes.iter().any(|lane| lane.source == Some(Source::Holder(node))) => {
                self.lacking.push(node)
            }
            Fault::Lacking | Fault::Late => self.lacking.push(node),
            Fault::Failed | Fault::BrokeOff => self.failed.push((node, now)),
        }
        if fault == Fault::Late || self.failed.len() >= MAX_FAILED || self.lacking.len() >= MAX_LACKING {
            self.assign(now, [Source::Origin; 2]);
            self.has_given_up = true;
        }
        for lane in self.lanes.iter_mut().filter(|lane| lane.source.and_then(Source::node) == Some(node)) {
            self.measured.extend(lane.set_source(now, None));
        }
    }

    /// Applies an arbiter's answer. A peer that has failed since the claim is left out.
    pub(crate) fn assign(&mut self, now: Instant, sources: Assignment) {
        for (stripe, source) in Stripe::BOTH.into_iter().zip(sources) {
            if !self.has_given_up && source.node().is_none_or(|node| !self.avoids(node)) {
                self.measured.extend(self.lanes[stripe.index()].set_source(now, Some(source)));
            }
        }
    }

    /// Returns the next claim, without the node's experience from other reads.
    pub(crate) fn claim(&mut self, now: Instant, demand: &Demand) -> Claim {
        let is_done = self.is_done(now);
        self.is_at_end &= !is_done;
        self.failed.retain(|(_, at)| now < *at + AVOID);
        let stripes = self.lanes.each_mut().map(|lane| {
            lane.count_wait(now);
            let Sample { began, bytes, waited, .. } = lane.sample;
            // The next piece may be about to arrive. The first one may need the origin's permission, which another parent would need too.
            let most = lane.piece.map(|piece| bytes.saturating_add(piece).max(CHUNK_LEN));
            let ceiling = most.filter(|_| waited >= MIN_SAMPLE).map(|most| per_second(most, waited));
            let is_complete = bytes >= CHUNK_LEN && now - began >= MIN_SAMPLE;
            if is_complete {
                // A run fills buffers while nobody waits. So all the time counts, or it would seem faster than it is.
                lane.throughput = per_second(bytes, now - began);
            }
            if is_done || is_complete {
                self.measured.extend(lane.end_sample(now));
            }
            Progress { source: lane.source, position: lane.position, throughput: lane.throughput, ceiling }
        });
        Claim {
            demand: demand.clone(),
            version: None,
            start: self.start,
            stripes,
            has_bytes: self.has_bytes,
            is_done,
            failed: self.failed.iter().map(|(node, _)| *node).collect(),
            lacking: self.lacking.clone(),
            slow: Vec::new(),
        }
    }

    /// Returns the speeds of peers that were measured since the last call.
    pub(crate) fn take_measured(&mut self) -> Vec<(NodeId, u64)> {
        std::mem::take(&mut self.measured)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn reading(now: Instant) -> Follower {
        let mut follower = Follower::new(now, 0);
        follower.assign(now, [Source::Parent(NodeId::FIRST); 2]);
        follower.set_waiting(now, Stripe::Even, true);
        follower
    }

    #[test]
    fn a_slow_client_does_not_make_its_source_look_slow() {
        let now = Instant::now();
        let mut follower = reading(now);
        follower.received(now, 0, CHUNK_LEN, u64::MAX);
        follower.received(now + SECOND, 2 * CHUNK_LEN, CHUNK_LEN, u64::MAX);
        follower.set_waiting(now + SECOND, Stripe::Even, false);
        let [even, odd] = follower.claim(now + 8 * SECOND, &Demand::default()).stripes;
        assert_eq!((even.throughput, even.ceiling, odd.ceiling), (CHUNK_LEN / 8, Some(2 * CHUNK_LEN), None));
    }

    #[test]
    fn the_ceiling_of_a_stalled_source_falls_once_it_has_sent_bytes() {
        let now = Instant::now();
        let mut follower = reading(now);
        let ceiling = |follower: &mut Follower, after| {
            follower.claim(now + after * SECOND, &Demand::default()).stripes[0].ceiling
        };
        assert_eq!(ceiling(&mut follower, 10), None);
        follower.received(now + 10 * SECOND, 0, 1, u64::MAX);
        assert_eq!(
            [11, 18].map(|after| ceiling(&mut follower, after)),
            [Some(CHUNK_LEN), Some(CHUNK_LEN / 8)]
        );
    }

    #[test]
    fn a_late_answer_does_not_bring_a_failed_peer_back() {
        let now = Instant::now();
        let mut follower = reading(now);
        follower.report(now, NodeId::FIRST, Fault::Failed);
        follower.assign(now, [Source::Parent(NodeId::FIRST); 2]);
        assert!(follower.needs_source());
        (2..)
            .filter_map(NodeId::new)
            .take(MAX_LACKING)
            .for_each(|node| follower.report(now, node, Fault::Lacking));
        assert_eq!(follower.source(Stripe::Odd), Some(Source::Origin));
    }
}
