//! Asks the kernel who owns one TCP socket: see sock_diag(7).

use std::net::{IpAddr, SocketAddr};

use fabric_netlink::{Netlink, u32_at};
use nix::libc;

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const TCP_ESTABLISHED: u8 = 1;

// Offsets in `struct inet_diag_msg`.
const STATE: usize = 1;
const USER: usize = 64;
const INODE: usize = 68;

/// Returns the user whose TCP connection goes from `client` to `server`. `None` if the client is not on this machine or has closed, or
/// if the kernel does not tell.
pub(super) fn socket_user(client: SocketAddr, server: SocketAddr) -> Option<u32> {
    let (family, source) = encode(client.ip());
    let (server_family, destination) = encode(server.ip());
    if family != server_family {
        return None;
    }
    // `struct inet_diag_req_v2`
    let request: [&[u8]; 8] = [
        &[family, libc::IPPROTO_TCP as u8, 0, 0],
        &(1u32 << TCP_ESTABLISHED).to_ne_bytes(),
        &client.port().to_be_bytes(),
        &server.port().to_be_bytes(),
        &source,
        &destination,
        // On any interface.
        &[0; 4],
        // With any cookie.
        &[0xff; 8],
    ];
    let mut netlink = Netlink::open(libc::NETLINK_SOCK_DIAG).ok()?;
    let reply = netlink.request(SOCK_DIAG_BY_FAMILY, &request.concat(), SOCK_DIAG_BY_FAMILY).ok()??;
    // Without such a connection, the kernel describes a listener at the client's port. It shows closed sockets as those of root, and
    // without an inode.
    if *reply.get(STATE)? != TCP_ESTABLISHED || u32_at(reply, INODE)? == 0 {
        return None;
    }
    u32_at(reply, USER)
}

/// Returns the family of an address, and its bytes as `struct inet_diag_sockid` has them.
fn encode(address: IpAddr) -> (u8, [u8; 16]) {
    match address.to_canonical() {
        IpAddr::V4(address) => {
            let mut bytes = [0; 16];
            bytes[..4].copy_from_slice(&address.octets());
            (libc::AF_INET as u8, bytes)
        }
        IpAddr::V6(address) => (libc::AF_INET6 as u8, address.octets()),
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn only_an_open_connection_has_a_user() {
        let ipv4 = TcpListener::bind("127.0.0.1:0").unwrap();
        for listener in [ipv4].into_iter().chain(TcpListener::bind("[::1]:0")) {
            let server = listener.local_addr().unwrap();
            let stream = TcpStream::connect(server).unwrap();
            let client = stream.local_addr().unwrap();
            assert_eq!(socket_user(client, server), Some(nix::unistd::geteuid().as_raw()));
            assert_eq!(socket_user(server, SocketAddr::new(client.ip(), 1)), None, "a listener");
            assert_eq!(socket_user(SocketAddr::from(([127, 0, 0, 2], client.port())), server), None);
            drop(stream);
            assert_eq!(socket_user(client, server), None);
        }
    }
}
