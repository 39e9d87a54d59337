//! Reads the description of interfaces from the kernel: see rtnetlink(7).

use std::io;

use fabric_dataplane::packet::MacAddr;
use fabric_netlink::{Netlink, attribute, encode, u32_at};
use nix::libc::{
    ARPHRD_ETHER, IFF_LOWER_UP, IFF_UP, IFLA_ADDRESS, IFLA_CARRIER_CHANGES, IFLA_IFNAME, IFLA_INFO_DATA,
    IFLA_INFO_KIND, IFLA_LINKINFO, IFLA_MASTER, IFLA_STATS64, IFLA_XDP, NETLINK_ROUTE, RTM_GETLINK,
    RTM_NEWLINK,
};

/// The size of `struct ifinfomsg`, which precedes the attributes.
const HEADER_LEN: usize = 16;
/// The offset of the interface's link type in the header.
const TYPE_OFFSET: usize = 2;
/// The offset of the interface's index in the header.
const INDEX_OFFSET: usize = 4;
/// The offset of the interface's flags in the header.
const FLAGS_OFFSET: usize = 8;
/// The offset of `tx_dropped` in `struct rtnl_link_stats64`.
const TX_DROPPED_OFFSET: usize = 56;
/// The attribute inside `IFLA_XDP` that has the mode of the XDP program, or 0 if there is none.
const IFLA_XDP_ATTACHED: u16 = 2;
/// The attribute inside a bridge's `IFLA_INFO_DATA` that has its option `nf_call_iptables`.
const IFLA_BR_NF_CALL_IPTABLES: u16 = 36;

/// A network interface of this host.
#[derive(Clone, Debug)]
pub(super) struct Interface {
    pub(super) name: String,
    pub(super) index: u32,
    pub(super) mac: MacAddr,
    /// Whether the interface is set up. It may have no carrier.
    pub(super) is_up: bool,
    /// Whether the interface is up, and has a link. A bridge has one while one of its ports forwards.
    pub(super) has_carrier: bool,
    /// How often the carrier has come or gone.
    pub(super) carrier_changes: u32,
    pub(super) is_ethernet: bool,
    pub(super) is_bridge: bool,
    /// Whether this is a bridge with the option `nf_call_iptables`.
    pub(super) calls_iptables: bool,
    pub(super) has_xdp_program: bool,
    /// The number of frames that the interface has dropped in place of sending them.
    pub(super) tx_dropped: u64,
}

impl Interface {
    /// Returns `None` if no interface has this name.
    pub(super) fn find(name: &str) -> io::Result<Option<Self>> {
        let request = request(IFLA_IFNAME, format!("{name}\0").as_bytes());
        Ok(Netlink::open(NETLINK_ROUTE)?.request(RTM_GETLINK, &request, RTM_NEWLINK)?.and_then(Self::parse))
    }

    /// Returns the ports of this bridge.
    pub(super) fn ports(&self) -> io::Result<Vec<Self>> {
        let mut ports = Vec::new();
        let request = request(IFLA_MASTER, &self.index.to_ne_bytes());
        Netlink::open(NETLINK_ROUTE)?
            .dump(RTM_GETLINK, &request, |reply| ports.extend(Self::parse(reply)))?;
        Ok(ports)
    }

    fn parse(reply: &[u8]) -> Option<Self> {
        let attributes = reply.get(HEADER_LEN..)?;
        let name = attribute(attributes, IFLA_IFNAME)?.strip_suffix(b"\0")?;
        let mac = attribute(attributes, IFLA_ADDRESS).and_then(|bytes| bytes.try_into().ok());
        let info = attribute(attributes, IFLA_LINKINFO).unwrap_or_default();
        let is_bridge = attribute(info, IFLA_INFO_KIND) == Some(b"bridge\0");
        let options = attribute(info, IFLA_INFO_DATA).unwrap_or_default();
        let xdp_mode = attribute(attributes, IFLA_XDP).and_then(|xdp| attribute(xdp, IFLA_XDP_ATTACHED));
        let statistics = attribute(attributes, IFLA_STATS64).unwrap_or_default();
        let tx_dropped = statistics.get(TX_DROPPED_OFFSET..).and_then(<[u8]>::first_chunk);
        let flags = u32_at(reply, FLAGS_OFFSET)?;
        let carrier_changes = attribute(attributes, IFLA_CARRIER_CHANGES).and_then(|bytes| u32_at(bytes, 0));
        Some(Self {
            name: String::from_utf8_lossy(name).into_owned(),
            index: u32_at(reply, INDEX_OFFSET)?,
            mac: mac.map(MacAddr).unwrap_or_default(),
            is_up: flags & IFF_UP as u32 != 0,
            has_carrier: flags & IFF_LOWER_UP as u32 != 0,
            carrier_changes: carrier_changes.unwrap_or(0),
            is_ethernet: reply.get(TYPE_OFFSET..)?.starts_with(&ARPHRD_ETHER.to_ne_bytes()),
            is_bridge,
            calls_iptables: is_bridge && attribute(options, IFLA_BR_NF_CALL_IPTABLES) == Some(&[1]),
            has_xdp_program: xdp_mode.is_some_and(|mode| mode != [0]),
            tx_dropped: tx_dropped.map_or(0, |bytes| u64::from_ne_bytes(*bytes)),
        })
    }
}

/// Returns a request for the interfaces whose attribute `kind` has this value.
fn request(kind: u16, value: &[u8]) -> Vec<u8> {
    [vec![0; HEADER_LEN], encode(&[(kind, value)])].concat()
}
