//! The most memory that the built-in server and the pools can take.

use memcached_bridge::coherence::agreement::MAX_HELD_BYTES;
use memcached_proxy::{MAX_HELD_REQUESTS, max_held_replies};
use node_part::footprint::{Footprint, TLS_BYTES};

use crate::config::{Config, Embedded};

/// The built-in server's share of the budget. It is for values that arrive or leave in pieces.
const BUFFER_BYTES: u64 = 256 << 20;
/// The memory of a client of the built-in server, without TLS.
const EMBEDDED_CLIENT_BYTES: u64 = 16 << 10;
/// The queues of the built-in server's disk, and its responses over UDP.
const EMBEDDED_QUEUE_BYTES: u64 = 96 << 20;
/// The memory of a pool's client without TLS: a command line and a value that are held until they are complete.
const POOL_CLIENT_BYTES: u64 = 160 << 10;
/// The tables of a pool in one thread, and its requests on their way to servers.
const POOL_BYTES: u64 = 16 << 20;
/// The leases of a pool that other nodes may serve, and the values that the node holds for them as a home.
const SHARED_POOL_BYTES: u64 = MAX_HELD_BYTES as u64 + (64 << 20);

/// `path_tables` is the number of tables that the packet path has for the cache of a pool with a `vip`.
pub(crate) fn of(config: &Config, path_tables: u64) -> Footprint {
    config.embedded.iter().map(embedded).chain([pools(config, path_tables)]).sum()
}

fn embedded(config: &Embedded) -> Footprint {
    Footprint {
        caches: config.memory.0,
        buffers: BUFFER_BYTES,
        connections: clients(config.max_connections, EMBEDDED_CLIENT_BYTES, config.tls.is_some()),
        other: EMBEDDED_QUEUE_BYTES,
    }
}

/// The threads of the proxy limit the responses that they hold themselves, because its core cannot wait for the budget.
fn pools(config: &Config, path_tables: u64) -> Footprint {
    let threads = config.proxy.threads as u64;
    let of_pools = config.pools.iter().filter_map(|pool| pool.tcp.as_ref()?.frontend.as_ref());
    let frontends = of_pools.chain(config.routes.iter().map(|route| &route.frontend));
    let connections: u64 = frontends
        .map(|frontend| clients(frontend.max_connections, POOL_CLIENT_BYTES, frontend.tls.is_some()))
        .sum();
    // Each thread has a table. One more is shared by all.
    let caches = config.pools.iter().filter_map(|pool| {
        let tables = threads + 1 + if pool.vip.is_some() { path_tables } else { 0 };
        Some(pool.cache?.0.saturating_mul(tables))
    });
    let shared = config.pools.iter().filter(|pool| pool.is_coherent()).count() as u64;
    let held = if connections > 0 { (max_held_replies() + MAX_HELD_REQUESTS) as u64 } else { 0 };
    Footprint {
        caches: caches.fold(0, u64::saturating_add),
        buffers: 0,
        connections: connections + threads * held,
        other: threads * POOL_BYTES * config.pools.len() as u64 + shared * SHARED_POOL_BYTES,
    }
}

fn clients(count: usize, bytes: u64, has_tls: bool) -> u64 {
    count as u64 * (bytes + if has_tls { TLS_BYTES } else { 0 })
}
