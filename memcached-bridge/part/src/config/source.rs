//! `servers` in `[[pool]]`: where the list of a pool's servers is, if it is not in the configuration.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use naming::Host;
use node_part::config::Reader;

use super::types::{Pool, Server};

/// memcached's port.
const PORT: u16 = 11_211;
/// Examples for messages.
const EXPECTED: &str = "the URL of a server list, such as \"dns://memcached.example:11211\", \"srv://_memcached._tcp.example\" or \"elasticache://cluster.example:11211\"; or name each server in [[pool.server]]";

/// The place of a list of servers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// `dns://HOST:PORT`: each address of a name is a server.
    Addresses {
        /// The name.
        host: String,
        /// The port of all servers.
        port: u16,
    },
    /// `srv://NAME`: each SRV record is a server.
    Records {
        /// The name of the records.
        name: String,
    },
    /// `elasticache://HOST:PORT`: the configuration endpoint of a managed service has the list.
    Endpoint {
        /// The endpoint's host.
        host: String,
        /// The endpoint's port.
        port: u16,
    },
}

/// Where the list of a pool's servers is, and who is asked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    /// The place of the list.
    pub place: Place,
    /// The DNS server that is asked. Without it, those of the system.
    pub dns: Option<SocketAddr>,
}

/// Why a text names no place of a list.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum PlaceError {
    #[error("`{0}` does not begin with `dns://`, `srv://` or `elasticache://`")]
    Scheme(String),
    #[error("`{0}` is not a valid host name")]
    Host(String),
    #[error("`{0}` is not a valid port")]
    Port(String),
    #[error("`{0}` is an address, but a DNS name is needed")]
    Address(String),
    #[error("SRV records contain the servers' ports, so `srv://` does not take a port")]
    PortOfRecords,
}

impl FromStr for Place {
    type Err = PlaceError;

    fn from_str(text: &str) -> Result<Self, PlaceError> {
        let scheme = || PlaceError::Scheme(text.to_owned());
        let (kind, rest) = text.split_once("://").ok_or_else(scheme)?;
        let (host, port) = rest.split_once(':').map_or((rest, None), |(host, port)| (host, Some(port)));
        match kind {
            "dns" => Ok(Place::Addresses { host: name(host, rest)?, port: self::port(port)? }),
            "srv" if port.is_some() => Err(PlaceError::PortOfRecords),
            "srv" => Ok(Place::Records { name: name(host, rest)? }),
            "elasticache" => Ok(Place::Endpoint { host: self::host(host)?, port: self::port(port)? }),
            _ => Err(scheme()),
        }
    }
}

/// Returns `host` if it is a name, and no address. `rest` is all behind the scheme.
fn name(host: &str, rest: &str) -> Result<String, PlaceError> {
    if rest.starts_with('[') || host.parse::<IpAddr>().is_ok() {
        return Err(PlaceError::Address(rest.to_owned()));
    }
    self::host(host)
}

/// Returns `text` if it is a DNS name or an IP address.
fn host(text: &str) -> Result<String, PlaceError> {
    text.parse::<Host>().map(|_| text.to_owned()).map_err(|_| PlaceError::Host(text.to_owned()))
}

fn port(text: Option<&str>) -> Result<u16, PlaceError> {
    let Some(text) = text else { return Ok(PORT) };
    text.parse().ok().filter(|port| *port > 0).ok_or_else(|| PlaceError::Port(text.to_owned()))
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Place::Addresses { host, port } => write!(f, "dns://{host}:{port}"),
            Place::Records { name } => write!(f, "srv://{name}"),
            Place::Endpoint { host, port } => write!(f, "elasticache://{host}:{port}"),
        }
    }
}

impl Source {
    /// Returns the entry that stands in a pool's list until the real list has come. It is never connected to.
    pub(crate) fn awaited(&self) -> Server {
        let address = Some(self.place.to_string());
        Server { name: "awaited".to_owned(), mac: None, address, port: None, weight: 1 }
    }
}

