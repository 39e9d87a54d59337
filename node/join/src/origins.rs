//! Which `[[origin]]` sections a new node gets.
//!
//! A node serves every origin of the fabric under its name, through a node that has the section. With its own copy it also reaches the
//! server by itself, and answers containerd and proxy requests for it. Both ends apply this filter, so an issuer cannot make a node
//! publish a folder.

use std::net::IpAddr;

use http::Uri;
use toml::{Table, Value};

use crate::release::{Addition, Release};

/// The keys that mean the same on every machine. Others are left out, such as `listen` and `tls`.
pub const SHARED_KEYS: &[&str] = &[
    "name",
    "url",
    "registries",
    "kind",
    "proxy",
    "rack",
    "bandwidth",
    "parallel_ranges",
    "pool_disks",
    "disk_share_percent",
    "group",
    "host",
    "node_names",
    "shared",
    "trust_peers",
    "remember_s",
    "honor_max_age",
    "immutable_s",
    "immutable_paths",
    "permission_folders",
    "ignore_no_store",
    "stale_if_error",
    "grace_s",
    "harmless_headers",
    "follow",
    "rewrite",
    "indexes",
    "links",
    "link_credentials",
    "credentials",
    "drop_keys",
    "drop_headers",
    "digest_paths",
    "digest_headers",
];

/// Returns the section for another node. `None` for a folder, and if one of its URLs has credentials or is on loopback.
pub fn shareable(origin: &Table) -> Option<Table> {
    origin.get("url").or(origin.get("registries"))?;
    let proxy = origin.get("proxy").filter(|proxy| proxy.as_str() != Some("none"));
    let mut urls = [origin.get("url"), origin.get("links"), proxy].into_iter().flatten().flat_map(items);
    let mut shared = origin.clone();
    shared.retain(|key, _| SHARED_KEYS.contains(&key));
    let is_plain = |value: &Value| matches!(value, Value::String(_) | Value::Integer(_) | Value::Boolean(_));
    let fits = urls.all(|url| url.as_str().is_some_and(is_shareable_url))
        && shared.values().flat_map(items).all(is_plain);
    fits.then_some(shared)
}

/// Like [`shareable`], but also returns `None` if a node of this release would reject the section, or would drop one of its keys.
/// An origin that [demands a certificate](demands_certificate) is never copied, because its copy would demand none.
pub fn shareable_with(release: Release, origin: &Table) -> Option<Table> {
    if demands_certificate(origin) {
        return None;
    }
    let shared = shareable(origin)?;
    let is_known = Addition::used_by("origin", &shared).iter().all(|addition| addition.release <= release);
    is_known.then_some(shared)
}

/// Whether an origin has a `client_ca`. Only nodes with such a section serve it.
pub fn demands_certificate(origin: &Table) -> bool {
    origin.get("tls").is_some_and(|tls| tls.get("client_ca").is_some())
}

/// Returns the items of a list, or else the value itself.
pub(crate) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

fn is_shareable_url(url: &str) -> bool {
    let is_local = |host: &str| match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) => address.to_canonical().is_loopback() || address.is_unspecified(),
        Err(_) => host
            .trim_end_matches('.')
            .rsplit('.')
            .next()
            .is_some_and(|top| top.eq_ignore_ascii_case("localhost")),
    };
    !url.contains(['@', '?', '#'])
        && url.parse::<Uri>().is_ok_and(|url| url.host().is_some_and(|host| !is_local(host)))
}
