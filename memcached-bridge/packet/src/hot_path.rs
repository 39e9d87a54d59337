//! A get of one key: answered from the hot table, or redirected.
//!
//! A burst is worked through in passes, so that the processor waits for memory, and for the long chains of dependent
//! steps that hash functions are, on many packets at a time: read all packets and load the index lines of their keys;
//! load the records; answer what is there; hash what is not; redirect; count the misses.

use fabric_dataplane::function::{Burst, Context, Verdict, set_bits};
use fabric_dataplane::io::PacketBuf;
use fabric_dataplane::packet::checksum::Sum;
use fabric_dataplane::packet::udp4::{self, IP_AND_UDP, Udp4};
use fabric_dataplane::time::Nanos;
use memcached_bridge::coherence::PoolView;
use memcached_bridge::hot::kernel::Values;
use memcached_bridge::hot::{AnsweredBy, CacheLimits, Guess, Hit, HotTable, KeyBytes, Recent, Sampler};
use memcached_bridge::protocol::single_get;
use memcached_bridge::protocol::udp::FRAME_LEN;

use super::state::{Address, PoolState};
use super::{Cache, MemcachedSwitch};

/// In a burst this full the worker is busy: a sample of the gets is counted.
const BUSY: usize = 32;

/// A get of one key: where it is in the burst and in its packet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    /// The key's hash for the hot table and the epochs; 0 without a cache.
    pub(super) hash: u64,
    /// The key's hash on the ring, once it is needed.
    ring_hash: u32,
    client: u32,
    client_port: u16,
    pub(super) slot: u16,
    /// Where the UDP payload begins in the frame, and where the key is.
    pub(super) payload: u16,
    pub(super) start: u16,
    pub(super) end: u16,
    with_cas: bool,
    /// How many requests it stands for.
    pub(super) weight: u16,
    guess: Option<Guess>,
}

/// The gets of a burst that went to their servers, as bitmaps over the candidates.
#[derive(Clone, Copy, Default)]
struct Misses {
    all: u64,
    sampled_by_kernel: u64,
}

/// What became of a look into the hot table.
enum Looked {
    Answered,
    /// Answered; the entry will run out soon. Its key is in [`Cache::due_key`].
    AnsweredDue,
    Missed,
}

impl Candidate {
    /// Whether the XDP program has handed over this get in place of several. No other get has a weight.
    pub(super) fn is_kernel_sample(&self) -> bool {
        self.weight > 1
    }

    /// The get in `frame`, if it is one: the only datagram of its request, plain `get` or `gets` of one key.
    #[inline(always)]
    pub(super) fn read(slot: usize, frame: &[u8], udp: &Udp4) -> Option<Candidate> {
        let (header, command) = frame.get(udp.payload..udp.end)?.split_first_chunk::<FRAME_LEN>()?;
        if header[2..6] != [0, 0, 0, 1] {
            return None;
        }
        let get = single_get(command)?;
        // The key ends where the line does, two bytes before the datagram.
        let end = udp.end - 2;
        Some(Candidate {
            hash: 0,
            ring_hash: 0,
            client: udp.src,
            client_port: udp.src_port,
            slot: slot as u16,
            payload: udp.payload as u16,
            start: (end - get.key.len()) as u16,
            end: end as u16,
            with_cas: get.with_cas,
            weight: 1,
            guess: None,
        })
    }

    /// The key in the candidate's request.
    #[inline(always)]
    pub(super) fn key<'f>(&self, frame: &'f [u8]) -> &'f [u8] {
        &frame[usize::from(self.start)..usize::from(self.end)]
    }

    /// The datagram it was read from.
    fn udp(&self, at: &Address) -> Udp4 {
        let payload = usize::from(self.payload);
        Udp4 {
            vlan: at.vlan,
            l3: payload - IP_AND_UDP,
            src: self.client,
            dst: at.vip,
            src_port: self.client_port,
            dst_port: at.service_port,
            payload,
            end: usize::from(self.end) + 2,
        }
    }
}

