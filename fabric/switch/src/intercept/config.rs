//! The key `intercept` of a pool, an origin or `[hdfs]`.

use std::net::SocketAddr;

use ipnet::IpNet;
use node_part::config::{Document, Reader, Span};
use node_part::listen::Address;

use super::{firewall, linux};
use crate::rights;

/// Reads `intercept`, and returns its span if it is true. `check` then tries what the machine needs.
pub fn read(table: &mut Reader<'_, '_>) -> Option<Span> {
    let key = table.boolean("intercept").filter(|key| key.value)?;
    table.probe("intercept", linux::find_nft);
    table.probe("intercept", check_rights);
    table.advise("intercept", firewall::check);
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
        let message =
            format!("{owner} intercepts no clients: `clients` has no IPv4 network of other machines");
        document.error(span, message, "name the rack's network, such as clients = [\"10.0.1.0/24\"]");
    }
    if crate::Config::read(document).is_some_and(|switch| !switch.host_has_address())
        && let Some(dataplane) = document.table("dataplane")
    {
        dataplane.probe("host_interface", check_kernel_diverts);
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

/// Checks that clients pass the host's kernel, as they must if the workers cannot divert them to it.
fn check_kernel_diverts() -> Result<(), &'static str> {
    if linux::bridges().is_empty() && !linux::forwards() {
        return Err(
            "`intercept` needs the host as a port of the switch; add `host_interface = \"ss0\"` to [dataplane]",
        );
    }
    Ok(())
}

fn check_rights() -> Result<(), &'static str> {
    if rights::has(rights::NET_ADMIN) || rights::is_service() {
        return Ok(());
    }
    Err(
        "`intercept` needs CAP_NET_ADMIN, which this process lacks; run the node as root, or as the package's service",
    )
}
