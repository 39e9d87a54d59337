//! The servers of the pools on the packet path: their configuration, the machine that each one is, and the findings for `status`.

use fabric_dataplane::io::PortId;
use memcached_packet::pool::Server;

use super::identity::{Evidence, Identity};
use super::resolver::{Link, Resolver};
use crate::config::{self, Pool};

/// The servers of all pools on the packet path. Pools have the same indexes as in [`PathPools`](super::PathPools).
pub(super) struct Roster {
    pools: Vec<Pool>,
    /// `identities[pool][server]`.
    identities: Vec<Vec<Identity>>,
    resolver: Resolver,
}

impl Roster {
    pub(super) fn new(link: Link, pools: Vec<Pool>) -> Self {
        let mut roster = Self { pools: Vec::new(), identities: Vec::new(), resolver: Resolver::new(link) };
        roster.replace(pools);
        roster
    }

    pub(super) fn replace(&mut self, pools: Vec<Pool>) {
        self.pools = pools;
        self.resolver.reset();
        self.resolver.poll(&self.pools);
        self.identify();
    }

    /// Follows the kernel's neighbour table. Returns whether the servers may have changed.
    pub(super) fn poll(&mut self) -> bool {
        let has_changed = self.resolver.poll(&self.pools);
        if has_changed {
            self.identify();
        }
        has_changed
    }

    fn identify(&mut self) {
        let identities = |pool: &Pool| {
            let evidence: Vec<Evidence> =
                pool.servers.iter().map(|server| self.resolver.evidence(pool, server)).collect();
            (0..evidence.len()).map(|index| Identity::of(index, &evidence)).collect()
        };
        self.identities = self.pools.iter().map(identities).collect();
    }

    /// Returns the servers of a pool as the workers need them.
    pub(super) fn servers(&self, pool: usize) -> Vec<Server> {
        let server = |(server, identity): (&config::Server, &Identity)| Server {
            name: server.name.clone(),
            mac: match *identity {
                // It stays bound to its port, and direct writes to it still invalidate the cache.
                Identity::Contradicted { configured, .. } => configured,
                _ => identity.destination().unwrap_or_default(),
            },
            is_identified: identity.destination().is_some(),
            port: server.port.map(|index| PortId(index as u16)),
            weight: server.weight,
        };
        self.pools[pool].servers.iter().zip(&self.identities[pool]).map(server).collect()
    }

    /// Returns a line for each pool with a wrong `mac`, or with two servers that are one machine.
    pub(super) fn faults(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (pool, identities) in self.pools.iter().zip(&self.identities) {
            let servers = pool.servers.iter().zip(identities);
            let faults =
                Vec::from_iter(servers.filter_map(|(server, identity)| fault(pool, server, *identity)));
            match &faults[..] {
                [] => {}
                [only] => lines.push(format!("pool {}: {only}", pool.name)),
                [first, ..] => {
                    lines.push(format!("pool {} has {} such servers: {first}", pool.name, faults.len()));
                }
            }
        }
        lines.extend(self.resolver.error().map(|error| {
            format!("the MAC addresses of servers cannot be read: {error}; the node needs netlink sockets")
        }));
        lines
    }

    /// Returns a line if a server that `is_alive` may be another machine over UDP than over TCP.
    pub(super) fn note(&self, pool: usize, is_alive: impl Fn(usize) -> bool) -> Option<String> {
        let Pool { name, tcp: Some(_), servers, .. } = &self.pools[pool] else { return None };
        let is_unconfirmed =
            |index: &usize| matches!(self.identities[pool][*index], Identity::Unconfirmed(_));
        let index = (0..servers.len()).filter(is_unconfirmed).find(|index| is_alive(*index))?;
        Some(format!(
            "pool {name}: the node cannot check that `mac` and `address` of server {} are one machine; use the server's address on \
             the pool's network, which this host must reach without a router",
            servers[index].name
        ))
    }
}

fn fault(pool: &Pool, server: &config::Server, identity: Identity) -> Option<String> {
    let name = &server.name;
    let address = server.address.as_deref()?;
    match identity {
        Identity::Corrected { configured, actual } => Some(format!(
            "server {name} has `mac` {configured}, but {address} is at {actual}, which the node uses; remove `mac`, and reload"
        )),
        Identity::Contradicted { configured, actual } => Some(format!(
            "server {name} has `mac` {configured}, but {address} is at {actual}, so it gets no requests over UDP; correct `mac` or \
             `address`, and reload"
        )),
        Identity::Ambiguous { actual, other } => Some(format!(
            "servers {name} and {} are both at {actual}, so they get no requests over UDP; give each server a MAC address of its own",
            pool.servers[other].name
        )),
        Identity::Confirmed(_) | Identity::Unconfirmed(_) | Identity::Unknown => None,
    }
}
