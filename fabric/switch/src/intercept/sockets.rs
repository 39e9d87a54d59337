//! Sockets with addresses of other machines: see `IP_TRANSPARENT` in ip(7).

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, SocketAddrV4};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use fabric_dataplane::intercept::{RELAY_PORTS, RELAY_TTL};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;

/// Connections that wait to be accepted, at most.
const BACKLOG: u32 = 1024;
/// How long a server may take to accept a connection.
const CONNECT: Duration = Duration::from_secs(5);
/// Ports that are tried for one connection.
const ATTEMPTS: usize = 64;
/// The time after which the kernel probes a silent connection. Once the interception has ended, the node hears nothing more of its
/// peer, so only this frees the connection.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// Listens at the address of a server.
pub(super) fn listen(server: SocketAddrV4) -> io::Result<TcpListener> {
    bound(server.into())?.listen(BACKLOG)
}

/// Connects to `server` from the address of `client`, and one of the [`RELAY_PORTS`]. The packets leave by `interface`, if there is one.
pub(super) async fn connect(
    client: SocketAddr,
    server: SocketAddr,
    interface: Option<&str>,
) -> io::Result<TcpStream> {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    let next = || RELAY_PORTS.start + (NEXT.fetch_add(1, Ordering::Relaxed) % RELAY_PORTS.len()) as u16;
    for port in std::iter::repeat_with(next).filter(|port| *port != client.port()).take(ATTEMPTS) {
        let attempt = async {
            let socket = bound(SocketAddr::new(client.ip(), port))?;
            socket.bind_device(interface.map(str::as_bytes))?;
            SockRef::from(&socket).set_ttl_v4(RELAY_TTL.into())?;
            timeout(CONNECT, socket.connect(server)).await?
        };
        match attempt.await {
            Err(error) if matches!(error.kind(), ErrorKind::AddrInUse | ErrorKind::AddrNotAvailable) => {}
            outcome => return outcome,
        }
    }
    Err(io::Error::other(format!("no port is free for a connection from {} to {server}", client.ip())))
}

fn bound(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    let options = SockRef::from(&socket);
    options.set_ip_transparent_v4(true)?;
    options.set_reuse_address(true)?;
    options.set_tcp_nodelay(true)?;
    options.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE / 3))?;
    socket.bind(address)?;
    Ok(socket)
}
