//! Tells the TC program `from_port` which datagrams the filters want, and reads its counts of those that the worker does not get.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The receiver of a port whose datagrams all go to the worker. Other ports have a receiver's address, or 0 without a filter.
const ANY_RECEIVER: u64 = u64::MAX;

/// The program's `struct port`: the receiver, and then the counters of [`KernelCounts`] in their order.
type Entry = [AtomicU64; 4];

/// The datagrams of a filtered port that the kernel has let pass without the worker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KernelCounts {
    /// Datagrams in IPv4 fragments.
    pub fragmented: u64,
    /// Datagrams over IPv6, to any receiver.
    pub ipv6: u64,
    /// Other datagrams, such as those that found the worker's queue full.
    pub bypassed: u64,
}

/// Selects the datagrams that the worker gets for its filters.
#[derive(Clone)]
pub struct FilteredPorts {
    /// The program's map `ports`, which has an entry for each UDP port.
    pub(crate) entries: &'static [Entry],
    /// Called after each change, with whether there is a filter. Without one, the program need not run.
    pub(crate) on_change: Arc<dyn Fn(bool) + Send + Sync>,
}

impl FilteredPorts {
    /// Replaces the filters. Each has a port, and may have a receiver. The change applies to the next datagram.
    pub fn replace(&self, filters: impl IntoIterator<Item = (u16, Option<Ipv4Addr>)>) {
        let mut receivers = HashMap::new();
        for (port, receiver) in filters {
            let wanted = receiver.map_or(ANY_RECEIVER, |receiver| receiver.to_bits().into());
            let entry = receivers.entry(usize::from(port)).or_insert(wanted);
            // An entry holds one receiver. With several, the worker tells them apart.
            if *entry != wanted {
                *entry = ANY_RECEIVER;
            }
        }
        for (port, [receiver, ..]) in self.entries.iter().enumerate() {
            receiver.store(receivers.get(&port).copied().unwrap_or(0), Ordering::Release);
        }
        (self.on_change)(!receivers.is_empty());
    }

    /// Returns the counts of a port since the last call.
    pub fn take_counts(&self, port: u16) -> KernelCounts {
        let [_, fragmented, ipv6, bypassed] = &self.entries[usize::from(port)];
        let take = |counter: &AtomicU64| counter.swap(0, Ordering::Relaxed);
        KernelCounts { fragmented: take(fragmented), ipv6: take(ipv6), bypassed: take(bypassed) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_with_several_receivers_is_diverted_for_all() {
        static ENTRIES: [Entry; 4] = [const { [const { AtomicU64::new(7) }; 4] }; 4];
        let first = Some(Ipv4Addr::new(10, 0, 0, 1));
        let second = Some(Ipv4Addr::new(10, 0, 0, 2));
        FilteredPorts { entries: &ENTRIES, on_change: Arc::new(|has_filters| assert!(has_filters)) }
            .replace([(1, first), (1, first), (2, first), (2, second), (3, None), (3, first)]);
        let receivers = ENTRIES.each_ref().map(|[receiver, ..]| receiver.load(Ordering::Relaxed));
        assert_eq!(receivers, [0, 0x0a00_0001, ANY_RECEIVER, ANY_RECEIVER]);
    }
}
