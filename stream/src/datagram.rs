//! Filters of datagrams on the packet path: syslog and JSON.
//!
//! A datagram that no filter on its port matches is dropped in flight. What matches goes on to its receiver, and may become a record of a
//! topic. Fragments, and datagrams over IPv6, pass unfiltered, and are counted.

mod last_failure;
mod mailbox;

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use crossbeam_queue::ArrayQueue;
use fabric_dataplane::counters::Published;
use fabric_dataplane::function::{Burst, Context, NetworkFunction, Verdict};
use fabric_dataplane::io::PacketBuf;
use fabric_dataplane::packet::UdpDestination;
use fabric_dataplane::packet::udp4::Udp4;

pub use self::last_failure::LastFailure;
pub use self::mailbox::{LossCounter, Mailbox, Source};
use crate::predicate::{Datagram, DatagramPredicate};

/// Which datagrams a filter sees, and which it lets pass.
#[derive(Debug)]
pub struct Filter {
    /// The receiver's port.
    pub port: u16,
    /// The receiver, or any.
    pub receiver: Option<Ipv4Addr>,
    /// The datagrams that match it pass.
    pub predicate: DatagramPredicate,
    /// Whether a datagram passes if the predicate cannot be evaluated for it.
    pub passes_failures: bool,
    /// Whether the filter only counts. It then has no effect on any datagram.
    pub count_only: bool,
    /// The last datagram for which the predicate could not be evaluated.
    pub last_failure: LastFailure,
}

fabric_dataplane::counters! {
    /// Counters of a filter on one worker.
    pub struct FilterCounters {
        /// Datagrams that matched.
        matched,
        /// Datagrams that did not match. They are dropped, unless another filter matches.
        unmatched,
        /// Datagrams that could not be evaluated. `on_error` says whether they pass.
        failed,
        /// Matching datagrams that did not become records, because Kafka did not take them in time or at all, or they are damaged.
        lost,
        /// Datagrams that passed unfiltered, because they came in IPv4 fragments.
        fragmented,
        /// Datagrams to the filter's port that passed unfiltered, because they came over IPv6.
        ipv6,
        /// Other datagrams that passed unfiltered. They had unusual headers, or the worker of a node beside the kernel could not take them.
        bypassed,
    }
}

/// A filter on one worker.
pub struct WorkerFilter {
    filter: Arc<Filter>,
    /// Where matching datagrams go as well.
    mailbox: Option<Arc<Mailbox>>,
    losses: LossCounter,
    counters: FilterCounters,
    published: Arc<Published>,
}

impl WorkerFilter {
    /// A filter that publishes its counters in `published`. The reader of the mailbox counts in `losses`.
    pub fn new(
        filter: Arc<Filter>,
        mailbox: Option<Arc<Mailbox>>,
        losses: LossCounter,
        published: Arc<Published>,
    ) -> Self {
        Self { filter, mailbox, losses, counters: FilterCounters::default(), published }
    }

    /// Returns whether the filter lets a datagram pass. Returns `None` if it is for another port or receiver, or the filter only counts.
    fn keeps(&mut self, frame: &[u8], udp: &Udp4) -> Option<bool> {
        let Filter { port, receiver, .. } = *self.filter;
        if udp.dst_port != port || receiver.is_some_and(|receiver| u32::from(receiver) != udp.dst) {
            return None;
        }
        let datagram = &frame[udp.payload..udp.end];
        let is_kept = self.evaluate_and_count(datagram, udp.src.into());
        if self.filter.count_only {
            return None;
        }
        if !is_kept {
            return Some(false);
        }
        if let Some(mailbox) = &self.mailbox {
            let source = Source { sender: udp.src.into(), losses: self.losses.clone() };
            if !(udp.checksums_ok(frame) && mailbox.put(datagram, source)) {
                self.counters.lost += 1;
            }
        }
        Some(true)
    }

    /// Counts a datagram that filters cannot read, if it is for this filter. An IPv6 address may be that of any receiver.
    fn count_unreadable(&mut self, destination: UdpDestination) {
        if destination.port != self.filter.port {
            return;
        }
        match destination.address {
            IpAddr::V6(_) => self.counters.ipv6 += 1,
            IpAddr::V4(address) if self.filter.receiver.is_some_and(|receiver| receiver != address) => {}
            IpAddr::V4(_) if destination.is_fragment => self.counters.fragmented += 1,
            IpAddr::V4(_) => self.counters.bypassed += 1,
        }
    }

    /// Returns whether a datagram would pass.
    fn evaluate_and_count(&mut self, payload: &[u8], sender: Ipv4Addr) -> bool {
        let counters = &mut self.counters;
        let datagram =
            Datagram { payload, sender, number: counters.matched + counters.unmatched + counters.failed };
        let result = self.filter.predicate.matches(datagram);
        match result {
            Some(true) => counters.matched += 1,
            Some(false) => counters.unmatched += 1,
            None => {
                counters.failed += 1;
                self.filter.last_failure.save(datagram);
            }
        }
        result.unwrap_or(self.filter.passes_failures)
    }
}

