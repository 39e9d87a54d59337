//! Pools on the packet path: the functions that the switch runs for them, and their upkeep.

mod identity;
mod resolver;
mod roster;
pub(crate) mod status;

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use fabric_dataplane::counters::CounterSet;
use fabric_dataplane::function::{NetworkFunction, WorkerId};
use fabric_dataplane::named::NamedFlow;
use fabric_dataplane::time::Nanos;
use fabric_switch::config::KernelPath;
use fabric_switch::{Clock, Functions, Hook, KernelError, KernelProgram, Packet, Station, processors};
use ipnet::{IpNet, Ipv4Net};
use memcached_bridge::coherence::Tracking;
use memcached_bridge::hashing::RingError;
use memcached_bridge::hot::kernel::{MAX_SLOTS, MIN_SLOTS};
use memcached_bridge::members::{Change, Members};
use memcached_packet::embedded::{EmbeddedPool, EmbeddedServer, EmbeddedState};
use memcached_packet::kernel::{self, KernelPool, Memory, Plan};
use memcached_packet::pool::{NodeAddress, Pool, Server};
use memcached_packet::{HELD_PACKETS, MemcachedSwitch, PoolState, Pools};
use memcached_server::session;
use nix::time::{ClockId, clock_gettime};
use node_budget::unix_time;
use parking_lot::Mutex;

use self::resolver::Link;
use self::roster::Roster;
use crate::config::{self, Config};

/// The node's first source port toward servers. Each pool and worker has one, below the range from which the host's kernel chooses.
const UPSTREAM_PORT: u16 = 20_000;

/// A pool cannot be put on the packet path.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum PathError {
    #[error("pool {pool}: {source}")]
    Ring { pool: String, source: RingError },
    #[error("`kernel_path = \"require\"`: {0}")]
    Kernel(#[from] KernelError),
}

/// The state that a pool over TCP shares with the pool of the same name on the packet path.
#[derive(Clone)]
pub struct SharedState {
    /// The cache, and the writes that either sees.
    pub tracking: Tracking,
    /// The servers' health, and the ring.
    pub members: Arc<Members>,
}

/// The pools on the packet path.
pub struct PathPools {
    pub(crate) pools: Vec<Arc<PoolState>>,
    pub(crate) embedded_pools: Vec<Arc<EmbeddedState>>,
    link: Link,
    /// Locked throughout a change of the servers of `pools`.
    roster: Mutex<Roster>,
    /// The virtual addresses at which pools with servers accept TCP connections.
    tcp_addresses: Vec<Ipv4Addr>,
    /// What the kernel runs for the pools, until the switch takes it.
    program: Mutex<Option<KernelProgram>>,
    memory: Option<Memory>,
}

impl PathPools {
    /// Makes the pools of `config` that are on the packet path. Pools with `store = "embedded"` are answered from `server`.
    ///
    /// # Errors
    /// If the keys of a pool cannot be spread over its servers.
    pub fn new(
        config: &Config,
        switch: &fabric_switch::Config,
        server: Option<&Arc<session::Server>>,
    ) -> Result<Self, PathError> {
        let workers = switch.cores.len() as u16;
        let upstream_ports = (UPSTREAM_PORT..).step_by(usize::from(workers));
        let link = Link::new(switch);
        let configured = configured_pools(config);
        link.await_servers(&configured);
        let roster = Roster::new(link.clone(), configured);
        let pools = config.pools_on_path().zip(upstream_ports).enumerate();
        let pools = pools.filter_map(|(index, ((config, vip), port))| {
            Some(pool(config, roster.servers(index), vip, node_on(config.vlan, switch)?, port))
        });
        let pools: Vec<Pool> = pools.collect();
        let (program, memory, in_kernel) = match load(&pools, switch)? {
            Some((program, memory, pools)) => (Some(program), Some(memory), pools),
            None => (None, None, pools.iter().map(|_| None).collect()),
        };
        let open = |(pool, in_kernel): (Pool, Option<KernelPool>)| {
            let name = pool.name.clone();
            let seed = RandomState::new().hash_one(0);
            let opened = PoolState::new(pool, workers, seed, in_kernel);
            opened.map_err(|source| PathError::Ring { pool: name, source })
        };
        let pools = pools.into_iter().zip(in_kernel).map(open).collect::<Result<_, _>>()?;
        // The configuration has been checked: there is a server if there are such pools.
        let embedded_pools = config.embedded_pools.iter().zip(server.into_iter().cycle());
        let embedded_pools = embedded_pools.filter_map(|(pool, server)| {
            Some(EmbeddedState::new(
                embedded_pool(pool, node_on(pool.vlan, switch)?),
                Arc::clone(server),
                workers,
            ))
        });
        Ok(Self {
            pools,
            embedded_pools: embedded_pools.collect(),
            link,
            roster: Mutex::new(roster),
            tcp_addresses: tcp_addresses(config, switch),
            program: Mutex::new(program),
            memory,
        })
    }

