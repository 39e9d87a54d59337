//! The status of memcached, as `/api/status` has it under `pools`, `routes` and `embedded`.

use std::collections::BTreeMap;

use memcached_bridge::hot;
use memcached_server::store::disk::DiskUsage;
use node_part::metrics::Metrics;
use node_part::report::{Report, Traffic, Upstream};
use serde::{Deserialize, Serialize};

/// Hot keys that are shown of a pool.
const SHOWN_HOT_KEYS: usize = 16;
/// Maximum number of servers that the note about a pool names.
const MAX_NAMED_SERVERS: usize = 3;
/// Occurs in the trouble of a pool whose servers are all down. The Ansible role looks for it too.
pub(crate) const OUTAGE: &str = "reaches none of its servers";

/// A pool, on the packet path, over TCP, or both.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PoolStatus {
    /// Its name.
    pub name: String,
    /// Addresses and ports for clients, with a comma between them. Empty if clients reach the pool only by routes.
    pub vip: String,
    /// Connections of clients now; 0 on the packet path.
    #[serde(default)]
    pub connections: u64,
    /// Its servers.
    pub servers: Vec<ServerStatus>,
    /// Where the list of its servers comes from, if that is not the configuration.
    #[serde(default)]
    pub list: Option<ListStatus>,
    /// Counters by name, summed over all threads: `hits`, `redirected`, `writes` and others.
    pub counters: BTreeMap<String, u64>,
    /// How long its servers took to answer over TCP; empty on the packet path.
    #[serde(default)]
    pub latency: LatencyStatus,
    /// Cache of hot keys, summed over all threads.
    pub cache: CacheStatus,
    /// The keys that were read most in the last four seconds, cached or not. The hottest comes first.
    pub hot_keys: Vec<HotKey>,
    /// The rate of the reads of all keys in that time. It lacks the hits of eBPF programs, so only this node's notes use it.
    #[serde(skip)]
    pub reads_per_second: f64,
    /// What its clients have sent and got. The status has that under `upstreams`.
    #[serde(skip)]
    pub traffic: Traffic,
}

/// A list of servers that the node follows.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ListStatus {
    /// Its place, such as `dns://memcached.example:11211`.
    pub source: String,
    /// Why there is no new list, if something is wrong. The pool keeps the servers that it has.
    pub problem: Option<String>,
}

/// A histogram of the time that servers took to answer, since the start.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LatencyStatus {
    /// Upper ends of the buckets in microseconds. The last bucket has none.
    pub ends_us: Vec<u64>,
    /// Requests in each bucket.
    pub requests: Vec<u64>,
}

/// A route over pools.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RouteStatus {
    /// Its name.
    pub name: String,
    /// Where it listens.
    pub listen: String,
    /// Open client connections.
    pub connections: u64,
    /// The pools for each prefix of keys.
    pub leads: Vec<LeadStatus>,
    /// Its counters by name, summed over the threads.
    #[serde(default)]
    pub counters: BTreeMap<String, u64>,
}

/// The pools for the keys with one prefix.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LeadStatus {
    /// The prefix. Empty for keys without any of the route's prefixes.
    pub prefix: String,
    /// The pool that stores the keys.
    pub pool: String,
    /// Pools with copies of the keys.
    #[serde(default)]
    pub replicas: Vec<String>,
    /// `pool` and `replicas`, in the order in which they decide conditional writes. Empty without replicas.
    #[serde(default)]
    pub deciding_order: Vec<String>,
    /// Older pool from which missing keys are copied (`warm_from`).
    #[serde(default)]
    pub warm_from: Option<String>,
    /// Pool that also gets a sample of the requests (`shadow`).
    #[serde(default)]
    pub shadow: Option<String>,
    /// Share of keys in that sample, from 0 to 1.
    #[serde(default)]
    pub shadow_share: f64,
    /// Pools that are asked in turn when a server fails.
    #[serde(default)]
    pub failover: Vec<String>,
}

