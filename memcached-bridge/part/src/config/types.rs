//! The valid configuration of memcached. Every limit is in the range that the program supports; nothing later checks again.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use fabric_dataplane::packet::MacAddr;
use ipnet::IpNet;
use memcached_bridge::coherence::agreement::Mode as CoherenceMode;
use memcached_bridge::hashing::{Distribution, HashedPart, KeyHash, Placement};
use memcached_bridge::hot::CacheLimits;
use memcached_bridge::members::Probing;
use memcached_kernel::Mode;
use memcached_proxy::MAX_STALL;
use memcached_proxy::limits::{MaxTtl, MissOnError};
use memcached_proxy::route::Reads;
use node_part::config::ByteSize;
use node_part::config::values::loopback;
use node_part::limits::{PerClient, Rate};
use node_part::listen::Address;
use node_part::tls::{ServerTls, Tls};

use super::source::Source;

/// The sections `[embedded]`, `[proxy]`, `[[pool]]` and `[[route]]`.
#[derive(Clone, Debug)]
pub struct Config {
    /// The embedded memcached, if it is served.
    pub embedded: Option<Embedded>,
    /// How pools are served over TCP.
    pub proxy: Proxy,
    /// The interfaces that the packet path uses.
    pub path_interfaces: Vec<String>,
    /// Whether the packet path works beside the kernel, which then finds the servers' MAC addresses.
    pub is_beside_kernel: bool,
    /// The names of the packet path's ports, by index.
    pub port_names: Vec<String>,
    /// Pools of servers.
    pub pools: Vec<Pool>,
    /// Pools on the packet path that the node answers from its own store.
    pub embedded_pools: Vec<EmbeddedPool>,
    /// Routes over the pools.
    pub routes: Vec<Route>,
}

impl Config {
    /// Returns the pools of servers that are on the packet path, with their address there.
    pub fn pools_on_path(&self) -> impl Iterator<Item = (&Pool, Ipv4Addr)> {
        self.pools.iter().filter_map(|pool| Some((pool, pool.vip?)))
    }

    /// Returns whether a pool called `name` is on the packet path.
    pub fn is_on_path(&self, name: &str) -> bool {
        self.pools_on_path().any(|(pool, _)| pool.name == name)
            || self.embedded_pools.iter().any(|pool| pool.name == name)
    }
}

/// `[proxy]`
#[derive(Clone, Copy, Debug)]
pub struct Proxy {
    /// Threads that serve pools.
    pub threads: usize,
    /// Whether an idle thread polls its sockets instead of sleeping.
    pub polls: bool,
    /// Whether the kernel answers hot keys, also those of the built-in server.
    pub kernel_path: Mode,
}

impl Default for Proxy {
    fn default() -> Self {
        Self { threads: default_threads(), polls: false, kernel_path: Mode::default() }
    }
}

/// Maximum default of `threads` in `[proxy]`. Each thread has its own tables, and its own connections to every server.
const MAX_THREADS: usize = 8;

/// Returns the default number of the proxy's threads: one for each core, up to a maximum.
pub fn default_threads() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get).min(MAX_THREADS)
}

/// `[embedded]`
#[derive(Clone, Debug)]
pub struct Embedded {
    /// Where it listens, TCP and UDP alike.
    pub listen: SocketAddr,
    /// Bytes for all items.
    pub memory: ByteSize,
    /// Bytes of one item.
    pub max_item: ByteSize,
    /// A folder for items that leave memory, and the space that they may take there.
    pub disk: Option<(PathBuf, ByteSize)>,
    /// Whom it serves: others get no TCP connection, and no reply over UDP.
    pub clients: Vec<IpNet>,
    /// Whether it listens on UDP.
    pub udp: bool,
    /// TCP connections at a time; one more is told so and closed.
    pub max_connections: usize,
    /// `user:password` lines: whom it serves after they have authenticated themselves. Then `udp` is false, since
    /// datagrams cannot.
    pub password_file: Option<PathBuf>,
    /// TCP connections of one client at a time, if that is limited.
    pub max_connections_per_client: Option<usize>,
    /// How long a client may leave a request unfinished or a reply unread.
    pub stall_timeout: Duration,
    /// TLS to clients, if it is spoken. Then `udp` is false.
    pub tls: Option<Tls>,
}