impl Cache {
    pub(super) fn new(state: &PoolState, limits: &CacheLimits, shared: Option<Values>) -> Self {
        state.tracking().cache.resize(limits.capacity_bytes);
        Self {
            table: HotTable::new(limits.capacity_bytes),
            recent: Recent::new(limits.lease),
            holds_values: limits.capacity_bytes > 0,
            hot_threshold: limits.hot_threshold,
            lease: limits.lease,
            sampler: Sampler::new(0),
            shared,
            next_visit: 0,
            due_key: KeyBytes::new(),
        }
    }
}

impl<P: PacketBuf> MemcachedSwitch<P> {
    /// Answers or redirects the candidates. `maybe_cached` has a bit for each whose key may be in the hot table.
    pub(super) fn decide_candidates(
        &mut self,
        maybe_cached: u64,
        burst: &mut Burst<P>,
        view: &PoolView,
        context: &mut dyn Context<P>,
    ) {
        let mut candidates = std::mem::take(&mut self.candidates);
        if maybe_cached != 0
            && let Some(cache) = &self.cache
        {
            for index in set_bits(maybe_cached) {
                let candidate = &mut candidates[index];
                candidate.guess = cache.table.guess(candidate.hash);
                if candidate.guess.is_some() {
                    // Only a hit reads the key's epoch.
                    self.state.coherence().prefetch(candidate.hash);
                }
            }
            self.look_up_all(&mut candidates, burst, view, context);
        }
        if !candidates.is_empty() {
            self.hash_all(&mut candidates, burst);
            let misses = self.redirect_all(&candidates, burst, context);
            self.count_redirected(&candidates, misses.all, burst);
            self.count_misses(&candidates, misses, burst, context);
        }
        candidates.clear();
        self.candidates = candidates;
    }

    /// Answers what the hot table can, and keeps the others.
    fn look_up_all(
        &mut self,
        candidates: &mut Vec<Candidate>,
        burst: &mut Burst<P>,
        view: &PoolView,
        context: &mut dyn Context<P>,
    ) {
        let now = context.now();
        // `Vec::retain` would make a call for each candidate.
        let mut kept = 0;
        for index in 0..candidates.len() {
            let candidate = &candidates[index];
            let slot = usize::from(candidate.slot);
            match self.look_up(candidate, burst, view, now) {
                Looked::Missed => {
                    candidates[kept] = *candidate;
                    kept += 1;
                    continue;
                }
                Looked::AnsweredDue => self.refresh(candidate, context),
                Looked::Answered => {}
            }
            self.counters.hits += 1;
            burst.decide(slot, Verdict::Reply);
        }
        candidates.truncate(kept);
    }

    #[inline(always)]
    fn look_up(
        &mut self,
        candidate: &Candidate,
        burst: &mut Burst<P>,
        view: &PoolView,
        now: Nanos,
    ) -> Looked {
        let Some(guess) = candidate.guess else { return Looked::Missed };
        let Some(cache) = &mut self.cache else { return Looked::Missed };
        let Some(packet) = burst.undecided(usize::from(candidate.slot)) else { return Looked::Missed };
        let key = candidate.key(packet.bytes());
        let Some(hit) = cache.table.find_at(guess, candidate.hash, key) else {
            return Looked::Missed;
        };
        if !self.state.coherence().may_answer(view, candidate.hash, &hit, now) {
            return Looked::Missed;
        }
        let udp = candidate.udp(self.state.address());
        let body = hit.reply_len(candidate.with_cas);
        self.state.coherence().add_path_hits(candidate.hash, 1);
        self.top.count(key, AnsweredBy::Cache, || candidate.hash);
        let due = hit.is_due(cache.lease, now);
        if due {
            cache.due_key = KeyBytes::try_from(key).unwrap_or_default();
        }
        match answer_in_place(packet, &udp, candidate.with_cas, &hit, body) {
            true if due => Looked::AnsweredDue,
            true => Looked::Answered,
            false => Looked::Missed,
        }
    }

