//! Asks the kernel what a TCP socket has agreed with its peer: see sock_diag(7).

use std::io::{self, Read as _};
use std::net::{SocketAddr, SocketAddrV4};

use nix::libc;
use socket2::{Domain, SockAddr, Socket, Type};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// The attribute with `struct tcp_info`.
const INET_DIAG_INFO: u16 = 2;
/// Bytes of `struct nlmsghdr` with `struct inet_diag_req_v2`, and with `struct inet_diag_msg`.
const REQUEST_BYTES: u32 = 16 + 56;
const REPLY_BYTES: usize = 16 + 72;
/// Bits of `tcpi_options`.
const STAMPS_AND_SACK: u8 = 1 | 2;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Facts {
    /// The kernel's id of the socket.
    pub(crate) cookie: u64,
    /// The most bytes of data in a segment to the client.
    pub(crate) mss: u32,
    /// The client's windows are shifted by so many bits.
    pub(crate) window_scale: u8,
}

/// Returns the addresses of client and server, if the socket is connected to another machine over IPv4.
pub(crate) fn addresses(socket: &Socket) -> Option<(SocketAddrV4, SocketAddrV4)> {
    let ipv4 = |address: SockAddr| match address.as_socket()? {
        SocketAddr::V4(address) => Some(address),
        SocketAddr::V6(address) => Some(SocketAddrV4::new(address.ip().to_ipv4_mapped()?, address.port())),
    };
    let (client, server) = (ipv4(socket.peer_addr().ok()?)?, ipv4(socket.local_addr().ok()?)?);
    (client.ip() != server.ip() && !client.ip().is_loopback()).then_some((client, server))
}

/// Returns the facts of a socket. It is an error if the socket has no time stamps or no selective acknowledgements.
pub(crate) fn facts(socket: &Socket, client: SocketAddrV4, server: SocketAddrV4) -> io::Result<Facts> {
    let cookie = socket.cookie()?;
    let request: [&[u8]; 14] = [
        &REQUEST_BYTES.to_ne_bytes(),
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &(libc::NLM_F_REQUEST as u16).to_ne_bytes(),
        &[0; 8],
        &[libc::AF_INET as u8, libc::IPPROTO_TCP as u8, 1 << (INET_DIAG_INFO - 1), 0],
        // In any state.
        &[0xff; 4],
        &server.port().to_be_bytes(),
        &client.port().to_be_bytes(),
        &server.ip().octets(),
        &[0; 12],
        &client.ip().octets(),
        &[0; 12],
        // On any interface.
        &[0; 4],
        &cookie.to_le_bytes(),
    ];
    let protocol = Some(libc::NETLINK_SOCK_DIAG.into());
    let mut netlink = Socket::new(Domain::from(libc::AF_NETLINK), Type::DGRAM.nonblocking(), protocol)?;
    // The kernel answers before the call returns.
    netlink.send(&request.concat())?;
    let mut reply = [0; 2048];
    let len = netlink.read(&mut reply)?;
    let Some(&[_, _, _, _, _, options, scales, .., a, b, c, d]) = tcp_info(&reply[..len]) else {
        return Err(io::Error::other(
            "the kernel does not describe its socket; is the module tcp_diag missing?",
        ));
    };
    if options & STAMPS_AND_SACK != STAMPS_AND_SACK {
        return Err(io::Error::other("it has no TCP time stamps, or no selective acknowledgements"));
    }
    Ok(Facts { cookie, mss: u32::from_ne_bytes([a, b, c, d]), window_scale: scales & 15 })
}

/// Returns `struct tcp_info` up to `tcpi_snd_mss`.
fn tcp_info(reply: &[u8]) -> Option<&[u8; 20]> {
    let number = |at: usize| Some(u16::from_ne_bytes(*reply.get(at..)?.first_chunk()?));
    number(4).filter(|kind| *kind == SOCK_DIAG_BY_FAMILY)?;
    let mut at = REPLY_BYTES;
    while number(at + 2)? != INET_DIAG_INFO {
        at += usize::from(number(at)?).max(4).next_multiple_of(4);
    }
    reply.get(at + 4..)?.first_chunk()
}
