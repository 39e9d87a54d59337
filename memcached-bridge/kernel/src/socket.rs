//! Asks the kernel about a TCP socket (sock_diag(7)), and tells a client that its socket is gone.

use std::io;
use std::net::{SocketAddr, SocketAddrV4};

use fabric_netlink::{Netlink, attribute, u32_at};
use nix::libc;
use nix::sys::socket::{setsockopt, sockopt};
use socket2::{Domain, SockAddr, Socket, Type};

use crate::bypass::Segments;

const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// The attribute with `struct tcp_info`.
const INET_DIAG_INFO: u16 = 2;
/// The size of `struct inet_diag_msg`.
const MESSAGE_BYTES: usize = 72;
/// Bits of `tcpi_options`.
const STAMPS_AND_SACK: u8 = 1 | 2;

// Offsets in `struct tcp_info`.
const OPTIONS: usize = 5;
const WINDOW_SCALES: usize = 6;
const SND_MSS: usize = 16;
const SEGS_OUT: usize = 136;
const SEGS_IN: usize = 140;

/// The identity of a connected socket.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SocketId {
    pub(crate) client: SocketAddrV4,
    pub(crate) server: SocketAddrV4,
    cookie: u64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Facts {
    /// The kernel's id of the socket.
    pub(crate) cookie: u64,
    /// The most bytes of data in a segment to the client.
    pub(crate) mss: u32,
    /// The client's windows are shifted by so many bits.
    pub(crate) window_scale: u8,
}

/// A netlink socket that describes TCP sockets.
pub(crate) struct Diagnostics(Netlink);

impl SocketId {
    /// Returns `None` unless the socket is connected to another machine over IPv4.
    pub(crate) fn of(socket: &Socket) -> Option<Self> {
        let ipv4 = |address: SockAddr| match address.as_socket()? {
            SocketAddr::V4(address) => Some(address),
            SocketAddr::V6(address) => {
                Some(SocketAddrV4::new(address.ip().to_ipv4_mapped()?, address.port()))
            }
        };
        let (client, server) = (ipv4(socket.peer_addr().ok()?)?, ipv4(socket.local_addr().ok()?)?);
        let is_remote = client.ip() != server.ip() && !client.ip().is_loopback();
        is_remote.then_some(Self { client, server, cookie: socket.cookie().ok()? })
    }
}

/// Sends a SYN with the addresses of a socket that is gone, and repeats it while the returned socket is open.
///
/// A client that still has the connection answers with an acknowledgement. That gets a reset with the client's own sequence number,
/// so no translation is needed (RFC 9293, section 3.5.1).
pub(crate) fn probe(client: SocketAddrV4, server: SocketAddrV4) -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM.nonblocking(), None)?;
    // Only a socket in repair mode can bind to a listener's port.
    setsockopt(&socket, sockopt::TcpRepair, &1)?;
    socket.bind(&server.into())?;
    setsockopt(&socket, sockopt::TcpRepair, &0)?;
    // A new listener must be able to take the port.
    socket.set_reuse_address(true)?;
    match socket.connect(&client.into()) {
        Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => Err(error),
        _ => Ok(socket),
    }
}

impl Diagnostics {
    pub(crate) fn open() -> io::Result<Self> {
        Netlink::open(libc::NETLINK_SOCK_DIAG).map(Self)
    }

    /// Returns the facts of a socket. It is an error if the socket has no time stamps or no selective acknowledgements.
    pub(crate) fn facts(&mut self, id: SocketId) -> io::Result<Facts> {
        let read =
            |info: &[u8]| Some((*info.get(OPTIONS)?, *info.get(WINDOW_SCALES)?, u32_at(info, SND_MSS)?));
        let Some((options, scales, mss)) = self.tcp_info(id)?.and_then(read) else {
            return Err(io::Error::other(
                "the kernel does not describe its socket; is the module tcp_diag missing?",
            ));
        };
        if options & STAMPS_AND_SACK != STAMPS_AND_SACK {
            return Err(io::Error::other("it has no TCP timestamps, or no selective acknowledgements"));
        }
        Ok(Facts { cookie: id.cookie, mss, window_scale: scales & 15 })
    }

    /// Returns how many segments a socket has received and sent. `None` if its connection has ended.
    pub(crate) fn segments(&mut self, id: SocketId) -> Option<Segments> {
        let info = self.tcp_info(id).ok()??;
        Some([u32_at(info, SEGS_IN)?, u32_at(info, SEGS_OUT)?])
    }

    fn tcp_info(&mut self, SocketId { client, server, cookie }: SocketId) -> io::Result<Option<&[u8]>> {
        let request: [&[u8]; 10] = [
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
        let reply = self.0.request(SOCK_DIAG_BY_FAMILY, &request.concat(), SOCK_DIAG_BY_FAMILY)?;
        Ok(reply.and_then(|reply| attribute(reply.get(MESSAGE_BYTES..)?, INET_DIAG_INFO)))
    }
}
