//! `deciding_order`: the order in which replicas decide conditional writes.
//!
//! Nodes need not know each other, so each derives the same order from its own configuration. The default sorts the replicas by their
//! servers' addresses, because nodes may name and list the pools differently.

use std::net::SocketAddr;

use memcached_proxy::route::{Reads, canonical_address};
use node_part::config::{Document, Located, Reader, Span};

use super::types::{Config, Destination, Pool};

/// Checks the pools that `deciding_order` names for a destination, and returns their names.
pub(super) fn checked(table: &Reader<'_, '_>, named: Vec<Located<String>>, to: &Destination) -> Vec<String> {
    let mut order = Vec::new();
    for Located { value: name, span } in named {
        if to.replicas.is_empty() {
            let remedy = "add `replicas = [\"copy\"]`, or remove `deciding_order`";
            table.error(&span, "`deciding_order` without `replicas` has no effect", remedy);
            break;
        }
        if has_one_writer(to) {
            let message =
                "`deciding_order` cannot be combined with `failover_on_miss` or `reads = \"fastest\"`";
            table.error(&span, message, "remove it: `pool` decides, and then the `replicas` in their order");
            break;
        }
        if !replicas(to).any(|replica| *replica == name) {
            let message = format!("pool `{name}` is not a replica of these keys");
            table.error(&span, message, "name only pools of `pool` and `replicas`");
        } else if order.contains(&name) {
            table.error(&span, format!("`deciding_order` names pool `{name}` twice"), "name each pool once");
        } else {
            order.push(name);
        }
    }
    order
}

/// Warns if other nodes may derive another default order.
pub(super) fn warn_if_ambiguous(config: &Config, to: &Destination, place: &Span, document: &Document<'_>) {
    if !has_one_writer(to) && mixes_local_and_remote(&unordered(&config.pools, to)) {
        let message =
            "a replica has a local address, so nodes on other hosts may choose another deciding replica";
        document.warn(
            place,
            message,
            "list the replicas in `deciding_order`, in the same order on all nodes",
        );
    }
}

/// Appends to each destination's `deciding_order` the replicas that it does not name, in the default order.
pub(super) fn complete(config: &mut Config) {
    for route in &mut config.routes {
        let destinations = route.prefixes.iter_mut().map(|(_, to)| to).chain([&mut route.default]);
        for to in destinations.filter(|to| !to.replicas.is_empty()) {
            let mut rest = unordered(&config.pools, to);
            if !has_one_writer(to) {
                rest.sort_by_key(|pool| &pool.name);
                if !mixes_local_and_remote(&rest) {
                    rest.sort_by_cached_key(|pool| addresses(pool));
                }
            }
            to.deciding_order.extend(rest.into_iter().map(|pool| pool.name.clone()));
        }
    }
}

/// Whether the destination has a setting that requires all writes to pass this node. Its replicas then decide as they are listed.
pub(super) fn has_one_writer(to: &Destination) -> bool {
    to.failover_on_miss || to.reads == Reads::Fastest
}

/// Returns `pool` and the `replicas` of a destination.
pub(super) fn replicas(to: &Destination) -> impl Iterator<Item = &String> {
    std::iter::once(&to.pool).chain(&to.replicas)
}

/// Returns the replicas that `deciding_order` does not name.
fn unordered<'a>(pools: &'a [Pool], to: &Destination) -> Vec<&'a Pool> {
    let names = replicas(to).filter(|name| !to.deciding_order.contains(name));
    names.filter_map(|name| pools.iter().find(|pool| pool.name == *name)).collect()
}

/// Returns the sorted addresses of a pool's servers. With service discovery it returns the URL, which outlasts the servers.
fn addresses(pool: &Pool) -> Vec<String> {
    if let Some(source) = &pool.source {
        return vec![canonical_address(&source.place.to_string())];
    }
    let addresses = pool.servers.iter().filter_map(|server| server.address.as_deref());
    let mut addresses: Vec<String> = addresses.map(canonical_address).collect();
    addresses.sort();
    addresses
}

/// Whether some servers, but not all, have a loopback address or a Unix socket. Other hosts know those by other addresses.
fn mixes_local_and_remote(pools: &[&Pool]) -> bool {
    let is_local = |address: &String| {
        address.starts_with('/')
            || address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback())
    };
    let all: Vec<String> = pools.iter().flat_map(|pool| addresses(pool)).collect();
    pools.len() > 1 && all.iter().any(is_local) && !all.iter().all(is_local)
}
