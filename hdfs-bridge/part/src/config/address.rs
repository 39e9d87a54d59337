//! Addresses of NameNodes.

use std::net::{Ipv4Addr, SocketAddr};

use naming::{Host, HostPort};
use node_part::config::{Reader, Span};

use super::NAMENODE;

/// Parses `text`. Reports an error if it is no address, or one of the node's `own`. Resolves no names.
pub(super) fn check(table: &Reader<'_, '_>, text: &str, span: &Span, own: &[SocketAddr]) -> Option<HostPort> {
    let (message, remedy) = match text.parse::<HostPort>() {
        Ok(address) if own.iter().any(|own| reaches(&address, *own)) => {
            ("is an address of this node itself", "give the address of the real NameNode".to_owned())
        }
        Ok(address) => return Some(address),
        Err(_) if text.contains("://") => ("is a URL, not an address", format!("give only {NAMENODE}")),
        Err(_) => ("is not a valid NameNode address", format!("give {NAMENODE}")),
    };
    table.error(span, format!("`{text}` {message}"), remedy);
    None
}

/// Whether a connection to `address` arrives at a listener on `own`.
fn reaches(address: &HostPort, own: SocketAddr) -> bool {
    let ip = match address.host() {
        Host::Ip(ip) => ip,
        Host::Name(name) if name.as_str() == "localhost" => Ipv4Addr::LOCALHOST.into(),
        Host::Name(_) => return false,
    };
    address.port() == own.port() && (ip == own.ip() || (own.ip().is_unspecified() && ip.is_loopback()))
}
