//! The configuration of memcached: `[embedded]`, `[proxy]`, `[[pool]]` and `[[route]]`.
//!
//! | module | what it has |
//! |---|---|
//! | `types` | the valid configuration |
//! | `pool` | `[[pool]]` |
//! | `server` | `[[pool.server]]` |
//! | `source` | the place of a pool's list of servers |
//! | `embedded_pool` | `[[pool]]` with `store = "embedded"` |
//! | `intercept` | `[[pool]]` with `intercept` |
//! | `routes` | `[[route]]` |
//! | `deciding_order` | the order in which a route's replicas decide conditional writes |
//! | `placement` | digests of the settings that decide which server has a key |
//! | `listener` | addresses for clients: limits, passwords, TLS |
//! | `check` | what shows only when several sections are compared |
//! | `reload` | the changes that a reload applies |

mod check;
mod deciding_order;
mod embedded_pool;
mod intercept;
mod listener;
pub(crate) mod placement;
mod pool;
mod reload;
mod routes;
mod server;
mod source;
mod types;

use memcached_kernel::Mode;
use memcached_server::store::MIN_MEMORY_BYTES;
use memcached_server::store::disk::MIN_DISK_BYTES;
use node_budget::limit;
use node_part::config::values::{disk, fleet, integer, networks, size};
use node_part::config::{Document, Reader, Span};

pub(crate) use pool::{COHERENCE_REMEDY, vip};
pub use source::{Place, PlaceError, Source};
pub use types::{
    Config, Destination, Embedded, EmbeddedPool, Frontend, Pool, PoolTcp, Proxy, Route, Server,
    default_threads,
};

use embedded_pool::EmbeddedPoolPlaces;
use pool::PoolPlaces;
use routes::RoutePlaces;

/// Largest `max_item` in bytes: memcached's own bound.
const MAX_ITEM_BYTES: u64 = 1 << 30;

/// Places of keys that are compared across sections.
#[derive(Default)]
struct Places {
    embedded: Option<Span>,
    embedded_max_item: Option<Span>,
    pools: Vec<PoolPlaces>,
    routes: Vec<RoutePlaces>,
    embedded_pools: Vec<EmbeddedPoolPlaces>,
}

impl Config {
    /// Reads the sections. `switch` is the packet path, if there is one: pools may be on it.
    pub fn read(document: &Document<'_>, switch: Option<&fabric_switch::Config>) -> Self {
        let errors = document.errors();
        let mut places = Places::default();
        let embedded = document.table("embedded").map(|table| embedded(document, table, &mut places));
        let proxy = document.table("proxy").map(proxy).unwrap_or_default();
        let path_interfaces = switch.map(crate::kernel::interfaces_of).unwrap_or_default();
        let mut config = Self {
            embedded,
            proxy,
            path_interfaces,
            is_beside_kernel: switch.is_some_and(|switch| switch.beside.is_some()),
            port_names: switch
                .iter()
                .flat_map(|switch| &switch.ports)
                .map(|port| port.name.clone())
                .collect(),
            pools: Vec::new(),
            embedded_pools: Vec::new(),
            routes: Vec::new(),
        };
        for mut table in document.tables("pool", "[[pool]]") {
            fleet(&mut table);
            if table.word("store", &[("embedded", ())]).is_some() {
                if let Some((pool, spans)) = embedded_pool::read(table, switch) {
                    config.embedded_pools.push(pool);
                    places.embedded_pools.push(spans);
                }
            } else if let Some((pool, spans)) =
                pool::read(table, switch, document.has("fabric") && document.has("directory"))
            {
                config.pools.push(pool);
                places.pools.push(spans);
            }
        }
        let mut named = Vec::new();
        for mut table in document.tables("route", "[[route]]") {
            fleet(&mut table);
            if let Some((route, spans)) = routes::route(table, &mut named) {
                config.routes.push(route);
                places.routes.push(spans);
            }
        }
        let is_good = document.errors() == errors;
        check::named_pools(&named, document);
        if is_good {
            check::check(&config, switch, &places, document);
        }
        deciding_order::complete(&mut config);
        config.pools = config.pools.into_iter().flat_map(Pool::by_server).collect();
        config
    }
}

fn embedded(document: &Document<'_>, mut table: Reader<'_, '_>, places: &mut Places) -> Embedded {
    let mut embedded = Embedded::default();
    let listen = node_part::config::values::listen(&mut table, &mut embedded.listen);
    let memory = size(&mut table, "memory", MIN_MEMORY_BYTES as u64..=u64::MAX);
    let max_item = size(&mut table, "max_item", 1024..=MAX_ITEM_BYTES);
    embedded.memory = memory.as_ref().map_or(embedded.memory, |size| size.value);
    // A small store without `max_item` takes smaller items.
    embedded.max_item.0 = embedded.max_item.0.min(embedded.memory.0 / 2);
    embedded.max_item = max_item.as_ref().map_or(embedded.max_item, |size| size.value);
    if memory.is_none() {
        // A memory limit must not make a valid `max_item` an error.
        let fitting = limit::capped(embedded.memory.0, 4).max(2 * embedded.max_item.0);
        embedded.memory.0 = embedded.memory.0.min(fitting);
    }
    let least_share = MIN_DISK_BYTES.max(embedded.memory.0.saturating_mul(2));
    embedded.disk = disk(&mut table, MIN_DISK_BYTES, least_share, "/var/lib/smartswitch/keys");
    if let Some((folder, capacity)) = embedded.disk.clone() {
        table.advise("capacity", move || crate::embedded::check_space(&folder, capacity));
    }
    if let Some((_, capacity)) = &embedded.disk
        && capacity.0 < 2 * embedded.memory.0
    {
        let message = format!("`capacity` = {capacity} is less than twice `memory` = {}", embedded.memory);
        table.error(
            &table.span.clone(),
            message,
            "raise `capacity`: when the node stops, it writes all of its memory there",
        );
    }
    places.embedded = Some(table.span.clone());
    places.embedded_max_item = max_item.as_ref().map(|size| size.span.clone());
    if embedded.max_item.0 > embedded.memory.0 / 2 {
        let place = max_item.or(memory).map(|size| size.span).unwrap_or(table.span.clone());
        let message = format!(
            "an item of `max_item` = {} takes more than half of `memory` = {}",
            embedded.max_item, embedded.memory
        );
        table.error(&place, message, "raise `memory` or lower `max_item`");
    }
    if let Some(clients) = networks(&mut table, "clients") {
        embedded.clients = clients.value;
    }
    listener::embedded(&mut table, &mut embedded);
    if let Some(connections) = table.integer("max_connections", 1..=1_000_000) {
        embedded.max_connections = connections.value as usize;
    }
    document.listens("[embedded]", embedded.listen, &listen.unwrap_or(table.span.clone()));
    table.finish();
    embedded
}

fn proxy(mut table: Reader<'_, '_>) -> Proxy {
    let polls = table.word("idle", &[("sleep", false), ("poll", true)]).is_some_and(|word| word.value);
    // A polling thread for each core would leave none for the rest of the machine.
    let default_threads = if polls { 1 } else { default_threads() };
    let threads = integer(&mut table, "threads", 1..=64, default_threads as u64) as usize;
    table
        .refuse_removed("coalesce_us", "remove it: a thread pauses only while it is busy with many requests");
    let modes = [("auto", Mode::Auto), ("xdp", Mode::Xdp), ("never", Mode::Never)];
    let kernel_path = table.word("kernel_path", &modes).map(|word| word.value).unwrap_or_default();
    table.finish();
    Proxy { threads, polls, kernel_path }
}
