//! Problems that show only when several sections are compared.

use std::net::Ipv4Addr;
use std::time::Duration;

use memcached_bridge::hashing::{Member, Ring, RingError};
use memcached_packet::{HELD_PACKETS, REPLY_PACKET_BYTES};
use node_part::config::problem::nearest;
use node_part::config::{Document, Located, Span};

use super::listener::unix_socket;
use super::pool::PoolPlaces;
use super::routes::{DestinationPlaces, RoutePlaces};
use super::types::{Config, Destination, Pool, Route};
use super::{Places, deciding_order, embedded_pool, intercept, routes};

/// A longer lease holds writes back for longer than clients wait.
const LONG_LEASE: Duration = Duration::from_secs(5);

/// Notes the problems of `config` as a whole.
pub(super) fn check(
    config: &Config,
    switch: Option<&fabric_switch::Config>,
    places: &Places,
    document: &Document<'_>,
) {
    packet_path(config, switch, places, document);
    for (index, spans) in places.pools.iter().enumerate() {
        let (earlier, rest) = config.pools.split_at(index);
        pool(config, switch, &rest[0], earlier, spans, document);
    }
    for (index, places) in places.routes.iter().enumerate() {
        let (earlier, rest) = config.routes.split_at(index);
        route(config, &rest[0], earlier, places, document);
    }
    embedded_pool::check(config, switch, places, document);
}

/// Checks that the pools that routes name are in the file. Pools with errors count, so this holds for every file.
pub(super) fn named_pools(named: &[Located<String>], document: &Document<'_>) {
    let tables = document.tables("pool", "[[pool]]");
    if tables.is_empty() && document.has("pool") {
        return;
    }
    // A pool without a name may be the one that is meant.
    let pools: Option<Vec<_>> = tables.into_iter().map(|mut pool| pool.text("name")).collect();
    let Some(pools) = pools else { return };
    let names: Vec<&str> = pools.iter().map(|name| name.value.as_str()).collect();
    for Located { value: name, span } in named.iter().filter(|name| !names.contains(&name.value.as_str())) {
        let remedy = match nearest(name, &names) {
            Some(nearest) => format!("did you mean `{nearest}`?"),
            None if names.is_empty() => format!("add [[pool]] with `name = \"{name}\"`"),
            None => format!("pools are: {}", names.join(", ")),
        };
        document.error(span, format!("there is no pool `{name}`"), remedy);
    }
}

/// Checks that pools on the packet path have one, and that it fits them.
fn packet_path(
    config: &Config,
    switch: Option<&fabric_switch::Config>,
    places: &Places,
    document: &Document<'_>,
) {
    let pools = config.pools.iter().zip(&places.pools).filter(|(pool, _)| pool.vip.is_some());
    let on_path = pools.filter_map(|(_, places)| Some((&places.pool, places.vip.as_ref()?)));
    let embedded = places.embedded_pools.iter().map(|places| (&places.pool, &places.vip));
    let first = on_path.chain(embedded).next();
    let Some(switch) = switch else {
        if let Some((_, vip)) = first {
            let remedy = "add [dataplane] with its ports, or serve the pool over TCP with `listen`";
            document.error(vip, "`vip` in [[pool]] needs the packet path", remedy);
        }
        return;
    };
    let Some((pool, _)) = first else {
        let has_machines = switch.ports.iter().any(|port| port.device.starts_with("net_vhost"));
        let is_used = ["filter", "origin", "hdfs"].iter().any(|section| document.has(section))
            || config.pools.iter().any(Pool::is_intercepted);
        if !is_used && switch.beside.is_some() {
            let remedy = "add [[pool]] with `vip`, or [[filter]]";
            document.warn(&switch.places.section, "the worker has nothing to do", remedy);
        } else if !is_used && switch.functions.is_empty() && !has_machines {
            let remedy = "add [[pool]] with `vip`, if the switch should also serve memcached";
            document.warn(&switch.places.section, "[dataplane] without a [[pool]] is a plain switch", remedy);
        }
        return;
    };
    if switch.address.is_none() {
        let remedy = "add `address = \"10.0.0.254/24\"` to [node]: the node's own address on the switch";
        document.error(pool, "[[pool]] needs the node's own address", remedy);
    }
    let needed = switch.needed_buffers(config.pools_on_path().count() * HELD_PACKETS);
    let given = switch.packet_buffers(0);
    if let Some(place) = switch.places.packet_buffers.as_ref().filter(|_| given < needed) {
        let message =
            format!("{given} packet buffers are fewer than the {needed} that queues and pools may hold");
        let remedy = format!("remove the key, or give {needed}: ports drop packets while no buffer is free");
        document.warn(place, message, remedy);
    }
    if let Some(place) = &switch.places.mtu
        && usize::from(switch.mtu) < REPLY_PACKET_BYTES
        && config.pools_on_path().next().is_some()
    {
        let mtu = switch.mtu;
        let message = format!(
            "over an `mtu` of {mtu}, memcached's full replies come in fragments, each of which disables \
             the pool's cache for one lease period"
        );
        let remedy = format!("use at least {REPLY_PACKET_BYTES}, on the servers' links, too");
        document.warn(place, message, remedy);
    }
}

