//! Digests of the settings that decide which server has a key. Nodes that differ in them read values that others have overwritten.
//!
//! Nodes of different releases compare these digests. An aspect whose value changes its form needs a new name.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use memcached_bridge::hashing::Distribution;
use memcached_proxy::route::canonical_address;
use naming::Digest;
use node_part::report::Setting;

use super::types::{Config, Destination, Pool, Route, Server};

/// The names of the aspects that service discovery changes begin with this word.
pub(crate) const SERVER_ASPECTS: &str = "server";

impl Config {
    /// Returns the digests of all pools that other nodes may serve too, and of the routes over them.
    pub(crate) fn placement_digests(&self) -> Vec<Setting> {
        let shared = || self.pools.iter().filter(|pool| pool.is_coherent());
        let routes =
            self.routes.iter().flat_map(|route| shared().flat_map(|pool| of_route(route, &pool.name)));
        shared().flat_map(|pool| of_hashing(pool).into_iter().chain(of_servers(pool))).chain(routes).collect()
    }
}

impl Pool {
    /// Returns a text that is equal for pools with the same servers, whatever their names. `host` identifies this node's loopback addresses.
    pub(crate) fn servers_digest(&self, host: u64) -> String {
        let describe = |server: &Server| match server.address.as_deref().map(canonical_address) {
            Some(address) if is_local(&address) => format!("{address} at {host}"),
            Some(address) => address,
            None => format!("{} {}", server.mac.unwrap_or_default(), self.port),
        };
        let mut servers: Vec<String> = match &self.source {
            Some(source) => vec![source.place.to_string()],
            None => self.servers.iter().map(describe).collect(),
        };
        servers.sort();
        Digest::of(servers.join("\n").as_bytes()).to_string()
    }
}

/// Returns whether a canonical address leads to another server on each host.
fn is_local(address: &str) -> bool {
    address.starts_with('/') || address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback())
}

fn of_hashing(pool: &Pool) -> Vec<Setting> {
    if pool.servers.len() == 1 && pool.source.is_none() {
        return Vec::new();
    }
    let distribution = Distribution::ALL.iter().find(|(_, known)| *known == pool.distribution);
    let hash = (pool.distribution != Distribution::RendezvousPymemcache).then(|| pool.hash.name());
    let skipped = BTreeSet::from_iter(&pool.hash_skip);
    let hashing = (distribution.map(|(name, _)| name), hash, pool.hash_tag, skipped);
    vec![
        Setting::new("pool", &pool.name, "distribution, hash, hash_tag or hash_skip", &hashing),
        Setting::new("pool", &pool.name, "auto_eject", &pool.auto_eject),
    ]
}

fn of_servers(pool: &Pool) -> Vec<Setting> {
    let mut servers: Vec<&Server> = pool.servers.iter().collect();
    if servers.iter().any(|server| server.is_awaited()) {
        return Vec::new();
    }
    // These distributions number the servers in their order. The others hash their names.
    let is_numbered =
        matches!(pool.distribution, Distribution::Modula | Distribution::ModulaPhp | Distribution::Jump);
    if !is_numbered {
        servers.sort_by_key(|server| &server.name);
    }
    let ring: Vec<_> = match servers[..] {
        [_] => Vec::new(),
        _ => servers.iter().map(|server| ((!is_numbered).then_some(&server.name), server.weight)).collect(),
    };
    let macs: Option<Vec<_>> = servers.iter().map(|server| Some(server.mac?.to_string())).collect();
    let lists = addresses(&servers).into_iter().chain(macs.map(|macs| ("server MAC addresses", macs)));
    let lists = lists.map(|(aspect, list)| Setting::new("pool", &pool.name, aspect, &list));
    lists.chain([Setting::new("pool", &pool.name, "server names or weights", &ring)]).collect()
}

/// Returns the servers' addresses with the name of their form. One server can have an address of each form, so only lists of the same
/// form are compared. Returns `None` if only some addresses are local, because other hosts must have other ones there.
fn addresses(servers: &[&Server]) -> Option<(&'static str, Vec<String>)> {
    let addresses = servers.iter().map(|server| server.address.as_deref().map(canonical_address));
    let addresses: Vec<String> = addresses.collect::<Option<_>>()?;
    let aspect = match addresses.iter().filter(|address| is_local(address)).count() {
        0 if addresses.iter().all(|address| address.parse::<SocketAddr>().is_ok()) => "server addresses",
        0 => "server host names",
        local if local == addresses.len() => "server addresses on the host",
        _ => return None,
    };
    Some((aspect, addresses))
}

/// Describes a route for one pool, so that only nodes with that pool are compared. Other keys may go to a pool of the node's own rack.
fn of_route(route: &Route, pool: &str) -> Vec<Setting> {
    let position = |pools: &[String]| pools.iter().position(|name| name == pool);
    // Each rack lists its nearest replica first, so `pool` and `replicas` have the same role.
    let roles = by_prefix(route, |to| {
        if to.pool == pool || position(&to.replicas).is_some() {
            Some(("replicas", to.replicas.len()))
        } else {
            position(&to.failover).map(|position| ("failover", position))
        }
    });
    let mut settings = vec![Setting::new("route", &route.name, &format!("keys of pool {pool}"), &roles)];
    let ranks = by_prefix(route, |to| position(&to.deciding_order));
    if !ranks.is_empty() {
        settings.push(Setting::new("route", &route.name, &format!("deciding_order of pool {pool}"), &ranks));
    }
    settings
}

