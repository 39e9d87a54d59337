//! memcached on the packet path: the network function of one pool. That of a pool which the node answers for itself is
//! [`embedded`].
//!
//! A request to the pool's virtual address is read in flight. A get of a hot key turns into its own answer; what
//! a server must answer is sent to it by rewriting the destination MAC, source untouched, so that the server
//! answers the client directly; what no single server can answer the node gathers. Replies pass on their way back,
//! so that the node knows when a write is done. `hairpin` has the exception: a server behind the client's own port.
//!
//! ```text
//!  burst ─► whose is it? ─┬─ get of one key ──► hot table ─► answer in place      (hot_path)
//!           (mod)         │                  └► ring ─► redirect, count, fill     (hot_path, next_hop, fill)
//!                         ├─ other request ──► read all its commands              (request)
//!                         │     ├─ one server: write-class ones begin, redirect
//!                         │     └─ several:    ask each, merge                    (scatter, gather)
//!                         ├─ fragment, or one of several datagrams: hold          (odd, pieces, datagrams)
//!                         ├─ reply to a client ─► ends its write                  (reply)
//!                         ├─ reply to the node ─► fill, part, probe               (upstream, answered)
//!                         ├─ straight to or from a server ─► void the cache       (direct)
//!                         └─ ARP for the virtual address ─► answer                (odd, arp)
//! ```
//!
//! One instance per pool and worker; [`Pools`] shows it only the frames that may concern it. What the workers share is in [`PoolState`]: the epochs and writes in flight
//! ([`Coherence`](memcached_bridge::coherence::Coherence)), and the servers with their liveness and the ring ([`ServerList`]).
//! A reload replaces the servers: see [`PoolState::replace_servers`].
//!
//! **Bounds.** Held fragments, held datagrams, gathered requests and requests of the node itself live in slabs of
//! fixed size; each says in its module what happens when it is full.
//!
//! **What a hit needs** (invariant 4): the entry's lease and remaining TTL have not run out, no write began since
//! its fill was sent, and the pool is open. A burst looks at the pool's epoch once: its packets had arrived
//! before, so a write acknowledged later is concurrent with them.

mod answered;
mod arp;
mod counters;
mod datagrams;
mod direct;
mod dispatch;
pub mod embedded;
mod fill;
mod gather;
mod hairpin;
mod hot_path;
pub mod kernel;
mod next_hop;
mod odd;
mod pieces;
pub mod pool;
mod postponed;
mod probe;
mod reply;
mod request;
mod scatter;
mod servers;
mod state;
mod top;
mod upstream;
mod wire;

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use fabric_dataplane::counters::Published;
use fabric_dataplane::fragments::Fragments;
use fabric_dataplane::function::{Burst, Context, NetworkFunction, Verdict, WorkerId, set_bits};
use fabric_dataplane::io::PacketBuf;
use fabric_dataplane::packet::udp4::Udp4;
use fabric_dataplane::time::Nanos;
use memcached_bridge::coherence::PoolView;
use memcached_bridge::hashing::Ring;
use memcached_bridge::hot::kernel::Values;
use memcached_bridge::hot::{HotTable, KeyBytes, Recent, Sampler, TopKeys, WorkerStatus};
use memcached_bridge::protocol::udp::FRAME_LEN;

pub use counters::PoolCounters;
pub use dispatch::Pools;
pub use servers::ServerList;
pub use state::PoolState;
pub use wire::REPLY_PACKET_BYTES;

use datagrams::{Datagrams, Stretch};
use gather::Gathers;
use hot_path::Candidate;
use kernel::{SAMPLE, gets_per_sample};
use next_hop::{NEXT_HOPS, NextHop};
use pool::Pool;
use postponed::Postponed;
use upstream::Upstream;

/// Packets that a pool holds on one worker at most: fragments, datagrams of requests of several, parts of gathered
/// requests, writes that wait for other nodes.
pub const HELD_PACKETS: usize =
    pieces::FRAGMENT_LIMITS.packets + datagrams::MAX_HELD + gather::MAX_HELD + postponed::MAX_HELD;

/// The network function of one pool on one worker.
pub struct MemcachedSwitch<P> {
    state: Arc<PoolState>,
    worker: WorkerId,
    servers: Arc<ServerList>,
    ring: Arc<Ring>,
    next_hops: Box<[NextHop; NEXT_HOPS]>,
    /// The generation of the shared state that `servers` and `ring` are from.
    generation: u64,
    /// `None` if the pool has no cache: then writes need no tracking either.
    cache: Option<Cache>,
    upstream: Upstream,
    last_tick: Option<Nanos>,
    /// Until this time, a lost probe may be due to a stall of this worker.
    excuses_until: Nanos,
    /// The end of the time after a long stall in which writes are dropped.
    drops_writes_until: Nanos,
    gathers: Gathers<P>,
    fragments: Fragments<P>,
    /// The fragments for other ports that the last burst has released. The caller of `process_slots` passes them on.
    foreign: Vec<pieces::ForeignFragment<P>>,
    datagrams: Datagrams<P>,
    postponed: VecDeque<Postponed<P>>,
    counters: PoolCounters,
    published: Arc<Published>,
    status: Arc<WorkerStatus>,
    /// The keys that are read most.
    top: TopKeys,
    /// The gets that the eBPF program had redirected when `top` last counted them.
    kernel_redirected: u64,
    /// Scratch of one burst: gets of one key, and the packets that need a longer look.
    candidates: Vec<Candidate>,
    others: Vec<(usize, Owner)>,
    /// Scratch of one request: its memcached bytes, its packets.
    payload: Vec<u8>,
    packets: Vec<P>,
    stretches: Vec<Stretch<P>>,
}