/// The filters that a worker applies at its next tick. Neither side takes a lock.
pub struct PendingFilters(ArrayQueue<Vec<WorkerFilter>>);

impl Default for PendingFilters {
    fn default() -> Self {
        Self(ArrayQueue::new(1))
    }
}

impl PendingFilters {
    /// Sets the worker's next filters, in place of any that it has not applied yet.
    pub fn set(&self, filters: Vec<WorkerFilter>) {
        self.0.force_push(filters);
    }

    /// Returns `true` if the worker uses the last filters that were set for all further packets.
    pub fn is_applied(&self) -> bool {
        self.0.is_empty()
    }
}

/// All filters on one worker.
pub struct DatagramFilters {
    filters: Vec<WorkerFilter>,
    pending: Arc<PendingFilters>,
    /// The node's own address. Datagrams to it end here if they have become records.
    own: Option<Ipv4Addr>,
}

impl DatagramFilters {
    /// Starts with the filters in `pending`, and follows its changes. `own` is the node's address.
    pub fn new(pending: Arc<PendingFilters>, own: Option<Ipv4Addr>) -> Self {
        Self { filters: pending.0.pop().unwrap_or_default(), pending, own }
    }

    /// Replaces the filters if new ones are pending. A filter that publishes where an old one did continues its counters.
    fn apply_pending(&mut self) {
        let Some(mut filters) = self.pending.0.pop() else { return };
        for new in &mut filters {
            if let Some(old) = self.filters.iter().find(|old| Arc::ptr_eq(&old.published, &new.published)) {
                new.counters = old.counters.clone();
            }
        }
        self.filters = filters;
    }

    fn decide(&mut self, frame: &[u8]) -> Verdict {
        let Some(udp) = Udp4::parse(frame) else {
            if let Some(destination) = UdpDestination::parse(frame) {
                self.filters.iter_mut().for_each(|filter| filter.count_unreadable(destination));
            }
            return Verdict::Pass;
        };
        let (mut is_seen, mut is_match, mut is_record) = (false, false, false);
        for filter in &mut self.filters {
            let Some(matches) = filter.keeps(frame, &udp) else { continue };
            is_seen = true;
            is_match |= matches;
            is_record |= matches && filter.mailbox.is_some();
        }
        let ends_here = is_record && self.own.is_some_and(|own| u32::from(own) == udp.dst);
        if (is_seen && !is_match) || ends_here { Verdict::Drop } else { Verdict::Pass }
    }
}

impl<P: PacketBuf> NetworkFunction<P> for DatagramFilters {
    fn process(&mut self, burst: &mut Burst<P>, _: &mut dyn Context<P>) {
        if self.filters.is_empty() {
            return;
        }
        for index in burst.maybe_udp() {
            let Some(packet) = burst.undecided(index) else { continue };
            let verdict = self.decide(packet.bytes());
            burst.decide(index, verdict);
        }
    }

    fn tick(&mut self, _: &mut dyn Context<P>) {
        self.apply_pending();
    }

    fn publish(&mut self) {
        self.filters.iter().for_each(|filter| filter.published.publish(&filter.counters));
    }
}

#[cfg(test)]
mod tests {
    use fabric_dataplane::packet::MacAddr;
    use fabric_dataplane::packet::checksum::Sum;
    use fabric_dataplane::packet::udp4::{Udp4Spec, write_headers};
    use proptest::prelude::*;

    use super::*;

