//! What is served from a reload on, and what of it was served before.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::{Duration, SystemTime};

use fabric_dataplane::time::Nanos;
use ipnet::IpNet;
use memcached_bridge::hot::CacheLimits;
use memcached_bridge::login::credentials::Credentials;
use memcached_proxy::limits::ClientLimits;
use memcached_proxy::pool::{Deadlines, Pool, Server};
use memcached_proxy::route::{Destination, Route, Shadow, Share};
use memcached_proxy::{FrontendId, SharedPool, SharedRoute};
use node_budget::unix_time;
use node_part::limits::Clients;
use node_part::tls::{Acceptor, Connector};

use super::listeners::{self, Listener, Place};
use super::status::{Counters, describe};
use super::{OpenFrontend, OpenPool, OpenRoute, Serving, StartError};
use crate::config::{self, Config, Frontend, PoolTcp};
use crate::passwords::{self, PasswordError};
use crate::path::SharedState;

/// How long clients of a pool that has changed may take to finish what they have begun.
pub(crate) const APART: Duration = Duration::from_secs(30);

/// What one thread serves until the next reload.
pub(super) struct Generation {
    pub(super) serving: Arc<Serving>,
    /// By frontend.
    pub(super) listeners: Vec<Listener>,
    /// By frontend of the generation before: the frontend that its clients belong to now.
    pub(super) successors: Vec<Option<u16>>,
}

/// What `config` has served after `before`, and what each of so many threads is to do then.
pub(super) fn next(
    config: &Config,
    before: &Serving,
    on_path: &HashMap<String, SharedState>,
    threads: usize,
    now: Nanos,
) -> Result<(Arc<Serving>, Vec<Generation>), StartError> {
    let mut listeners: Vec<Vec<Listener>> = (0..threads).map(|_| Vec::new()).collect();
    let mut serving = Serving::nothing(before.generation + 1, &before.kernel, &before.interceptor);
    for pool in &config.pools {
        let Some(tcp) = &pool.tcp else { continue };
        let id = FrontendId::Pool(serving.pools.len() as u16);
        if let Some(frontend) = &tcp.frontend {
            let listen = listeners::open(frontend, "`listen` in [[pool]]", before, &mut listeners)?;
            serving.frontends.push(open_frontend(id, &pool.name, frontend, &pool.clients, listen, before)?);
        }
        let opened =
            open_pool(pool, tcp, cache_limits(config, pool), before, on_path.get(&pool.name), threads, now);
        serving.pools.push(opened?);
    }
    for route in &config.routes {
        let id = FrontendId::Route(serving.routes.len() as u16);
        let listen = listeners::open(&route.frontend, "`listen` in [[route]]", before, &mut listeners)?;
        serving.frontends.push(open_frontend(
            id,
            &route.name,
            &route.frontend,
            &route.clients,
            listen,
            before,
        )?);
        let opened = open_route(route, &serving.pools, before, threads, now)?;
        serving.routes.push(opened);
    }
    listeners::intercept(&serving, &mut listeners);
    let successors: Vec<Option<u16>> =
        before.frontends.iter().map(|old| successor(old, &serving.frontends)).collect();
    let serving = Arc::new(serving);
    let generation =
        |listeners| Generation { serving: Arc::clone(&serving), listeners, successors: successors.clone() };
    let generations = listeners.into_iter().map(generation).collect();
    Ok((serving, generations))
}

/// The frontend that the clients of `old` belong to: the one of its name, or else the one at its address.
fn successor(old: &OpenFrontend, frontends: &[Arc<OpenFrontend>]) -> Option<u16> {
    let named = frontends.iter().position(|frontend| is_same(old, frontend.id, &frontend.name));
    let there = || frontends.iter().position(|frontend| frontend.config.listen == old.config.listen);
    named.or_else(there).and_then(|index| u16::try_from(index).ok())
}

