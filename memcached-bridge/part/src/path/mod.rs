//! Pools on the packet path: the functions that the switch runs for them, and their upkeep.

pub(crate) mod status;

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use fabric_dataplane::counters::CounterSet;
use fabric_dataplane::function::{NetworkFunction, WorkerId};
use fabric_dataplane::io::PortId;
use fabric_dataplane::named::NamedFlow;
use fabric_dataplane::time::Nanos;
use fabric_switch::config::KernelPath;
use fabric_switch::{Clock, Functions, Hook, KernelError, KernelProgram, Packet, Station, processors};
use ipnet::{IpNet, Ipv4Net};
use memcached_bridge::coherence::Tracking;
use memcached_bridge::hashing::RingError;
use memcached_bridge::hot::kernel::{MAX_SLOTS, MIN_SLOTS};
use memcached_bridge::members::Change;
use memcached_packet::embedded::{EmbeddedPool, EmbeddedServer, EmbeddedState};
use memcached_packet::kernel::{self, KernelPool, Memory, Plan};
use memcached_packet::pool::{NodeAddress, Pool, Server};
use memcached_packet::{HELD_PACKETS, MemcachedSwitch, PoolState, Pools};
use memcached_server::session;
use nix::time::{ClockId, clock_gettime};
use node_budget::unix_time;
use parking_lot::Mutex;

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

/// The pools on the packet path.
pub struct PathPools {
    pub(crate) pools: Vec<Arc<PoolState>>,
    pub(crate) embedded_pools: Vec<Arc<EmbeddedState>>,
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
        let pools = config.pools_on_path().zip(upstream_ports);
        let pools = pools
            .filter_map(|((config, vip), port)| Some(pool(config, vip, node_on(config.vlan, switch)?, port)));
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
            tcp_addresses: tcp_addresses(config, switch),
            program: Mutex::new(program),
            memory,
        })
    }

    /// Gives each pool the servers that it has in `config`.
    pub(crate) fn reload(&self, config: &Config, clock: Clock) -> Result<(), PathError> {
        let reloaded = |state: &Arc<PoolState>| {
            let configured = config.pools.iter().filter(|pool| pool.name == state.pool().name);
            Pool { servers: configured.flat_map(servers).collect(), ..state.pool().clone() }
        };
        let pools: Vec<Pool> = self.pools.iter().map(reloaded).collect();
        for (state, pool) in self.pools.iter().zip(&pools) {
            if kernel::feeds_cache(pool, &pools) && state.kernel().is_some_and(KernelPool::disable) {
                tracing::info!(
                    pool = pool.name,
                    "workers handle all packets of the pool: it shares a server with a pool that has a cache"
                );
            }
        }
        self.pools.iter().zip(pools).try_for_each(|(state, pool)| {
            let replaced = state.replace_servers(pool.servers, clock.now());
            replaced.map_err(|source| PathError::Ring { pool: pool.name, source })
        })
    }

    /// Names the pools with servers, and their virtual addresses.
    pub(crate) fn serves(&self) -> impl Iterator<Item = String> {
        let pools = self.pools.iter().map(|state| state.pool());
        pools.map(|pool| format!("udp {}:{} (pool {})", pool.vip, pool.service_port, pool.name))
    }

    /// Returns what pools over TCP share with the pool of the same name on the packet path.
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
            flows.push(NamedFlow::FragmentsTo(pool.vip));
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

    /// Builds a new ring if a server has died or come back, and tells the workers the time of the calendar and the kernel that of the workers.
    fn maintain(&self, now: Nanos) {
        if let Some(memory) = &self.memory {
            let monotonic = clock_gettime(ClockId::CLOCK_MONOTONIC).map(Duration::from).unwrap_or_default();
            memory.set_clock(now, Nanos(0) + monotonic);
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

fn servers(config: &config::Pool) -> Vec<Server> {
    let server = |server: &config::Server| {
        Some(Server {
            name: server.name.clone(),
            mac: server.mac?,
            port: server.port.map(|index| PortId(index as u16)),
            weight: server.weight,
        })
    };
    config.servers.iter().filter_map(server).collect()
}

fn pool(config: &config::Pool, vip: Ipv4Addr, node: NodeAddress, upstream_port: u16) -> Pool {
    Pool {
        name: config.name.clone(),
        vip,
        service_port: config.port,
        vlan: config.vlan,
        servers: servers(config),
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
