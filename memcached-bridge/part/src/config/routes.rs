//! `[[route]]`: one address for the keys of several pools.

use memcached_bridge::hashing::Distribution;
use memcached_bridge::protocol::MAX_TTL_SECONDS;
use memcached_proxy::limits::MaxTtl;
use memcached_proxy::route::{Reads, canonical_address};
use node_part::config::values::{loopback, name, networks};
use node_part::config::{Document, Located, Reader, Span};

use super::types::{Config, Destination, Pool, Route, Server};
use super::{deciding_order, listener};

/// The longest prefix: a key has no more bytes.
const MAX_PREFIX: usize = 250;

/// Default of `shadow_share`.
const SHADOW_SHARE: f64 = 0.01;
/// Default of `failover_ttl_s`. It limits the age of an item in the second pool if a write to the first pool bypasses the route.
const FAILOVER_TTL_S: u32 = 60;

/// Places of a route's keys.
pub(super) struct RoutePlaces {
    pub(super) name: Span,
    pub(super) listen: Span,
    pub(super) default: DestinationPlaces,
    pub(super) prefixes: Vec<(Span, DestinationPlaces)>,
}

/// Places of the names of pools.
pub(super) struct DestinationPlaces {
    pub(super) pool: Span,
    /// The other pools, in the order of [`Destination::pools`].
    pub(super) others: Vec<Span>,
}

/// Reads a route. Adds the names of its pools to `named`, also if the route has errors.
pub(super) fn route(
    mut table: Reader<'_, '_>,
    named: &mut Vec<Located<String>>,
) -> Option<(Route, RoutePlaces)> {
    let name = name(&mut table);
    let name = table.required("name", "\"front\"", name);
    let frontend = listener::frontend(&mut table, "route.", None);
    let frontend = table.required("listen", "\"127.0.0.1:11211\"", frontend);
    let clients = networks(&mut table, "clients").map_or_else(loopback, |clients| clients.value);
    let default = destination(&mut table, named);
    let mut prefixes = Vec::new();
    for table in table.tables("prefix", "[[route.prefix]]") {
        prefixes.extend(prefix(table, named));
    }
    table.finish_with(|_| {
        let (name, frontend, (default, default_places)) = (name?, frontend?, default?);
        let (prefixes, places) =
            prefixes.into_iter().map(|(prefix, to, span, places)| ((prefix, to), (span, places))).unzip();
        let spans =
            RoutePlaces { name: name.span, listen: frontend.span, default: default_places, prefixes: places };
        Some((Route { name: name.value, frontend: frontend.value, clients, default, prefixes }, spans))
    })
}

fn prefix(
    mut table: Reader<'_, '_>,
    named: &mut Vec<Located<String>>,
) -> Option<(String, Destination, Span, DestinationPlaces)> {
    let prefix = table.text("prefix");
    let prefix = table.required("prefix", "\"user:\"", prefix);
    let prefix = prefix.filter(|prefix| {
        let fits = (1..=MAX_PREFIX).contains(&prefix.value.len());
        if !fits {
            let message =
                format!("a `prefix` of {} bytes is empty or longer than any key", prefix.value.len());
            table.error(&prefix.span, message, format!("give 1 to {MAX_PREFIX} bytes, such as \"user:\""));
        }
        fits
    });
    let destination = destination(&mut table, named);
    table.finish_with(|_| {
        let (prefix, (destination, places)) = (prefix?, destination?);
        Some((prefix.value, destination, prefix.span, places))
    })
}

