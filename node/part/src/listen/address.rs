//! Addresses to listen on or to connect to: TCP, a Unix socket, or an intercepted server.

use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// What a Unix socket begins with, such as `unix:/run/memcached.sock`.
const UNIX: &str = "unix:";
/// The longest path of a Unix socket that the kernel takes.
const MAX_PATH: usize = 107;

/// Where a listener is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    /// An IP address and a port.
    Tcp(SocketAddr),
    /// The file of a Unix socket.
    Unix(PathBuf),
    /// The `HOST:PORT` of a server whose connections the switch intercepts.
    Intercepted(String),
}

/// Why a text is no address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum AddressError {
    #[error("invalid socket address syntax")]
    Tcp,
    #[error("a Unix socket needs a path that begins with `/`")]
    Relative,
    #[error("the path of a Unix socket has at most {MAX_PATH} bytes")]
    TooLong,
}

/// Returns the path in `unix:/run/memcached.sock`. `None` if `text` is no Unix socket.
///
/// # Errors
/// If the path cannot be that of a socket.
pub fn unix_path(text: &str) -> Result<Option<&Path>, AddressError> {
    let Some(path) = text.strip_prefix(UNIX) else { return Ok(None) };
    match path {
        path if !path.starts_with('/') || path.ends_with('/') => Err(AddressError::Relative),
        path if path.len() > MAX_PATH => Err(AddressError::TooLong),
        path => Ok(Some(Path::new(path))),
    }
}

impl Address {
    /// Returns whether listeners at both addresses would be in each other's way. `[::]` takes the addresses of IPv4, too.
    pub fn overlaps(&self, other: &Self) -> bool {
        if let (Self::Intercepted(server), Self::Tcp(own)) | (Self::Tcp(own), Self::Intercepted(server)) =
            (self, other)
        {
            return own.ip().is_unspecified() && server.ends_with(&format!(":{}", own.port()));
        }
        let (Some(one), Some(other)) = (self.tcp(), other.tcp()) else { return self == other };
        let covers =
            |all: SocketAddr, one: SocketAddr| all.ip().is_unspecified() && (all.is_ipv6() || one.is_ipv4());
        one.port() == other.port()
            && one.port() != 0
            && (one == other || covers(one, other) || covers(other, one))
    }

    /// Returns the IP address and port. `None` for a Unix socket or an intercepted server.
    pub fn tcp(&self) -> Option<SocketAddr> {
        match self {
            Address::Tcp(address) => Some(*address),
            Address::Unix(_) | Address::Intercepted(_) => None,
        }
    }
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Self {
        Address::Tcp(address)
    }
}

impl FromStr for Address {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        match unix_path(text)? {
            Some(path) => Ok(Address::Unix(path.to_owned())),
            None => text.parse().map(Address::Tcp).map_err(|_| AddressError::Tcp),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::Tcp(address) => address.fmt(f),
            Address::Intercepted(server) => server.fmt(f),
            Address::Unix(path) => write!(f, "{UNIX}{}", path.display()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_read_as_it_is_written() {
        for text in ["127.0.0.1:11211", "[::1]:11211", "unix:/run/smartswitch/web.sock"] {
            assert_eq!(text.parse::<Address>().unwrap().to_string(), text);
        }
        let long = format!("unix:/{}", "x".repeat(MAX_PATH));
        for (text, error) in [
            ("localhost", AddressError::Tcp),
            ("/run/web.sock", AddressError::Tcp),
            ("unix:web.sock", AddressError::Relative),
            ("unix:/run/", AddressError::Relative),
            (&long, AddressError::TooLong),
        ] {
            assert_eq!(text.parse::<Address>(), Err(error), "{text}");
        }
    }
}
