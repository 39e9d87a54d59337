//! Rates: differences of counters over time.

use std::collections::BTreeMap;

use memcached_part::status::{LatencyStatus, PoolStatus, ServerStatus};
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
    /// Requests by service, such as `files` or `kafka`. memcached has its rates by pool and by command instead.
    pub(super) services: BTreeMap<String, f64>,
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
        for (service, traffic) in after.traffic.iter().filter(|(service, _)| *service != "memcached") {
            let per_second = rate(before.traffic.get(service).map(|old| old.requests), traffic.requests);
            rates.requests += per_second;
            rates.services.insert(service.clone(), per_second);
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
            for (name, count) in &embedded.commands {
                let per_second = rate(old.and_then(|old| old.commands.get(name).copied()), *count);
                rates.requests += per_second;
                rates.commands.insert(name.clone(), per_second);
            }
        }
        rates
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
        self.requests += counters.get("hits").copied().unwrap_or(0.0);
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
            self.requests += per_second;
            self.servers.insert(name, per_second);
        }
        self.pools.insert(pool.name.clone(), counters);
        let latency = Latency::between(old.map(|old| &old.latency), &pool.latency);
        self.latency.extend(latency.map(|latency| (pool.name.clone(), latency)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::NodeStatus;
    use memcached_part::status::EmbeddedStatus;
    use node_part::report::Traffic;

    fn status(uptime_seconds: f64, gets: u64) -> Status {
        let commands = BTreeMap::from([("cmd_get".to_owned(), gets)]);
        Status {
            node: NodeStatus { uptime_seconds, ..NodeStatus::default() },
            embedded: Some(EmbeddedStatus { commands, ..EmbeddedStatus::default() }),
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