impl Server {
    /// Whether this stands for a list that has not come yet.
    pub(crate) fn is_awaited(&self) -> bool {
        self.address.as_ref().is_some_and(|address| address.contains("://"))
    }
}

impl Pool {
    /// Returns the pool with the servers that it has now, if its list is elsewhere: they serve until the new list has come.
    pub(crate) fn with_servers_of(mut self, before: Option<&Pool>) -> Self {
        if let Some(before) = before.filter(|_| self.source.is_some()) {
            self.servers.clone_from(&before.servers);
        }
        self
    }
}

/// Reads `servers` and `dns`, after [[pool.server]].
pub(super) fn read(table: &mut Reader<'_, '_>) -> Option<Source> {
    let place = table.parsed::<Place>("servers", EXPECTED);
    let dns =
        table.parsed::<SocketAddr>("dns", "the address and port of a DNS server, such as \"127.0.0.1:8600\"");
    if let (Some(dns), false) = (&dns, table.has("servers")) {
        let remedy = "add `servers = \"dns://memcached.example:11211\"`, or remove `dns`";
        table.error(&dns.span, "`dns` without `servers` has no effect", remedy);
    }
    let place = place?;
    if table.has("server") {
        let message = "`servers` and [[pool.server]] are mutually exclusive: a pool has one list";
        table.error(&place.span, message, "remove one of them");
    }
    if table.has("vip") {
        let message = "`vip` and `servers` are mutually exclusive: \
             the packet path needs the MAC address of each server";
        table.error(
            &place.span,
            message,
            "name the servers in [[pool.server]], or serve the pool over TCP alone",
        );
    }
    Some(Source { place: place.value, dns: dns.map(|dns| dns.value) })
}

/// Sets the name in the certificates of servers of which DNS has only addresses: it is the name that the configuration has.
pub(super) fn name_certificates(pool: &mut Pool) {
    let tls = pool.tcp.as_mut().and_then(|tcp| tcp.server_tls.as_mut());
    if let (Some(Source { place: Place::Addresses { host, .. }, .. }), Some(tls)) = (&pool.source, tls)
        && tls.server_name.is_none()
    {
        tls.server_name = host.trim_end_matches('.').to_owned().try_into().ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_read_as_it_is_written() {
        for (text, written) in [
            ("dns://memcached.prod.svc:11212", "dns://memcached.prod.svc:11212"),
            ("dns://memcached", "dns://memcached:11211"),
            ("srv://_memcached._tcp.example.", "srv://_memcached._tcp.example."),
            (
                "elasticache://my.cfg.use1.cache.example:11211",
                "elasticache://my.cfg.use1.cache.example:11211",
            ),
            ("elasticache://127.0.0.1:31", "elasticache://127.0.0.1:31"),
        ] {
            assert_eq!(text.parse::<Place>().unwrap().to_string(), written);
        }
    }

    #[test]
    fn a_wrong_place_says_what_is_wrong() {
        for (text, error) in [
            ("memcached.example:11211", PlaceError::Scheme("memcached.example:11211".into())),
            ("http://memcached.example", PlaceError::Scheme("http://memcached.example".into())),
            ("dns://mem cached", PlaceError::Host("mem cached".into())),
            ("dns://", PlaceError::Host(String::new())),
            ("dns://a..b:1", PlaceError::Host("a..b".into())),
            ("dns://a:0", PlaceError::Port("0".into())),
            ("dns://a:65536", PlaceError::Port("65536".into())),
            ("dns://a:1:2", PlaceError::Port("1:2".into())),
            ("dns://10.0.0.1:11211", PlaceError::Address("10.0.0.1:11211".into())),
            ("dns://[fd00::1]:11211", PlaceError::Address("[fd00::1]:11211".into())),
            ("srv://_memcached._tcp.example:11211", PlaceError::PortOfRecords),
        ] {
            assert_eq!(text.parse::<Place>(), Err(error), "{text}");
        }
    }
}
