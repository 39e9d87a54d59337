//! Rates: differences of counters over time.

use std::collections::BTreeMap;

use memcached_part::status::{LatencyStatus, PoolStatus, ServerStatus};
use node_part::report::Traffic;
use serde::Serialize;

use super::Status;
use super::latency::Latency;

/// Per second, between two looks at a node.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Rates {
    /// Seconds between the looks.
    pub(super) seconds: f64,
    /// Requests of all services.
    pub(super) requests: f64,
    /// Requests by service, such as `files` or `kafka`.
    pub(super) services: BTreeMap<String, f64>,
    /// Failed requests by service.
    pub(super) failures: BTreeMap<String, f64>,
    /// The mean wait of each service's clients in seconds. Services without a measured wait are not in it.
    pub(super) wait_seconds: BTreeMap<String, f64>,
    /// Hit ratio of each service's bytes or keys, from 0 to 1. Services that served nothing are not in it.
    pub(super) service_hit_ratio: BTreeMap<String, f64>,
    /// Share of each pool's lookups that the node answered itself. Pools without a lookup are not in it.
    pub(super) pool_hit_ratio: BTreeMap<String, f64>,
    /// Share of the embedded server's reads that found their key. `None` without a read.
    pub(super) embedded_hit_ratio: Option<f64>,
    /// Packets received by port.
    pub(super) received: BTreeMap<String, f64>,
    /// Packets sent by port.
    pub(super) transmitted: BTreeMap<String, f64>,
    /// Counters of each pool.
    pub(super) pools: BTreeMap<String, BTreeMap<String, f64>>,
    /// How long the servers of each pool took to answer. Pools without a request are not in it.
    pub(super) latency: BTreeMap<String, Latency>,
    /// Requests by pool and server, as `pool/server`.
    pub(super) servers: BTreeMap<String, f64>,
    /// How long each server took to answer, as `pool/server`. Servers without a request are not in it.
    pub(super) server_latency: BTreeMap<String, Latency>,
    /// Commands of the embedded server.
    pub(super) commands: BTreeMap<String, f64>,
    /// Bytes of other parts, by their place in the status.
    pub(super) traffic: BTreeMap<String, f64>,
}

impl Rates {
    /// From `before` to `after`. A node that was restarted in between counts from 0.
    pub(super) fn between(before: &Status, after: &Status) -> Self {
        let seconds = after.node.uptime_seconds - before.node.uptime_seconds;
        let fresh = Status::default();
        let (before, seconds) =
            if seconds > 0.0 { (before, seconds) } else { (&fresh, after.node.uptime_seconds) };
        let rate =
            |old: Option<u64>, new: u64| new.saturating_sub(old.unwrap_or(0)) as f64 / seconds.max(1e-3);
        let traffic = super::parts::traffic(before, after, seconds.max(1e-3));
        let mut rates = Rates { seconds, traffic, ..Rates::default() };
        for (service, traffic) in &after.traffic {
            rates.add_service(service, traffic, before.traffic.get(service), rate);
        }
        for pool in after.upstreams.iter().filter(|upstream| upstream.kind == "pool") {
            let old = before.upstreams.iter().find(|old| old.kind == pool.kind && old.name == pool.name);
            let ratio = hit_ratio(&pool.traffic, old.map(|old| &old.traffic));
            rates.pool_hit_ratio.extend(ratio.map(|ratio| (pool.name.clone(), ratio)));
        }
        for port in &after.ports {
            let old = before.ports.iter().find(|old| old.name == port.name);
            rates.received.insert(port.name.clone(), rate(old.map(|old| old.rx_packets), port.rx_packets));
            rates.transmitted.insert(port.name.clone(), rate(old.map(|old| old.tx_packets), port.tx_packets));
        }
        for pool in &after.pools {
            let old = before.pools.iter().find(|old| old.name == pool.name);
            rates.add_pool(pool, old, rate);
        }
        if let Some(embedded) = &after.embedded {
            let old = before.embedded.as_ref();
            let hits = rate(old.map(|old| old.hits), embedded.hits);
            let misses = rate(old.map(|old| old.misses), embedded.misses);
            rates.embedded_hit_ratio = share(hits, hits + misses);
            for (name, count) in &embedded.commands {
                let per_second = rate(old.and_then(|old| old.commands.get(name).copied()), *count);
                rates.commands.insert(name.clone(), per_second);
            }
        }
        rates
    }

