//! Counts reads for the list of the keys that are hot now: see [`TopKeys`](memcached_bridge::hot::TopKeys).

use fabric_dataplane::function::{Burst, set_bits};
use fabric_dataplane::io::PacketBuf;
use fabric_dataplane::time::Nanos;
use memcached_bridge::hot::AnsweredBy;
use memcached_bridge::hot::kernel::MIN_SLOTS;
use memcached_bridge::protocol::{Class, Request};

use super::MemcachedSwitch;
use super::hot_path::Candidate;
use super::probe::PROBING_WORKER;

/// Time between two visits of slots of the kernel's program. The worker visits each slot of the smallest table four times a second.
const VISIT_INTERVAL_NS: u64 = 250_000_000 / MIN_SLOTS as u64;

impl<P: PacketBuf> MemcachedSwitch<P> {
    /// Counts the candidates that have a bit in `redirected`. A busy worker has no sample in most bursts.
    #[inline]
    pub(super) fn count_redirected(&mut self, candidates: &[Candidate], redirected: u64, burst: &Burst<P>) {
        if self.top.skip(redirected.count_ones()) {
            return;
        }
        for candidate in set_bits(redirected).map(|index| &candidates[index]) {
            if !self.top.skip(1)
                && let Some(packet) = burst.packet(usize::from(candidate.slot))
            {
                let key = candidate.key(packet.bytes());
                self.top.count_weighted(key, AnsweredBy::Server, candidate.weight, || self.state.hash(key));
            }
        }
    }

    /// Counts the reads and writes among `commands`, which go to a server as they are.
    pub(super) fn count_forwarded(&mut self, commands: &[Request<'_>]) {
        for key in commands.iter().filter(|request| request.verb.fetches()).flat_map(Request::keys) {
            self.count_read(&key, AnsweredBy::Server);
        }
        for key in commands.iter().filter(|request| request.class() == Class::Write).flat_map(Request::keys) {
            self.top.count_write(self.state.hash(&key));
        }
    }

    /// Publishes the hot keys when that is due. One worker adds the gets that the eBPF program has redirected to the pool's total.
    pub(super) fn publish_hot_keys(&mut self, now: Nanos) {
        if self.worker == PROBING_WORKER
            && self.top.is_window_over(now)
            && let Some(kernel) = self.state.kernel()
        {
            let redirected = kernel.redirected();
            self.top.add_unseen(redirected - std::mem::replace(&mut self.kernel_redirected, redirected));
        }
        self.top.tick(&self.status, now);
    }

    pub(super) fn count_read(&mut self, key: &[u8], by: AnsweredBy) {
        self.top.count(key, by, || self.state.hash(key));
    }

    /// Counts the hits of the XDP program, in the slots whose visit is due.
    pub(super) fn collect_kernel_hits(&mut self, now: Nanos) {
        let Some(cache) = &mut self.cache else { return };
        let Some(values) = &mut cache.shared else { return };
        let end = now.0 / VISIT_INTERVAL_NS;
        for visit in (std::mem::replace(&mut cache.next_visit, end)..end).take(MIN_SLOTS) {
            if let Some((key, hits)) = values.take_hits(visit as usize % values.capacity()) {
                let hash = self.state.hash(&key);
                self.top.add_hits(hash, &key, hits);
                self.state.coherence().add_path_hits(hash, hits);
            }
        }
    }
}