/// Returns a value for each prefix at which it differs from that of the next shorter prefix. The default has the empty prefix.
fn by_prefix<T: PartialEq>(
    route: &Route,
    value: impl Fn(&Destination) -> Option<T>,
) -> Vec<(&str, Option<T>)> {
    let prefixes = route.prefixes.iter().map(|(prefix, to)| (prefix.as_str(), to));
    let mut changes: Vec<(&str, Option<T>)> = Vec::new();
    for (prefix, to) in prefixes.chain([("", &route.default)]).collect::<BTreeMap<_, _>>() {
        let shorter = changes.iter().rfind(|(shorter, _)| prefix.starts_with(shorter));
        let value = value(to);
        if shorter.and_then(|(_, inherited)| inherited.as_ref()) != value.as_ref() {
            changes.push((prefix, value));
        }
    }
    changes
}

#[cfg(test)]
mod tests {
    use node_part::config::Document;

    use super::*;

    const ONE: &str = "{name='x',address='10.0.0.1:1'}";
    const TWO: &str = "{name='y',address='10.0.0.2:1'}";

    /// Returns the aspects that two configurations both have, but with different digests.
    fn differences(texts: [String; 2]) -> String {
        let [one, other] = texts.map(|text| {
            let text = format!("[fabric]\n[directory]\n{text}");
            let document = Document::parse("test", &text);
            let config = Config::read(&document, None);
            assert_eq!(document.errors(), 0, "{text}");
            config.placement_digests()
        });
        let differs = |own: &&Setting| {
            other
                .iter()
                .any(|other| other != *own && Setting { digest: own.digest, ..other.clone() } == **own)
        };
        one.iter().filter(differs).map(|setting| setting.aspect.as_str()).collect::<Vec<_>>().join("; ")
    }

    #[test]
    fn pools_differ_only_in_what_places_keys() {
        let pool = |keys: &str, one: &str, two: &str| {
            format!("[[pool]]\nname='a'\nlisten='127.0.0.1:1'\nserver=[{one},{two}]\n{keys}")
        };
        let hashing = "distribution, hash, hash_tag or hash_skip";
        for (changed, expected) in [
            (pool("connections=2\ncache=0\nclients=['10.1.0.0/16']", TWO, ONE), ""),
            (pool("coherence='node'", ONE, ""), ""),
            (pool("", ONE, &TWO.replace("10.0.0.2", "localhost")), ""),
            (pool("", ONE, &TWO.replace("10.0.0.2", "y.example")), ""),
            (pool("", ONE, &TWO.replace("10.0.0.2", "10.0.0.3")), "server addresses"),
            (pool("", ONE, &TWO.replace("'y'", "'z'")), "server names or weights"),
            (pool("", ONE, &TWO.replace('}', ",weight=2}")), "server names or weights"),
            (pool("", ONE, ""), "server addresses; server names or weights"),
            (pool("auto_eject=true", ONE, TWO), "auto_eject"),
            (pool("distribution='rendezvous'", ONE, TWO), hashing),
            (pool("hash='md5'", ONE, TWO), hashing),
            (pool("hash_tag='{}'", ONE, TWO), hashing),
            (pool("hash_skip=['app:']", ONE, TWO), hashing),
        ] {
            assert_eq!(differences([pool("", ONE, TWO), changed.clone()]), expected, "{changed}");
        }
        let jump = "distribution='jump'";
        assert_eq!(differences([pool(jump, ONE, TWO), pool(jump, TWO, ONE)]), "server addresses");
    }

    #[test]
    fn routes_may_differ_in_the_nearest_replica_and_in_pools_of_their_rack() {
        let route = |keys: &str| {
            format!(
                "[[pool]]\nname='a'\nlisten='127.0.0.1:1'\nserver=[{ONE}]\n[[pool]]\nname='b'\nlisten='127.0.0.1:2'\n\
                 server=[{TWO}]\n[[route]]\nname='r'\nlisten='127.0.0.1:3'\n{keys}"
            )
        };
        let (replicated, prefixed) =
            ("pool='a'\nreplicas=['b']", "pool='a'\nprefix=[{prefix='u:',pool='b'}]");
        let keys = "keys of pool a; keys of pool b";
        for (one, other, expected) in [
            (replicated, "pool='b'\nreplicas=['a']", ""),
            ("pool='a'", "pool='a'\nshadow='b'\nprefix=[{prefix='u:',pool='a'}]", ""),
            (
                replicated,
                "pool='a'\nreplicas=['b']\ndeciding_order=['b']",
                "deciding_order of pool a; deciding_order of pool b",
            ),
            (replicated, "pool='a'", keys),
            (prefixed, "pool='a'", keys),
            ("pool='b'", "pool='a'", keys),
            ("pool='a'\nfailover=['b']", "pool='a'", "keys of pool b"),
        ] {
            assert_eq!(differences([one, other].map(route)), expected, "{other}");
        }
        assert_eq!(differences([route(prefixed), route(prefixed).replace("'b'", "'c'")]), "");
    }
}
