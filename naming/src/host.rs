//! The address of a machine as people configure it: an IP address or a DNS name. Nothing here resolves a name.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::str::FromStr;

/// Maximum length of a DNS name without its final dot (RFC 1035, section 2.3.4).
const MAX_NAME_BYTES: usize = 253;
/// Maximum length of one label of a DNS name.
const MAX_LABEL_BYTES: usize = 63;

/// A DNS name in lower case. It keeps a final dot, which turns the resolver's search list off.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DnsName(String);

/// An IP address or a DNS name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Host {
    /// An IP address.
    Ip(IpAddr),
    /// A DNS name.
    Name(DnsName),
}

/// A host with a port: `10.0.1.254:6364`, `[fd00::1]:6364` or `rack1.example:6364`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HostPort {
    /// An IP address with a port.
    Socket(SocketAddr),
    /// A DNS name with a port.
    Name(DnsName, u16),
}

/// The text is not a host, or lacks its port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum HostError {
    #[error("the host is neither an IP address nor a DNS name")]
    Host,
    #[error("the port is missing or invalid")]
    Port,
}

/// Returns whether a URL parser has guessed the IPv4 address `host`, which `url` does not contain. It reads `10.0.11` as 10.0.0.11,
/// and `010.0.0.1` as 8.0.0.1.
pub fn is_guessed(host: &str, url: &str) -> bool {
    host.parse::<Ipv4Addr>().is_ok() && !url.contains(host)
}

impl DnsName {
    /// Returns the name.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Host {
    /// Returns the host with a port.
    pub fn with_port(&self, port: u16) -> HostPort {
        match self {
            Self::Ip(ip) => HostPort::Socket(SocketAddr::new(*ip, port)),
            Self::Name(name) => HostPort::Name(name.clone(), port),
        }
    }
}

impl HostPort {
    /// Returns the host.
    pub fn host(&self) -> Host {
        match self {
            Self::Socket(address) => Host::Ip(address.ip()),
            Self::Name(name, _) => Host::Name(name.clone()),
        }
    }

    /// Returns the port.
    pub fn port(&self) -> u16 {
        match self {
            Self::Socket(address) => address.port(),
            Self::Name(_, port) => *port,
        }
    }

    /// Returns the socket address, or `None` for a name.
    pub fn socket_address(&self) -> Option<SocketAddr> {
        match self {
            Self::Socket(address) => Some(*address),
            Self::Name(..) => None,
        }
    }
}

impl From<SocketAddr> for HostPort {
    fn from(address: SocketAddr) -> Self {
        Self::Socket(address)
    }
}

impl FromStr for DnsName {
    type Err = HostError;

    fn from_str(text: &str) -> Result<Self, HostError> {
        let text = text.to_ascii_lowercase();
        let name = text.trim_suffix('.');
        let is_label = |label: &str| {
            (1..=MAX_LABEL_BYTES).contains(&label.len())
                && label.trim_matches('-') == label
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        // The C library would read a mistyped address, such as `10.0.1` or `0x7f`, as another address.
        let last = name.rsplit('.').next().unwrap_or(name);
        let (digits, radix) = last.strip_prefix("0x").map_or((last, 10), |digits| (digits, 16));
        let is_number = digits.chars().all(|digit| digit.is_digit(radix));
        if name.len() > MAX_NAME_BYTES || is_number || !name.split('.').all(is_label) {
            return Err(HostError::Host);
        }
        Ok(Self(text))
    }
}

impl FromStr for Host {
    type Err = HostError;

    fn from_str(text: &str) -> Result<Self, HostError> {
        text.parse().map(Self::Ip).or_else(|_| text.parse().map(Self::Name))
    }
}

impl FromStr for HostPort {
    type Err = HostError;

    fn from_str(text: &str) -> Result<Self, HostError> {
        if let Ok(address) = text.parse() {
            return Ok(Self::Socket(address));
        }
        let (name, port) = text.rsplit_once(':').ok_or(HostError::Port)?;
        let port = port.parse().ok().filter(|_| !port.starts_with('+')).ok_or(HostError::Port)?;
        Ok(Self::Name(name.parse()?, port))
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(ip) => ip.fmt(f),
            Self::Name(name) => name.0.fmt(f),
        }
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Socket(address) => address.fmt(f),
            Self::Name(name, port) => write!(f, "{}:{port}", name.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_and_names_read_back_and_mistyped_addresses_are_no_names() {
        for text in ["10.0.1.254:6364", "[fd00::1]:1", "[fe80::1%2]:1", "a:1", "1a.b-c.example.:65535"] {
            assert_eq!(text.parse::<HostPort>().unwrap().to_string(), text);
        }
        for host in ["", ".", "10.0.1", "10.0.1.256", "0X7f", "fd00::1", "a..b", "-a", "a b", "ä", "http://a"]
        {
            assert_eq!(format!("{host}:1").parse::<HostPort>(), Err(HostError::Host), "{host}");
        }
        for text in ["a", "a:", "a:+1", "a:65536", "10.0.1.254"] {
            assert_eq!(text.parse::<HostPort>(), Err(HostError::Port), "{text}");
        }
        assert!(["a".repeat(64), "a.".repeat(128)].iter().all(|long| long.parse::<Host>().is_err()));
    }
}