/// The worker's part of the hot-key cache.
struct Cache {
    table: HotTable,
    /// Lets the gets of most cold keys skip `table`.
    recent: Recent,
    /// `false` if the pool only tracks its writes for other nodes.
    holds_values: bool,
    hot_threshold: u16,
    lease: Duration,
    /// Which of the requests of a full burst are counted.
    sampler: Sampler,
    /// Values that the kernel's program can answer, too. `None` if it does not serve the pool.
    shared: Option<Values>,
    /// The number of the next visit of a slot in `shared`, counted from time 0.
    next_visit: u64,
    /// The key that is to be fetched again. Its request has become the reply, and a miss does not name its key.
    due_key: KeyBytes,
}

/// Whose a packet is, if it needs a longer look.
#[derive(Clone, Copy, Debug)]
enum Owner {
    /// A request to the virtual address that is no plain get of one key.
    Request(Udp4),
    /// From the virtual address to a client.
    Reply(Udp4),
    /// From the virtual address to the node; the worker whose request it answers.
    Answer(Udp4, WorkerId),
    /// Not a plain UDP packet: ARP, a fragment, TCP, IPv6.
    Odd,
    /// To or from a server's MAC address, past the virtual address.
    Direct,
}

impl<P: PacketBuf> MemcachedSwitch<P> {
    /// The function of the pool behind `state` for worker `worker`. Allocates all it will ever need.
    pub fn new(state: Arc<PoolState>, worker: WorkerId) -> Self {
        let pool = state.pool();
        let (published, status) = state.of_worker(worker);
        let shared = state.kernel().and_then(|kernel| kernel.values(worker.0.into()));
        let generation = state.generation();
        let servers = state.servers();
        Self {
            worker,
            ring: servers.members().ring(),
            servers,
            next_hops: Box::new([NextHop::EXPIRED; _]),
            generation,
            cache: pool.cache.map(|limits| Cache::new(&state, &limits, shared)),
            upstream: Upstream::new(),
            last_tick: None,
            excuses_until: Nanos(0),
            drops_writes_until: Nanos(0),
            gathers: Gathers::new(),
            fragments: Fragments::new(pieces::FRAGMENT_LIMITS),
            foreign: Vec::with_capacity(pieces::FRAGMENT_LIMITS.packets + fabric_dataplane::io::BURST),
            datagrams: Datagrams::new(),
            postponed: postponed::queue(),
            counters: PoolCounters::default(),
            published,
            status,
            top: TopKeys::new(worker.0.into()),
            kernel_redirected: 0,
            candidates: Vec::with_capacity(fabric_dataplane::io::BURST),
            others: Vec::with_capacity(fabric_dataplane::io::BURST),
            payload: Vec::with_capacity(datagrams::MAX_DATAGRAMS * LARGEST_FRAME),
            packets: Vec::with_capacity(usize::from(u16::MAX) / 8),
            stretches: Vec::with_capacity(datagrams::MAX_DATAGRAMS),
            state,
        }
    }

    fn pool(&self) -> &Pool {
        self.state.pool()
    }

    /// Adopts a new ring or new servers. Call it after a burst was received, and before its snapshot.
    fn adopt_servers(&mut self, now: Nanos) {
        let generation = self.state.generation();
        if generation == self.generation {
            return;
        }
        self.generation = generation;
        let servers = self.state.servers();
        self.ring = servers.members().ring();
        if Arc::ptr_eq(&servers, &self.servers) {
            return;
        }
        self.servers = servers;
        // This worker may have sent a fill to an old server after the reload had invalidated the cache.
        self.state.coherence().bump_pool();
        self.state.coherence().restart_marker(now);
        if self.worker == probe::PROBING_WORKER {
            // A probe may have ended after the reload had copied the marks.
            self.servers.mark_members();
        }
    }

    /// Decides about the frames in `slots`, which has a bit for each. Call [`adopt_servers`](Self::adopt_servers) first.
    fn process_slots(&mut self, slots: u64, burst: &mut Burst<P>, context: &mut dyn Context<P>) {
        let now = context.now();
        let view = self.state.coherence().snapshot(now);
        let maybe_cached = self.sort(slots, burst, now);
        self.decide_candidates(maybe_cached, burst, &view, context);
        if !self.others.is_empty() {
            self.decide_others(burst, &view, context);
        }
    }

