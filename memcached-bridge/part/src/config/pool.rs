//! `[[pool]]`.

use std::net::Ipv4Addr;
use std::time::Duration;

use memcached_bridge::coherence::agreement::Mode;
use memcached_bridge::hashing::{Distribution, KeyHash};
use memcached_proxy::MAX_LANES;
use node_budget::limit;
use node_part::config::values::{integer, loopback, name, networks, server_tls, size};
use node_part::config::{ByteSize, Located, Reader, Span};

use super::server::ServerPlaces;
use super::types::{Pool, PoolTcp};
use super::{intercept, listener, server, source};

const COHERENCE: [(&str, Mode); 3] =
    [("fabric", Mode::Fabric), ("strict", Mode::Strict), ("node", Mode::Node)];

/// Default of `cache`, without a memory limit.
const DEFAULT_CACHE_BYTES: u64 = 16 << 20;

/// The conditions under which `coherence` is safe to set.
pub(crate) const COHERENCE_REMEDY: &str = "set `coherence = \"node\"` in [[pool]] if all writes pass this node, or `\"fabric\"` if they \
    all pass nodes of this fleet; after any other write, clients can read the old value for `lease_ms`";

/// Places of a pool's keys.
pub(super) struct PoolPlaces {
    pub(super) pool: Span,
    pub(super) name: Span,
    pub(super) vip: Option<Span>,
    pub(super) listen: Option<Span>,
    /// Whether the pool has a key with an address for clients, valid or not.
    pub(super) has_address: bool,
    pub(super) servers: Vec<ServerPlaces>,
}

/// Reads a pool of servers.
pub(super) fn read(
    mut table: Reader<'_, '_>,
    switch: Option<&fabric_switch::Config>,
    has_fabric: bool,
) -> Option<(Pool, PoolPlaces)> {
    let name = name(&mut table);
    let name = table.required("name", "\"web\"", name);
    let vip = vip(&mut table);
    let intercept = fabric_switch::intercept::config::read(&mut table);
    let (tcp, listen) = pool_tcp(&mut table, intercept.clone());
    listener::is_nowhere_open(&table, vip.as_ref(), tcp.as_ref());
    warn_of_amplification_limit(&mut table);
    let has_address = table.has("vip") || table.has("listen") || intercept.is_some();
    if !has_address {
        listener::says_nothing_without_frontend(&table);
    }
    let clients = networks(&mut table, "clients").map(|clients| clients.value);
    let clients = match vip {
        Some(_) => table.required("clients", "[\"10.0.0.0/24\"]", clients),
        None => clients.or_else(|| Some(loopback())),
    };
    let hashes = KeyHash::ALL.map(|hash| (hash.name(), hash));
    let coherence = coherence(&mut table, has_fabric);
    let cache = cache(&mut table);
    let hash_tag = hash_tag(&mut table);
    let lease = Duration::from_millis(integer(&mut table, "lease_ms", 1..=60_000, 1000));
    let mut pool = Pool {
        name: String::new(),
        vip: vip.as_ref().map(|vip| vip.value),
        port: integer(&mut table, "port", 1..=65_535, 11_211) as u16,
        tcp,
        vlan: vlan(&mut table, switch.filter(|_| vip.is_some())),
        distribution: table
            .word("distribution", &Distribution::ALL)
            .map_or(Distribution::Ketama, |word| word.value),
        hash: table.word("hash", &hashes).map_or(KeyHash::Fnv1a64, |word| word.value),
        hash_tag,
        hash_skip: hash_skip(&mut table),
        clients: Vec::new(),
        cache: cache.filter(|_| coherence.is_some()),
        needs_coherence: cache.is_some() && coherence.is_none(),
        lease,
        shared: has_fabric,
        // Other nodes may cache the pool, so a node without the key announces its writes too.
        coherence: coherence.unwrap_or(Mode::Fabric),
        hot_threshold: integer(&mut table, "hot_threshold", 1..=65_535, 8) as u16,
        probe_interval: Duration::from_millis(integer(&mut table, "probe_interval_ms", 1..=60_000, 200)),
        probe_failures: integer(&mut table, "probe_failures", 1..=1000, 3) as u32,
        auto_eject: table.boolean("auto_eject").is_some_and(|value| value.value),
        flush_on_return: table.boolean("flush_on_return").is_some_and(|value| value.value),
        servers: Vec::new(),
        source: None,
    };
    let mut servers = Vec::new();
    for server in table.tables("server", "[[pool.server]]") {
        if let Some((server, spans)) = server::read(server, switch, &pool) {
            pool.servers.push(server);
            servers.push(spans);
        }
    }
    pool.source = source::read(&mut table);
    source::name_certificates(&mut pool);
    intercept.inspect(|span| intercept::exclude_keys(&table, span));
    table.finish_with(|table| {
        let (name, clients) = (name?, clients?);
        if let Some(source) = &pool.source {
            pool.servers = vec![source.awaited()];
        } else if pool.servers.is_empty() && !table.has("servers") {
            let remedy = match &pool.vip {
                Some(_) if switch.is_some_and(|switch| switch.beside.is_some()) => {
                    "add [[pool.server]] with `name` and `address`"
                }
                Some(_) => "add [[pool.server]] with `name` and `mac`",
                None => {
                    "add [[pool.server]] with `name` and `address`, or `servers` with the URL of a server list"
                }
            };
            table.error(&name.span, format!("pool `{}` has no server", name.value), remedy);
        }
        let (pool_place, vip) = (table.span.clone(), vip.map(|vip| vip.span));
        let places = PoolPlaces { pool: pool_place, name: name.span, vip, listen, has_address, servers };
        pool.name = name.value;
        pool.clients = clients;
        Some((pool, places))
    })
}

