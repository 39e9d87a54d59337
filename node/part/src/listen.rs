//! Listeners over TCP and Unix sockets: opens them, and accepts connections also while the system has no room for more. Also says which
//! process has a port, and closes connections without losing their last bytes.

mod address;
mod backlog;
pub mod handover;
mod linger;
mod ports;
mod tcp_info;
mod unix;

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs as _};
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use parking_lot::Mutex;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::{TcpListener, TcpStream, UdpSocket, UnixListener};

pub use address::{Address, AddressError, unix_path};
pub use backlog::{Accepted, Backlog, InUse};
pub use linger::Linger;
pub(crate) use ports::wildcard_owner;
pub use ports::{has_unacknowledged, is_own_address, is_own_port, local_user};
pub use tcp_info::TcpInfo;
pub use unix::{SocketFile, connect as connect_unix};

use crate::systemd;

/// Connections that wait to be accepted, at most. `net.core.somaxconn` may allow fewer.
const BACKLOG: i32 = 1024;
/// The pause after a connection could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);
/// How long a server may take to accept a connection before it counts as away.
const CONNECT: Duration = Duration::from_secs(3);
/// Time for systemd to close its copy of a socket.
const RELEASE: Duration = Duration::from_millis(500);
/// Accepting works again once it has not failed for this long. At the limit of open files, each connection that ends lets
/// one in, and the next one fails.
const SETTLED: Duration = Duration::from_secs(5);

/// The failures of all listeners. They share one cause: the process or the system has no open files or memory left.
static FAILURES: Mutex<Failures> = Mutex::new(Failures { count: 0, last: None });

/// The addresses at which listeners open even while the host lacks them.
static EXPECTED: Mutex<Vec<IpAddr>> = Mutex::new(Vec::new());

/// A socket cannot be opened.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address} ({protocol}) for {purpose}: {source}; {remedy}")]
pub struct ListenError {
    /// Purpose of the socket, such as `memcached`.
    pub purpose: &'static str,
    /// The address.
    pub address: Address,
    /// `tcp`, `udp` or `unix`.
    pub protocol: &'static str,
    /// What to do about it.
    pub remedy: String,
    /// Error of the system.
    pub source: std::io::Error,
}

impl ListenError {
    /// Adds to `source` what to do. `option` is the key or the option that names another address.
    pub fn new(
        purpose: &'static str,
        address: SocketAddr,
        protocol: &'static str,
        option: &str,
        source: std::io::Error,
    ) -> Self {
        let remedy = match source.kind() {
            std::io::ErrorKind::AddrInUse => {
                let port = address.port();
                let owner = ports::owner(protocol, port)
                    .map(|owner| format!("{owner} is using it: stop that process"));
                let owner = owner.unwrap_or_else(|| {
                    let flag = if protocol == "tcp" { "-ltnp" } else { "-lunp" };
                    format!(
                        "another user's process is using it: `sudo ss {flag} 'sport = :{port}'` shows \
                         which; stop that process"
                    )
                });
                format!("{owner}, or choose another address with {option}")
            }
            std::io::ErrorKind::AddrNotAvailable => {
                format!(
                    "no interface of this machine has that address (`ip addr`); choose another with {option}"
                )
            }
            std::io::ErrorKind::PermissionDenied => {
                format!("ports below 1024 need CAP_NET_BIND_SERVICE; choose another with {option}")
            }
            _ => format!("choose another with {option}"),
        };
        Self { purpose, address: address.into(), protocol, remedy, source }
    }

    /// The same for the Unix socket at `path`.
    pub fn unix(purpose: &'static str, path: &Path, option: &str, source: std::io::Error) -> Self {
        let folder = path.parent().unwrap_or(path).display();
        let remedy = match source.kind() {
            std::io::ErrorKind::AddrInUse => {
                "another process serves it: stop that process, or choose another path".to_owned()
            }
            std::io::ErrorKind::AlreadyExists => "remove the file, or choose another path".to_owned(),
            std::io::ErrorKind::NotFound => format!("make the folder {folder}, or choose another path"),
            std::io::ErrorKind::PermissionDenied => {
                format!("let the node's user write to {folder}, or choose another path")
            }
            _ => "choose another path".to_owned(),
        };
        let (address, remedy) = (Address::Unix(path.to_owned()), format!("{remedy} with {option}"));
        Self { purpose, address, protocol: "unix", remedy, source }
    }
}

/// A listener of any kind.
#[derive(Debug)]
pub enum Listener {
    /// Over TCP.
    Tcp(TcpListener),
    /// Over a Unix socket.
    Unix(UnixListener),
    /// At the address of a server, whose connections the switch intercepts.
    Intercepted(Arc<Backlog>),
}

impl From<TcpListener> for Listener {
    fn from(listener: TcpListener) -> Self {
        Self::Tcp(listener)
    }
}

/// The address that clients over a Unix socket have: they are on this machine.
const LOCAL: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

impl Listener {
    /// Accepts the next connection, as [`accept`] does. Clients over a Unix socket have the address 127.0.0.1.
    pub async fn accept(&self) -> (TcpStream, SocketAddr, InUse) {
        let (stream, client) = match self {
            Listener::Tcp(listener) => accept(listener).await,
            Listener::Intercepted(backlog) => return accept_by(|| backlog.accept()).await,
            Listener::Unix(listener) => {
                accept_by(|| async { Ok((unix::as_tcp(listener.accept().await?.0)?, LOCAL)) }).await
            }
        };
        (stream, client, InUse::default())
    }
}

/// Lets listeners open at `addresses` while the host lacks them, because a program such as keepalived may add them later.
pub fn expect_addresses(addresses: &[Ipv4Addr]) {
    EXPECTED.lock().extend(addresses.iter().copied().map(IpAddr::V4));
}

