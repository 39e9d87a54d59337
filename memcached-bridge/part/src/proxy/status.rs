//! Status and metrics of pools and routes over TCP.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use memcached_proxy::{FrontendId, Latency};
use node_part::metrics::{Metrics, WAIT_BOUNDS};
use node_part::report::{Traffic, Waits};

use super::{OpenFrontend, OpenPool, OpenRoute, Proxies, Serving};
use crate::config::{Destination, Server};
use crate::status::{CacheStatus, LatencyStatus, LeadStatus, PoolStatus, RouteStatus, ServerStatus, hottest};

/// What only the shell counts, of a frontend.
#[derive(Debug, Default)]
pub(super) struct Counters {
    /// Connections from addresses off the allowlist.
    pub(super) refused_clients: AtomicU64,
    /// Connections rejected at the connection limit.
    pub(super) rejected_connections: AtomicU64,
    /// Connections rejected at the per-client limit.
    pub(super) crowded_clients: AtomicU64,
    /// TLS handshakes with clients that succeeded.
    pub(super) handshakes: AtomicU64,
    /// Those that resumed an earlier session.
    pub(super) handshakes_resumed: AtomicU64,
    /// TLS handshakes with clients that failed, or were not done in time.
    pub(super) handshakes_failed: AtomicU64,
}

impl Proxies {
    pub(crate) fn pools(&self) -> Vec<PoolStatus> {
        let serving = self.served.now();
        let pools = (0u16..).zip(&serving.pools);
        pools.map(|(index, pool)| describe(pool, frontend(&serving, FrontendId::Pool(index)))).collect()
    }

    pub(crate) fn routes(&self) -> Vec<RouteStatus> {
        let serving = self.served.now();
        let routes = (0u16..).zip(&serving.routes);
        let frontend = |index| frontend(&serving, FrontendId::Route(index));
        routes.map(|(index, route)| describe_route(route, frontend(index))).collect()
    }

    /// Returns a line for each route and prefix with replicas, which names the deciding replica.
    pub(crate) fn deciding_replicas(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for route in self.routes() {
            for lead in route.leads.iter().filter(|lead| !lead.deciding_order.is_empty()) {
                let prefix =
                    if lead.prefix.is_empty() { String::new() } else { format!(", prefix {}", lead.prefix) };
                let order = lead.deciding_order.join(", else ");
                lines.push(format!("route {}{prefix}: the deciding replica is {order}", route.name));
            }
        }
        lines
    }

    /// Returns the server that has `key` now.
    pub(crate) fn server_of(&self, pool: &str, key: &[u8]) -> Option<ServerStatus> {
        let serving = self.served.now();
        let pool = serving.pools.iter().find(|open| open.config.name == pool)?;
        let index = usize::from(pool.shared.members().ring().locate(key).0);
        describe(pool, None).servers.into_iter().nth(index)
    }

    pub(crate) fn collect(&self, metrics: &mut Metrics) {
        let serving = self.served.now();
        for frontend in &serving.frontends {
            collect_clients(&serving, frontend, metrics);
        }
        for route in &serving.routes {
            collect_route(route, metrics);
        }
        for pool in &serving.pools {
            collect_requests(pool, metrics);
            collect_servers(pool, metrics);
        }
    }
}

fn frontend(serving: &Serving, id: FrontendId) -> Option<&OpenFrontend> {
    serving.frontend(id).map(|index| &*serving.frontends[usize::from(index)])
}

fn connections(frontend: Option<&OpenFrontend>) -> u64 {
    frontend.map_or(0, |frontend| frontend.connections.load(Ordering::Relaxed) as u64)
}

fn describe_route(route: &OpenRoute, frontend: Option<&OpenFrontend>) -> RouteStatus {
    let config = &route.config;
    let leads = |(prefix, to): (&str, &Destination)| LeadStatus {
        prefix: prefix.to_owned(),
        pool: to.pool.clone(),
        replicas: to.replicas.clone(),
        deciding_order: to.deciding_order.clone(),
        warm_from: to.warm_from.clone(),
        shadow: to.shadow.as_ref().map(|(pool, _)| pool.clone()),
        shadow_share: to.shadow.as_ref().map_or(0.0, |(_, share)| *share),
        failover: to.failover.clone(),
    };
    let mut counters = BTreeMap::new();
    for (name, _, value) in route.shared.threads().iter().flat_map(|thread| thread.read()) {
        *counters.entry(name.to_owned()).or_default() += value;
    }
    let prefixes = config.prefixes.iter().map(|(prefix, to)| (prefix.as_str(), to));
    RouteStatus {
        name: config.name.clone(),
        listen: frontend.map(|frontend| frontend.place.address.to_string()).unwrap_or_default(),
        connections: connections(frontend),
        leads: std::iter::once(("", &config.default)).chain(prefixes).map(leads).collect(),
        counters,
    }
}

