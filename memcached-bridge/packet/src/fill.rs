//! Fills of the hot-key cache on the packet path; [`Fill`] has the rules. The reply names the key, because the ids of requests are used
//! again.

use std::sync::Arc;
use std::time::Duration;

use fabric_dataplane::function::{Burst, Context};
use fabric_dataplane::io::PacketBuf;
use fabric_dataplane::time::Nanos;
use memcached_bridge::coherence::marker;
use memcached_bridge::hashing::MemberIndex;
use memcached_bridge::hot::kernel::Value;
use memcached_bridge::hot::{Fill, Filled, KeyBytes, Source, Wanted, refresh_window};
use memcached_bridge::protocol::MAX_KEY_LEN;
use memcached_bridge::protocol::render::{self, Fixed};
use memcached_bridge::protocol::reply::{MetaGetReply, parse_meta_get_reply};

use super::MemcachedSwitch;
use super::hot_path::Candidate;
use super::upstream::{Purpose, SLOTS};

/// Minimum time for which the node waits for the reply to a fill, or to another request of this module.
const MIN_TIMEOUT: Duration = Duration::from_millis(100);
/// Most fills that a worker sends in one tick for other nodes.
const MAX_ORDERED_FILLS: usize = 32;
/// `md `, a key, ` I C` and ` E` with twenty digits each, and the end of the line.
const MAX_MARK_STALE_LEN: usize = 56 + MAX_KEY_LEN;

/// Reads the reply to a fill of `key`. A miss counts only if it names the key, because a late one may belong to another request.
pub(super) fn parse_fill_reply<'a>(reply: &'a [u8], key: &[u8]) -> MetaGetReply<'a> {
    if reply.strip_circumfix(b"EN k", b"\r\n") == Some(key) {
        return MetaGetReply::Miss;
    }
    match parse_meta_get_reply(reply) {
        MetaGetReply::Miss => MetaGetReply::Error,
        reply => reply,
    }
}

impl<P: PacketBuf> MemcachedSwitch<P> {
    /// Counts a get that its server answers, and asks for the value if its key is hot now.
    pub(super) fn note_request(
        &mut self,
        candidate: &Candidate,
        weight: u16,
        burst: &mut Burst<P>,
        context: &mut dyn Context<P>,
    ) {
        let Some(cache) = &self.cache else { return };
        let counts = self.state.tracking().cache.counts();
        // The XDP program has counted all gets of its sample, but no writes between them. Any other sample proves only one get, so the
        // rest of its weight counts when the key is seen again.
        let is_proven = candidate.is_kernel_sample() && !counts.is_written(candidate.hash);
        let unproven = if is_proven { 0 } else { weight - 1 };
        let misses = counts.add(candidate.hash, weight, context.now()) - unproven;
        if misses < cache.hot_threshold && !counts.is_cached(candidate.hash) {
            return;
        }
        let Some(packet) = burst.packet(usize::from(candidate.slot)) else { return };
        let Ok(key) = KeyBytes::try_from(candidate.key(packet.bytes())) else { return };
        self.fill(key, candidate.hash, context);
    }

    /// Asks again for a key that was just answered and whose entry will soon run out.
    pub(super) fn refresh(&mut self, candidate: &Candidate, context: &mut dyn Context<P>) {
        let Some(cache) = &mut self.cache else { return };
        let key = cache.due_key.take();
        cache.table.note_refresh(candidate.hash, &key, context.now() + cache.lease / 64);
        self.fill(key, candidate.hash, context);
    }

    fn source(&self, server: MemberIndex) -> Source {
        Source::of_mac(self.servers.mac(server).0, self.pool().service_port)
    }

    fn fill(&mut self, key: KeyBytes, hash: u64, context: &mut dyn Context<P>) {
        let server = self.ring.locate(&key);
        let now = context.now();
        let wanted = Wanted { key, hash, source: self.source(server) };
        let tracking = self.state.tracking();
        let Some(cache) = &mut self.cache else { return };
        if tracking.adopt(&wanted, now + refresh_window(cache.lease), &mut cache.table, now) {
            self.share(&wanted.key, hash, now);
        } else if cache.holds_values
            && self.servers.may_ask(server)
            && let Some(fill) = tracking.begin_fill(wanted, cache.lease, now)
        {
            self.send_fill(fill, server, context);
        }
    }

    /// Fetches the keys that their homes have told this node to fetch.
    pub(super) fn fill_ordered(&mut self, context: &mut dyn Context<P>) {
        let Some(lease) = self.cache.as_ref().map(|cache| cache.lease) else { return };
        for _ in 0..MAX_ORDERED_FILLS {
            let Some(fill) = self.state.tracking().next_fill(true, lease, context.now()) else { return };
            let server = self.ring.locate(&fill.key);
            if self.source(server) == fill.source && self.servers.may_ask(server) {
                self.send_fill(fill, server, context);
            }
        }
    }

    fn send_fill(&mut self, fill: Fill, server: MemberIndex, context: &mut dyn Context<P>) {
        if self.state.coherence().checks_marker() {
            self.ask_server(server, &[marker::CHECK], Purpose::CheckMarker(fill), context);
        } else {
            self.request_value(fill, server, context);
        }
    }