    /// Finds the keys' hashes on the ring.
    fn hash_all(&self, candidates: &mut [Candidate], burst: &Burst<P>) {
        let key = |candidate: &Candidate| {
            let packet = burst.packet(usize::from(candidate.slot));
            packet.map_or(&[][..], |packet| candidate.key(packet.bytes()))
        };
        let (fours, rest) = candidates.as_chunks_mut::<4>();
        for four in fours {
            let hashes = self.ring.hash_four(four.each_ref().map(key));
            for (candidate, hash) in four.iter_mut().zip(hashes) {
                candidate.ring_hash = hash;
            }
        }
        for candidate in rest {
            candidate.ring_hash = self.ring.hash(key(candidate));
        }
    }

    /// Sends each get on to the server of its key.
    fn redirect_all(
        &mut self,
        candidates: &[Candidate],
        burst: &mut Burst<P>,
        context: &mut dyn Context<P>,
    ) -> Misses {
        let now = context.now();
        let mut misses = Misses::default();
        let spares_dead = self.servers.spares_dead_servers();
        for (index, candidate) in candidates.iter().enumerate() {
            let slot = usize::from(candidate.slot);
            let Some(packet) = burst.undecided(slot) else { continue };
            let server = self.ring.locate_hash(candidate.ring_hash);
            if spares_dead && !self.servers.may_ask(server) {
                self.counters.drop_server_down += 1;
                burst.decide(slot, Verdict::Drop);
                continue;
            }
            let verdict = self.readdress_get(packet, server, now, context);
            burst.decide(slot, verdict);
            self.counters.redirected += 1;
            self.servers.count_requests(server, self.worker.0, 1);
            misses.all |= 1 << index;
            misses.sampled_by_kernel |= u64::from(candidate.is_kernel_sample()) << index;
        }
        misses
    }

    /// Counts the misses of each key, and fetches the keys that are hot. A busy worker counts only a sample.
    fn count_misses(
        &mut self,
        candidates: &[Candidate],
        misses: Misses,
        burst: &mut Burst<P>,
        context: &mut dyn Context<P>,
    ) {
        let Some(cache) = &mut self.cache else { return };
        let is_busy = burst.len() >= BUSY;
        let mut counted = misses.all;
        if is_busy {
            counted &= cache.sampler.picks() | misses.sampled_by_kernel;
        }
        for index in set_bits(counted) {
            self.state.tracking().cache.counts().prefetch(candidates[index].hash);
        }
        for index in set_bits(counted) {
            let candidate = &candidates[index];
            let is_own_sample = is_busy && !candidate.is_kernel_sample();
            let weight = if is_own_sample { Sampler::WEIGHT } else { candidate.weight };
            self.note_request(candidate, weight, burst, context);
        }
    }
}

/// Turns a get into its reply. `false`, and the packet as it was, if it has no room for the reply.
#[inline(always)]
fn answer_in_place<P: PacketBuf>(
    packet: &mut P,
    udp: &Udp4,
    with_cas: bool,
    hit: &Hit<'_>,
    body: usize,
) -> bool {
    let start = udp.payload + FRAME_LEN;
    let Some(request_frame) = packet.bytes()[udp.payload..].first_chunk::<FRAME_LEN>().copied() else {
        return false;
    };
    if packet.set_len(start + body).is_err() {
        return false;
    }
    let frame = packet.bytes_mut();
    let sum = if with_cas {
        hit.write_gets(&mut frame[start..]);
        hit.gets_sum()
    } else {
        hit.write_get(&mut frame[start..]);
        hit.get_sum()
    };
    // The request's frame (its id, datagram 0 of 1) is the reply's, too.
    let sum = Sum::of_four(request_frame).then(sum);
    udp4::turn_around(frame, udp, FRAME_LEN + body, sum);
    true
}
