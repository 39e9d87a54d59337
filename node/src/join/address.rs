//! `--address` of `init` and `join`: an address of this machine, an address that NAT forwards to it, or a DNS name.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, ToSocketAddrs as _};
use std::str::FromStr;

use naming::Host;
use node_part::config::machine::own_address;

/// The address of a node for other nodes.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Address {
    /// The host that other nodes connect to.
    pub(super) host: Host,
    /// The host's IP address at the moment.
    pub(super) ip: IpAddr,
    /// Whether an interface of this machine has that IP address.
    pub(super) is_own: bool,
}

impl Address {
    /// Returns the address of one of this machine's interfaces.
    pub(super) fn own(ip: IpAddr) -> Self {
        Self { host: Host::Ip(ip), ip, is_own: true }
    }

    /// Returns the address to listen at. A name may get another address later, so its node listens at all of them.
    pub(super) fn listen(&self) -> IpAddr {
        match self.ip {
            ip if ip.is_loopback() || *self == Self::own(ip) => ip,
            IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        }
    }
}

impl FromStr for Address {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let remedy = "give one IP address or DNS name of this machine, without a port";
        let (ip, host) = match text.parse().map_err(|_| remedy)? {
            Host::Ip(ip) => (ip.to_canonical(), Host::Ip(ip.to_canonical())),
            Host::Name(name) => (resolve(name.as_str())?, Host::Name(name)),
        };
        if ip.is_unspecified() || ip.is_multicast() || ip == Ipv4Addr::BROADCAST {
            return Err(remedy.to_owned());
        }
        Ok(Self { host, ip, is_own: own_address((ip, 0).into()).is_ok() })
    }
}

/// Returns one address of a name. Prefers IPv4.
fn resolve(name: &str) -> Result<IpAddr, String> {
    let found = (name, 0).to_socket_addrs().map_err(|error| format!("cannot resolve the name: {error}"))?;
    let usable = found.map(|address| address.ip()).filter(|ip| !ip.is_loopback() || name == "localhost");
    let remedy = "correct /etc/hosts, or give an IP address";
    usable.min().ok_or_else(|| format!("the name has only a loopback address on this machine; {remedy}"))
}
