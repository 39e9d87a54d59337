//! Lists the links and filters that IPv4 packets pass at the ingress hook of an interface.

use std::io;

use aya::programs::{SchedClassifier, TcAttachType};
use fabric_netlink::{Netlink, attribute, u32_at};
use nix::libc::{ETH_P_ALL, ETH_P_IP, NETLINK_ROUTE, RTM_GETTFILTER, TCA_KIND, TCA_OPTIONS};
use nix::net::if_::if_nametoindex;

use crate::clsact::{HEADER_LEN, INGRESS, TCA_CHAIN, request};
use crate::has_links;

/// The offset of a filter's handle in the header.
const HANDLE_OFFSET: usize = 8;
/// The offset of the word in the header that has a filter's priority and protocol.
const INFO_OFFSET: usize = 16;
/// The attribute inside the options of a `bpf` filter that has the program's name.
const TCA_BPF_NAME: u16 = 7;

/// A link or a filter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Program {
    /// The name of the eBPF program, or the kind of another filter, such as `u32`.
    pub name: String,
    /// The priority of a filter. `None` for a link, and for a program that is attached to TCX without one.
    pub priority: Option<u16>,
}

/// Returns the programs in the order in which they run.
///
/// # Errors
/// If the interface is missing, or if it has links and the process lacks `CAP_SYS_ADMIN`.
pub fn ingress_programs(interface: &str) -> io::Result<Vec<Program>> {
    let index = if_nametoindex(interface)?;
    let mut programs = Vec::new();
    if has_links() {
        let (_, links) =
            SchedClassifier::query_tcx(index, TcAttachType::Ingress).map_err(io::Error::other)?;
        programs.extend(links.iter().map(|link| Program { name: text(link.name()), priority: None }));
    }
    // Other chains run only if a filter of chain 0 jumps there.
    let request = request(index, INGRESS, &[(TCA_CHAIN, &0u32.to_ne_bytes())]);
    Netlink::open(NETLINK_ROUTE)?
        .dump(RTM_GETTFILTER, &request, |reply| programs.extend(parse_filter(reply)))?;
    // A filter such as `u32` has many entries.
    programs.dedup();
    Ok(programs)
}

/// Returns `None` for a filter of another protocol, and for the entry without a handle that precedes the filters of each priority.
fn parse_filter(reply: &[u8]) -> Option<Program> {
    let info = u32_at(reply, INFO_OFFSET)?;
    let protocol = i32::from(u16::from_be(info as u16));
    if u32_at(reply, HANDLE_OFFSET)? == 0 || ![ETH_P_ALL, ETH_P_IP].contains(&protocol) {
        return None;
    }
    let attributes = reply.get(HEADER_LEN..)?;
    let mut name = attribute(attributes, TCA_KIND)?;
    if name == b"bpf\0" {
        name = attribute(attribute(attributes, TCA_OPTIONS)?, TCA_BPF_NAME).unwrap_or(name);
    }
    Some(Program { name: text(name), priority: Some((info >> 16) as u16) })
}

fn text(name: &[u8]) -> String {
    String::from_utf8_lossy(name).trim_end_matches('\0').to_owned()
}