fn pool(
    config: &Config,
    switch: Option<&fabric_switch::Config>,
    pool: &Pool,
    earlier: &[Pool],
    spans: &PoolPlaces,
    document: &Document<'_>,
) {
    for other in earlier {
        if other.name == pool.name {
            let message = format!("two pools are called `{}`", pool.name);
            document.error(&spans.name, message, "give each its own name");
        }
        if let (Some(vip), Some(place)) = (pool.vip, &spans.vip)
            && (other.vip, other.vlan) == (pool.vip, pool.vlan)
        {
            let message = format!("pools `{}` and `{}` both have {vip}", other.name, pool.name);
            let remedy = "give each pool its own `vip`, because IP fragments have no UDP port";
            document.error(place, message, remedy);
        }
    }
    let listener = pool.tcp.as_ref().and_then(|tcp| tcp.frontend.as_ref());
    if let Some(place) = spans.listen.as_ref().filter(|_| pool.is_intercepted()) {
        intercept::check(pool, place, document);
    } else if let (Some(listener), Some(place)) = (listener, &spans.listen) {
        document.listens(format!("pool `{}`", pool.name), listener.listen.clone(), place);
        if pool.vip.is_none() {
            unix_socket(listener, &pool.clients, place, document);
        }
    }
    if !spans.has_address && !config.routes.iter().any(|route| route.pools().any(|name| name == pool.name)) {
        let remedy = "add `listen = \"127.0.0.1:11211\"` to serve it over TCP, `vip = \"10.0.0.100\"` for the packet path, or a [[route]] that leads to it";
        document.error(&spans.pool, format!("pool `{}` has no address for clients", pool.name), remedy);
    }
    if let (Some(vip), Some(place)) = (pool.vip, &spans.vip) {
        own_address(switch, vip, place, document);
    }
    if pool.lease > LONG_LEASE {
        let message = format!("a lease of {} ms is long", pool.lease.as_millis());
        let remedy = "use 1000 ms: after a lost reply, a key is not cached for one lease period";
        document.warn(&spans.name, message, remedy);
    }
    servers(pool, earlier, spans, document);
    ring(pool, spans, document);
}

/// Checks that keys can be spread over the servers of `pool`.
fn ring(pool: &Pool, spans: &PoolPlaces, document: &Document<'_>) {
    let members = Member::list(pool.servers.iter().map(|server| (&server.name, server.weight)));
    match Ring::build(pool.distribution, pool.hash, None, &members) {
        // Other checks report these.
        Ok(_) | Err(RingError::NoMembers | RingError::SameName(_)) => {}
        Err(error) => {
            let message = format!("pool `{}` cannot spread keys over its servers", pool.name);
            document.error(&spans.name, message, error.to_string());
        }
    }
}

fn route(config: &Config, route: &Route, earlier: &[Route], places: &RoutePlaces, document: &Document<'_>) {
    if earlier.iter().any(|other| other.name == route.name) {
        let message = format!("two routes are called `{}`", route.name);
        document.error(&places.name, message, "give each its own name");
    }
    document.listens(format!("route `{}`", route.name), route.frontend.listen.clone(), &places.listen);
    unix_socket(&route.frontend, &route.clients, &places.listen, document);
    destination(config, &route.default, &places.default, document);
    for (index, ((prefix, to), (span, places))) in route.prefixes.iter().zip(&places.prefixes).enumerate() {
        if route.prefixes[..index].iter().any(|(other, _)| other == prefix) {
            let message = format!("route `{}` has the prefix `{prefix}` twice", route.name);
            document.error(span, message, "remove one of them");
        }
        destination(config, to, places, document);
    }
}

