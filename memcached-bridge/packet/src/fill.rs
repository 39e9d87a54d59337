//! Fills of the hot-key cache on the packet path; [`Fill`] has the rules. The reply names the key, because the ids of requests are used
//! again.

use std::time::Duration;

use fabric_dataplane::function::{Burst, Context};
use fabric_dataplane::io::PacketBuf;
use fabric_dataplane::time::Nanos;
use memcached_bridge::coherence::PoolView;
use memcached_bridge::hashing::MemberIndex;
use memcached_bridge::hot::kernel::Value;
use memcached_bridge::hot::{Fill, Filled, KeyBytes, refresh_window};
use memcached_bridge::protocol::MAX_KEY_LEN;
use memcached_bridge::protocol::render::{self, Fixed};
use memcached_bridge::protocol::reply::MetaGetReply;
use memcached_bridge::protocol::udp::FRAME_LEN;

use super::MemcachedSwitch;
use super::hot_path::Candidate;
use super::upstream::Purpose;

/// How long a server has for the reply to a fill.
const FILL_PATIENCE: Duration = Duration::from_millis(100);
/// `md `, a key, ` I C` and ` E` with twenty digits each, and the end of the line.
const MAX_MARK_STALE_LEN: usize = 56 + MAX_KEY_LEN;

impl<P: PacketBuf> MemcachedSwitch<P> {
    /// Counts a get that its server answers, and asks for the value if its key is hot now.
    pub(super) fn note_request(
        &mut self,
        candidate: &Candidate,
        server: MemberIndex,
        weight: u16,
        burst: &mut Burst<P>,
        view: &PoolView,
        context: &mut dyn Context<P>,
    ) {
        let Some(cache) = &mut self.cache else { return };
        if cache.sketch.observe(candidate.hash, weight) < cache.hot_threshold {
            return;
        }
        let Some(packet) = burst.packet(usize::from(candidate.slot)) else { return };
        let Ok(key) = KeyBytes::try_from(candidate.key(packet.bytes())) else { return };
        self.fill(key, candidate.hash, server, view, context);
    }

    /// Asks again for a key that was just answered and whose entry will soon run out.
    pub(super) fn refresh(
        &mut self,
        candidate: &Candidate,
        burst: &mut Burst<P>,
        view: &PoolView,
        context: &mut dyn Context<P>,
    ) {
        // The packet is a reply by now: its key stands behind `VALUE `.
        let start = usize::from(candidate.payload) + FRAME_LEN + b"VALUE ".len();
        let Some(packet) = burst.packet(usize::from(candidate.slot)) else { return };
        let key = packet.bytes().get(start..start + candidate.key_len());
        let Some(key) = key.and_then(|key| KeyBytes::try_from(key).ok()) else { return };
        if let Some(cache) = &mut self.cache {
            cache.table.note_refresh(candidate.hash, &key, context.now() + cache.lease / 8);
        }
        let server = self.ring.locate(&key);
        self.fill(key, candidate.hash, server, view, context);
    }

    fn fill(
        &mut self,
        key: KeyBytes,
        hash: u64,
        server: MemberIndex,
        view: &PoolView,
        context: &mut dyn Context<P>,
    ) {
        let now = context.now();
        let Some(cache) = &mut self.cache else { return };
        if !cache.attempts.allowed(hash, now) || !self.state.may_ask(server) {
            return;
        }
        let Some(stamp) = self.state.coherence().may_fill(view, hash) else {
            if self.state.coherence().is_shared() {
                // The other nodes are being asked, which takes a while.
                cache.attempts.note(hash, now + cache.lease / 64);
            }
            return;
        };
        let leased_until = self.state.coherence().leased_until(hash);
        let Some(id) = self.upstream.open(now + FILL_PATIENCE, server) else { return };
        cache.attempts.note(hash, now + FILL_PATIENCE);
        let sent = self.send_upstream(server, id, &[b"mg ", &key, b" v f c t k\r\n"], context);
        if !sent {
            self.upstream.close(id);
            return;
        }
        self.upstream.assign(id, Purpose::Fill(Fill { key, hash, stamp, sent: now, until: leased_until }));
        self.counters.fills_sent += 1;
    }

    /// Puts the reply to a fill into the cache.
    pub(super) fn install(&mut self, fill: &Fill, reply: MetaGetReply<'_>, view: &PoolView, now: Nanos) {
        let Some(cache) = &mut self.cache else { return };
        if matches!(reply, MetaGetReply::Hit { key, .. } if key != Some(&fill.key)) {
            return self.counters.drop_reply_unexpected += 1;
        }
        let is_current = self.state.coherence().is_current(view, fill.hash, fill.stamp);
        let (table, attempts) = (&mut cache.table, &mut cache.attempts);
        match fill.install(reply, is_current, table, attempts, cache.lease, now) {
            Filled::Installed => {
                self.counters.fills_installed += 1;
                self.share(fill, now);
            }
            Filled::Missed => self.counters.fills_missed += 1,
            Filled::Unfit => self.counters.fills_unfit += 1,
            Filled::Overtaken => self.counters.fills_overtaken += 1,
        }
    }

    /// Lets the kernel answer with a value that has just entered the cache.
    fn share(&mut self, fill: &Fill, now: Nanos) {
        let Some((cache, kernel)) = self.cache.as_mut().zip(self.state.kernel()) else { return };
        let Some((values, hit)) = cache.shared.as_ref().zip(cache.table.find(fill.hash, &fill.key)) else {
            return;
        };
        let value = Value {
            key: &fill.key,
            hash: self.ring.hash(&fill.key),
            reply: hit.get_reply(),
            sum: hit.get_sum().value(),
            stamp: fill.stamp,
            bucket: kernel.epoch_place(self.state.coherence().word_of(fill.hash)),
            refresh: Nanos(hit.expires().0.saturating_sub(refresh_window(cache.lease).as_nanos() as u64)),
            expires: hit.expires(),
        };
        let hits = values.put(&value, now);
        cache.table.add_hits(fill.hash, &fill.key, hits);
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
        let Some(id) = self.upstream.open(context.now() + FILL_PATIENCE, server) else { return false };
        let mut line = [0; MAX_MARK_STALE_LEN];
        let mut out = Fixed::new(&mut line);
        render::mark_stale(&mut out, &key, cas, keeps_cas);
        let sent = out.finish().is_some_and(|len| self.send_upstream(server, id, &[&line[..len]], context));
        if sent {
            self.upstream.assign(id, Purpose::Token { key, cas, keeps_cas });
        } else {
            self.upstream.close(id);
        }
        sent
    }
}