    /// Waits briefly for the MAC addresses of the servers in `config`. Call it before a reload.
    pub(crate) fn await_servers(&self, config: &Config) {
        self.link.await_servers(&configured_pools(config));
    }

    /// Gives each pool the servers that it has in `config`. `members` has those of the pools that the proxy serves with this `config`.
    pub(crate) fn reload(
        &self,
        config: &Config,
        members: &HashMap<String, Arc<Members>>,
        clock: Clock,
    ) -> Result<(), PathError> {
        let mut roster = self.roster.lock();
        roster.replace(configured_pools(config));
        self.adopt(&roster, members, clock.now())
    }

    /// Gives each pool the servers that it has in `roster`.
    fn adopt(
        &self,
        roster: &Roster,
        members: &HashMap<String, Arc<Members>>,
        now: Nanos,
    ) -> Result<(), PathError> {
        let adopted = |(index, state): (usize, &Arc<PoolState>)| Pool {
            servers: roster.servers(index),
            ..state.pool().clone()
        };
        let pools: Vec<Pool> = self.pools.iter().enumerate().map(adopted).collect();
        for (state, pool) in self.pools.iter().zip(&pools) {
            if kernel::feeds_cache(pool, &pools) && state.kernel().is_some_and(KernelPool::disable) {
                tracing::info!(
                    pool = pool.name,
                    "workers handle all packets of the pool: it shares a server with a pool that has a cache"
                );
            }
        }
        self.pools.iter().zip(pools).try_for_each(|(state, pool)| {
            log_new_machines(&pool, state.servers().configured());
            let replaced = state.replace_servers(pool.servers, members.get(&pool.name).cloned(), now);
            replaced.map_err(|source| PathError::Ring { pool: pool.name, source })
        })
    }

    /// Names the pools with servers, and their virtual addresses.
    pub(crate) fn serves(&self) -> impl Iterator<Item = String> {
        let pools = self.pools.iter().map(|state| state.pool());
        pools.map(|pool| format!("udp {}:{} (pool {})", pool.vip, pool.service_port, pool.name))
    }

    /// Returns the state that each pool shares with the proxy, by the pool's name.
    pub(crate) fn shared_state(&self) -> HashMap<String, SharedState> {
        let shared = |state: &Arc<PoolState>| {
            let members = Arc::clone(state.servers().members());
            (state.pool().name.clone(), SharedState { tracking: state.tracking().clone(), members })
        };
        self.pools.iter().map(shared).collect()
    }

    /// Returns the cache and the write tracking of each pool, by the pool's name.
    pub(crate) fn tracking(&self) -> HashMap<String, Tracking> {
        self.pools.iter().map(|pool| (pool.pool().name.clone(), pool.tracking().clone())).collect()
    }
}

impl Functions for PathPools {
    fn of_worker(&self, worker: WorkerId) -> Vec<Box<dyn NetworkFunction<Packet>>> {
        let pools = self.pools.iter().map(|pool| MemcachedSwitch::new(Arc::clone(pool), worker));
        let embedded = self.embedded_pools.iter().map(|pool| EmbeddedServer::new(Arc::clone(pool), worker));
        vec![Box::new(Pools::new(pools.collect(), embedded.collect()))]
    }

    fn counters(&self) -> Vec<CounterSet> {
        let embedded = self.embedded_pools.iter().map(|pool| pool.counters());
        self.pools.iter().map(|pool| pool.counters()).chain(embedded).cloned().collect()
    }

    fn virtual_addresses(&self) -> Vec<(u16, Ipv4Addr)> {
        let pools = self.pools.iter().map(|state| (state.pool().vlan, state.pool().vip));
        let embedded = self.embedded_pools.iter().map(|state| (state.pool().vlan, state.pool().vip));
        pools.chain(embedded).map(|(vlan, vip)| (vlan.unwrap_or(0), vip)).collect()
    }

