//! Tables that grow with each new name. Each has a limit in bytes, and the large ones drop idle entries.

use std::time::Duration;

use naming::Name;
use node_budget::limit;
use node_part::metrics::Metrics;
use quick_cache::Weighter;
use quick_cache::sync::Cache;

/// The pause between two sweeps. A sweep drops the entries that nobody has used since the previous one.
pub(crate) const SWEEP: Duration = Duration::from_secs(180);
/// The memory of an entry without its name.
const ENTRY_BYTES: u64 = 256;
/// The length of a usual name.
const NAME_BYTES: u64 = 128;

/// A table with small values. Clients choose the names, so long ones count for more.
pub(crate) type NameTable<V> = Cache<Name, V, ByNameLength>;

#[derive(Clone)]
pub(crate) struct ByNameLength;

impl<V> Weighter<Name, V> for ByNameLength {
    fn weight(&self, name: &Name, _: &V) -> u64 {
        ENTRY_BYTES + name.as_bytes().len() as u64
    }
}

/// Creates a table of `capacity` bytes, or a smaller one under a memory limit.
pub(crate) fn name_table<V: Clone>(capacity: u64) -> NameTable<V> {
    let capacity = limit::scaled(capacity);
    Cache::with_weighter((capacity / (ENTRY_BYTES + NAME_BYTES)) as usize, capacity, ByNameLength)
}

/// The estimated memory of a table, and its limit, in bytes.
pub(crate) struct Fill {
    pub(crate) table: &'static str,
    pub(crate) bytes: u64,
    pub(crate) capacity: u64,
}

impl Fill {
    pub(crate) fn collect(&self, metrics: &mut Metrics) {
        let (labels, help) = ([("table", self.table)], "Estimated memory of a table.");
        metrics.gauge("smartswitch_content_table_bytes", help, &labels, self.bytes as f64);
        let help = "Memory that a table may take.";
        metrics.gauge("smartswitch_content_table_capacity_bytes", help, &labels, self.capacity as f64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_of_long_names_takes_no_more_memory() {
        const CAPACITY: usize = 1 << 20;
        let table = name_table(CAPACITY as u64);
        for number in 0..2000 {
            table.insert(format!("/{number:04000}").parse().unwrap(), ());
        }
        assert!((1..=CAPACITY / 4000).contains(&table.len()), "{} names", table.len());
    }
}