/// A memcached server of a pool.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ServerStatus {
    /// Its name.
    pub name: String,
    /// Its MAC address, on the packet path.
    pub mac: String,
    /// Its address and port, over TCP.
    #[serde(default)]
    pub address: String,
    /// Whether it is up.
    pub alive: bool,
    /// Why it is down, such as "connection refused".
    #[serde(default)]
    pub down: Option<String>,
    /// Whether its keys go to the other servers.
    #[serde(default)]
    pub ejected: bool,
    /// Requests sent to it.
    pub requests: u64,
    /// Requests that it answered over TCP, in each bucket of the pool's `latency`. Empty on the packet path.
    #[serde(default)]
    pub latency: Vec<u64>,
}

/// A cache of hot keys.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CacheStatus {
    /// Values in it.
    pub entries: u64,
    /// Bytes in use.
    pub bytes: u64,
    /// Memory limit in bytes.
    pub capacity: u64,
}

/// A hot key, and its reads in the last four seconds. A busy node estimates the numbers from a sample.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct HotKey {
    /// The key; bytes that are no printable ASCII as `\x..`.
    pub key: String,
    /// Number of these reads that the cache answered.
    pub hits: u64,
    /// The rate of all reads.
    #[serde(default)]
    pub reads_per_second: f64,
    /// The share of the reads that reached the server, from 0 to 1.
    #[serde(default)]
    pub server_share: f64,
    /// The rate of the writes through this node.
    #[serde(default)]
    pub writes_per_second: f64,
}

/// memcached over kernel sockets.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct EmbeddedStatus {
    /// Where it listens.
    pub listen: String,
    /// Items held.
    pub curr_items: u64,
    /// Bytes in use.
    pub bytes: u64,
    /// Memory limit in bytes.
    pub limit_bytes: u64,
    /// Keys read and found.
    pub hits: u64,
    /// Keys read and not found.
    pub misses: u64,
    /// Items evicted.
    pub evictions: u64,
    /// Items on disk, if there is one.
    pub disk: Option<DiskUsage>,
    /// TCP connections now.
    pub connections: u64,
    /// Commands by name, such as `cmd_get`.
    pub commands: BTreeMap<String, u64>,
}

/// Adds each pool that has servers, and the sum of all pools and the built-in server as the service `memcached`.
pub(crate) fn report(pools: Vec<PoolStatus>, embedded: Option<EmbeddedStatus>, report: &mut Report) {
    if pools.is_empty() && embedded.is_none() {
        return;
    }
    let EmbeddedStatus { commands, hits, misses, .. } = embedded.unwrap_or_default();
    let mut sum =
        Traffic { requests: commands.values().sum(), lookups: hits + misses, hits, ..Traffic::default() };
    for pool in pools.into_iter().filter(|pool| !pool.servers.is_empty()) {
        sum.add(&pool.traffic);
        let problem = pool.note();
        report.upstreams.push(Upstream {
            kind: "pool".to_owned(),
            name: pool.name,
            traffic: pool.traffic,
            problem,
        });
    }
    report.traffic.insert("memcached".to_owned(), sum);
}

/// Puts the parts of each pool together: over TCP, and on the packet path.
pub(crate) fn whole(parts: impl IntoIterator<Item = PoolStatus>) -> Vec<PoolStatus> {
    let mut pools: Vec<PoolStatus> = Vec::new();
    for part in parts {
        match pools.iter_mut().find(|pool| pool.name == part.name) {
            Some(pool) => pool.add(part),
            None => pools.push(part),
        }
    }
    pools
}

/// Puts the hot keys of several threads together. Returns those with the most reads in all of them, the hottest first.
pub(crate) fn hottest(keys: Vec<hot::HotKey>) -> Vec<HotKey> {
    let show = |merged: hot::HotKey| HotKey {
        key: escape_key(&merged.key),
        hits: merged.hits,
        reads_per_second: merged.reads_per_second,
        server_share: merged.forwarded_per_second / merged.reads_per_second,
        writes_per_second: merged.writes_per_second,
    };
    hot::HotKey::merge(keys).into_iter().take(SHOWN_HOT_KEYS).map(show).collect()
}