/// Whether `frontend` is that of a pool or route with this name, as `id` is one or the other.
fn is_same(frontend: &OpenFrontend, id: FrontendId, name: &str) -> bool {
    matches!(
        (frontend.id, id),
        (FrontendId::Pool(_), FrontendId::Pool(_)) | (FrontendId::Route(_), FrontendId::Route(_))
    ) && frontend.name == name
}

fn open_frontend(
    id: FrontendId,
    name: &str,
    frontend: &Frontend,
    allowed: &[IpNet],
    place: Place,
    before: &Serving,
) -> Result<Arc<OpenFrontend>, StartError> {
    let old = before.frontends.iter().find(|old| is_same(old, id, name));
    let is_unchanged =
        |old: &&Arc<OpenFrontend>| old.id == id && old.config == *frontend && old.allowed == allowed;
    if let Some(same) = old.filter(is_unchanged).filter(|_| !reads_files(frontend)) {
        return Ok(Arc::clone(same));
    }
    let clients =
        old.filter(|old| old.config.per_client == frontend.per_client).map(|old| Arc::clone(&old.clients));
    let section = if matches!(id, FrontendId::Pool(_)) { "[pool.tls]" } else { "[route.tls]" };
    Ok(Arc::new(OpenFrontend {
        id,
        name: name.to_owned(),
        config: frontend.clone(),
        allowed: allowed.to_vec(),
        place,
        connections: AtomicUsize::new(0),
        clients: clients.unwrap_or_else(|| Clients::new(frontend.per_client)),
        acceptor: frontend.tls.as_ref().map(|tls| Acceptor::open(tls, section)).transpose()?,
        counters: Counters::default(),
    }))
}

/// Returns the limits of a pool's cache. A pool without one gets an empty cache if a route needs its writes tracked.
fn cache_limits(config: &Config, pool: &config::Pool) -> Option<CacheLimits> {
    let empty = CacheLimits { capacity_bytes: 0, lease: pool.lease, hot_threshold: pool.hot_threshold };
    pool.cache_limits().or(config.tracks_writes_of(&pool.name).then_some(empty))
}

fn open_pool(
    pool: &config::Pool,
    tcp: &PoolTcp,
    cache: Option<CacheLimits>,
    before: &Serving,
    on_path: Option<&SharedState>,
    threads: usize,
    now: Nanos,
) -> Result<Arc<OpenPool>, StartError> {
    let old = before.pools.iter().find(|old| old.config.name == pool.name);
    // Files may hold something else now.
    let reads_files = tcp.frontend.as_ref().is_some_and(reads_files)
        || tcp.server_tls.is_some()
        || tcp.server_password_file.is_some();
    let is_unchanged =
        |old: &OpenPool| old.config == *pool && old.shared.pool().cache.is_some() == cache.is_some();
    if let Some(same) = old.filter(|old| is_unchanged(old) && !reads_files) {
        return Ok(Arc::clone(same));
    }
    let ring = |source| StartError::Ring { pool: pool.name.clone(), source };
    let settings = settings(pool, tcp, cache, now)?;
    let shared = match (old, on_path.cloned()) {
        (Some(old), _) => old.shared.successor(settings, seed(), now, now + APART),
        (None, Some(state)) => {
            // The packet path has no tables for writes that only a route tracks.
            let is_for_route = cache.is_some() && pool.cache_limits().is_none();
            let tracking =
                if is_for_route { SharedPool::own_tracking(&settings, seed()) } else { state.tracking };
            SharedPool::on_path(settings, threads, tracking, state.members)
        }
        (None, None) => SharedPool::new(settings, threads, seed()),
    };
    Ok(Arc::new(OpenPool {
        config: pool.clone(),
        shared: shared.map_err(ring)?,
        connector: tcp
            .server_tls
            .as_ref()
            .map(|tls| Connector::open(tls, "[pool.server_tls]"))
            .transpose()?,
        login: tcp.server_password_file.as_deref().map(passwords::read_login).transpose()?,
        server_handshakes_failed: AtomicU64::new(0),
        earlier: old.filter(|_| pool.vip.is_some()).map(|old| describe(old, None)),
    }))
}

