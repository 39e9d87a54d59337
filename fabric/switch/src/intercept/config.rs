//! The key `intercept` of a pool, an origin or `[hdfs]`.

use std::net::SocketAddr;

use ipnet::IpNet;
use nix::unistd::{User, geteuid};
use node_part::config::{Document, Reader, Span};
use node_part::listen::Address;

use super::linux;

/// The bit of `CAP_NET_ADMIN` among the capabilities.
const NET_ADMIN: u32 = 12;
/// The user of the package's service, whose unit grants the capability. `check` becomes this user without it.
const SERVICE_USER: &str = "smartswitch";

/// Reads `intercept`, and returns its span if it is true. `check` then tries what the machine needs.
pub fn read(table: &mut Reader<'_, '_>) -> Option<Span> {
    let key = table.boolean("intercept").filter(|key| key.value)?;
    table.probe("intercept", linux::find_nft);
    table.probe("intercept", check_rights);
    Some(key.span)
}

/// Reports why `owner` cannot intercept `servers`, each `HOST:PORT`, for `clients`. `span` is that of the key.
pub fn check<'s>(
    document: &Document<'_>,
    span: &Span,
    owner: &str,
    servers: impl IntoIterator<Item = &'s str>,
    clients: &[IpNet],
) {
    if !clients.iter().any(|network| network.addr().is_ipv4() && !network.addr().is_loopback()) {
        let message = format!("{owner} intercepts nobody: `clients` has no IPv4 network of other machines");
        document.error(span, message, "name the rack's network, such as clients = [\"10.0.1.0/24\"]");
    }
    if crate::Config::read(document).is_some_and(|switch| switch.host_interface.is_none()) {
        let remedy = "add `host_interface = \"ss0\"` to [dataplane]";
        document.error(span, "`intercept` needs the host as a port of the switch", remedy);
    }
    for server in servers {
        let is_unfit = |address: SocketAddr| address.is_ipv6() || address.ip().is_loopback();
        if server.starts_with("unix:") || server.parse().is_ok_and(is_unfit) {
            let remedy = "give the IPv4 address or the name by which clients reach the server";
            document.error(span, format!("`{server}` cannot be intercepted"), remedy);
        } else {
            document.listens(
                format!("{owner} for {server}"),
                Address::Intercepted(server.to_ascii_lowercase()),
                span,
            );
        }
    }
}

fn check_rights() -> Result<(), &'static str> {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let effective = |line: &str| u64::from_str_radix(line.strip_prefix("CapEff:")?.trim(), 16).ok();
    let is_service =
        || User::from_uid(geteuid()).is_ok_and(|user| user.is_some_and(|user| user.name == SERVICE_USER));
    if status.lines().find_map(effective).is_some_and(|bits| bits >> NET_ADMIN & 1 == 1) || is_service() {
        return Ok(());
    }
    Err(
        "`intercept` needs CAP_NET_ADMIN, which this process lacks; run the node as root, or as the package's service",
    )
}