pub(super) fn describe(pool: &OpenPool, frontend: Option<&OpenFrontend>) -> PoolStatus {
    let shared = &pool.shared;
    let mut counters = pool.earlier.as_ref().map(|earlier| earlier.counters.clone()).unwrap_or_default();
    let earlier_requests = |server: &Server| {
        let mut earlier = pool.earlier.iter().flat_map(|earlier| &earlier.servers);
        earlier.find(|earlier| earlier.name == server.name).map_or(0, |earlier| earlier.requests)
    };
    let mut requests: Vec<u64> = pool.config.servers.iter().map(earlier_requests).collect();
    let mut cache = CacheStatus::default();
    let mut hot_keys = Vec::new();
    for thread in shared.threads() {
        for (name, _, value) in thread.counters.read() {
            *counters.entry(name.to_owned()).or_default() += value;
        }
        for (verb, outcome, count) in thread.requests.read() {
            *counters.entry(format!("{}_{}", verb.name(), outcome.name())).or_default() += count;
        }
        requests.iter_mut().zip(thread.status.server_requests()).for_each(|(sum, count)| *sum += count);
        let (entries, bytes) = thread.status.cache();
        cache.entries += entries;
        cache.bytes += bytes;
        cache.capacity += pool.config.cache.map_or(0, |capacity| capacity.0);
        hot_keys.extend(thread.status.hot_keys());
    }
    let (latency, of_servers) = latency(pool);
    let server = |(index, requests): (usize, u64)| {
        let server = &pool.config.servers[index];
        ServerStatus {
            name: server.name.clone(),
            mac: String::new(),
            address: server.address.clone().unwrap_or_default(),
            alive: shared.health().is_up(index),
            down: shared.health().why_down(index).map(|why| why.to_string()),
            ejected: shared.members().is_ejected(index),
            requests,
            latency: of_servers[index].requests.clone(),
        }
    };
    PoolStatus {
        name: pool.config.name.clone(),
        vip: frontend.map(|frontend| frontend.place.address.to_string()).unwrap_or_default(),
        connections: connections(frontend),
        servers: requests.into_iter().enumerate().map(server).collect(),
        list: None,
        traffic: traffic(&counters, &latency),
        counters,
        latency: LatencyStatus { ends_us: latency.ends_us, requests: latency.requests },
        cache,
        hot_keys: hottest(hot_keys),
        reads_per_second: shared.threads().iter().map(|thread| thread.status.reads_per_second()).sum(),
    }
}

/// Returns what the clients of a pool have sent and got. The waits are the times that servers took to answer.
fn traffic(counters: &BTreeMap<String, u64>, latency: &Latency) -> Traffic {
    let count = |name: &str| counters.get(name).copied().unwrap_or(0);
    let mut waits = Waits { sum_us: latency.sum_us, ..Waits::default() };
    for (end_us, requests) in latency.ends_us.iter().chain([&u64::MAX]).zip(&latency.requests) {
        waits.counts[WAIT_BOUNDS.partition_point(|bound| *bound < *end_us as f64 / 1e6)] += requests;
    }
    Traffic {
        requests: count("client_requests"),
        failures: count("client_failures"),
        waits,
        lookups: count("hits") + count("uncached_keys"),
        hits: count("hits"),
        ..Traffic::default()
    }
}

/// Returns how long the pool's servers took together, and each of them, summed over the threads.
fn latency(pool: &OpenPool) -> (Latency, Vec<Latency>) {
    let mut servers = vec![Latency::default(); pool.config.servers.len()];
    for thread in pool.shared.threads() {
        servers.iter_mut().zip(thread.latencies.read()).for_each(|(sum, seen)| sum.add(&seen));
    }
    let mut all = Latency::default();
    servers.iter().for_each(|server| all.add(server));
    (all, servers)
}

