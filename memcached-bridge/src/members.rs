//! Which servers are alive, and the ring their keys are spread over.
//!
//! A pool has one [`Members`], also if it is served over both UDP and TCP. So both send a key to the same server. The probes of each
//! [`Transport`] mark the servers, and a server is alive while it answers over both.
//!
//! [`Members::apply`] builds a new ring when a mark has changed. Every worker and thread adopts it when it sees the generation grow.
//! Building a ring allocates and takes milliseconds, so no worker of the packet path does it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use fabric_dataplane::time::Nanos;
use parking_lot::{Mutex, MutexGuard};

use crate::coherence::Coherence;
use crate::hashing::{Member, Placement, Ring, RingError};
use crate::hot::CacheLimits;

/// How servers are watched.
#[derive(Clone, Copy, Debug)]
pub struct Probing {
    /// Time between two probes of a server; a probe not answered by the next one counts as a failure.
    pub interval: Duration,
    /// Failures in a row after which a server is taken for dead.
    pub failures: u32,
    /// Whether the keys of a dead server go to the others until it answers again.
    pub auto_eject: bool,
    /// Whether a server that was down is emptied before it is used again.
    pub flush_on_return: bool,
}

/// The protocol over which a server is probed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// The packet path.
    Udp = 1,
    /// The proxy.
    Tcp = 2,
}

/// The liveness of a pool's servers and the ring over those that live.
#[derive(Debug)]
pub struct Members {
    placement: Placement,
    servers: Vec<Member>,
    auto_eject: bool,
    /// The lease of the pool's cache, if it has one.
    lease: Option<Duration>,
    /// For each server, the bits of the [`Transport`]s over which it does not answer.
    failing: Box<[AtomicU8]>,
    /// Whether the pool is served over both transports.
    has_both: AtomicBool,
    /// How many servers are dead.
    dead: AtomicUsize,
    ring: Mutex<Current>,
    generation: AtomicU64,
}

#[derive(Debug)]
struct Current {
    ring: Arc<Ring>,
    built_from: Vec<bool>,
    /// Kept until the next change, so that no worker is the last to let go of it and has to free it.
    _previous: Option<Arc<Ring>>,
}

/// A change that [`Members::apply`] made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The server at this index was ejected; its keys go to the others.
    Ejected(usize),
    /// The server at this index is back and has its keys again.
    Returned(usize),
}

impl Members {
    /// All `servers` of a pool, taken for alive.
    ///
    /// # Errors
    /// If no ring can be built over the pool's servers.
    pub fn new<'a>(
        placement: &Placement,
        servers: impl Iterator<Item = (&'a String, u32)>,
        probing: Probing,
        cache: Option<CacheLimits>,
    ) -> Result<Arc<Self>, RingError> {
        let lease = cache.map(|cache| cache.lease);
        Self::with(placement, Member::list(servers), probing.auto_eject, lease)
    }

    fn with(
        placement: &Placement,
        servers: Vec<Member>,
        auto_eject: bool,
        lease: Option<Duration>,
    ) -> Result<Arc<Self>, RingError> {
        let built_from = vec![true; servers.len()];
        let ring = Arc::new(ring(placement, &servers, &built_from)?);
        Ok(Arc::new(Self {
            placement: placement.clone(),
            failing: servers.iter().map(|_| AtomicU8::new(0)).collect(),
            servers,
            auto_eject,
            lease,
            has_both: AtomicBool::new(false),
            dead: AtomicUsize::new(0),
            ring: Mutex::new(Current { ring, built_from, _previous: None }),
            generation: AtomicU64::new(0),
        }))
    }

    /// Returns the members after a reload that changes only the servers. That is `self` if their names and weights stay. Otherwise each
    /// server that stays keeps its marks, and the cache closes as in [`apply`](Self::apply) if one is ejected.
    ///
    /// # Errors
    /// If no ring can be built over `servers`.
    pub fn successor<'a>(
        self: &Arc<Self>,
        servers: impl Iterator<Item = (&'a String, u32)>,
        coherence: &Coherence,
        now: Nanos,
    ) -> Result<Arc<Self>, RingError> {
        let servers = Member::list(servers);
        if servers == self.servers {
            return Ok(Arc::clone(self));
        }
        let successor = Self::with(&self.placement, servers, self.auto_eject, self.lease)?;
        successor.has_both.store(self.has_both.load(Ordering::Relaxed), Ordering::Relaxed);
        for (index, server) in successor.servers.iter().enumerate() {
            let old = self.servers.iter().position(|old| old.name == server.name);
            for transport in [Transport::Udp, Transport::Tcp] {
                // If a new server counted as the only one that answers, it would get all keys until its probes had failed too.
                let answers =
                    old.map_or_else(|| !self.is_broken(transport), |old| self.answers(old, transport));
                successor.mark(index, transport, answers);
            }
        }
        successor.apply(coherence, now, || ());
        Ok(successor)
    }

