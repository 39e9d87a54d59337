//! A line of `servers`: `host:port:weight [name]` or `/path:weight [name]`.

use std::cmp::Ordering;

use super::file::number;

/// The port that neither twemproxy nor a node hashes with its host.
const DEFAULT_PORT: &str = ":11211";

/// A server as twemproxy understands its line.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Server {
    /// `HOST:PORT`, or `unix:/PATH`.
    pub(super) address: String,
    pub(super) weight: u64,
    /// The name in a node's configuration. A node hashes it without `:11211` at its end.
    pub(super) name: String,
    /// The text that twemproxy hashes, and by which it sorts the servers of a pool.
    hashed: String,
}

impl Server {
    /// Reads a line from its end, as twemproxy does.
    pub(super) fn read(line: &str) -> Result<Self, String> {
        let shape = || format!("server `{line}`: give `host:port:weight`, and a name if it has one");
        let (place, alias) = match line.rsplit_once(' ') {
            Some((place, alias)) => (place.trim_end(), Some(alias)),
            None => (line, None),
        };
        let (place, weight) = place.rsplit_once(':').ok_or_else(shape)?;
        let weight = number("weight", weight).map_err(|_| shape())?;
        let (address, derived) = if place.starts_with('/') {
            // The place of the missing port is empty, but twemproxy hashes the colon before it.
            (format!("unix:{place}"), format!("{place}:"))
        } else {
            let (host, port) = place.rsplit_once(':').ok_or_else(shape)?;
            port.parse::<u16>().map_err(|_| shape())?;
            let is_bare_ipv6 = host.contains(':') && !host.starts_with('[');
            let address = if is_bare_ipv6 { format!("[{host}]:{port}") } else { place.to_owned() };
            (address, place.to_owned())
        };
        let (name, hashed) = match alias {
            Some(alias) => (name_of(alias), alias),
            None => (derived.clone(), derived.trim_suffix(DEFAULT_PORT)),
        };
        Ok(Self { address, weight, name, hashed: hashed.to_owned() })
    }

    /// Compares as twemproxy does: shorter texts come first.
    pub(super) fn order(&self, other: &Self) -> Ordering {
        self.hashed.len().cmp(&other.hashed.len()).then_with(|| self.hashed.cmp(&other.hashed))
    }
}

/// Returns the name that makes a node hash the whole `alias`.
fn name_of(alias: &str) -> String {
    let needs_suffix = alias.is_empty() || alias.ends_with(DEFAULT_PORT);
    if needs_suffix { format!("{alias}{DEFAULT_PORT}") } else { alias.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_becomes_an_address_and_a_name() {
        for (line, address, weight, name) in [
            ("10.0.0.1:11212:1", "10.0.0.1:11212", 1, "10.0.0.1:11212"),
            ("10.0.0.1:11211:3", "10.0.0.1:11211", 3, "10.0.0.1:11211"),
            ("mc1.example:11211:1 cache1", "mc1.example:11211", 1, "cache1"),
            // An alias is hashed whole.
            ("10.0.0.1:11212:1 cache1:11211", "10.0.0.1:11212", 1, "cache1:11211:11211"),
            ("::1:11211:1", "[::1]:11211", 1, "::1:11211"),
            ("fe80::1:11212:1", "[fe80::1]:11212", 1, "fe80::1:11212"),
            ("/run/mc.sock:2", "unix:/run/mc.sock", 2, "/run/mc.sock:"),
            ("/run/mc.sock:2 cache1", "unix:/run/mc.sock", 2, "cache1"),
        ] {
            let server = Server::read(line).unwrap();
            assert_eq!((&*server.address, server.weight, &*server.name), (address, weight, name), "{line}");
        }
        for line in [
            "",
            "10.0.0.1:11211",
            "10.0.0.1:11211:x",
            "10.0.0.1:0x1:1",
            "10.0.0.1:11211:1 a b",
            "/run/mc.sock",
        ] {
            assert!(Server::read(line).is_err(), "{line}");
        }
    }
}
