//! `[[pool]]` with `store = "embedded"`: the node answers the pool from its own store.

use ipnet::IpNet;
use memcached_packet::REPLY_PACKET_BYTES;
use memcached_packet::embedded::MAX_ITEM_BYTES;
use node_part::config::values::{integer, name, networks};
use node_part::config::{ByteSize, Document, Reader, Span};

use super::Places;
use super::types::{Config, Embedded, EmbeddedPool};

/// Places of such a pool's keys.
pub(super) struct EmbeddedPoolPlaces {
    pub(super) pool: Span,
    name: Span,
    pub(super) vip: Span,
    clients: Span,
}

/// Reads a pool whose `store` was read already.
pub(super) fn read(
    mut table: Reader<'_, '_>,
    switch: Option<&fabric_switch::Config>,
) -> Option<(EmbeddedPool, EmbeddedPoolPlaces)> {
    let name = name(&mut table);
    let name = table.required("name", "\"web\"", name);
    let vip = super::vip(&mut table);
    let vip = table.required("vip", "\"10.0.0.100\"", vip);
    let clients = networks(&mut table, "clients");
    let clients = table.required("clients", "[\"10.0.0.0/24\"]", clients);
    let port = integer(&mut table, "port", 1..=65_535, 11_211) as u16;
    let vlan = super::pool::vlan(&mut table, switch);
    super::pool::warn_of_amplification_limit(&mut table);
    if let Some(listen) = table.text("listen") {
        let remedy = "remove it: over TCP the embedded server listens where `listen` in [embedded] says";
        table.error(&listen.span, "a pool with `store = \"embedded\"` has no `listen` of its own", remedy);
    }
    if let Some(server) = table.tables("server", "[[pool.server]]").into_iter().next() {
        let remedy = "remove `store`, or the servers";
        let message = "a pool with `store = \"embedded\"` has no servers: the node answers for it";
        table.error(&server.span.clone(), message, remedy);
        drop(server);
    }
    table.finish_with(|table| {
        let (name, vip, clients) = (name?, vip?, clients?);
        let places = EmbeddedPoolPlaces {
            pool: table.span.clone(),
            name: name.span,
            vip: vip.span,
            clients: clients.span,
        };
        let pool = EmbeddedPool { name: name.value, vip: vip.value, port, vlan, clients: clients.value };
        Some((pool, places))
    })
}

/// Checks such pools against the other sections.
pub(super) fn check(
    config: &Config,
    switch: Option<&fabric_switch::Config>,
    places: &Places,
    document: &Document<'_>,
) {
    for (index, (pool, spans)) in config.embedded_pools.iter().zip(&places.embedded_pools).enumerate() {
        addresses(config, pool, &config.embedded_pools[..index], spans, document);
        super::check::own_address(switch, pool.vip, &spans.vip, document);
        match (&config.embedded, &places.embedded) {
            (Some(embedded), Some(span)) => {
                store(embedded, places.embedded_max_item.as_ref().unwrap_or(span), document);
                secrets(embedded, pool, spans, document);
                host_path(switch, embedded, pool, spans, document);
            }
            _ => {
                let message = "`store = \"embedded\"` in [[pool]] needs [embedded]";
                let remedy = "add [embedded]: its `memory` and `max_item` are those of the store";
                document.error(&spans.pool, message, remedy);
            }
        }
    }
    if let (Some((pool, spans)), Some(switch)) =
        (config.embedded_pools.iter().zip(&places.embedded_pools).next(), switch)
        && usize::from(switch.mtu) < REPLY_PACKET_BYTES
    {
        let message = format!("full replies of pool `{}` exceed an `mtu` of {}", pool.name, switch.mtu);
        let remedy = format!("use at least {REPLY_PACKET_BYTES} in [dataplane]");
        document.error(switch.places.mtu.as_ref().unwrap_or(&spans.name), message, remedy);
    }
}