/// Merges the hot keys that the parts of one pool report, like [`hottest`]. Each key's read rate must be above 0.
fn merge_hot_keys(keys: impl IntoIterator<Item = HotKey>) -> Vec<HotKey> {
    let mut merged: Vec<HotKey> = Vec::new();
    for other in keys {
        let Some(known) = merged.iter_mut().find(|known| known.key == other.key) else {
            merged.push(other);
            continue;
        };
        let forwarded =
            known.reads_per_second * known.server_share + other.reads_per_second * other.server_share;
        known.hits += other.hits;
        known.writes_per_second += other.writes_per_second;
        known.reads_per_second += other.reads_per_second;
        known.server_share = forwarded / known.reads_per_second;
    }
    merged.sort_by(|a, b| b.reads_per_second.total_cmp(&a.reads_per_second));
    merged.truncate(SHOWN_HOT_KEYS);
    merged
}

impl PoolStatus {
    /// Returns whether the first request for the pool's list of servers has neither succeeded nor failed yet.
    pub(crate) fn awaits_first_list(&self) -> bool {
        let Some(ListStatus { source, problem: None }) = &self.list else { return false };
        self.servers.iter().any(|server| server.address == *source)
    }

    /// Returns a trouble if the pool has servers, and all of them are down. A node that fails its health check gives up a floating VIP.
    pub(crate) fn outage(&self) -> Option<String> {
        if self.servers.is_empty() || self.servers.iter().any(|server| server.alive) {
            return None;
        }
        Some(format!("pool {} {OUTAGE}; check them, and this host's network", self.name))
    }

    /// Returns a line about the servers that are down, if there are any.
    pub(crate) fn note(&self) -> Option<String> {
        // A list that has not come yet stands among the servers, with its source as the address.
        let source = self.list.as_ref().map(|list| &list.source);
        let down = Vec::from_iter(
            self.servers.iter().filter(|server| !server.alive && Some(&server.address) != source),
        );
        let first = down.first()?;
        let describe = |server: &&ServerStatus| {
            format!("{} ({})", server.name, server.down.as_deref().unwrap_or("does not answer probes"))
        };
        let named = Vec::from_iter(down.iter().take(MAX_NAMED_SERVERS).map(describe)).join(", ");
        let lead = if down.len() > MAX_NAMED_SERVERS { ", such as" } else { ":" };
        // Only the servers of the packet path have a MAC address.
        let remedy = if first.mac.is_empty() {
            "start them, or check the network to them"
        } else {
            "start them with UDP, check any `mac` of theirs, and check that they have the pool's `vip`"
        };
        Some(format!(
            "pool {} has {} of {} servers down{lead} {named}; {remedy}",
            self.name,
            down.len(),
            self.servers.len(),
        ))
    }

    /// Adds one figure for each server, whatever serves the pool.
    pub(crate) fn collect_servers(&self, metrics: &mut Metrics) {
        for server in &self.servers {
            let labels = [("pool", self.name.as_str()), ("server", server.name.as_str())];
            let help = "Requests sent to the server, over TCP and on the packet path.";
            metrics.counter("smartswitch_server_requests_total", help, &labels, server.requests);
            let help = "1 if the server is up.";
            metrics.gauge("smartswitch_server_up", help, &labels, f64::from(u8::from(server.alive)));
        }
    }