impl Default for Embedded {
    fn default() -> Self {
        Self {
            listen: SocketAddr::from(([127, 0, 0, 1], 11211)),
            memory: ByteSize(64 << 20),
            max_item: ByteSize(1 << 20),
            disk: None,
            clients: loopback(),
            udp: true,
            max_connections: 10_000,
            password_file: None,
            max_connections_per_client: None,
            stall_timeout: MAX_STALL,
            tls: None,
        }
    }
}

/// `[[pool]]` with `store = "embedded"`: on the packet path, and answered by the node itself.
#[derive(Clone, Debug, PartialEq)]
pub struct EmbeddedPool {
    /// Its name, unique among all pools.
    pub name: String,
    /// The address that clients send to.
    pub vip: Ipv4Addr,
    /// The port that they send to.
    pub port: u16,
    /// The VLAN that the pool is on.
    pub vlan: Option<u16>,
    /// Who is served. Others get no reply.
    pub clients: Vec<IpNet>,
}

/// `[[pool]]`
#[derive(Clone, Debug, PartialEq)]
pub struct Pool {
    /// Its name, unique.
    pub name: String,
    /// The address that clients send to on the packet path, if the pool is on it.
    pub vip: Option<Ipv4Addr>,
    /// The port that clients send to and servers listen on there.
    pub port: u16,
    /// How the pool is served over TCP, if it is.
    pub tcp: Option<PoolTcp>,
    /// The VLAN that the pool is on.
    pub vlan: Option<u16>,
    /// How hashed keys are spread over servers.
    pub distribution: Distribution,
    /// How keys are hashed.
    pub hash: KeyHash,
    /// If set, only what stands between the two bytes is hashed.
    pub hash_tag: Option<[u8; 2]>,
    /// Beginnings of keys that are not hashed.
    pub hash_skip: Vec<String>,
    /// Who is served. Others get no reply.
    pub clients: Vec<IpNet>,
    /// Bytes of each worker's cache of hot keys. `None` without the key `coherence`, or with `cache = 0`.
    pub cache: Option<ByteSize>,
    /// Whether only the missing key `coherence` keeps the pool from caching.
    pub needs_coherence: bool,
    /// How long a cached value is served.
    pub lease: Duration,
    /// Whether other nodes may serve the pool. This node then announces its writes to them.
    pub shared: bool,
    /// How this node caches the values of a shared pool.
    pub coherence: CoherenceMode,
    /// Misses of a key on the node, within about a second, that make it hot.
    pub hot_threshold: u16,
    /// Time between two probes of a server.
    pub probe_interval: Duration,
    /// Probes lost in a row after which a server counts as dead.
    pub probe_failures: u32,
    /// Whether the keys of a dead server go to the others.
    pub auto_eject: bool,
    /// Whether a server that was down is emptied before it is used again.
    pub flush_on_return: bool,
    /// The servers; at least one.
    pub servers: Vec<Server>,
    /// Where the list of the servers is, if it is not in the configuration.
    pub source: Option<Source>,
}

impl Pool {
    /// How a key finds its server.
    pub(crate) fn placement(&self) -> Placement {
        let part = HashedPart { skip: self.hash_skip.clone(), tag: self.hash_tag };
        let part = (part != HashedPart::default()).then_some(part);
        Placement { distribution: self.distribution, hash: self.hash, part }
    }

    /// Returns whether this node's clients must see the writes through other nodes at once.
    pub(crate) fn is_coherent(&self) -> bool {
        self.shared && self.coherence != CoherenceMode::Node
    }

    /// Returns the limits of the cache. A shared pool without a cache gets an empty one, because its writes must still be tracked.
    pub(crate) fn cache_limits(&self) -> Option<CacheLimits> {
        self.cache.or(self.shared.then_some(ByteSize(0))).map(|capacity| CacheLimits {
            capacity_bytes: capacity.0 as usize,
            lease: self.lease,
            hot_threshold: self.hot_threshold,
        })
    }

    /// How the servers are watched.
    pub(crate) fn probing(&self) -> Probing {
        Probing {
            interval: self.probe_interval,
            failures: self.probe_failures,
            auto_eject: self.auto_eject,
            flush_on_return: self.flush_on_return,
        }
    }
}

/// What a pool needs to be served over TCP.
#[derive(Clone, Debug, PartialEq)]
pub struct PoolTcp {
    /// Its own frontend; without one, clients come by routes.
    pub frontend: Option<Frontend>,
    /// Connections of each thread to each server.
    pub connections: u8,
    /// How long a server may take to accept a connection.
    pub connect_timeout: Duration,
    /// How long a server may take to answer.
    pub reply_timeout: Duration,
    /// TLS to servers, if it is spoken.
    pub server_tls: Option<ServerTls>,
    /// A line `user:password`: the node's login at servers, if they want one.
    pub server_password_file: Option<PathBuf>,
}