/// Checks that no other pool has the name or the virtual address.
fn addresses(
    config: &Config,
    pool: &EmbeddedPool,
    earlier: &[EmbeddedPool],
    spans: &EmbeddedPoolPlaces,
    document: &Document<'_>,
) {
    let of_servers = config.pools.iter().map(|other| (&other.name, other.vip, other.vlan));
    let embedded = earlier.iter().map(|other| (&other.name, Some(other.vip), other.vlan));
    for (name, vip, vlan) in of_servers.chain(embedded) {
        if *name == pool.name {
            document.error(&spans.name, format!("two pools are called `{name}`"), "give each its own name");
        }
        if (vip, vlan) == (Some(pool.vip), pool.vlan) {
            let message = format!("pools `{name}` and `{}` both have {}", pool.name, pool.vip);
            let remedy = "give each pool its own `vip`, because IP fragments have no UDP port";
            document.error(&spans.vip, message, remedy);
        }
    }
    if let Some(other) = earlier.first() {
        let message = format!("pools `{}` and `{}` have the same items", other.name, pool.name);
        document.warn(
            &spans.name,
            message,
            "remove one, unless the node's only store should have two addresses",
        );
    }
}

/// Checks that every item of the store fits into one reply over UDP.
fn store(embedded: &Embedded, place: &Span, document: &Document<'_>) {
    if embedded.max_item.0 > MAX_ITEM_BYTES as u64 {
        let most = ByteSize(MAX_ITEM_BYTES as u64);
        let message =
            format!("a `max_item` of {} is more than one reply over UDP carries", embedded.max_item);
        let remedy = format!("give at most {most} while a pool has `store = \"embedded\"`");
        document.error(place, message, remedy);
    }
}

/// Refuses pools that would give out without a password what needs one over TCP.
fn secrets(embedded: &Embedded, pool: &EmbeddedPool, spans: &EmbeddedPoolPlaces, document: &Document<'_>) {
    for (key, is_there) in
        [("password_file", embedded.password_file.is_some()), ("tls", embedded.tls.is_some())]
    {
        if is_there {
            let message = format!(
                "pool `{}` and `{key}` in [embedded] are mutually exclusive: \
                 UDP has no login and no TLS, so clients could bypass this setting",
                pool.name
            );
            document.error(&spans.vip, message, "remove one of them");
        }
    }
}

/// Warns if nobody answers TCP connections and fragments to the virtual address.
fn host_path(
    switch: Option<&fabric_switch::Config>,
    embedded: &Embedded,
    pool: &EmbeddedPool,
    spans: &EmbeddedPoolPlaces,
    document: &Document<'_>,
) {
    let Some(switch) = switch else { return };
    let (name, vip, port) = (&pool.name, pool.vip, pool.port);
    let found = format!("{vip}:{port}");
    if !switch.host_has_address() || pool.vlan != switch.vlan {
        let message = format!("pool `{name}` serves only unfragmented UDP requests, and no TCP");
        let remedy = match pool.vlan.filter(|_| pool.vlan != switch.vlan) {
            Some(vlan) => {
                format!("TCP and fragments go to `host_interface`, which needs `vlan = {vlan}` in [node]")
            }
            None => format!(
                "to serve TCP and fragments, add `host_interface = \"ss0\"` to [dataplane] and `listen = \"{found}\"` to [embedded]"
            ),
        };
        return document.warn(&spans.vip, message, remedy);
    }
    let listen = embedded.listen;
    if listen.port() != port || (listen.ip() != vip && !listen.ip().is_unspecified()) {
        let message = format!("nothing listens on {found} over TCP: [embedded] listens on {listen}");
        document.warn(&spans.vip, message, format!("use `listen = \"{found}\"` in [embedded]"));
    }
    let is_let_in = |client: &IpNet| embedded.clients.iter().any(|network| network.contains(client));
    if let Some(client) = pool.clients.iter().find(|client| !is_let_in(client)) {
        let message =
            format!("pool `{name}` serves {client} over UDP, but [embedded] refuses that client over TCP");
        document.warn(&spans.clients, message, "add it to `clients` in [embedded], too");
    }
}