    fn stations(&self) -> Vec<Station> {
        let mut stations = Vec::new();
        for state in &self.pools {
            let vlan = state.pool().vlan.unwrap_or_default();
            let pinned =
                |server: &Server| Some(Station { vlan, mac: server.mac, port: server.port?.0.into() });
            stations.extend(state.servers().configured().iter().filter_map(pinned));
        }
        stations
    }

    fn host_addresses(&self) -> Vec<Ipv4Addr> {
        let embedded = self.embedded_pools.iter().map(|pool| pool.pool().vip);
        embedded.chain(self.tcp_addresses.iter().copied()).collect()
    }

    fn host_tcp_ports(&self) -> Vec<u16> {
        self.pools.iter().map(|state| state.pool().service_port).collect()
    }

    fn named_flows(&self) -> Vec<NamedFlow> {
        let mut flows = Vec::new();
        for pool in self.pools.iter().map(|state| state.pool()) {
            flows.push(NamedFlow::To(SocketAddrV4::new(pool.vip, pool.service_port)));
            flows.push(NamedFlow::FragmentsTo(SocketAddrV4::new(pool.vip, pool.service_port)));
            // The servers' replies to the node's own requests. Beside the kernel there is one worker, and so one such port.
            flows.push(NamedFlow::Between(pool.vip, SocketAddrV4::new(pool.node.ip, pool.upstream_port)));
        }
        // The built-in server gets its fragments at its socket.
        for pool in self.embedded_pools.iter().map(|state| state.pool()) {
            flows.push(NamedFlow::To(SocketAddrV4::new(pool.vip, pool.service_port)));
        }
        flows
    }

    fn kernel_program(&self) -> Option<KernelProgram> {
        self.program.lock().take()
    }

    fn held_packets(&self) -> usize {
        self.pools.len() * HELD_PACKETS
    }

    /// The other process may have forwarded writes that their servers have not executed yet.
    fn take_over(&self, now: Nanos) {
        for state in &self.pools {
            if let Some(cache) = &state.pool().cache {
                state.coherence().close(now, now + cache.lease);
            }
        }
    }

    /// Follows the servers' MAC addresses, and builds a new ring if a server has died or come back. Tells the workers the time of the
    /// calendar, and the kernel that of the workers.
    fn maintain(&self, now: Nanos) {
        if let Some(memory) = &self.memory {
            let monotonic = clock_gettime(ClockId::CLOCK_MONOTONIC).map(Duration::from).unwrap_or_default();
            memory.set_clock(now, Nanos(0) + monotonic);
        }
        // A reload that holds the lock reads the table itself.
        if let Some(mut roster) = self.roster.try_lock()
            && roster.poll()
            && let Err(error) = self.adopt(&roster, &HashMap::new(), now)
        {
            tracing::warn!(%error, "the servers keep their MAC addresses");
        }
        for state in &self.pools {
            let pool = state.pool();
            let (changes, servers) = state.apply_members(now);
            for change in changes {
                let name = |index: usize| servers.configured()[index].name.as_str();
                match change {
                    Change::Ejected(index) => {
                        let server = name(index);
                        tracing::warn!(pool = pool.name, server, "ejected: it does not answer probes");
                    }
                    Change::Returned(index) => {
                        tracing::info!(pool = pool.name, server = name(index), "back: it answers probes");
                    }
                }
            }
        }
        let unix = unix_time(SystemTime::now());
        self.embedded_pools.iter().for_each(|state| state.set_calendar(now, unix));
    }
}

/// The program that serves pools in the kernel, and its part in each.
type InKernel = (KernelProgram, Memory, Vec<Option<KernelPool>>);

