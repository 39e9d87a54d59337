//! Status and metrics of pools on the packet path.

use std::collections::BTreeMap;
use std::sync::Arc;

use memcached_packet::embedded::EmbeddedState;
use memcached_packet::{PoolState, ServerList};
use node_part::metrics::Metrics;
use node_part::report::Traffic;

use super::PathPools;
use crate::status::{CacheStatus, LatencyStatus, PoolStatus, ServerStatus, hottest};

/// The counters of the requests that failed without their client's fault.
const FAILURES: [&str; 7] = [
    "drop_gather_full",
    "drop_gather_timeout",
    "drop_no_buffer",
    "drop_postponed",
    "drop_server_down",
    "drop_writes_in_flight_full",
    "refused_gather",
];
/// The counters of the requests that were refused because of their client.
const REFUSALS: [&str; 3] = ["refused_invalid", "refused_mixed", "refused_too_many_keys"];

impl PathPools {
    pub(crate) fn describe(&self) -> impl Iterator<Item = PoolStatus> {
        let embedded = self.embedded_pools.iter().map(|pool| describe_embedded_pool(pool));
        self.pools.iter().map(|pool| describe_pool(pool, &pool.servers())).chain(embedded)
    }

    /// Returns the server that has `key` now.
    pub(crate) fn server_of(&self, pool: &str, key: &[u8]) -> Option<ServerStatus> {
        let state = self.pools.iter().find(|state| state.pool().name == pool)?;
        let servers = state.servers();
        let index = usize::from(servers.members().ring().locate(key).0);
        describe_pool(state, &servers).servers.into_iter().nth(index)
    }

    /// Returns a line for each pool with a wrong `mac`.
    pub(crate) fn faults(&self) -> Vec<String> {
        self.roster.lock().faults()
    }

    /// Returns a line for each pool with a `mac` that the node cannot check.
    pub(crate) fn notes(&self) -> Vec<String> {
        let roster = self.roster.lock();
        let note = |(pool, state): (usize, &Arc<PoolState>)| {
            let servers = state.servers();
            roster.note(pool, |index| index < servers.configured().len() && servers.members().is_alive(index))
        };
        self.pools.iter().enumerate().filter_map(note).collect()
    }

    pub(crate) fn collect(&self, metrics: &mut Metrics) {
        self.pools.iter().for_each(|pool| collect_pool(pool, metrics));
    }
}

fn describe_pool(state: &PoolState, servers: &ServerList) -> PoolStatus {
    let pool = state.pool();
    let mut counters = BTreeMap::new();
    let mut requests = vec![0; servers.configured().len()];
    let mut cache = CacheStatus::default();
    let mut hot_keys = Vec::new();
    for (index, (_, published, worker)) in state.published().enumerate() {
        for (name, _, value) in published.read() {
            *counters.entry(name.to_owned()).or_default() += value;
        }
        requests.iter_mut().zip(servers.requests(index)).for_each(|(sum, requests)| *sum += requests);
        let (entries, bytes) = worker.cache();
        cache.entries += entries;
        cache.bytes += bytes;
        hot_keys.extend(worker.hot_keys());
    }
    cache.capacity = pool.cache.map_or(0, |limits| limits.capacity_bytes as u64 * u64::from(state.workers()));
    let server = |(index, requests): (usize, u64)| ServerStatus {
        name: servers.configured()[index].name.clone(),
        mac: servers.configured()[index].known_mac().map(|mac| mac.to_string()).unwrap_or_default(),
        address: String::new(),
        alive: servers.is_up(index),
        down: why_down(servers, index).map(str::to_owned),
        ejected: servers.members().is_ejected(index),
        requests,
        latency: Vec::new(),
    };
    PoolStatus {
        name: pool.name.clone(),
        vip: format!("{}:{}", pool.vip, pool.service_port),
        connections: 0,
        servers: requests.into_iter().enumerate().map(server).collect(),
        list: None,
        traffic: traffic(&counters),
        counters,
        latency: LatencyStatus::default(),
        cache,
        hot_keys: hottest(hot_keys),
        reads_per_second: state.published().map(|(_, _, worker)| worker.reads_per_second()).sum(),
    }
}

/// Returns what the clients of a pool have sent and got. A get of several keys that passes to one server counts as one lookup.
fn traffic(counters: &BTreeMap<String, u64>) -> Traffic {
    let sum = |names: &[&str]| names.iter().filter_map(|name| counters.get(*name)).sum::<u64>();
    let hits = sum(&["hits"]);
    let unsplit = hits.saturating_sub(sum(&["gathered_hits"])) + sum(&["redirected"]);
    let failures = sum(&FAILURES);
    Traffic {
        requests: unsplit + failures + sum(&["gathered", "broadcasts"]) + sum(&REFUSALS),
        failures,
        lookups: (unsplit + sum(&["gathered_keys"])).saturating_sub(sum(&["writes"])),
        hits,
        ..Traffic::default()
    }
}

fn why_down(servers: &ServerList, index: usize) -> Option<&'static str> {
    let server = &servers.configured()[index];
    match server.known_mac() {
        None => Some("has no known MAC address"),
        Some(_) if !server.is_identified => Some("has a wrong `mac`"),
        Some(_) if !servers.is_up(index) => Some("does not answer probes"),
        Some(_) => None,
    }
}

fn describe_embedded_pool(state: &EmbeddedState) -> PoolStatus {
    let pool = state.pool();
    let counters = state.counters().totals();
    let vip = format!("{}:{}", pool.vip, pool.service_port);
    PoolStatus { name: pool.name.clone(), vip, counters, ..PoolStatus::default() }
}

fn collect_pool(state: &PoolState, metrics: &mut Metrics) {
    let pool = state.pool();
    let servers = state.servers();
    for (index, (worker, published, status)) in state.published().enumerate() {
        let labels = [("pool", pool.name.as_str()), ("worker", worker.as_str())];
        // The switch shows the counters of its workers.
        for (name, help, value) in published.read().filter(|_| worker == "kernel") {
            metrics.counter(&format!("smartswitch_pool_{name}_total"), help, &labels, value);
        }
        let (entries, bytes) = status.cache();
        metrics.gauge(
            "smartswitch_pool_cache_entries",
            "Values in the hot-key cache.",
            &labels,
            entries as f64,
        );
        metrics.gauge(
            "smartswitch_pool_cache_bytes",
            "Bytes in use in the hot-key cache.",
            &labels,
            bytes as f64,
        );
        for (server, requests) in servers.configured().iter().zip(servers.requests(index)) {
            let labels = [labels[0], labels[1], ("server", server.name.as_str())];
            let help = "Requests sent to the server.";
            metrics.counter("smartswitch_pool_server_requests_total", help, &labels, requests);
        }
    }
    let coherence = state.coherence().statistics();
    let labels = [("pool", pool.name.as_str())];
    let help = "Writes whose reply is awaited.";
    metrics.gauge("smartswitch_pool_writes_in_flight", help, &labels, coherence.in_flight as f64);
    let help = "Invalidations of the whole hot-key cache.";
    metrics.counter("smartswitch_pool_voided_total", help, &labels, coherence.pool_bumps);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_multi_get_is_one_request_and_each_key_a_lookup() {
        let counters = [("gathered", 500), ("gathered_keys", 5000), ("gathered_hits", 500), ("hits", 520)];
        let Traffic { requests, lookups, hits, .. } =
            traffic(&counters.map(|(name, count)| (name.to_owned(), count)).into());
        assert_eq!([requests, lookups, hits], [520, 5020, 520]);
    }
}
