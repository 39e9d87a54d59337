//! The peers that this node has dealt with: their failures, and their throughput.

use std::collections::BTreeMap;
use std::time::Duration;

use naming::NodeId;
use tokio::time::Instant;

use crate::claim::MAX_LISTED;

/// How long a silent peer is left alone. It doubles with each further failure.
const BACKOFF: Duration = Duration::from_secs(2);
const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// How long a measured throughput counts. After that a slow peer gets a new chance.
const THROUGHPUT_TTL: Duration = Duration::from_secs(300);
/// A peer is slow if its throughput is below this fraction of the best peer's.
const SLOW_DIVISOR: u64 = 4;
/// How long the delay of an answer counts, and the most delay that does.
const DELAY_TTL: Duration = Duration::from_secs(10);
const MAX_DELAY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Experience {
    /// Has at most one entry for each node of the fleet.
    peers: BTreeMap<NodeId, Peer>,
    /// The longest recent delay of an answer, and its time.
    delay: Option<(Duration, Instant)>,
}

#[derive(Default)]
struct Peer {
    failures: u32,
    backoff_until: Option<Instant>,
    /// The time at which the last answered ping was sent.
    pong: Option<Instant>,
    /// The run of the peer that was found to answer no claims.
    no_arbiter_in: Option<u64>,
    /// Smoothed bytes per second, and the time of the last sample.
    throughput: Option<(u64, Instant)>,
}

impl Peer {
    fn is_backed_off(&self, now: Instant) -> bool {
        self.backoff_until.is_some_and(|until| now < until)
    }
}

impl Experience {
    /// Notes that a peer did not answer. Many requests may notice the same failure.
    pub(crate) fn failed(&mut self, now: Instant, node: NodeId) {
        let peer = self.peers.entry(node).or_default();
        if !peer.is_backed_off(now) {
            peer.backoff_until = Some(now + MAX_BACKOFF.min(BACKOFF * (1 << peer.failures.min(8))));
            peer.failures = peer.failures.saturating_add(1);
        }
    }

    pub(crate) fn answered(&mut self, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node) {
            (peer.failures, peer.backoff_until) = (0, None);
        }
    }

    /// Notes that a peer has answered a ping that was `sent` then.
    pub(crate) fn note_pong(&mut self, sent: Instant, node: NodeId) {
        self.peers.entry(node).or_default().pong = Some(sent);
    }

    pub(crate) fn has_pong_since(&self, node: NodeId, since: Instant) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.pong > Some(since))
    }

    /// Notes that an answer took so much longer than a round trip.
    pub(crate) fn delayed(&mut self, now: Instant, delay: Duration) {
        if delay >= self.delay(now) {
            self.delay = Some((delay.min(MAX_DELAY), now));
        }
    }

    /// Returns the longest recent delay. Starved CPUs cause it, and must not make live peers count as dead.
    pub(crate) fn delay(&self, now: Instant) -> Duration {
        self.delay.filter(|(_, at)| now < *at + DELAY_TTL).map_or(Duration::ZERO, |(delay, _)| delay)
    }

    /// Notes that a peer answers no claims until it restarts.
    pub(crate) fn is_no_arbiter(&mut self, node: NodeId, epoch: u64) {
        self.peers.entry(node).or_default().no_arbiter_in = Some(epoch);
    }

    pub(crate) fn may_arbitrate(&self, now: Instant, node: NodeId, epoch: u64) -> bool {
        self.peers.get(&node).is_none_or(|peer| !peer.is_backed_off(now) && peer.no_arbiter_in != Some(epoch))
    }

    pub(crate) fn measured(&mut self, now: Instant, node: NodeId, bytes_per_s: u64) {
        let throughput = &mut self.peers.entry(node).or_default().throughput;
        let earlier = throughput.filter(|(_, at)| now < *at + THROUGHPUT_TTL);
        *throughput = Some((earlier.map_or(bytes_per_s, |(earlier, _)| earlier.midpoint(bytes_per_s)), now));
    }

    /// Returns the peers that are left alone now.
    pub(crate) fn backed_off(&self, now: Instant) -> impl Iterator<Item = NodeId> {
        self.peers.iter().filter(move |(_, peer)| peer.is_backed_off(now)).map(|(node, _)| *node)
    }

    /// Returns the slow peers, the slowest first.
    pub(crate) fn slow(&self, now: Instant) -> Vec<NodeId> {
        let measured = |(node, peer): (&NodeId, &Peer)| {
            peer.throughput
                .filter(|(_, at)| now < *at + THROUGHPUT_TTL)
                .map(|(throughput, _)| (throughput, *node))
        };
        let mut peers: Vec<(u64, NodeId)> = self.peers.iter().filter_map(measured).collect();
        let best = peers.iter().map(|(throughput, _)| *throughput).max().unwrap_or_default();
        peers.retain(|(throughput, _)| *throughput < best / SLOW_DIVISOR);
        peers.sort_unstable();
        peers.into_iter().take(MAX_LISTED).map(|(_, node)| node).collect()
    }

    pub(crate) fn peers(&self) -> usize {
        self.peers.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backoff_doubles_until_the_peer_answers() {
        let (mut experience, mut now, node) = (Experience::default(), Instant::now(), NodeId::FIRST);
        for backoff in [BACKOFF, 2 * BACKOFF, 4 * BACKOFF] {
            (0..2).for_each(|_| experience.failed(now, node));
            now += backoff;
            assert_eq!(
                [now - backoff / 10, now].map(|at| experience.may_arbitrate(at, node, 1)),
                [false, true]
            );
        }
        experience.answered(node);
        experience.failed(now, node);
        assert!(experience.may_arbitrate(now + BACKOFF, node, 1));
    }

    #[test]
    fn an_older_peer_is_asked_again_after_its_restart() {
        let mut experience = Experience::default();
        experience.is_no_arbiter(NodeId::FIRST, 7);
        assert_eq!(
            [7, 8].map(|epoch| experience.may_arbitrate(Instant::now(), NodeId::FIRST, epoch)),
            [false, true]
        );
    }

    #[test]
    fn a_peer_is_slow_beside_a_much_faster_one_and_not_for_ever() {
        let (mut experience, now) = (Experience::default(), Instant::now());
        let nodes = [1, 2, 3].map(|node| NodeId::new(node).unwrap());
        nodes.into_iter().zip([100, 50, 10]).for_each(|(node, speed)| experience.measured(now, node, speed));
        assert_eq!([now, now + THROUGHPUT_TTL].map(|at| experience.slow(at)), [vec![nodes[2]], vec![]]);
    }
}