/// Loads the program that serves pools in the kernel. `None` if it could serve no pool, or the kernel does not load it.
fn load(pools: &[Pool], switch: &fabric_switch::Config) -> Result<Option<InKernel>, KernelError> {
    let wanted = switch.kernel_path;
    let can_run = switch.ports.iter().any(|port| port.device.trim_start().starts_with("net_af_xdp"));
    let hook = if switch.beside.is_some() { Hook::Tc } else { Hook::Xdp };
    // Each worker has its own slots, and ports of DPDK may have many workers.
    let max_slots = if hook == Hook::Tc { MAX_SLOTS } else { MIN_SLOTS };
    let mut plan = Plan::new(switch.cores.len(), processors(), max_slots);
    let planned: Vec<_> = pools.iter().map(|pool| plan.add(pool, pools)).collect();
    let is_wanted = wanted == KernelPath::Require || (wanted == KernelPath::Auto && can_run);
    if !is_wanted || planned.iter().all(Option::is_none) {
        return Ok(None);
    }
    let load = || {
        let program = KernelProgram::load(kernel::PROGRAM, &plan.sizes(), hook)?;
        let memory = Memory {
            words: program.memory("words")?,
            values: program.memory("values")?,
            pools: program.memory("pools")?,
        };
        let served = pools.iter().zip(&planned);
        let served = served.map(|(pool, planned)| Some(KernelPool::new(pool, (*planned)?, &plan, memory)));
        Ok((program, memory, served.collect()))
    };
    match load() {
        Ok(loaded) => Ok(Some(loaded)),
        Err(error) if wanted == KernelPath::Require => Err(error),
        Err(error) => {
            tracing::warn!(%error, "workers handle all packets: the kernel runs no program for them");
            Ok(None)
        }
    }
}

/// Returns the virtual addresses that their pool's `listen` covers. The host's kernel gets only the frames of the node's own VLAN.
fn tcp_addresses(config: &Config, switch: &fabric_switch::Config) -> Vec<Ipv4Addr> {
    let mut addresses = Vec::new();
    for (pool, vip) in config.pools_on_path() {
        let frontend = pool.tcp.as_ref().and_then(|tcp| tcp.frontend.as_ref());
        let Some(listen) = frontend.and_then(|frontend| frontend.listen.tcp()) else { continue };
        if pool.vlan == switch.vlan && (listen.ip() == vip || listen.ip().is_unspecified()) {
            addresses.push(vip);
        }
    }
    addresses
}

/// Returns the IPv4 networks: clients on the packet path have IPv4 addresses.
fn ipv4(clients: &[IpNet]) -> Vec<Ipv4Net> {
    let ipv4 = |client: &IpNet| match client {
        IpNet::V4(network) => Some(*network),
        IpNet::V6(_) => None,
    };
    clients.iter().filter_map(ipv4).collect()
}

fn embedded_pool(config: &config::EmbeddedPool, node: NodeAddress) -> EmbeddedPool {
    EmbeddedPool {
        name: config.name.clone(),
        vip: config.vip,
        service_port: config.port,
        vlan: config.vlan,
        clients: ipv4(&config.clients),
        node,
    }
}

/// Returns the node's address for a pool on `vlan`. The host's kernel gets only the frames of the node's own VLAN.
fn node_on(vlan: Option<u16>, switch: &fabric_switch::Config) -> Option<NodeAddress> {
    let kernel_answers_arp = switch.host_has_address() && vlan == switch.vlan;
    Some(NodeAddress { mac: switch.mac, ip: switch.address?.addr(), kernel_answers_arp })
}

/// Returns the pools with servers on the packet path. A reload keeps their number and their order.
fn configured_pools(config: &Config) -> Vec<config::Pool> {
    config.pools_on_path().map(|(pool, _)| pool.clone()).collect()
}

/// Logs each server of `pool` that had another MAC address `before`.
fn log_new_machines(pool: &Pool, before: &[Server]) {
    for server in &pool.servers {
        let old = before.iter().find(|old| old.name == server.name).and_then(Server::known_mac);
        if let Some((old, new)) = old.zip(server.known_mac()).filter(|(old, new)| old != new) {
            tracing::info!(pool = pool.name, server = server.name, %old, %new, "a server has a new MAC address");
        }
    }
}

fn pool(
    config: &config::Pool,
    servers: Vec<Server>,
    vip: Ipv4Addr,
    node: NodeAddress,
    upstream_port: u16,
) -> Pool {
    Pool {
        name: config.name.clone(),
        vip,
        service_port: config.port,
        vlan: config.vlan,
        servers,
        placement: config.placement(),
        clients: ipv4(&config.clients),
        tracks_tcp: config.tcp.is_some(),
        cache: config.cache_limits(),
        shared: config.shared,
        probing: config.probing(),
        node,
        upstream_port,
    }
}
