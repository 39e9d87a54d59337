//! `[[pool.server]]`.

use std::net::{Ipv4Addr, SocketAddrV4};

use fabric_switch::config::mac;
use naming::HostPort;
use node_part::config::values::{integer, name_with};
use node_part::config::{Located, Reader, Span};
use node_part::listen::unix_path;

use super::types::{Pool, Server};

/// A host name has up to 253 characters, and a port.
const MAX_NAME: usize = 260;

/// Places of a server's keys.
pub(super) struct ServerPlaces {
    pub(super) name: Span,
    pub(super) mac: Option<Span>,
}

/// Reads a server of `pool`.
pub(super) fn read(
    mut table: Reader<'_, '_>,
    switch: Option<&fabric_switch::Config>,
    pool: &Pool,
) -> Option<(Server, ServerPlaces)> {
    let name = name_with(&mut table, "`.`, `_`, `:`, `/` and `-`", MAX_NAME);
    let name = table.required("name", "\"mc1\"", name);
    let mut mac = mac(&mut table);
    let address = address(&mut table, pool, name.as_ref());
    if pool.vip.is_some() && !table.has("mac") {
        match switch.filter(|switch| switch.beside.is_some()).and_then(|switch| switch.address) {
            // The kernel's neighbour table has the MAC address.
            Some(network) if address.as_deref().and_then(ipv4).is_some_and(|ip| network.contains(&ip)) => {}
            Some(network) => {
                let message = "the node cannot find this server's MAC address";
                let remedy = format!("give it an `address` in {}, or add its `mac`", network.trunc());
                table.error(&table.span, message, remedy);
            }
            None => mac = table.required("mac", "\"02:00:00:00:00:01\"", mac),
        }
    }
    let port = table.text("port").and_then(|port| {
        if let Some(beside) = switch.and_then(|switch| switch.beside.as_ref()) {
            let message = format!("a server has no `port` on a node with `{}`", beside.key());
            table.error(
                &port.span,
                message,
                "remove `port`: the network finds the server by its MAC address",
            );
            return None;
        }
        let ports = switch.map_or(&[][..], |switch| &switch.ports);
        let index = ports.iter().position(|other| other.name == port.value);
        if index.is_none() && switch.is_some() {
            let names: Vec<&str> = ports.iter().map(|port| port.name.as_str()).collect();
            let message = format!("`{}` is not a port of [dataplane]", port.value);
            table.error(&port.span, message, format!("ports are: {}", names.join(", ")));
        }
        index
    });
    let weight = integer(&mut table, "weight", 1..=1_000_000, 1) as u32;
    table.finish_with(|_| {
        let name = name?;
        let (mac, mac_place) = (mac.as_ref().map(|mac| mac.value), mac.map(|mac| mac.span));
        let places = ServerPlaces { name: name.span, mac: mac_place };
        Some((Server { name: name.value, mac, address, port, weight }, places))
    })
}

impl Server {
    /// Returns the host of `address`, if that is an IPv4 address.
    pub(crate) fn ipv4(&self) -> Option<Ipv4Addr> {
        ipv4(self.address.as_deref()?)
    }
}

fn ipv4(address: &str) -> Option<Ipv4Addr> {
    address.parse::<SocketAddrV4>().ok().map(|address| *address.ip())
}

/// Reads the address of a server. Without `address`, its name is used if that is an address.
fn address(table: &mut Reader<'_, '_>, pool: &Pool, name: Option<&Located<String>>) -> Option<String> {
    // A name with a colon is meant as an address, if the pool needs one.
    let meant =
        name.filter(|name| pool.tcp.is_some() && name.value.contains(':') && !table.has("address")).cloned();
    if let Some(given) = table.text("address").or(meant) {
        if !is_address(&given.value) {
            let message = format!("`{}` is not a valid server address", given.value);
            let remedy = "give a host and a port, such as \"10.0.0.11:11211\", or a socket such as \"unix:/run/memcached.sock\"";
            table.error(&given.span, message, remedy);
            return None;
        }
        return Some(given.value);
    }
    let address = name.map(|name| name.value.clone()).filter(|name| is_address(name));
    if pool.tcp.is_some() {
        return table.required("address", "\"10.0.0.11:11211\"", address);
    }
    address
}

/// Returns whether `text` is `HOST:PORT` or `unix:/PATH`.
fn is_address(text: &str) -> bool {
    match unix_path(text) {
        Ok(None) => {}
        path => return path.is_ok(),
    }
    text.parse::<HostPort>().is_ok_and(|address| address.port() > 0)
}