/// Opens a listener on `address`.
///
/// # Errors
/// If the system refuses the address.
pub fn open(address: SocketAddr) -> io::Result<TcpListener> {
    TcpListener::from_std(bind(address, false)?.into())
}

/// Opens one of several listeners on `address`, one for each thread. The system spreads connections over them.
///
/// # Errors
/// If the system refuses the address. Unless it `shares` the address with this node's other threads, also if any process listens
/// there: another node would take a part of the clients.
pub fn open_shared(address: SocketAddr, shares: bool) -> io::Result<std::net::TcpListener> {
    let socket = bind(address, shares)?;
    // From now on other threads may share it.
    socket.set_reuse_port(true)?;
    Ok(socket.into())
}

/// Returns the listener at `address` that the previous process left, or a new one.
fn bind(address: SocketAddr, shares: bool) -> io::Result<Socket> {
    let socket = match handover::take_tcp(address) {
        // A process that failed at its start may have shut the listener down.
        Some(socket) => {
            socket.listen(BACKLOG).and_then(|()| socket.set_nonblocking(true)).map(|()| socket)?
        }
        None => match listen(address, shares) {
            // This node may have listened at that port before a restart or a reload.
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && free_port(address.port()) => {
                thread::sleep(RELEASE);
                listen(address, shares)?
            }
            outcome => outcome?,
        },
    };
    systemd::keep(&socket);
    handover::register(&socket, address.port() == 0);
    Ok(socket)
}

/// Closes listeners at `port` that this node had before a restart or a reload. Returns whether there were any. systemd closes its
/// copies a moment later.
fn free_port(port: u16) -> bool {
    let had_inherited = handover::close_port(port);
    systemd::release_closed() || had_inherited
}

fn listen(address: SocketAddr, shares: bool) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(shares)?;
    socket.set_nonblocking(true)?;
    bind_socket(&socket, address)?;
    socket.listen(BACKLOG)?;
    Ok(socket)
}

/// Opens a UDP socket on `address`.
///
/// # Errors
/// If the system refuses the address.
pub fn open_udp(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM.nonblocking(), Some(Protocol::UDP))?;
    bind_socket(&socket, address)?;
    UdpSocket::from_std(socket.into())
}

fn bind_socket(socket: &Socket, address: SocketAddr) -> io::Result<()> {
    if EXPECTED.lock().contains(&address.ip()) {
        socket.set_freebind_v4(true)?;
    }
    socket.bind(&address.into())
}

/// Accepts the next connection. Tries again after a failure; the log has the first failure and the end of all.
pub async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    accept_by(|| listener.accept()).await
}

async fn accept_by<T, F: Future<Output = io::Result<T>>>(accept: impl Fn() -> F) -> T {
    loop {
        let accepted = accept().await;
        log(accepted.as_ref().err());
        match accepted {
            Ok(accepted) => return accepted,
            Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
        }
    }
}

/// Logs the first failure to accept a connection, and that accepting works again.
fn log(error: Option<&io::Error>) {
    let mut failures = FAILURES.lock();
    match error {
        None => {
            if let Some(failed) = failures.end(Instant::now()) {
                tracing::info!(failed, "connections are accepted again");
            }
        }
        Some(error) => {
            if failures.add(Instant::now()) {
                tracing::warn!(%error, "connections cannot be accepted; see `ulimit -n`");
            }
        }
    }
}

/// Failures to accept a connection since it last worked.
struct Failures {
    count: u64,
    last: Option<Instant>,
}

impl Failures {
    /// Counts a failure. Returns whether it is the first.
    fn add(&mut self, now: Instant) -> bool {
        self.count += 1;
        self.last = Some(now);
        self.count == 1
    }

    /// Notes a connection that was accepted. Returns how many failed if accepting works again.
    fn end(&mut self, now: Instant) -> Option<u64> {
        self.last.take_if(|last| now.duration_since(*last) >= SETTLED)?;
        Some(std::mem::take(&mut self.count))
    }
}

/// Returns why none of `servers`, each `HOST:PORT`, accepts a connection; `None` if one does. Blocks for seconds.
pub fn none_accepts<'s>(servers: impl IntoIterator<Item = &'s str>) -> Option<String> {
    let connect = |server: &str| {
        let attempt = |address| std::net::TcpStream::connect_timeout(&address, CONNECT);
        let mut outcome = Err(io::Error::from(io::ErrorKind::NotFound));
        for address in server.to_socket_addrs()? {
            outcome = outcome.or_else(|_| attempt(address));
        }
        outcome
    };
    let failure = |server| connect(server).err().map(|error| format!("{server}: {error}"));
    Some(servers.into_iter().map(failure).collect::<Option<Vec<_>>>()?.join(", "))
}

/// Raises the soft limit of open files to the hard one. Each connection is an open file, and the soft limit is often 1024.
pub fn raise_open_files() {
    let raised = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard));
    if let Err(error) = raised {
        tracing::warn!(%error, "the limit of open files cannot be raised; see `ulimit -n`");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_told_once_and_their_end_once() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut failures = Failures { count: 0, last: None };
        assert_eq!(failures.end(at(0)), None);
        assert!(failures.add(at(0)));
        assert!(
            (1..100).all(|round| !failures.add(at(round * 20)) && failures.end(at(round * 20 + 1)).is_none())
        );
        assert_eq!(failures.end(at(1980) + SETTLED), Some(100));
        assert_eq!(failures.end(at(1980) + SETTLED), None);
        assert!(failures.add(at(9000)), "the next failure is a first one again");
    }
}