    /// Sorts the burst into candidates for the hot path and others, and starts loading what the candidates need.
    /// Returns a bit for each candidate whose key may be in the hot table.
    #[inline]
    fn sort(&mut self, slots: u64, burst: &mut Burst<P>, now: Nanos) -> u64 {
        let mut maybe_cached = 0;
        let at = *self.state.address();
        for slot in set_bits(slots) {
            let Some(packet) = burst.undecided(slot) else { continue };
            let frame = packet.bytes_mut();
            let Some(udp) = Udp4::parse(frame) else {
                self.others.extend(self.odd_owner(frame).map(|owner| (slot, owner)));
                continue;
            };
            if udp.dst == at.vip && udp.dst_port == at.service_port && udp.vlan == at.vlan {
                // The path of other requests drops and counts what is not admitted.
                let is_admitted =
                    self.state.allows(udp.src) && !self.state.poses_as_node(udp.src, udp.src_port);
                let candidate = if is_admitted { Candidate::read(slot, frame, &udp) } else { None };
                let Some(mut candidate) = candidate else {
                    self.others.push((slot, Owner::Request(udp)));
                    continue;
                };
                let reserved = &mut frame[udp.payload + 6..udp.payload + FRAME_LEN];
                if *reserved == SAMPLE {
                    reserved.fill(0);
                    candidate.weight = gets_per_sample(self.pool());
                }
                if let Some(cache) = &self.cache {
                    candidate.hash = self.state.hash(candidate.key(frame));
                    if cache.recent.may_contain(candidate.hash) {
                        cache.table.prefetch(candidate.hash);
                        maybe_cached |= 1 << self.candidates.len();
                    }
                }
                self.candidates.push(candidate);
            } else if udp.src == at.vip && udp.src_port == at.service_port && udp.vlan == at.vlan {
                match self.reply_owner(udp) {
                    Owner::Reply(_) if self.answers_get(frame, &udp, now) => {}
                    owner => self.others.push((slot, owner)),
                }
            } else if self.is_direct(frame, udp.src_port, udp.dst_port) {
                self.others.push((slot, Owner::Direct));
            }
        }
        maybe_cached
    }

    fn reply_owner(&self, udp: Udp4) -> Owner {
        let at = self.state.address();
        let worker = udp.dst_port.wrapping_sub(at.upstream_port);
        if udp.dst == at.node && worker < self.state.workers() {
            return Owner::Answer(udp, WorkerId(worker));
        }
        Owner::Reply(udp)
    }

    fn decide_others(&mut self, burst: &mut Burst<P>, view: &PoolView, context: &mut dyn Context<P>) {
        let mut others = std::mem::take(&mut self.others);
        for (slot, owner) in others.drain(..) {
            match owner {
                Owner::Request(udp) => self.request(slot, udp, burst, view, context),
                Owner::Reply(udp) => self.reply(slot, udp, burst, context.now()),
                Owner::Answer(udp, worker) => self.answer(slot, udp, worker, burst, context),
                Owner::Odd => self.odd(slot, burst, view, context),
                Owner::Direct => self.direct(context.now()),
            }
        }
        self.others = others;
    }

    /// Ends slot `slot` here. The caller has counted why.
    fn drop_slot(burst: &mut Burst<P>, slot: usize) {
        burst.decide(slot, Verdict::Drop);
    }
}

impl<P: PacketBuf> NetworkFunction<P> for MemcachedSwitch<P> {
    fn process(&mut self, burst: &mut Burst<P>, context: &mut dyn Context<P>) {
        self.adopt_servers(context.now());
        self.process_slots(burst.all_slots(), burst, context);
        self.foreign.drain(..).for_each(|fragment| context.emit(fragment.packet));
    }

    fn tick(&mut self, context: &mut dyn Context<P>) {
        let now = context.now();
        self.adopt_servers(now);
        if let Some(cache) = &mut self.cache {
            cache.recent.tick(now);
            self.state.coherence().sweep(now, SWEEP_BUDGET);
            self.fill_ordered(context);
            self.renew_marker(context);
            self.collect_kernel_hits(now);
        }
        self.publish_hot_keys(now);
        self.note_stall(now);
        self.note_tick(now);
        self.expire_upstream(now);
        self.expire_gathers(now);
        self.expire_pieces(now);
        if !self.postponed.is_empty() {
            let view = self.state.coherence().snapshot(now);
            self.resume(&view, context);
        }
        self.probe(context);
    }

    fn publish(&mut self) {
        self.published.publish(&self.counters);
        if let Some(cache) = &self.cache {
            self.status.publish_cache(&cache.table);
        }
    }
}

/// Cells of the table of writes in flight looked at in one tick: with 65,536 cells and a tick each millisecond, the
/// whole table in 64 ms.
const SWEEP_BUDGET: usize = 1024;
/// No port takes larger frames.
const LARGEST_FRAME: usize = 10_000;
