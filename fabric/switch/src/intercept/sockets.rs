//! Sockets with addresses of other machines: see `IP_TRANSPARENT` in ip(7).

use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, SocketAddrV4};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use fabric_dataplane::intercept::nftables::{CLAIM_TO, MARK};
use fabric_dataplane::intercept::{RELAY_PORTS, RELAY_TTL};
use socket2::{Domain, SockRef, Socket, TcpKeepalive, Type};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;

/// Connections that wait to be accepted, at most.
const BACKLOG: u32 = 1024;
/// How long a server may take to accept a connection.
const CONNECT: Duration = Duration::from_secs(5);
/// How long a probe may take. This allows for a lost SYN.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Ports that are tried for one connection.
const ATTEMPTS: usize = 64;
/// The time after which the kernel probes a silent connection. Once the interception has ended, the node hears nothing more of a
/// server, so only this frees a relayed connection. The probes also keep it known to the nodes on its path.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// Listens at the address of a server. Its connections are reset unless they are [closed in order](super::closing).
pub(super) fn listen(server: SocketAddrV4) -> io::Result<TcpListener> {
    let socket = bound(server.into())?;
    SockRef::from(&socket).set_linger(Some(Duration::ZERO))?;
    socket.listen(BACKLOG)
}

/// Connects to a server from the node's own address.
pub(super) async fn probe(server: SocketAddrV4) -> io::Result<TcpStream> {
    timeout(PROBE_TIMEOUT, TcpStream::connect(server)).await?
}

/// Connects to `server` from the address of `client`, and one of the [`RELAY_PORTS`]. The packets leave by `interface`, if there is one.
/// `claim` gets the source before the first packet is sent.
pub(super) async fn connect(
    client: SocketAddrV4,
    server: SocketAddr,
    interface: Option<&str>,
    claim: impl Fn(SocketAddrV4) -> io::Result<()>,
) -> io::Result<TcpStream> {
    // Nodes begin at random ports, because several may relay for one client, one after another.
    static NEXT: LazyLock<AtomicUsize> = LazyLock::new(|| (RandomState::new().hash_one(0) as usize).into());
    let next = || RELAY_PORTS.start + (NEXT.fetch_add(1, Ordering::Relaxed) % RELAY_PORTS.len()) as u16;
    for port in std::iter::repeat_with(next).filter(|port| *port != client.port()).take(ATTEMPTS) {
        let attempt = async {
            let source = SocketAddrV4::new(*client.ip(), port);
            let socket = bound(source.into())?;
            socket.bind_device(interface.map(str::as_bytes))?;
            SockRef::from(&socket).set_ttl_v4(RELAY_TTL.into())?;
            claim(source)?;
            timeout(CONNECT, socket.connect(server)).await?
        };
        match attempt.await {
            Err(error) if matches!(error.kind(), ErrorKind::AddrInUse | ErrorKind::AddrNotAvailable) => {}
            outcome => return outcome,
        }
    }
    Err(io::Error::other(format!("no port is free for a connection from {} to {server}", client.ip())))
}

/// Claims `source` in the rules of the Linux bridges. The kernel has applied them when this returns.
pub(super) fn send_claim(source: SocketAddrV4, bridge: &str) -> io::Result<()> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
    socket.set_ip_transparent_v4(true)?;
    socket.set_broadcast(true)?;
    socket.bind(&source.into())?;
    let sent = socket.set_mark(MARK).and_then(|()| socket.bind_device(Some(bridge.as_bytes())));
    if let Err(error) = sent.and_then(|()| socket.send_to(&[], &CLAIM_TO.into())) {
        // Only a connection that comes back through the bridge needs its claim.
        tracing::debug!(%error, bridge, "the source of a relayed connection is not claimed");
    }
    Ok(())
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
