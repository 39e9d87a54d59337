//! The address by which clients know a node.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use naming::HostPort;
use naming::host::HostError;

/// A host and the port for `bootstrap.servers`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl Address {
    /// Returns the port that stands for a broker. `None` if its id is too high for one.
    pub(crate) fn port_of(&self, broker: i32) -> Option<u16> {
        u16::try_from(broker).ok()?.checked_add(1)?.checked_add(self.port)
    }
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Self {
        Self { host: address.ip().to_canonical().to_string(), port: address.port() }
    }
}

impl FromStr for Address {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let address: HostPort = text.parse().map_err(|error| match error {
            HostError::Host => "the host is not a valid name or IP address",
            HostError::Port => "the port is missing or invalid",
        })?;
        let address = match address {
            _ if address.port() == 0 => return Err("clients cannot connect to port 0"),
            HostPort::Socket(address) => address.into(),
            HostPort::Name(name, port) => Self { host: name.as_str().to_owned(), port },
        };
        if address.host.parse().is_ok_and(|host: IpAddr| host.is_unspecified()) {
            return Err("clients cannot connect to this host");
        }
        Ok(address)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.parse::<Ipv6Addr>().is_ok() {
            write!(f, "[{host}]:{port}")
        } else {
            write!(f, "{host}:{port}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_one_that_clients_can_connect_to() {
        for text in ["node1.example:9092", "10.0.0.1:1", "[fd00::1]:9092"] {
            assert_eq!(text.parse::<Address>().unwrap().to_string(), text);
        }
        for text in ["node1", ":9092", "a:0", "0.0.0.0:9092", "fd00::1", "PLAINTEXT://a:9092"] {
            assert!(text.parse::<Address>().is_err(), "{text}");
        }
    }
}
