//! Socket options, and the TLS stream.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::time::Duration;

use nix::sys::socket::{SetSockOpt, setsockopt, sockopt};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::BufReader;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio_rustls::TlsStream;

use crate::config::Config;
use crate::connection::Connection;
use crate::error::StreamError;

/// The throughput that the window of one connection allows: 10 Gbit/s.
const BYTES_PER_S: f64 = 1.25e9;
/// The window that Linux reaches by itself with its default settings.
const DEFAULT_WINDOW_BYTES: usize = 3 << 20;
/// The largest socket buffer that is requested. Linux doubles it, so it allows 10 Gbit/s at more than 20 ms.
const MAX_BUFFER_BYTES: usize = 16 << 20;
/// Bytes that wait in a socket and are not in flight yet. They are wasted when a reply is cancelled.
const UNSENT_BYTES: u32 = 512 << 10;
/// Bytes that one system call reads. Without a buffer, rustls would read a few KiB at a time.
const READ_BYTES: usize = 128 << 10;
/// Encrypted bytes that one system call writes. It has room for 256 KiB with their header.
pub(super) const WRITE_BYTES: usize = 272 << 10;
/// `TC_PRIO_BULK`: queueing disciplines with bands send other packets first.
const PRIORITY: u32 = 2;
/// The pause between unanswered keep-alives. Several must fit into the timeout, because one may be lost.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
const BACKLOG: u32 = 1024;

pub(super) type Tls = Box<TlsStream<BufReader<TcpStream>>>;

/// Listens as the UDP socket does: the unspecified IPv6 address serves IPv4 too.
pub(super) fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = new(address)?;
    if address.is_ipv6() {
        SockRef::from(&socket).set_only_v6(false)?;
    }
    socket.set_reuseaddr(true)?;
    enlarge(&socket, MAX_BUFFER_BYTES, sockopt::SndBufForce, sockopt::SndBuf, "wmem_max");
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Prepares an accepted connection, which sends replies.
pub(super) fn accepted(tcp: TcpStream, config: &Config) -> io::Result<BufReader<TcpStream>> {
    let socket = SockRef::from(&tcp);
    configure(&socket, config)?;
    socket.set_tcp_notsent_lowat(UNSENT_BYTES)?;
    socket.set_priority(PRIORITY)?;
    Ok(BufReader::new(tcp))
}

/// Opens a connection that receives replies from a peer that is `round_trip` away. It comes from the address `local`, as the
/// endpoint's QUIC packets do.
pub(super) async fn connect(
    local: IpAddr,
    address: SocketAddr,
    round_trip: Duration,
    config: &Config,
) -> io::Result<BufReader<TcpStream>> {
    let socket = new(address)?;
    if !local.is_unspecified() {
        setsockopt(&socket, sockopt::IpBindAddressNoPort, &true)?;
        socket.bind((local.to_canonical(), 0).into())?;
    }
    configure(&SockRef::from(&socket), config)?;
    // Only the dialer has a timeout for unacknowledged data. At the sender of a reply, it would cut off a reader that is merely slow.
    SockRef::from(&socket).set_tcp_user_timeout(Some(Duration::from_millis(config.idle_timeout_ms)))?;
    // A fixed receive buffer turns autotuning off, and fills up completely while a reader pauses. So only distant peers get one.
    let window = (BYTES_PER_S * round_trip.as_secs_f64()) as usize;
    if window > DEFAULT_WINDOW_BYTES {
        enlarge(&socket, window.min(MAX_BUFFER_BYTES), sockopt::RcvBufForce, sockopt::RcvBuf, "rmem_max");
    }
    Ok(BufReader::with_capacity(READ_BYTES, socket.connect(address).await?))
}

fn new(address: SocketAddr) -> io::Result<TcpSocket> {
    if address.is_ipv6() { TcpSocket::new_v6() } else { TcpSocket::new_v4() }
}

/// Keep-alives find a path on which only TCP is blocked, as soon as QUIC would find a dead peer.
fn configure(socket: &SockRef<'_>, config: &Config) -> io::Result<()> {
    let pause = Duration::from_secs((config.idle_timeout_ms / 2000).clamp(1, 3600));
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(pause).with_interval(KEEP_ALIVE_INTERVAL))?;
    socket.set_tcp_nodelay(true)
}

/// Sets the size of a socket buffer, if the process is privileged or the sysctl `limit` allows it. Linux would otherwise set a smaller
/// size than its own tuning reaches.
fn enlarge(
    socket: &impl AsFd,
    bytes: usize,
    privileged: impl SetSockOpt<Val = usize>,
    ordinary: impl SetSockOpt<Val = usize>,
    limit: &str,
) {
    let limit = || std::fs::read_to_string(format!("/proc/sys/net/core/{limit}")).ok()?.trim().parse().ok();
    if setsockopt(socket, privileged, &bytes).is_err() && limit().is_some_and(|limit: usize| limit >= bytes) {
        _ = setsockopt(socket, ordinary, &bytes);
    }
}

/// Waits for I/O on a TCP connection, as long as its QUIC connection lives or has ended by an upgrade.
pub(super) async fn while_connected<T>(
    connection: &Connection,
    io: impl Future<Output = io::Result<T>>,
) -> Result<T, StreamError> {
    let lost = async {
        let error = connection.quic.closed().await;
        if connection.has_ended_by_upgrade() { None } else { Some(error) }
    };
    tokio::select! {
        biased;
        result = io => result.map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => StreamError::CutOff,
            _ => StreamError::Lost(error.to_string().into()),
        }),
        Some(error) = lost => Err(StreamError::lost(&error)),
    }
}