/// Reads the operator's statement about who writes to the pool's servers.
fn coherence(table: &mut Reader<'_, '_>, has_fabric: bool) -> Option<Mode> {
    let coherence = table.word("coherence", &COHERENCE)?;
    if coherence.value != Mode::Node && !has_fabric {
        let message = "this `coherence` needs a directory, in which the pool's nodes find each other";
        let remedy =
            "add [fabric] and [directory]; or set `coherence = \"node\"` if all writes pass this node";
        table.error(&coherence.span, message, remedy);
    }
    Some(coherence.value)
}

/// Reads the size that the cache has with `coherence`. Returns `None` for `cache = 0`.
fn cache(table: &mut Reader<'_, '_>) -> Option<ByteSize> {
    let Some(size) = size(table, "cache", 0..=u64::MAX) else {
        return Some(ByteSize(limit::capped(DEFAULT_CACHE_BYTES, 64)));
    };
    if size.value.0 == 0 {
        return None;
    }
    if size.value.0 != DEFAULT_CACHE_BYTES && !table.has("coherence") {
        let message = "`cache` has no effect, because a pool caches only if it has `coherence`";
        table.warn(&size.span, message, COHERENCE_REMEDY);
    }
    Some(size.value)
}

/// Reads how the pool is served over TCP; `None` if it is on the packet path alone. Also returns where `listen` or `intercept` stands.
fn pool_tcp(table: &mut Reader<'_, '_>, intercept: Option<Span>) -> (Option<PoolTcp>, Option<Span>) {
    let millis = |table: &mut Reader<'_, '_>, key, default| {
        Duration::from_millis(integer(table, key, 1..=600_000, default))
    };
    let (frontend, listen) =
        listener::frontend(table, "pool.", intercept).map(|frontend| (frontend.value, frontend.span)).unzip();
    let tcp = PoolTcp {
        frontend,
        connections: integer(table, "connections", 1..=MAX_LANES.into(), 1) as u8,
        connect_timeout: millis(table, "connect_timeout_ms", 500),
        reply_timeout: millis(table, "reply_timeout_ms", 1000),
        server_tls: server_tls(table, "pool."),
        server_password_file: listener::server_password_file(table),
    };
    let is_served = tcp.frontend.is_some() || !table.has("vip");
    (is_served.then_some(tcp), listen)
}

/// Reads the virtual address of a pool.
pub(crate) fn vip(table: &mut Reader<'_, '_>) -> Option<Located<Ipv4Addr>> {
    table.parsed("vip", "an IPv4 address such as \"10.0.0.100\"")
}

/// Reads the VLAN of a pool. The default is the VLAN of the node's own address.
pub(super) fn vlan(table: &mut Reader<'_, '_>, switch: Option<&fabric_switch::Config>) -> Option<u16> {
    let Some(vlan) = table.integer("vlan", 1..=4094) else { return switch?.vlan };
    if let Some(beside) = switch.and_then(|switch| switch.beside.as_ref()) {
        let message = format!("`{}` and `vlan` in [[pool]] are mutually exclusive", beside.key());
        table.error(&vlan.span, message, beside.vlan_remedy());
        return None;
    }
    Some(vlan.value as u16)
}

fn hash_tag(table: &mut Reader<'_, '_>) -> Option<[u8; 2]> {
    let tag = table.text("hash_tag")?;
    let pair = <[u8; 2]>::try_from(tag.value.as_bytes()).ok().filter(|pair| pair.is_ascii());
    if pair.is_none() {
        table.error(
            &tag.span,
            format!("`{}` is not a pair of characters", tag.value),
            "give two, such as \"{}\"",
        );
    }
    pair
}

fn hash_skip(table: &mut Reader<'_, '_>) -> Vec<String> {
    let prefixes = table.parsed_list::<String>("hash_skip", "key prefixes, such as \"app:\",");
    let prefixes = prefixes.map(|prefixes| prefixes.value).unwrap_or_default();
    prefixes.into_iter().map(|prefix| prefix.value).collect()
}

/// Names the replacement of a removed key. This is no error, because the key has allowed nothing that the node still does.
pub(super) fn warn_of_amplification_limit(table: &mut Reader<'_, '_>) {
    let remedy = "remove the key, and list all readers in `clients`";
    table.warn_of_removed("amplification_limit", "an address outside `clients` gets no reply", remedy);
}