fn collect_clients(serving: &Serving, frontend: &OpenFrontend, metrics: &mut Metrics) {
    let (owner, credentials) = match frontend.id {
        FrontendId::Pool(pool) => {
            ("pool", serving.pools[usize::from(pool)].shared.pool().credentials.as_ref())
        }
        FrontendId::Route(route) => ("route", serving.routes[usize::from(route)].shared.credentials()),
    };
    let labels = [(owner, frontend.name.as_str())];
    let connections = frontend.connections.load(Ordering::Relaxed) as f64;
    let help = "Open client connections.";
    metrics.gauge("smartswitch_proxy_connections", help, &labels, connections);
    let Counters {
        refused_clients,
        rejected_connections,
        crowded_clients,
        handshakes,
        handshakes_resumed,
        handshakes_failed,
    } = &frontend.counters;
    let nobody = AtomicU64::new(0);
    for (name, help, value) in [
        (
            "auth_cmds",
            "Attempts of clients to authenticate.",
            credentials.map_or(&nobody, |credentials| &credentials.auth_cmds),
        ),
        (
            "auth_errors",
            "Attempts of clients to authenticate that failed.",
            credentials.map_or(&nobody, |credentials| &credentials.auth_errors),
        ),
        ("crowded_clients", "Connections rejected at the per-client limit.", crowded_clients),
        ("handshakes", "TLS handshakes with clients that succeeded.", handshakes),
        (
            "handshakes_resumed",
            "TLS handshakes with clients that resumed an earlier session.",
            handshakes_resumed,
        ),
        (
            "handshakes_failed",
            "TLS handshakes with clients that failed, or were not done in time.",
            handshakes_failed,
        ),
        ("refused_clients", "Connections from addresses off the allowlist.", refused_clients),
        ("rejected_connections", "Connections rejected at the connection limit.", rejected_connections),
    ] {
        let name = format!("smartswitch_proxy_{name}_total");
        metrics.counter(&name, help, &labels, value.load(Ordering::Relaxed));
    }
}

fn collect_route(route: &OpenRoute, metrics: &mut Metrics) {
    for (index, thread) in route.shared.threads().iter().enumerate() {
        let index = index.to_string();
        let labels = [("route", route.config.name.as_str()), ("thread", index.as_str())];
        for (name, help, value) in thread.read() {
            metrics.counter(&format!("smartswitch_route_{name}_total"), help, &labels, value);
        }
    }
}

fn collect_requests(pool: &OpenPool, metrics: &mut Metrics) {
    let pool_label = ("pool", pool.config.name.as_str());
    let mut requests = BTreeMap::new();
    for (index, thread) in pool.shared.threads().iter().enumerate() {
        let index = index.to_string();
        let labels = [pool_label, ("thread", index.as_str())];
        for (name, help, value) in thread.counters.read() {
            metrics.counter(&format!("smartswitch_proxy_{name}_total"), help, &labels, value);
        }
        for (verb, outcome, count) in thread.requests.read() {
            *requests.entry((verb.name(), outcome.name())).or_default() += count;
        }
        let (entries, bytes) = thread.status.cache();
        let help = "Values in the hot-key cache.";
        metrics.gauge("smartswitch_proxy_cache_entries", help, &labels, entries as f64);
        let help = "Bytes in use in the hot-key cache.";
        metrics.gauge("smartswitch_proxy_cache_bytes", help, &labels, bytes as f64);
    }
    for ((verb, outcome), count) in requests {
        let labels = [pool_label, ("verb", verb), ("outcome", outcome)];
        let help =
            "Client requests by outcome. A multi-key get counts once for each server and each cached key.";
        metrics.counter("smartswitch_proxy_requests_total", help, &labels, count);
    }
    let seconds = |us: u64| us as f64 / 1e6;
    let (latency, _) = latency(pool);
    let ends: Vec<f64> = latency.ends_us.iter().map(|end| seconds(*end)).collect();
    let help = "How long servers took to answer.";
    let name = "smartswitch_proxy_server_seconds";
    metrics.histogram(name, help, &[pool_label], &ends, &latency.requests, seconds(latency.sum_us));
}

fn collect_servers(pool: &OpenPool, metrics: &mut Metrics) {
    let shared = &pool.shared;
    let failed = pool.server_handshakes_failed.load(Ordering::Relaxed);
    let help = "TLS handshakes with servers that failed.";
    let labels = [("pool", pool.config.name.as_str())];
    metrics.counter("smartswitch_proxy_server_handshakes_failed_total", help, &labels, failed);
    let (_, latencies) = latency(pool);
    for (index, (server, latency)) in pool.config.servers.iter().zip(latencies).enumerate() {
        let labels = [("pool", pool.config.name.as_str()), ("server", server.name.as_str())];
        let (name, answers) = ("smartswitch_proxy_server_answer_seconds", latency.requests.iter().sum());
        let help = "Response time of the server, as a sum and a count.";
        metrics.histogram(name, help, &labels, &[], &[answers], latency.sum_us as f64 / 1e6);
        let ejected = f64::from(u8::from(shared.members().is_ejected(index)));
        let help = "1 if the server's keys go to the others, since it is down.";
        metrics.gauge("smartswitch_proxy_server_ejected", help, &labels, ejected);
    }
    let coherence = shared.coherence().statistics();
    let labels = [("pool", pool.config.name.as_str())];
    let help = "Writes whose reply is awaited.";
    metrics.gauge("smartswitch_proxy_writes_in_flight", help, &labels, coherence.in_flight as f64);
    let help = "Invalidations of the whole hot-key cache.";
    metrics.counter("smartswitch_proxy_voided_total", help, &labels, coherence.pool_bumps);
}