    /// Notes that the proxy uses the members of the packet path too.
    pub fn serve_both(&self) {
        self.has_both.store(true, Ordering::Relaxed);
    }

    /// Whether the servers are reachable only over the other transport of the pool.
    fn is_broken(&self, transport: Transport) -> bool {
        let only_that_fails = |failing: &AtomicU8| failing.load(Ordering::Relaxed) == transport as u8;
        self.has_both.load(Ordering::Relaxed)
            && self.failing.iter().any(only_that_fails)
            && !(0..self.servers.len()).any(|index| self.answers(index, transport))
    }

    /// Whether server `index` answers its probes over each transport of the pool.
    pub fn is_alive(&self, index: usize) -> bool {
        self.failing[index].load(Ordering::Relaxed) == 0
    }

    /// Whether server `index` answers its probes over `transport`. It does if the pool does not use that transport.
    pub fn answers(&self, index: usize, transport: Transport) -> bool {
        self.failing[index].load(Ordering::Relaxed) & transport as u8 == 0
    }

    /// Says whether server `index` answers its probes over `transport`.
    pub fn mark(&self, index: usize, transport: Transport, answers: bool) {
        let bit = transport as u8;
        if answers {
            if self.failing[index].fetch_and(!bit, Ordering::Relaxed) == bit {
                self.dead.fetch_sub(1, Ordering::Relaxed);
            }
        } else if self.failing[index].fetch_or(bit, Ordering::Relaxed) == 0 {
            self.dead.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Whether all servers are alive.
    #[inline]
    pub fn all_alive(&self) -> bool {
        self.dead.load(Ordering::Relaxed) == 0
    }

    /// Whether the keys of server `index` go to the others.
    pub fn is_ejected(&self, index: usize) -> bool {
        !self.current().built_from[index]
    }

    /// Grows by one with each new ring.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// The ring in force.
    pub fn ring(&self) -> Arc<Ring> {
        Arc::clone(&self.current().ring)
    }

    /// Builds and publishes a new ring if servers died or returned since the last one. Not for a worker of the packet path.
    ///
    /// A key that moves to another server may be cached from the old one, and workers adopt the ring one after the
    /// other; hence the cache closes for one lease before the ring is published.
    ///
    /// `retire` is called just before that, and must not use `self`. Whoever asks for the ring after `retire` has begun gets the new one.
    pub fn apply(&self, coherence: &Coherence, now: Nanos, retire: impl FnOnce()) -> Vec<Change> {
        if !self.auto_eject {
            return Vec::new();
        }
        let built_from = self.current().built_from.clone();
        let wanted = self.wanted(&built_from);
        if wanted == built_from {
            return Vec::new();
        }
        // Without the lock: building takes milliseconds, and a worker may want the ring in force meanwhile.
        let Ok(ring) = ring(&self.placement, &self.servers, &wanted) else { return Vec::new() };
        if let Some(lease) = self.lease {
            coherence.close(now, now + lease);
            coherence.bump_pool();
        }
        let changes = changes(&built_from, &wanted);
        let next = Current { ring: Arc::new(ring), built_from: wanted, _previous: Some(self.ring()) };
        let mut current = self.current();
        retire();
        self.generation.fetch_add(1, Ordering::Release);
        let retired = std::mem::replace(&mut *current, next);
        drop(current);
        drop(retired);
        changes
    }

    /// Returns which servers belong into the ring, whose servers are `in_ring` now.
    ///
    /// If none is alive, one transport may still work. The ring then keeps those of its servers that answer over that one, or else stays as
    /// it is. No ejected server returns in that way, because it may still have to be flushed.
    fn wanted(&self, in_ring: &[bool]) -> Vec<bool> {
        let indexes = 0..in_ring.len();
        let alive: Vec<bool> = indexes.clone().map(|index| self.is_alive(index)).collect();
        if alive.contains(&true) {
            return alive;
        }
        for transport in [Transport::Tcp, Transport::Udp] {
            let stays = |index: usize| in_ring[index] && self.answers(index, transport);
            let staying: Vec<bool> = indexes.clone().map(stays).collect();
            if staying.contains(&true) {
                return staying;
            }
        }
        in_ring.to_vec()
    }

    fn current(&self) -> MutexGuard<'_, Current> {
        self.ring.lock()
    }
}

/// Builds the ring over the `servers` for which `alive` is true.
fn ring(placement: &Placement, servers: &[Member], alive: &[bool]) -> Result<Ring, RingError> {
    let member = |(server, &alive): (&Member, &bool)| Member { alive, ..server.clone() };
    let members: Vec<Member> = servers.iter().zip(alive).map(member).collect();
    Ring::build(placement.distribution, placement.hash, placement.part.clone(), &members)
}

fn changes(before: &[bool], after: &[bool]) -> Vec<Change> {
    let changed = before.iter().zip(after).enumerate().filter(|(_, (before, after))| before != after);
    changed
        .map(|(index, (_, alive))| if *alive { Change::Returned(index) } else { Change::Ejected(index) })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::Transport::{Tcp, Udp};
    use super::*;
    use crate::coherence::{CoherenceLimits, Tracking};

    fn names(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    fn three() -> (Arc<Members>, Arc<Coherence>) {
        let names = names(&["a", "b", "c"]);
        let probing =
            Probing { interval: Duration::ZERO, failures: 1, auto_eject: true, flush_on_return: false };
        let members = Members::new(&Placement::default(), names.iter().map(|name| (name, 1)), probing, None);
        (members.unwrap(), Tracking::new("web", CoherenceLimits::default(), None).coherence)
    }

    #[test]
    fn a_server_is_in_the_ring_while_it_answers_over_both_transports() {
        let (members, coherence) = three();
        for (transport, answers, expected) in [
            (Udp, false, vec![Change::Ejected(1)]),
            (Tcp, true, vec![]),
            (Tcp, false, vec![]),
            (Udp, true, vec![]),
            (Tcp, true, vec![Change::Returned(1)]),
        ] {
            members.mark(1, transport, answers);
            assert_eq!(members.apply(&coherence, Nanos(0), || ()), expected, "{transport:?} {answers}");
            assert_eq!(members.all_alive(), !members.is_ejected(1));
        }
    }

    #[test]
    fn one_transport_still_ejects_while_the_other_reaches_no_server() {
        for (broken, working) in [(Udp, Tcp), (Tcp, Udp)] {
            let (members, coherence) = three();
            let apply = || members.apply(&coherence, Nanos(0), || ());
            members.mark(0, broken, false);
            assert_eq!(apply(), [Change::Ejected(0)]);
            members.mark(1, broken, false);
            members.mark(2, broken, false);
            assert_eq!(apply(), [], "the ejected server has missed writes");
            members.mark(1, working, false);
            assert_eq!(apply(), [Change::Ejected(1)]);
            members.mark(2, working, false);
            assert_eq!(apply(), []);
        }
    }

    #[test]
    fn a_successor_keeps_the_marks_of_both_transports() {
        let (members, coherence) = three();
        members.mark(0, Udp, false);
        members.mark(1, Tcp, false);
        let successor = |list: &[&str]| {
            members.successor(names(list).iter().map(|name| (name, 1)), &coherence, Nanos(0)).unwrap()
        };
        assert!(Arc::ptr_eq(&successor(&["a", "b", "c"]), &members));
        let next = successor(&["d", "b", "a"]);
        assert_eq!([0, 1, 2].map(|index| next.is_ejected(index)), [false, true, true]);
        assert!(next.answers(1, Udp) && next.answers(2, Tcp));

        members.serve_both();
        members.mark(1, Udp, false);
        members.mark(2, Udp, false);
        let next = successor(&["a", "c", "d"]);
        assert_eq!([0, 1, 2].map(|index| next.is_ejected(index)), [false; 3], "UDP reaches no server");
    }
}