    /// Sends the fill that has waited for this reply to [`marker::CHECK`].
    pub(super) fn marker_checked(&mut self, fill: Fill, reply: &[u8], context: &mut dyn Context<P>) {
        self.state.coherence().note_marker_reply(reply, context.now());
        let server = self.ring.locate(&fill.key);
        if self.source(server) == fill.source {
            self.request_value(fill, server, context);
        }
    }

    /// Stores the marker on all servers, if that is due.
    pub(super) fn renew_marker(&mut self, context: &mut dyn Context<P>) {
        if self.state.coherence().take_marker_renewal(context.now()) {
            let coherence = Arc::clone(&self.state.tracking().coherence);
            for server in self.servers.indexes() {
                self.ask_server(server, &[coherence.marker_request()], Purpose::StoreMarker, context);
            }
        }
    }

    fn request_value(&mut self, fill: Fill, server: MemberIndex, context: &mut dyn Context<P>) {
        let key = fill.key.clone();
        if self.ask_server(server, &[b"mg ", &key, b" v f c t k\r\n"], Purpose::Fill(fill), context) {
            self.counters.fills_sent += 1;
        }
    }

    /// Returns how long a server has for its reply. A value is of use for a lease, and it is needed most when it queues behind the replies
    /// to the key's own gets. But a silent server must not take the slots that probes and multi-gets need.
    fn timeout(&self) -> Duration {
        match &self.cache {
            Some(cache) if self.upstream.room() > SLOTS / 2 => cache.lease.max(MIN_TIMEOUT),
            _ => MIN_TIMEOUT,
        }
    }

    /// Sends a request of the node itself. Returns whether it was sent.
    fn ask_server(
        &mut self,
        server: MemberIndex,
        parts: &[&[u8]],
        purpose: Purpose,
        context: &mut dyn Context<P>,
    ) -> bool {
        let Some(id) = self.upstream.open(context.now() + self.timeout(), self.servers.mac(server)) else {
            return false;
        };
        let is_sent = self.send_upstream(server, id, parts, context);
        if is_sent {
            self.upstream.assign(id, purpose);
        } else {
            self.upstream.close(id);
        }
        is_sent
    }

    /// Puts the reply to a fill into the cache.
    pub(super) fn install(&mut self, fill: &Fill, reply: MetaGetReply<'_>, now: Nanos) {
        let Some(cache) = &mut self.cache else { return };
        if matches!(reply, MetaGetReply::Hit { key, .. } if key != Some(&fill.key)) {
            return self.counters.drop_reply_unexpected += 1;
        }
        match fill.install(reply, self.state.tracking(), &mut cache.table, cache.lease, now) {
            Filled::Installed => {
                self.counters.fills_installed += 1;
                self.share(&fill.key, fill.hash, now);
            }
            Filled::Absent => {
                self.counters.fills_missed += 1;
                self.share(&fill.key, fill.hash, now);
            }
            Filled::Stale => self.counters.fills_missed += 1,
            Filled::Unfit => self.counters.fills_unfit += 1,
            Filled::Overtaken => self.counters.fills_overtaken += 1,
        }
    }

    /// Lets the worker and the kernel answer with a value or a miss that has just entered the cache.
    fn share(&mut self, key: &[u8], hash: u64, now: Nanos) {
        let Some(cache) = &mut self.cache else { return };
        cache.recent.insert(hash);
        let Some(kernel) = self.state.kernel() else { return };
        let Some((values, hit)) = cache.shared.as_mut().zip(cache.table.find(hash, key)) else {
            return;
        };
        let value = Value {
            key,
            hash: self.ring.hash(key),
            reply: hit.get_reply(),
            sum: hit.get_sum().value(),
            stamp: hit.stamp(),
            bucket: kernel.epoch_place(self.state.coherence().word_of(hash)),
            refresh: Nanos(hit.expires().0.saturating_sub(refresh_window(cache.lease).as_nanos() as u64)),
            expires: hit.expires(),
        };
        let hits = values.put(&value, now);
        self.top.add_hits(hash, key, hits);
        self.state.coherence().add_path_hits(hash, hits);
    }

    /// Gives back the recache token that `fill` has won by its reply: it was meant for a client, and the node makes no item
    /// anew. Whoever asks before it is back is told that somebody does.
    pub(super) fn give_token_back(
        &mut self,
        fill: &Fill,
        reply: MetaGetReply<'_>,
        context: &mut dyn Context<P>,
    ) {
        let MetaGetReply::Hit { won: true, cas, key, .. } = reply else { return };
        if key == Some(&fill.key) && self.mark_stale(fill.key.clone(), cas, true, context) {
            self.counters.tokens_given_back += 1;
        }
    }

    /// Marks the item with this CAS stale again. That is no write for caches, because they hold no stale item. Returns whether it was sent.
    pub(super) fn mark_stale(
        &mut self,
        key: KeyBytes,
        cas: u64,
        keeps_cas: bool,
        context: &mut dyn Context<P>,
    ) -> bool {
        let server = self.ring.locate(&key);
        let mut line = [0; MAX_MARK_STALE_LEN];
        let mut out = Fixed::new(&mut line);
        render::mark_stale(&mut out, &key, cas, keeps_cas);
        let Some(len) = out.finish() else { return false };
        self.ask_server(server, &[&line[..len]], Purpose::Token { key, cas, keeps_cas }, context)
    }
}
