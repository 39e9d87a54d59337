//! Tells the TC program `from_port` which datagrams the filters want.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The entry of a port whose datagrams go to the worker for all receivers. Other entries are a receiver's address, or 0 without a filter.
const ANY_RECEIVER: u64 = u64::MAX;

/// Selects the datagrams that the worker gets for its filters.
#[derive(Clone)]
pub struct FilteredPorts {
    /// The program's map `receivers`, which has an entry for each UDP port.
    pub(crate) receivers: &'static [AtomicU64],
    /// Called after each change, with whether there is a filter. Without one, the program need not run.
    pub(crate) on_change: Arc<dyn Fn(bool) + Send + Sync>,
}

impl FilteredPorts {
    /// Replaces the filters. Each has a port, and may have a receiver. The change applies to the next datagram.
    pub fn replace(&self, filters: impl IntoIterator<Item = (u16, Option<Ipv4Addr>)>) {
        let mut entries = HashMap::new();
        for (port, receiver) in filters {
            let wanted = receiver.map_or(ANY_RECEIVER, |receiver| receiver.to_bits().into());
            let entry = entries.entry(usize::from(port)).or_insert(wanted);
            // An entry holds one receiver. With several, the worker tells them apart.
            if *entry != wanted {
                *entry = ANY_RECEIVER;
            }
        }
        for (port, cell) in self.receivers.iter().enumerate() {
            cell.store(entries.get(&port).copied().unwrap_or(0), Ordering::Release);
        }
        (self.on_change)(!entries.is_empty());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_with_several_receivers_is_diverted_for_all() {
        static CELLS: [AtomicU64; 4] = [const { AtomicU64::new(7) }; 4];
        let first = Some(Ipv4Addr::new(10, 0, 0, 1));
        let second = Some(Ipv4Addr::new(10, 0, 0, 2));
        FilteredPorts { receivers: &CELLS, on_change: Arc::new(|has_filters| assert!(has_filters)) }
            .replace([(1, first), (1, first), (2, first), (2, second), (3, None), (3, first)]);
        let entries = CELLS.each_ref().map(|cell| cell.load(Ordering::Relaxed));
        assert_eq!(entries, [0, 0x0a00_0001, ANY_RECEIVER, ANY_RECEIVER]);
    }
}