/// Reads where keys go, and adds the names of the pools to `named`.
fn destination(
    table: &mut Reader<'_, '_>,
    named: &mut Vec<Located<String>>,
) -> Option<(Destination, DestinationPlaces)> {
    let pool = table.text("pool");
    let pool = table.required("pool", "\"web\"", pool);
    let replicas = pools(table, "replicas");
    let order = pools(table, "deciding_order");
    let reads = table.word("reads", &[("nearest", Reads::Nearest), ("fastest", Reads::Fastest)]);
    if let (Some(reads), true) = (&reads, replicas.is_empty()) {
        let remedy = "add `replicas = [\"copy\"]`, or remove `reads`";
        table.error(&reads.span, "`reads` without `replicas` has no effect", remedy);
    }
    let all = table.boolean("require_all_copies");
    if let (Some(all), true) = (&all, replicas.is_empty()) {
        let remedy = "add `replicas = [\"copy\"]`, or remove `require_all_copies`";
        table.error(&all.span, "`require_all_copies` without `replicas` has no effect", remedy);
    }
    let failover = pools(table, "failover");
    if let (Some(first), false) = (failover.first(), replicas.is_empty()) {
        let remedy = "remove one of them: replicas already provide failover";
        table.error(&first.span, "`failover` and `replicas` are mutually exclusive", remedy);
    }
    let ttl = table.integer("failover_ttl_s", 0..=MAX_TTL_SECONDS.into());
    let on_miss = table.boolean("failover_on_miss");
    if let (Some(ttl), true) = (&ttl, failover.is_empty()) {
        let remedy = "add `failover = [\"spare\"]`, or remove `failover_ttl_s`";
        table.error(&ttl.span, "`failover_ttl_s` without `failover` has no effect", remedy);
    }
    if let (Some(on_miss), true) = (&on_miss, failover.is_empty() && replicas.is_empty()) {
        let remedy = "add one of them, or remove `failover_on_miss`";
        table.error(
            &on_miss.span,
            "`failover_on_miss` without `failover` or `replicas` has no effect",
            remedy,
        );
    }
    let seconds = ttl.map_or(FAILOVER_TTL_S, |ttl| ttl.value as u32);
    let warm_from = table.text("warm_from");
    if let (Some(warm), false) = (&warm_from, replicas.is_empty() && failover.is_empty()) {
        let message = "`warm_from` cannot be combined with `replicas` or `failover`";
        table.error(&warm.span, message, "warm up the pool first, then add the others");
    }
    let shadow = table.text("shadow");
    let share = shadow_share(table, shadow.is_some());
    let others = || replicas.iter().chain(&failover).chain(&warm_from).chain(&shadow);
    named.extend(pool.iter().chain(others()).cloned());
    let pool = pool?;
    let spans = others().map(span).collect();
    let names = |pools: Vec<Located<String>>| pools.into_iter().map(|name| name.value).collect();
    let mut destination = Destination {
        pool: pool.value,
        replicas: names(replicas),
        deciding_order: Vec::new(),
        require_all_copies: all.is_some_and(|all| all.value),
        reads: reads.map(|reads| reads.value).unwrap_or_default(),
        failover: names(failover),
        warm_from: warm_from.map(|name| name.value),
        shadow: shadow.map(|name| (name.value, share)),
        failover_ttl: Some(MaxTtl { seconds }).filter(|ttl| ttl.seconds > 0),
        failover_on_miss: on_miss.is_some_and(|value| value.value),
    };
    destination.deciding_order = deciding_order::checked(table, order, &destination);
    Some((destination, DestinationPlaces { pool: pool.span, others: spans }))
}

/// The share of keys that a shadow gets.
fn shadow_share(table: &mut Reader<'_, '_>, has_shadow: bool) -> f64 {
    let Some(share) = table.float("shadow_share", 0.0) else { return SHADOW_SHARE };
    if !has_shadow {
        let remedy = "add `shadow = \"test\"`, or remove `shadow_share`";
        table.error(&share.span, "`shadow_share` without `shadow` has no effect", remedy);
    } else if share.value > 1.0 {
        let message = format!("a `shadow_share` of {} is greater than 1", share.value);
        table.error(&share.span, message, "give a share from 0 to 1, such as 0.01");
    }
    share.value
}

