//! Reads the kernel's state over netlink. Starting `nft` or `ip` each second would cost far more.

use std::io;
use std::net::SocketAddrV4;

use fabric_dataplane::intercept::nftables::{self, MARK, SIGHTINGS, TABLE};
use fabric_dataplane::intercept::{Path, Sighting};
use fabric_netlink::{Netlink, attribute, attributes, encode};
use nix::libc::{self, NETLINK_NETFILTER, NETLINK_ROUTE};

/// The size of `struct nfgenmsg`, which begins with the protocol family.
const NETFILTER_HEADER: usize = 4;
/// The size of `struct fib_rule_hdr`, which begins with the protocol family.
const RULE_HEADER: usize = 12;
const FRA_FWMARK: u16 = 10;

// From `linux/netfilter/nf_tables.h`.
const GET_ELEMENTS: u16 = (libc::NFNL_SUBSYS_NFTABLES << 8 | libc::NFT_MSG_GETSETELEM) as u16;
const LIST_TABLE: u16 = 1;
const LIST_SET: u16 = 2;
const LIST_ELEMENTS: u16 = 3;
const ELEMENT_KEY: u16 = 1;
const DATA_VALUE: u16 = 1;

// From `linux/netfilter/nfnetlink_conntrack.h`.
const NEW_CONNECTION: u16 = (libc::NFNL_SUBSYS_CTNETLINK << 8) as u16;
const GET_CONNECTION: u16 = NEW_CONNECTION + 1;
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_STATUS: u16 = 3;
const IPS_DST_NAT: u32 = 1 << 5;

/// Returns the sightings of both tables.
pub(super) fn sightings() -> io::Result<Vec<(Path, Sighting)>> {
    let path = |(_, element): (u16, &[u8])| {
        nftables::path_of(attribute(attribute(element, ELEMENT_KEY)?, DATA_VALUE)?)
    };
    let mut found = Vec::new();
    for family in [libc::NFPROTO_IPV4, libc::NFPROTO_BRIDGE] {
        for (set, sighting) in SIGHTINGS {
            let names = encode(&[(LIST_TABLE, TABLE.as_bytes()), (LIST_SET, set.as_bytes())]);
            Netlink::open(NETLINK_NETFILTER)?.dump(
                GET_ELEMENTS,
                &request(family, NETFILTER_HEADER, &names),
                |reply| {
                    let elements =
                        reply.get(NETFILTER_HEADER..).and_then(|reply| attribute(reply, LIST_ELEMENTS));
                    found.extend(
                        attributes(elements.unwrap_or_default())
                            .filter_map(path)
                            .map(|path| (path, sighting)),
                    );
                },
            )?;
        }
    }
    Ok(found)
}

/// Returns the number of routing rules for the [`MARK`].
pub(super) fn routing_rules() -> io::Result<usize> {
    let mut count = 0;
    Netlink::open(NETLINK_ROUTE)?.dump(
        libc::RTM_GETRULE,
        &request(libc::AF_INET, RULE_HEADER, &[]),
        |rule| {
            let mark = rule.get(RULE_HEADER..).and_then(|rule| attribute(rule, FRA_FWMARK));
            count += usize::from(mark == Some(&MARK.to_ne_bytes()));
        },
    )?;
    Ok(count)
}

/// Returns whether this machine has translated the destination of a TCP connection. `None` if conntrack does not know the connection.
pub(super) fn is_translated(from: SocketAddrV4, to: SocketAddrV4) -> Option<bool> {
    // The request would load the module.
    std::fs::metadata("/proc/sys/net/netfilter/nf_conntrack_count").ok()?;
    // The attributes of a tuple are numbered from 1.
    let numbered = |values: &[&[u8]]| encode(&Vec::from_iter((1..).zip(values.iter().copied())));
    let addresses = numbered(&[&from.ip().octets(), &to.ip().octets()]);
    let ports = numbered(&[&[libc::IPPROTO_TCP as u8], &from.port().to_be_bytes(), &to.port().to_be_bytes()]);
    let tuple = encode(&[(CTA_TUPLE_ORIG, &numbered(&[&addresses, &ports]))]);
    let mut netlink = Netlink::open(NETLINK_NETFILTER).ok()?;
    let reply = netlink
        .request(GET_CONNECTION, &request(libc::AF_INET, NETFILTER_HEADER, &tuple), NEW_CONNECTION)
        .ok()??;
    let status = attribute(reply.get(NETFILTER_HEADER..)?, CTA_STATUS)?;
    Some(u32::from_be_bytes(*status.first_chunk()?) & IPS_DST_NAT != 0)
}

fn request(family: i32, header_len: usize, attributes: &[u8]) -> Vec<u8> {
    let mut request = vec![0; header_len];
    request[0] = family as u8;
    request.extend(attributes);
    request
}