fn destination(config: &Config, to: &Destination, places: &DestinationPlaces, document: &Document<'_>) {
    let spans = std::iter::once(&places.pool).chain(&places.others);
    let names: Vec<&str> = to.pools().collect();
    for (index, (name, place)) in names.iter().zip(spans).enumerate() {
        leads_to(config, name, place, document);
        if names[..index].contains(name) {
            let message = format!("pool `{name}` is named twice for the same keys");
            document.error(place, message, "name each pool once");
        }
    }
    routes::same_servers(config, to, places, document);
    routes::tracked_copies(config, to, places, document);
    deciding_order::warn_if_ambiguous(config, to, &places.pool, document);
}

/// Checks that a route can lead to the pool `name`.
fn leads_to(config: &Config, name: &str, place: &Span, document: &Document<'_>) {
    match config.pools.iter().find(|pool| pool.name == name) {
        Some(pool) if pool.is_intercepted() => {
            let message = format!("pool `{name}` is intercepted, so a route cannot use it");
            document.error(place, message, "remove `intercept` from the pool, or name another one");
        }
        Some(pool) if pool.tcp.is_some() => {}
        Some(_) => {
            let message = format!("pool `{name}` is on the packet path alone, so a route cannot use it");
            document.error(place, message, "give the pool a `listen`, and its servers an `address`");
        }
        None if config.embedded_pools.iter().any(|pool| pool.name == name) => {
            let message =
                format!("pool `{name}` is the node's own store on the packet path, so a route cannot use it");
            let remedy = "name a pool whose server has the address of [embedded]";
            document.error(place, message, remedy);
        }
        // `named_pools` reports it.
        None => {}
    }
}

/// Checks that a virtual address is in the node's network, and not the node's own.
pub(super) fn own_address(
    switch: Option<&fabric_switch::Config>,
    vip: Ipv4Addr,
    place: &Span,
    document: &Document<'_>,
) {
    let Some(address) = switch.and_then(|switch| switch.address) else { return };
    if address.addr() == vip {
        let remedy = "give the pool an address of its own";
        document.error(place, format!("{vip} is the node's own address"), remedy);
    } else if !address.contains(&vip) {
        let remedy = "clients reach it only if they have a route to it through this switch";
        document.warn(place, format!("{vip} is not in the node's network {address}"), remedy);
    }
}

fn servers(pool: &Pool, earlier: &[Pool], spans: &PoolPlaces, document: &Document<'_>) {
    for (index, (server, place)) in pool.servers.iter().zip(&spans.servers).enumerate() {
        let before = &pool.servers[..index];
        if before.iter().any(|other| other.name == server.name) {
            let message = format!("two servers of pool `{}` are called `{}`", pool.name, server.name);
            document.error(
                &place.name,
                message,
                "give each server its own name, because keys are placed by its hash",
            );
        }
        if let Some(ip) = server.ipv4().filter(|_| pool.vip.is_some())
            && let Some(other) = before.iter().find(|other| other.ipv4() == Some(ip))
            && (server.mac.is_none() || other.mac.is_none())
        {
            let message = format!("servers `{}` and `{}` are both at {ip}", other.name, server.name);
            let remedy = "give each server its own machine, because a pool with a `vip` tells them apart by MAC address";
            document.error(&place.name, message, remedy);
        }
        let (Some(mac), Some(mac_place)) = (server.mac, &place.mac) else { continue };
        if let Some(other) = before.iter().find(|other| other.mac == server.mac) {
            let message = format!("servers `{}` and `{}` both have {mac}", other.name, server.name);
            document.error(mac_place, message, "give each server its own MAC address");
        }
        let elsewhere =
            earlier.iter().filter(|other| other.vlan == pool.vlan).flat_map(|other| &other.servers);
        if elsewhere.into_iter().any(|other| other.mac == server.mac && other.port != server.port) {
            let message = format!("{mac} is behind another port in another pool");
            document.error(mac_place, message, "give this server the same `port` in all pools");
        }
    }
}