    /// Adds another part of the same pool.
    fn add(&mut self, other: PoolStatus) {
        let vips = [std::mem::take(&mut self.vip), other.vip];
        self.vip = vips.into_iter().filter(|vip| !vip.is_empty()).collect::<Vec<_>>().join(", ");
        self.connections += other.connections;
        self.traffic.add(&other.traffic);
        self.reads_per_second += other.reads_per_second;
        for server in other.servers {
            match self.servers.iter_mut().find(|known| known.name == server.name) {
                Some(known) => known.add(server),
                None => self.servers.push(server),
            }
        }
        for (name, count) in other.counters {
            *self.counters.entry(name).or_default() += count;
        }
        if self.latency.ends_us.is_empty() {
            self.latency = other.latency;
        }
        self.cache.entries += other.cache.entries;
        self.cache.bytes += other.cache.bytes;
        self.cache.capacity += other.cache.capacity;
        self.hot_keys = merge_hot_keys(std::mem::take(&mut self.hot_keys).into_iter().chain(other.hot_keys));
    }
}

impl ServerStatus {
    /// Adds what another part of the pool knows of the server. It is up if it is up for both.
    fn add(&mut self, other: ServerStatus) {
        let first = |known: &mut String, other: String| {
            if known.is_empty() {
                *known = other;
            }
        };
        first(&mut self.mac, other.mac);
        first(&mut self.address, other.address);
        self.alive &= other.alive;
        self.down = self.down.take().or(other.down);
        self.ejected |= other.ejected;
        self.requests += other.requests;
        if self.latency.is_empty() {
            self.latency = other.latency;
        }
    }
}

/// A key as text: bytes that are no printable ASCII as `\x..`.
pub fn escape_key(key: &[u8]) -> String {
    key.escape_ascii().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hot(key: &str, hits: u32) -> HotKey {
        let key = key.to_owned();
        HotKey {
            key,
            hits: hits.into(),
            reads_per_second: hits.into(),
            server_share: 0.75,
            ..HotKey::default()
        }
    }

    #[test]
    fn a_key_that_is_hot_in_several_parts_is_shown_once() {
        let uncached = HotKey { hits: 0, server_share: 1.0, ..hot("both", 10) };
        let shown = merge_hot_keys([hot("one", 15), hot("both", 10), uncached]);
        assert_eq!(shown, [HotKey { hits: 10, server_share: 0.875, ..hot("both", 20) }, hot("one", 15)]);
        let many = merge_hot_keys((1..100).map(|number| hot(&number.to_string(), number)));
        assert_eq!((many.len(), &many[0]), (SHOWN_HOT_KEYS, &hot("99", 99)));
    }

    #[test]
    fn the_note_on_a_server_of_the_packet_path_names_its_mac_and_the_vip() {
        let note = |mac: &str| {
            let server = ServerStatus { mac: mac.to_owned(), alive: false, ..ServerStatus::default() };
            PoolStatus { servers: vec![server], ..PoolStatus::default() }.note().unwrap()
        };
        assert!(note("").ends_with("start them, or check the network to them"));
        assert!(
            note("02:00:00:00:01:01")
                .ends_with("check any `mac` of theirs, and check that they have the pool's `vip`")
        );
    }

    #[test]
    fn a_pool_over_tcp_and_on_the_packet_path_is_one() {
        let server = |alive, requests| ServerStatus {
            name: "mc1".to_owned(),
            alive,
            down: (!alive).then(|| "does not answer probes".to_owned()),
            requests,
            ..ServerStatus::default()
        };
        let part = |name: &str, vip: &str, server| PoolStatus {
            name: name.to_owned(),
            vip: vip.to_owned(),
            servers: vec![server],
            counters: [("hits".to_owned(), 3)].into(),
            hot_keys: vec![hot("a", 3)],
            ..PoolStatus::default()
        };
        let pools = whole([
            part("web", "0.0.0.0:11211", server(true, 5)),
            part("other", "", server(true, 1)),
            part("web", "10.0.0.100:11211", server(false, 7)),
        ]);
        assert_eq!(pools.len(), 2);
        let web = &pools[0];
        assert_eq!((web.vip.as_str(), web.counters["hits"]), ("0.0.0.0:11211, 10.0.0.100:11211", 6));
        assert_eq!((&web.servers, &web.hot_keys), (&vec![server(false, 12)], &vec![hot("a", 6)]));
    }
}