/// Warns of pools that have each key of a destination on the same server as another one, so that they are of no use there.
pub(super) fn same_servers(
    config: &Config,
    to: &Destination,
    places: &DestinationPlaces,
    document: &Document<'_>,
) {
    let copies = to.replicas.iter().map(|pool| (pool, "it is not a separate replica"));
    let spares = to.failover.iter().map(|pool| (pool, "it fails with them"));
    let older = to.warm_from.iter().map(|pool| (pool, "there is nothing to fetch"));
    let shadows = to.shadow.iter().map(|(pool, _)| (pool, "they would get each mirrored write twice"));
    let others = copies.chain(spares).chain(older).chain(shadows);
    let pool = |name: &str| config.pools.iter().find(|pool| pool.name == name);
    let mut before = vec![&to.pool];
    for ((name, therefore), place) in others.zip(&places.others) {
        let is_same = |other: &&&String| {
            pool(other).zip(pool(name)).is_some_and(|(other, pool)| places_alike(other, pool))
        };
        if let Some(other) = before.iter().find(is_same).filter(|other| **other != name) {
            let message = format!("pool `{name}` has the same servers as `{other}`: {therefore}");
            document.warn(place, message, "name a pool with other servers");
        }
        if to.replicas.contains(name) {
            before.push(name);
        }
    }
}

impl Config {
    /// Whether a route must detect concurrent writes to `pool`, as it does for `reads = "fastest"` and for replicas with `failover_on_miss`.
    pub(crate) fn tracks_writes_of(&self, pool: &str) -> bool {
        let destinations = self
            .routes
            .iter()
            .flat_map(|route| route.prefixes.iter().map(|(_, to)| to).chain([&route.default]));
        destinations
            .filter(|to| !to.replicas.is_empty() && deciding_order::has_one_writer(to))
            .any(|to| deciding_order::replicas(to).any(|replica| replica == pool))
    }
}

/// Checks that the node knows of all writes to copies whose reads go to the fastest one, or that are refilled from each other.
pub(super) fn tracked_copies(
    config: &Config,
    to: &Destination,
    places: &DestinationPlaces,
    document: &Document<'_>,
) {
    let refills = to.failover_on_miss && !to.replicas.is_empty();
    let (key, setting) = match to.reads {
        _ if refills => ("failover_on_miss", "failover_on_miss = true"),
        Reads::Fastest => ("reads", "reads = \"fastest\""),
        Reads::Nearest => return,
    };
    let copies = std::iter::once(&to.pool).chain(&to.replicas);
    for (name, place) in copies.zip(std::iter::once(&places.pool).chain(&places.others)) {
        let Some(pool) = config.pools.iter().find(|pool| pool.name == *name) else { continue };
        if pool.is_coherent() {
            let message = format!("`{setting}` leads to pool `{name}`, which other nodes may serve, too");
            let remedy = format!(
                "set `coherence = \"node\"` in [[pool]] if only this node writes to it, or remove `{key}`"
            );
            document.error(place, message, remedy);
        } else if refills && pool.auto_eject {
            let message = format!("pool `{name}` has `auto_eject = true`, and `{setting}` leads to it");
            let remedy = "remove `auto_eject`: an ejected server returns with old values, \
                 and replicas already provide failover";
            document.error(place, message, remedy);
        }
    }
}

/// Whether two pools have every key on the same server.
fn places_alike(one: &Pool, other: &Pool) -> bool {
    let address = |server: &Server| canonical_address(server.address.as_deref().unwrap_or_default());
    if let ([one], [other]) = (&one.servers[..], &other.servers[..]) {
        return address(one) == address(other);
    }
    let servers = |pool: &Pool| {
        let server = |server: &Server| (address(server), server.name.clone(), server.weight);
        let mut servers: Vec<_> = pool.servers.iter().map(server).collect();
        match pool.distribution {
            // These number the servers in their order, and hash no names.
            Distribution::Modula | Distribution::ModulaPhp | Distribution::Jump => {
                servers.iter_mut().for_each(|(_, name, _)| name.clear());
            }
            _ => servers.sort(),
        }
        servers
    };
    servers(one) == servers(other) && one.placement() == other.placement()
}

fn span<T>(located: &Located<T>) -> Span {
    located.span.clone()
}

/// Names of pools.
fn pools(table: &mut Reader<'_, '_>, key: &'static str) -> Vec<Located<String>> {
    table.parsed_list::<String>(key, "names of pools").map(|names| names.value).unwrap_or_default()
}
