//! Addresses of NameNodes.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use node_part::config::{Reader, Span};

use super::NAMENODE;

/// Returns the host and the port in `text`. Reports an error if it is no address, or one of the node's `own`. Resolves no names.
pub(super) fn check<'a>(
    table: &Reader<'_, '_>,
    text: &'a str,
    span: &Span,
    own: &[SocketAddr],
) -> Option<(&'a str, u16)> {
    let (message, remedy) = match split(text) {
        Some((host, port)) if own.iter().any(|own| own.port() == port && reaches(host, own.ip())) => {
            ("is an address of this node itself", "give the address of the real NameNode".to_owned())
        }
        Some(address) => return Some(address),
        None if text.contains("://") => ("is a URL, not an address", format!("give only {NAMENODE}")),
        None => ("is not a valid NameNode address", format!("give {NAMENODE}")),
    };
    table.error(span, format!("`{text}` {message}"), remedy);
    None
}

fn split(text: &str) -> Option<(&str, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let is_name = !host.is_empty() && host.chars().all(|sign| sign.is_alphanumeric() || "-._".contains(sign));
    (is_name || ip(host).is_some()).then_some((host, port.parse().ok()?))
}

fn ip(host: &str) -> Option<IpAddr> {
    match host {
        "localhost" => Some(Ipv4Addr::LOCALHOST.into()),
        _ => host.trim_matches(['[', ']']).parse().ok(),
    }
}

/// Whether a connection to `host` arrives at a listener on `own`.
fn reaches(host: &str, own: IpAddr) -> bool {
    ip(host).is_some_and(|ip| ip == own || (own.is_unspecified() && ip.is_loopback()))
}