    fn add_service(
        &mut self,
        name: &str,
        traffic: &Traffic,
        old: Option<&Traffic>,
        rate: impl Fn(Option<u64>, u64) -> f64,
    ) {
        let requests = rate(old.map(|old| old.requests), traffic.requests);
        self.requests += requests;
        self.services.insert(name.to_owned(), requests);
        self.failures.insert(name.to_owned(), rate(old.map(|old| old.failures), traffic.failures));
        let waits = old.map_or_else(|| traffic.waits.clone(), |old| traffic.waits.since(&old.waits));
        self.wait_seconds.extend(waits.mean().map(|wait| (name.to_owned(), wait.as_secs_f64())));
        self.service_hit_ratio.extend(hit_ratio(traffic, old).map(|ratio| (name.to_owned(), ratio)));
    }

    fn add_pool(
        &mut self,
        pool: &PoolStatus,
        old: Option<&PoolStatus>,
        rate: impl Fn(Option<u64>, u64) -> f64,
    ) {
        let counters = pool.counters.iter().map(|(name, count)| {
            (name.clone(), rate(old.and_then(|old| old.counters.get(name).copied()), *count))
        });
        let counters: BTreeMap<String, f64> = counters.collect();
        for server in &pool.servers {
            let histogram = |pool: &PoolStatus, server: &ServerStatus| LatencyStatus {
                ends_us: pool.latency.ends_us.clone(),
                requests: server.latency.clone(),
            };
            let name = format!("{}/{}", pool.name, server.name);
            let old = old.and_then(|pool| {
                let server = pool.servers.iter().find(|old| old.name == server.name)?;
                Some((server, histogram(pool, server)))
            });
            let latency =
                Latency::between(old.as_ref().map(|(_, latency)| latency), &histogram(pool, server));
            self.server_latency.extend(latency.map(|latency| (name.clone(), latency)));
            let per_second = rate(old.map(|(old, _)| old.requests), server.requests);
            self.servers.insert(name, per_second);
        }
        self.pools.insert(pool.name.clone(), counters);
        let latency = Latency::between(old.map(|old| &old.latency), &pool.latency);
        self.latency.extend(latency.map(|latency| (pool.name.clone(), latency)));
    }
}

/// Returns the hit ratio of the bytes that clients got since `old`, or else that of the keys that they read.
fn hit_ratio(traffic: &Traffic, old: Option<&Traffic>) -> Option<f64> {
    let grown = |of: fn(&Traffic) -> u64| of(traffic).saturating_sub(old.map_or(0, of)) as f64;
    let served = grown(|traffic| traffic.served_bytes);
    // HDFS and Kafka read ahead, so they may fetch more than they serve.
    let hit_bytes = (served - grown(|traffic| traffic.origin_bytes)).max(0.0);
    share(hit_bytes, served)
        .or_else(|| share(grown(|traffic| traffic.hits), grown(|traffic| traffic.lookups)))
}

fn share(part: f64, whole: f64) -> Option<f64> {
    (whole > 0.0).then(|| part / whole)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::NodeStatus;
    use memcached_part::status::EmbeddedStatus;

    fn status(uptime_seconds: f64, gets: u64) -> Status {
        let commands = BTreeMap::from([("cmd_get".to_owned(), gets)]);
        Status {
            node: NodeStatus { uptime_seconds, ..NodeStatus::default() },
            embedded: Some(EmbeddedStatus { commands, ..EmbeddedStatus::default() }),
            traffic: [("memcached".to_owned(), Traffic { requests: gets, ..Traffic::default() })].into(),
            ..Status::default()
        }
    }

    #[test]
    fn the_requests_of_each_service_count_once() {
        let mut after = status(2.0, 100);
        for (service, requests) in [("memcached", 100), ("files", 40), ("kafka", 2)] {
            after.traffic.insert(service.to_owned(), Traffic { requests, ..Traffic::default() });
        }
        let rates = Rates::between(&status(0.0, 0), &after);
        assert_eq!(rates.requests, 71.0);
        assert_eq!(rates.services["files"], 20.0);
    }

    #[test]
    fn rates_are_differences_and_a_restart_begins_anew() {
        assert_eq!(Rates::between(&status(10.0, 100), &status(12.0, 300)).requests, 100.0);
        assert_eq!(Rates::between(&status(10.0, 100), &status(2.0, 50)).requests, 25.0);
    }
}
