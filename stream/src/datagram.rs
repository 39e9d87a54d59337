//! Filters of datagrams on the packet path: syslog, statsd, JSON lines.
//!
//! A datagram that no filter on its port matches is dropped in flight. What matches goes on to its receiver, and may become a record of a
//! topic. Fragments, and datagrams over IPv6, pass unseen.

use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crossbeam_queue::ArrayQueue;
use fabric_dataplane::counters::Published;
use fabric_dataplane::function::{Burst, Context, NetworkFunction, Verdict};
use fabric_dataplane::io::PacketBuf;
use fabric_dataplane::packet::udp4::Udp4;
use memchr::memmem::Finder;

use crate::json;

/// A condition that a datagram fulfils or not.
#[derive(Clone, Debug)]
pub enum Condition {
    /// It has this text anywhere.
    Contains(Finder<'static>),
    /// It has these bytes at an offset.
    Bytes(usize, Vec<u8>),
    /// It is JSON with this field, whose value is this text.
    Text(Finder<'static>, Vec<u8>),
    /// It is JSON with this field, whose value is a number in this range.
    Number(Finder<'static>, RangeInclusive<f64>),
}

impl Condition {
    /// The datagram has `text` anywhere.
    pub fn contains(text: &str) -> Self {
        Self::Contains(Finder::new(text).into_owned())
    }

    /// The field `name` is `text`. Escaped characters in a datagram are not understood.
    pub fn text(name: &str, text: &str) -> Self {
        Self::Text(json::field(name), format!("\"{text}\"").into_bytes())
    }

    /// The field `name` is a number in `range`.
    pub fn number(name: &str, range: RangeInclusive<f64>) -> Self {
        Self::Number(json::field(name), range)
    }

    /// Returns whether a datagram fulfils the condition.
    pub fn is_met(&self, datagram: &[u8]) -> bool {
        match self {
            Self::Contains(text) => text.find(datagram).is_some(),
            Self::Bytes(offset, bytes) => datagram.get(*offset..).is_some_and(|rest| rest.starts_with(bytes)),
            Self::Text(field, text) => json::values(datagram, field).any(|value| value.starts_with(text)),
            Self::Number(field, range) => json::values(datagram, field)
                .any(|value| json::number(value).parse().is_ok_and(|number: f64| range.contains(&number))),
        }
    }
}

/// Which datagrams a filter sees, and which it lets pass.
#[derive(Clone, Debug)]
pub struct Filter {
    /// The receiver's port.
    pub port: u16,
    /// The receiver, or any.
    pub receiver: Option<Ipv4Addr>,
    /// What a datagram must fulfil to pass.
    pub conditions: Vec<Condition>,
}

fabric_dataplane::counters! {
    /// Counters of a filter on one worker.
    pub struct FilterCounters {
        /// Datagrams that matched.
        matched,
        /// Datagrams that did not match. They are dropped, unless another filter matches.
        unmatched,
        /// Matching datagrams that did not become records, because they came faster than Kafka takes them, or are damaged.
        lost,
    }
}

/// Datagrams on their way from workers to a topic. Their memory is used again, so that workers allocate nothing.
#[derive(Debug)]
pub struct Mailbox {
    is_closed: AtomicBool,
    free: ArrayQueue<Vec<u8>>,
    full: ArrayQueue<Vec<u8>>,
}

impl Mailbox {
    /// A mailbox for `capacity` datagrams of at most `len` bytes.
    pub fn new(capacity: usize, len: usize) -> Self {
        let (free, full) = (ArrayQueue::new(capacity), ArrayQueue::new(capacity));
        (0..capacity).for_each(|_| _ = free.push(Vec::with_capacity(len)));
        Self { is_closed: AtomicBool::new(false), free, full }
    }

    /// Takes no more datagrams.
    pub fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }

    /// Returns `true` after [`close`](Self::close).
    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    /// Copies a datagram into the mailbox. Returns `false` if that is full or closed.
    fn put(&self, datagram: &[u8]) -> bool {
        if self.is_closed() {
            return false;
        }
        let Some(mut memory) = self.free.pop() else { return false };
        let fits = datagram.len() <= memory.capacity();
        if fits {
            memory.extend_from_slice(datagram);
        }
        // Both queues have room for all memory there is.
        _ = if fits { self.full.push(memory) } else { self.free.push(memory) };
        fits
    }

    /// Takes the oldest datagram out, and hands it to `read`. `None` if there is none.
    pub fn take<T>(&self, read: impl FnOnce(&[u8]) -> T) -> Option<T> {
        let mut memory = self.full.pop()?;
        let result = read(&memory);
        memory.clear();
        _ = self.free.push(memory);
        Some(result)
    }
}

/// A filter on one worker.
pub struct WorkerFilter {
    filter: Arc<Filter>,
    /// Where matching datagrams go as well.
    mailbox: Option<Arc<Mailbox>>,
    counters: FilterCounters,
    published: Arc<Published>,
}

impl WorkerFilter {
    /// A filter that publishes its counters in `published`.
    pub fn new(filter: Arc<Filter>, mailbox: Option<Arc<Mailbox>>, published: Arc<Published>) -> Self {
        Self { filter, mailbox, counters: FilterCounters::default(), published }
    }

    /// Decides about a datagram. `None` if it is for another port or receiver.
    fn matches(&mut self, frame: &[u8], udp: &Udp4) -> Option<bool> {
        let Filter { port, receiver, conditions } = &*self.filter;
        if udp.dst_port != *port || receiver.is_some_and(|receiver| u32::from(receiver) != udp.dst) {
            return None;
        }
        let datagram = &frame[udp.payload..udp.end];
        if !conditions.iter().all(|condition| condition.is_met(datagram)) {
            self.counters.unmatched += 1;
            return Some(false);
        }
        self.counters.matched += 1;
        if let Some(mailbox) = &self.mailbox
            && !(udp.checksums_ok(frame) && mailbox.put(datagram))
        {
            self.counters.lost += 1;
        }
        Some(true)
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
        let Some(udp) = Udp4::parse(frame) else { return Verdict::Pass };
        let (mut is_seen, mut is_match, mut is_record) = (false, false, false);
        for filter in &mut self.filters {
            let Some(matches) = filter.matches(frame, &udp) else { continue };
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

    fn filter(conditions: Vec<Condition>, own: Ipv4Addr) -> (DatagramFilters, Arc<Mailbox>) {
        let mailbox = Arc::new(Mailbox::new(2, 100));
        let filter = Arc::new(Filter { port: 514, receiver: Some(RECEIVER), conditions });
        let published = Published::new::<FilterCounters>();
        let filter = WorkerFilter::new(filter, Some(Arc::clone(&mailbox)), published);
        let pending = Arc::<PendingFilters>::default();
        pending.set(vec![filter]);
        (DatagramFilters::new(pending, Some(own)), mailbox)
    }

    #[test]
    fn conditions_are_met_or_not() {
        let json = br#"{"level" : "error", "status": 503.5, "note": "status"}"#;
        for (condition, is_met) in [
            (Condition::contains("or\""), true),
            (Condition::contains("warning"), false),
            (Condition::Bytes(2, b"level".to_vec()), true),
            (Condition::Bytes(3, b"level".to_vec()), false),
            (Condition::Bytes(1000, b"x".to_vec()), false),
            (Condition::text("level", "error"), true),
            (Condition::text("level", "err"), false),
            (Condition::text("note", "error"), false),
            (Condition::number("status", 500.0..=f64::MAX), true),
            (Condition::number("status", f64::MIN..=500.0), false),
            (Condition::number("level", f64::MIN..=f64::MAX), false),
        ] {
            assert_eq!(condition.is_met(json), is_met, "{condition:?}");
        }
    }

    #[test]
    fn only_matching_datagrams_pass() {
        let (mut filter, mailbox) = filter(vec![Condition::contains("error")], Ipv4Addr::LOCALHOST);
        assert_eq!(filter.decide(&frame(514, b"<3>an error")), Verdict::Pass);
        assert_eq!(filter.decide(&frame(514, b"<6>all is fine")), Verdict::Drop);
        assert_eq!(filter.decide(&frame(515, b"<6>all is fine")), Verdict::Pass, "another port");
        filter.decide(&frame(514, &[b"error".as_slice(), &[b'x'; 200]].concat()));
        filter.decide(&frame(514, b"error 2"));
        filter.decide(&frame(514, b"error 3"));
        let taken: Vec<_> = std::iter::from_fn(|| mailbox.take(<[u8]>::to_vec)).collect();
        assert_eq!(taken, [b"<3>an error".to_vec(), b"error 2".to_vec()]);
        let FilterCounters { matched, unmatched, lost } = filter.filters[0].counters;
        assert_eq!((matched, unmatched, lost), (4, 1, 2), "one is too long, and one finds no room");
        assert!(mailbox.put(b"again"));
        mailbox.close();
        assert!(!mailbox.put(b"too late"));
    }

    #[test]
    fn a_datagram_passes_if_any_filter_matches() {
        let (mut errors, _) = filter(vec![Condition::contains("error")], Ipv4Addr::LOCALHOST);
        let (warnings, _) = filter(vec![Condition::contains("warning")], Ipv4Addr::LOCALHOST);
        errors.filters.extend(warnings.filters);
        let verdicts = ["error", "warning", "fine"].map(|text| errors.decide(&frame(514, text.as_bytes())));
        assert_eq!(verdicts, [Verdict::Pass, Verdict::Pass, Verdict::Drop]);
    }

    #[test]
    fn datagrams_to_the_node_end_in_the_topic() {
        let (mut filter, _) = filter(vec![Condition::contains("error")], RECEIVER);
        assert_eq!(filter.decide(&frame(514, b"error")), Verdict::Drop);
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_without_a_panic(payload: Vec<u8>, cut in 0..60_usize) {
            let conditions = [Condition::text("a", "b"), Condition::number("a", 0.0..=1.0), Condition::Bytes(7, vec![1])];
            conditions.iter().for_each(|condition| _ = condition.is_met(&payload));
            let (mut filter, _) = filter(vec![], RECEIVER);
            let frame = frame(514, &payload);
            filter.decide(&frame[..frame.len().saturating_sub(cut)]);
        }
    }
}