/// Where clients come in over TCP, and what they may do.
#[derive(Clone, Debug, PartialEq)]
pub struct Frontend {
    /// Where it listens.
    pub listen: Address,
    /// Permissions of the file, if that is a Unix socket.
    pub socket_mode: u32,
    /// Connections of clients at a time; one more is told so and closed.
    pub max_connections: usize,
    /// What one client may have.
    pub per_client: PerClient,
    /// Requests of all clients together, if they are limited.
    pub rate: Option<Rate>,
    /// The largest value, if there is one.
    pub max_value: Option<ByteSize>,
    /// The longest life of an item, if there is one.
    pub max_ttl: Option<MaxTtl>,
    /// How long a client may leave a request unfinished or a reply unread.
    pub stall_timeout: Duration,
    /// The reads that get a miss instead of an error when they fail.
    pub miss_on_error: MissOnError,
    /// `user:password` lines: whom it serves after they have authenticated themselves.
    pub password_file: Option<PathBuf>,
    /// TLS to clients, if it is spoken.
    pub tls: Option<Tls>,
}

/// `[[route]]`
#[derive(Clone, Debug, PartialEq)]
pub struct Route {
    /// Its name, unique among routes.
    pub name: String,
    /// Where clients come in.
    pub frontend: Frontend,
    /// Who is served.
    pub clients: Vec<IpNet>,
    /// Where keys go that begin with none of the prefixes.
    pub default: Destination,
    /// Prefixes, none twice, and where keys go that begin with them: the longest counts.
    pub prefixes: Vec<(String, Destination)>,
}

impl Route {
    /// The names of all pools that it leads to, some perhaps twice.
    pub fn pools(&self) -> impl Iterator<Item = &str> {
        self.destinations().flat_map(Destination::pools)
    }

    fn destinations(&self) -> impl Iterator<Item = &Destination> {
        std::iter::once(&self.default).chain(self.prefixes.iter().map(|(_, to)| to))
    }
}

/// Where the keys of a route or of one of its prefixes go.
#[derive(Clone, Debug, PartialEq)]
pub struct Destination {
    /// The name of the pool that has them. It is served over TCP, as all are that are named here.
    pub pool: String,
    /// Pools that have copies of them, the next nearest first.
    pub replicas: Vec<String>,
    /// `pool` and all `replicas`, in the order in which they decide conditional writes. Empty without replicas.
    pub deciding_order: Vec<String>,
    /// Whether a write is refused while one of the copies is down.
    pub require_all_copies: bool,
    /// Which copy answers reads.
    pub reads: Reads,
    /// An older pool that is asked for what `pool` does not have, and what it has is added there; not with any of the others.
    pub warm_from: Option<String>,
    /// A pool that a sample of the requests goes to, too, and the share of keys that it is.
    pub shadow: Option<(String, f64)>,
    /// The pools that are asked in turn when a server of it fails; none with replicas, which stand in for each other.
    pub failover: Vec<String>,
    /// How long at most an item lives that is stored in one of these.
    pub failover_ttl: Option<MaxTtl>,
    /// Whether a key that one does not have is asked of the next, too. A replica is refilled with it.
    pub failover_on_miss: bool,
}

impl Destination {
    /// The names of all its pools, some perhaps twice.
    pub fn pools(&self) -> impl Iterator<Item = &str> {
        let others = self.replicas.iter().chain(&self.failover).chain(&self.warm_from);
        let others = others.chain(self.shadow.as_ref().map(|(pool, _)| pool));
        std::iter::once(self.pool.as_str()).chain(others.map(String::as_str))
    }
}

/// `[[pool.server]]`
#[derive(Clone, Debug, PartialEq)]
pub struct Server {
    /// Its name, which the distribution hashes; unique in its pool.
    pub name: String,
    /// Its MAC address; there if the pool is on the packet path, unless the node takes it from the kernel.
    pub mac: Option<MacAddr>,
    /// `HOST:PORT` or `unix:/PATH`, where the node connects to it; there if the pool is served over TCP.
    pub address: Option<String>,
    /// Index of the port that the server is behind, among the ports of the packet path, if configured.
    pub port: Option<usize>,
    /// Its share of the keys.
    pub weight: u32,
}