    const RECEIVER: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 9);

    fn frame(port: u16, payload: &[u8]) -> Vec<u8> {
        let spec = Udp4Spec {
            dst_mac: MacAddr([2, 0, 0, 0, 0, 1]),
            src_mac: MacAddr([2, 0, 0, 0, 0, 2]),
            vlan: 0,
            src: u32::from(Ipv4Addr::new(10, 0, 0, 1)),
            dst: RECEIVER.into(),
            src_port: 4000,
            dst_port: port,
            ttl: 64,
            id: 0,
        };
        let mut frame = vec![0; spec.headers_len() + payload.len()];
        let start = write_headers(&mut frame, &spec, payload.len(), Sum::of(payload));
        frame[start..].copy_from_slice(payload);
        frame
    }

    fn settings(predicate: &str) -> Filter {
        Filter {
            port: 514,
            receiver: Some(RECEIVER),
            predicate: DatagramPredicate::compile(predicate).unwrap(),
            passes_failures: true,
            count_only: false,
            last_failure: LastFailure::default(),
        }
    }

    fn losses() -> LossCounter {
        LossCounter::new(Published::new::<FilterCounters>())
    }

    fn filter(settings: Filter, own: Ipv4Addr) -> (DatagramFilters, Arc<Mailbox>) {
        let mailbox = Arc::new(Mailbox::new(2, 100));
        let filter = Arc::new(settings);
        let published = Published::new::<FilterCounters>();
        let filter = WorkerFilter::new(filter, Some(Arc::clone(&mailbox)), losses(), published);
        let pending = Arc::<PendingFilters>::default();
        pending.set(vec![filter]);
        (DatagramFilters::new(pending, Some(own)), mailbox)
    }

    #[test]
    fn a_failure_is_counted_and_explained_without_allocating() {
        for (passes_failures, expected) in [(true, Verdict::Pass), (false, Verdict::Drop)] {
            let (mut filters, mailbox) =
                filter(Filter { passes_failures, ..settings("severity <= 4") }, Ipv4Addr::LOCALHOST);
            let frame = frame(514, b"no priority");
            let allocations = allocation_counter::measure(|| assert_eq!(filters.decide(&frame), expected));
            assert_eq!(allocations.count_total, 0);
            assert_eq!(mailbox.take(|_, _| ()).is_some(), passes_failures);
            let WorkerFilter { filter, counters, .. } = &filters.filters[0];
            assert_eq!((counters.matched, counters.unmatched, counters.failed), (0, 0, 1));
            let reason = filter.last_failure.reason(&filter.predicate).unwrap();
            assert!(reason.starts_with("from 10.0.0.1: the datagram has no syslog priority"), "{reason}");
        }
    }

    #[test]
    fn a_filter_that_only_counts_has_no_effect() {
        let (mut filters, mailbox) =
            filter(Filter { count_only: true, ..settings("severity <= 4") }, RECEIVER);
        let verdicts = ["<3>", "<6>"].map(|text| filters.decide(&frame(514, text.as_bytes())));
        assert_eq!(verdicts, [Verdict::Pass, Verdict::Pass]);
        assert_eq!(mailbox.take(|_, _| ()), None);
        let counters = &filters.filters[0].counters;
        assert_eq!((counters.matched, counters.unmatched), (1, 1));

        filters.filters.extend(filter(settings("false"), RECEIVER).0.filters);
        assert_eq!(filters.decide(&frame(514, b"<3>")), Verdict::Drop);
    }

    #[test]
    fn the_running_number_keeps_a_sample() {
        let (mut filters, _) = filter(settings("number % 3 == 0"), Ipv4Addr::LOCALHOST);
        let passed: Vec<_> =
            (0..8).filter(|_| filters.decide(&frame(514, b"a line")) == Verdict::Pass).collect();
        assert_eq!(passed, [0, 3, 6]);
    }

    #[test]
    fn only_matching_datagrams_pass() {
        let (mut filter, mailbox) = filter(settings("text.contains('error')"), Ipv4Addr::LOCALHOST);
        assert_eq!(filter.decide(&frame(514, b"<3>an error")), Verdict::Pass);
        assert_eq!(filter.decide(&frame(514, b"<6>all is fine")), Verdict::Drop);
        assert_eq!(filter.decide(&frame(515, b"<6>all is fine")), Verdict::Pass, "another port");
        filter.decide(&frame(514, &[b"error".as_slice(), &[b'x'; 200]].concat()));
        filter.decide(&frame(514, b"error 2"));
        filter.decide(&frame(514, b"error 3"));
        let taken: Vec<_> = std::iter::from_fn(|| mailbox.take(|datagram, _| datagram.to_vec())).collect();
        assert_eq!(taken, [b"<3>an error".to_vec(), b"error 2".to_vec()]);
        let FilterCounters { matched, unmatched, lost, .. } = filter.filters[0].counters;
        assert_eq!((matched, unmatched, lost), (4, 1, 2), "one is too long, and one finds no room");
        let source = || Source { sender: RECEIVER, losses: losses() };
        assert!(mailbox.put(b"again", source()));
        mailbox.close();
        assert!(!mailbox.put(b"too late", source()));
    }

    #[test]
    fn a_datagram_passes_if_any_filter_matches() {
        let (mut errors, _) = filter(settings("text.contains('error')"), Ipv4Addr::LOCALHOST);
        let (warnings, _) = filter(settings("text.contains('warning')"), Ipv4Addr::LOCALHOST);
        errors.filters.extend(warnings.filters);
        let verdicts = ["error", "warning", "fine"].map(|text| errors.decide(&frame(514, text.as_bytes())));
        assert_eq!(verdicts, [Verdict::Pass, Verdict::Pass, Verdict::Drop]);
    }

    #[test]
    fn datagrams_to_the_node_end_in_the_topic() {
        let (mut filter, _) = filter(settings("text.contains('error')"), RECEIVER);
        assert_eq!(filter.decide(&frame(514, b"error")), Verdict::Drop);
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_without_a_panic(payload: Vec<u8>, cut in 0..60_usize) {
            let (mut filter, _) = filter(settings("true"), RECEIVER);
            let frame = frame(514, &payload);
            filter.decide(&frame[..frame.len().saturating_sub(cut)]);
        }
    }
}