/// From the standard library's random numbers, which it takes from the system.
fn seed() -> u64 {
    RandomState::new().hash_one(0)
}

fn open_route(
    route: &config::Route,
    pools: &[Arc<OpenPool>],
    before: &Serving,
    threads: usize,
    now: Nanos,
) -> Result<Arc<OpenRoute>, StartError> {
    let names = |pools: &[Arc<OpenPool>]| -> Vec<String> {
        pools.iter().map(|pool| pool.config.name.clone()).collect()
    };
    let old = before.routes.iter().find(|old| old.config == *route && !reads_files(&route.frontend));
    if let Some(same) = old.filter(|_| names(&before.pools) == names(pools)) {
        return Ok(Arc::clone(same));
    }
    let index = |name: &String| pool_index(pools, name);
    let destination = |to: &config::Destination| Destination {
        pool: index(&to.pool),
        replicas: to.replicas.iter().map(index).collect(),
        deciding_order: to.deciding_order.iter().map(index).collect(),
        require_all_copies: to.require_all_copies,
        reads: to.reads,
        warm_from: to.warm_from.as_ref().map(index),
        shadow: to
            .shadow
            .as_ref()
            .map(|(pool, share)| Shadow { pool: index(pool), share: Share::of(*share) }),
        failover: to.failover.iter().map(index).collect(),
        failover_ttl: to.failover_ttl,
        failover_on_miss: to.failover_on_miss,
    };
    let prefixes = route.prefixes.iter();
    let shared = Route {
        name: route.name.clone(),
        default: destination(&route.default),
        prefixes: prefixes.map(|(prefix, to)| (prefix.as_bytes().to_vec(), destination(to))).collect(),
        limits: limits(&route.frontend, now),
        credentials: credentials(&route.frontend, "[[route]]")?,
    };
    let shared = SharedRoute::new(shared, threads);
    Ok(Arc::new(OpenRoute { config: route.clone(), shared }))
}

/// Where the pool called `name` is. The configuration is known to have it.
fn pool_index(pools: &[Arc<OpenPool>], name: &str) -> u16 {
    pools.iter().position(|pool| pool.config.name == name).unwrap_or_default() as u16
}

fn reads_files(frontend: &Frontend) -> bool {
    frontend.tls.is_some() || frontend.password_file.is_some()
}

fn settings(
    pool: &config::Pool,
    tcp: &PoolTcp,
    cache: Option<CacheLimits>,
    now: Nanos,
) -> Result<Pool, PasswordError> {
    let server = |server: &config::Server| Server {
        name: server.name.clone(),
        address: server.address.clone().unwrap_or_default(),
        weight: server.weight,
    };
    let frontend = tcp.frontend.as_ref();
    Ok(Pool {
        name: pool.name.clone(),
        servers: pool.servers.iter().map(server).collect(),
        placement: pool.placement(),
        cache,
        shared: pool.shared,
        deadlines: Deadlines { connect: tcp.connect_timeout, reply: tcp.reply_timeout },
        probing: pool.probing(),
        lanes: tcp.connections,
        limits: frontend.map(|frontend| limits(frontend, now)).unwrap_or_default(),
        credentials: frontend.map(|frontend| credentials(frontend, "[[pool]]")).transpose()?.flatten(),
    })
}

fn limits(frontend: &Frontend, now: Nanos) -> ClientLimits {
    let unix = unix_time(SystemTime::now()).as_secs();
    ClientLimits {
        rate: frontend.rate,
        max_value: frontend.max_value.map(|size| size.0 as usize),
        max_ttl: frontend.max_ttl,
        stall: frontend.stall_timeout,
        miss_on_error: frontend.miss_on_error,
        unix_at_zero: unix.saturating_sub(now.0 / 1_000_000_000),
    }
}

fn credentials(
    frontend: &Frontend,
    section: &'static str,
) -> Result<Option<Arc<Credentials>>, PasswordError> {
    let read = |path| passwords::read(path, section);
    Ok(frontend.password_file.as_deref().map(read).transpose()?.map(Arc::new))
}
