//! Handles servers that belong to several pools of one destination.
//!
//! Pools may share servers. For example, a new pool may consist of the two servers of its `warm_from` pool and a third one. If two pools
//! map a key to the same server, the request is sent through the first pool only. Otherwise an `incr` would count twice, or a delete meant
//! for the old pool would remove the value just stored in the new pool.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};

use super::attempt::DestinationId;
use super::{Destination, Routes, SharedRoute};
use crate::clients::client::Client;
use crate::pool::Pool;
use crate::servers::Servers;
use crate::servers::backend::ServerId;

/// The port of an address that does not name one.
const DEFAULT_PORT: u16 = 11_211;

/// Returns the address of a server in a form that is the same for all spellings: `LocalHost`, `localhost:11211` and `127.0.0.1:11211` are
/// one server. Host names are not resolved.
pub fn canonical_address(address: &str) -> String {
    let path = address.trim_prefix("unix:");
    if path.starts_with('/') {
        return path.to_owned();
    }
    let address = address.to_ascii_lowercase();
    if let Ok(ip) = address.parse::<IpAddr>() {
        return SocketAddr::new(ip, DEFAULT_PORT).to_string();
    }
    let split = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
    let (host, port) = split.unwrap_or((&address, DEFAULT_PORT));
    let host = match host.trim_end_matches('.') {
        "localhost" => "127.0.0.1",
        host => host,
    };
    let address = format!("{host}:{port}");
    address.parse::<SocketAddr>().map_or(address, |ip| ip.to_string())
}

/// Records which server entries of the pools have the same address, and which destinations of a route have pools that share a server.
#[derive(Debug)]
pub(super) struct Overlap {
    /// `servers[pool][server]` is an id. Entries with equal addresses share it.
    servers: Vec<Vec<u32>>,
    /// For each destination, whether two of its pools share a server.
    destinations: Vec<bool>,
}

impl Overlap {
    pub(super) fn new<'a>(route: &SharedRoute, pools: impl Iterator<Item = &'a Pool>) -> Self {
        let mut known: HashMap<String, u32> = HashMap::new();
        let mut number = |address: &str| {
            let next = known.len() as u32;
            *known.entry(canonical_address(address)).or_insert(next)
        };
        let servers: Vec<Vec<u32>> =
            pools.map(|pool| pool.servers.iter().map(|server| number(&server.address)).collect()).collect();
        let shares = |destination: &Destination| {
            let pools: Vec<u16> =
                destination.pools().chain(destination.shadow.map(|shadow| shadow.pool)).collect();
            let has = |pool: &u16, server: &u32| servers[usize::from(*pool)].contains(server);
            pools.iter().enumerate().any(|(index, pool)| {
                let before = &pools[..index];
                servers[usize::from(*pool)].iter().any(|server| before.iter().any(|other| has(other, server)))
            })
        };
        let destinations = route.destinations.iter().map(shares).collect();
        Self { servers, destinations }
    }
}

impl Routes {
    fn overlap(&self, id: DestinationId) -> Option<&Overlap> {
        let overlap = &self.table[usize::from(id.route)].overlap;
        overlap.destinations[usize::from(id.index)].then_some(overlap)
    }

    /// Whether the pools `one` and `other` map `key` to the same server.
    pub(super) fn is_same_server(
        &self,
        servers: &Servers,
        id: DestinationId,
        key: &[u8],
        one: u16,
        other: u16,
    ) -> bool {
        let Some(overlap) = self.overlap(id) else { return one == other };
        let server = |pool: u16| {
            let pool = usize::from(pool);
            overlap.servers[pool][usize::from(servers.pools[pool].ring.locate(key).0)]
        };
        server(one) == server(other)
    }

    /// Whether the pool at position `at` in the failover order maps `key` to the same server as an earlier pool. Callers then skip the pool
    /// at `at`, so that the server does not get the request twice.
    pub(super) fn is_duplicate_server(
        &self,
        servers: &Servers,
        id: DestinationId,
        key: &[u8],
        at: usize,
    ) -> bool {
        if at == 0 || self.overlap(id).is_none() {
            return false;
        }
        let destination = self.destination(id);
        let Some(pool) = destination.chain_pool(at) else { return false };
        destination.chain().take(at).any(|before| self.is_same_server(servers, id, key, before, pool))
    }

    /// Whether pools of a client's route share servers.
    pub(super) fn shares_servers(&self, client: &Client) -> bool {
        let pools = self.pools_of(client);
        let Some(route) = client.route else { return false };
        let servers = &self.table[usize::from(route)].overlap.servers;
        let mut all: Vec<u32> = pools.iter().flat_map(|pool| &servers[usize::from(*pool)]).copied().collect();
        let count = all.len();
        all.sort_unstable();
        all.dedup();
        all.len() < count
    }

    /// Removes duplicate servers from `all`, so that their statistics are not counted twice.
    pub(crate) fn count_servers_once(&self, client: &Client, all: &mut Vec<ServerId>) {
        let Some(route) = client.route else { return };
        let servers = &self.table[usize::from(route)].overlap.servers;
        let mut counted = HashSet::new();
        all.retain(|server| counted.insert(servers[usize::from(server.pool)][usize::from(server.server)]));
    }

    /// Invalidates `key` in the proxy's cache for each pool that maps it to the same server as an earlier pool. A write is sent through the
    /// earlier pool only, so the later pool's cache would otherwise keep the old value.
    pub(super) fn invalidate_overlapping(&self, servers: &Servers, id: DestinationId, key: &[u8]) {
        if self.overlap(id).is_none() {
            return;
        }
        let pools: Vec<u16> = self.destination(id).pools().collect();
        for (index, &pool) in pools.iter().enumerate() {
            if pools[..index].iter().any(|before| self.is_same_server(servers, id, key, *before, pool)) {
                servers.invalidate(pool, key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_an_address_are_one_server() {
        for (one, other, are_same) in [
            ("localhost:11211", "127.0.0.1:11211", true),
            ("LocalHost.", "127.0.0.1", true),
            ("Cache1.Example:11211", "cache1.example", true),
            ("[::1]:11211", "0:0::1", true),
            ("10.0.0.1:11211", "10.0.0.1:11212", false),
            ("10.0.0.1:11211", "10.0.0.11:11211", false),
            ("127.0.0.1", "127.0.0.2", false),
            ("/run/Memcached", "/run/memcached", false),
            ("unix:/run/mc", "/run/mc", true),
        ] {
            assert_eq!(canonical_address(one) == canonical_address(other), are_same, "{one} {other}");
            assert_eq!(canonical_address(&canonical_address(one)), canonical_address(one), "{one}");
        }
    }
}
