//! Which servers are alive, and the ring their keys are spread over.
//!
//! Whoever finds a server dead or alive marks it; [`Members::apply`] builds a new ring when a mark changed; every
//! worker and thread adopts it when it sees the generation grow. Building a ring allocates and takes milliseconds, so
//! no worker of the packet path does it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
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

/// The liveness of a pool's servers and the ring over those that live.
#[derive(Debug)]
pub struct Members {
    placement: Placement,
    servers: Vec<Member>,
    auto_eject: bool,
    /// The lease of the pool's cache, if it has one.
    lease: Option<Duration>,
    alive: Box<[AtomicBool]>,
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
        let servers = Member::list(servers);
        let built_from = vec![true; servers.len()];
        let ring = Arc::new(ring(placement, &servers, &built_from)?);
        let alive = built_from.iter().map(|alive| AtomicBool::new(*alive)).collect();
        Ok(Arc::new(Self {
            placement: placement.clone(),
            servers,
            auto_eject: probing.auto_eject,
            lease: cache.map(|cache| cache.lease),
            alive,
            dead: AtomicUsize::new(0),
            ring: Mutex::new(Current { ring, built_from, _previous: None }),
            generation: AtomicU64::new(0),
        }))
    }

    /// Whether server `index` answered its last probes.
    pub fn is_alive(&self, index: usize) -> bool {
        self.alive[index].load(Ordering::Relaxed)
    }

    /// Says whether server `index` answers its probes.
    pub fn mark(&self, index: usize, alive: bool) {
        match (self.alive[index].swap(alive, Ordering::Relaxed), alive) {
            (true, false) => _ = self.dead.fetch_add(1, Ordering::Relaxed),
            (false, true) => _ = self.dead.fetch_sub(1, Ordering::Relaxed),
            _ => {}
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
    /// other; hence the cache closes for one lease before the ring is published. If no server is left the last
    /// ring stays. `retire` is called before the new one is published.
    pub fn apply(&self, coherence: &Coherence, now: Nanos, retire: impl FnOnce()) -> Vec<Change> {
        if !self.auto_eject {
            return Vec::new();
        }
        let alive: Vec<bool> = (0..self.alive.len()).map(|index| self.is_alive(index)).collect();
        let built_from = self.current().built_from.clone();
        if alive == built_from {
            return Vec::new();
        }
        // Without the lock: building takes milliseconds, and a worker may want the ring in force meanwhile.
        let Ok(ring) = ring(&self.placement, &self.servers, &alive) else { return Vec::new() };
        if let Some(lease) = self.lease {
            coherence.close(now, now + lease);
            coherence.bump_pool();
        }
        retire();
        let changes = changes(&built_from, &alive);
        let next = Current { ring: Arc::new(ring), built_from: alive, _previous: Some(self.ring()) };
        let retired = std::mem::replace(&mut *self.current(), next);
        self.generation.fetch_add(1, Ordering::Release);
        drop(retired);
        changes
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
