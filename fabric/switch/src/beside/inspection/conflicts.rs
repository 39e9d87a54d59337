//! Finds other hosts that answer ARP for a VIP. The probes of RFC 5227 have no sender's address, so they change no ARP cache.

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd as _;
use std::time::{Duration, Instant};

use fabric_dataplane::packet::arp::{self, Arp, Operation};
use fabric_dataplane::packet::{EtherType, MacAddr, ethernet};
use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{LinkAddr, bind};
use parking_lot::Mutex;
use socket2::{Domain, Socket, Type};

/// Number of probes for each VIP. With a single one, a lost frame would hide a conflict.
const PROBES: usize = 2;
/// Time for which replies are awaited after a probe.
const REPLY_TIMEOUT: Duration = Duration::from_millis(250);
/// The length of a frame with an ARP packet, without padding.
const FRAME_LEN: usize = ethernet::HEADER_LEN + arp::LEN;

/// The socket of [`open_early`].
static EARLY: Mutex<Option<Socket>> = Mutex::new(None);

/// A VIP that another station answers for.
pub(super) struct Conflict {
    pub(super) vip: Ipv4Addr,
    pub(super) problem: String,
    pub(super) remedy: String,
}

/// Opens the socket for the next call of [`find`], in a process that is about to give up `CAP_NET_RAW`.
pub(super) fn open_early() {
    *EARLY.lock() = open().ok();
}

fn open() -> io::Result<Socket> {
    Socket::new(Domain::PACKET, Type::RAW, Some(i32::from(EtherType::ARP.0.to_be()).into()))
}

/// Probes for the VIPs at an interface, and returns at most one conflict for each. Blocks for half a second.
pub(super) fn find(interface: &str, vips: &[Ipv4Addr]) -> io::Result<Vec<Conflict>> {
    if vips.is_empty() {
        return Ok(Vec::new());
    }
    let links: BTreeMap<String, LinkAddr> = getifaddrs()?
        .filter_map(|link| Some((link.interface_name, *link.address?.as_link_addr()?)))
        .collect();
    let link = links.get(interface).ok_or(io::ErrorKind::NotFound)?;
    let socket = EARLY.lock().take().map_or_else(open, Ok)?;
    bind(socket.as_raw_fd(), link)?;
    let own = MacAddr(link.addr().unwrap_or_default());
    let mut owners = BTreeMap::new();
    socket.set_write_timeout(Some(REPLY_TIMEOUT))?;
    for _ in 0..PROBES {
        for vip in vips {
            socket.send(&probe(own, *vip))?;
        }
        receive(&socket, |frame| {
            if let Some((vip, mac)) = parse_reply(frame, own).filter(|(vip, _)| vips.contains(vip)) {
                // Of several stations the lowest is named, so that the message stays the same.
                let lowest = owners.entry(vip).or_insert(mac.0);
                *lowest = mac.0.min(*lowest);
            }
        })?;
    }
    let local_name =
        |mac| links.iter().find(|(_, link)| link.addr() == Some(mac)).map(|(name, _)| name.as_str());
    Ok(owners.into_iter().map(|(vip, mac)| describe(vip, MacAddr(mac), local_name(mac))).collect())
}

fn probe(own: MacAddr, vip: Ipv4Addr) -> [u8; FRAME_LEN] {
    let mut frame = [0; FRAME_LEN];
    ethernet::set_destination(&mut frame, MacAddr::BROADCAST);
    ethernet::set_source(&mut frame, own);
    frame[ethernet::ADDRESSES_LEN..ethernet::HEADER_LEN].copy_from_slice(&EtherType::ARP.0.to_be_bytes());
    let request = Arp {
        operation: Operation::Request,
        sender_mac: own,
        sender: Ipv4Addr::UNSPECIFIED,
        target_mac: MacAddr::default(),
        target: vip,
    };
    request.write(&mut frame[ethernet::HEADER_LEN..]);
    frame
}

/// Calls `each` with the frames that arrive within [`REPLY_TIMEOUT`].
fn receive(mut socket: &Socket, mut each: impl FnMut(&[u8])) -> io::Result<()> {
    let deadline = Instant::now() + REPLY_TIMEOUT;
    let mut frame = [0; FRAME_LEN];
    while let Some(left) = deadline.checked_duration_since(Instant::now()) {
        // A timeout of zero would mean none.
        socket.set_read_timeout(Some(left.max(Duration::from_millis(1))))?;
        match socket.read(&mut frame) {
            Ok(len) => each(&frame[..len]),
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Returns the sender's addresses, if the frame is another station's reply to `own`.
fn parse_reply(frame: &[u8], own: MacAddr) -> Option<(Ipv4Addr, MacAddr)> {
    let reply = Arp::parse(frame.get(ethernet::HEADER_LEN..)?).ok()??;
    if reply.operation != Operation::Reply || reply.target_mac != own || reply.sender_mac == own {
        return None;
    }
    Some((reply.sender, reply.sender_mac))
}

/// `local_name` is the interface of this host that has `mac`, if there is one.
fn describe(vip: Ipv4Addr, mac: MacAddr, local_name: Option<&str>) -> Conflict {
    let (station, remedy) = match local_name {
        Some(name) => (format!("this host's interface {name}"), format!("run `sysctl -w net/ipv4/conf/{name}/arp_ignore=1`")),
        None => (
            "another host".to_owned(),
            "on a server of the pool, run `sysctl -w net.ipv4.conf.all.arp_ignore=1 net.ipv4.conf.all.arp_announce=2`, \
             or else choose a free address, or set `manage_vips = false` in [dataplane] if keepalived moves this one"
                .to_owned(),
        ),
    };
    let problem = format!("{station} ({mac}) answers ARP for the VIP {vip}, so clients may miss the node");
    Conflict { vip, problem, remedy }
}
