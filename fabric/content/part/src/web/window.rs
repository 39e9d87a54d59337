//! Connections whose receive window starts small, for ranges that a client may leave early.
//!
//! Linux grows a receive buffer to megabytes within the first reads. When a client leaves, the origin has sent all those bytes for nobody.
//! So these connections get a buffer that just covers the round trip, and that grows with the bytes that they have carried. The waste of
//! a connection is then a small fraction of its use.
//!
//! TCP cannot take back a window that it has announced. So the buffer is small from the first packet on, and never shrinks.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use nix::libc;
use nix::sys::socket::sockopt::{self, GetStruct, GetUsize, SetUsize};
use nix::sys::socket::{getsockopt, setsockopt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};

/// Sizes are values of `SO_RCVBUF`. Linux doubles them, and the window is between the value and its double.
const MIN_BYTES: usize = 5 << 10;
/// Linux's own initial size.
const DEFAULT_BYTES: usize = 64 << 10;
/// Linux's autotuning takes over here.
const MAX_BYTES: usize = 3 << 20;
/// The buffer is this fraction of the bytes received.
const DIVISOR: usize = 64;
/// The throughput that the first window allows: 1 Gbit/s.
const BYTES_PER_US: usize = 125;
/// More distant origins get Linux's autotuning. A small window would cost them many round trips.
const MAX_ROUND_TRIP_US: usize = 2000;
/// How long each address of an origin or a proxy may take to accept a connection.
const CONNECT: Duration = Duration::from_secs(3);
/// How long an attempt to connect runs alone, before the next address is tried too.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// The least buffer, in units of the window scale. Linux rounds a window up to such a unit, and drops the segments that overrun the
/// buffer. A unit has 16 KiB if `tcp_rmem` allows buffers of 1 GiB.
const MIN_UNITS: usize = 5;
/// The indices of `tcpi_rcv_wscale` and `tcpi_min_rtt` among the words of `struct tcp_info`.
const SCALE_WORD: usize = 1;
const MIN_RTT_WORD: usize = 37;

/// `SO_BUF_LOCK`, since Linux 5.15. Zero turns autotuning on again after `SO_RCVBUF`.
#[derive(Clone, Copy)]
struct BufferLock;
nix::setsockopt_impl!(BufferLock, libc::SOL_SOCKET, libc::SO_BUF_LOCK, usize, SetUsize);

#[derive(Clone, Copy)]
struct WindowClamp;
nix::setsockopt_impl!(WindowClamp, libc::IPPROTO_TCP, libc::TCP_WINDOW_CLAMP, usize, SetUsize);
nix::getsockopt_impl!(WindowClamp, libc::IPPROTO_TCP, libc::TCP_WINDOW_CLAMP, usize, GetUsize);

#[derive(Clone, Copy)]
struct Info;
type InfoWords = [u32; MIN_RTT_WORD + 1];
nix::getsockopt_impl!(Info, libc::IPPROTO_TCP, libc::TCP_INFO, InfoWords, GetStruct<InfoWords>);

/// The receive buffer of a connection, until Linux tunes it.
pub(super) struct Window {
    bytes: usize,
    received: usize,
    pub(super) release: Release,
}

/// An extension of the responses on a connection with a [`Window`].
#[derive(Clone, Default)]
pub(super) struct Release(Arc<AtomicBool>);

impl Release {
    /// Leaves the buffer to Linux's autotuning, because a long body will be read to its end.
    pub(super) fn trigger(&self) {
        self.0.store(true, Relaxed);
    }
}

impl Window {
    /// Returns the most bytes for one read. hyper holds two reads for a body that nobody polls.
    pub(super) fn read_limit(&self) -> usize {
        self.bytes / 2
    }

    /// Grows the buffer after a read of `len` bytes. `None`: Linux tunes it from now on.
    pub(super) fn after_read(mut self, tcp: &TcpStream, len: usize) -> Option<Self> {
        self.received += len;
        let wanted = self.received / DIVISOR;
        if wanted > self.bytes + self.bytes / 8 {
            self.bytes = wanted;
        } else if !self.release.0.load(Relaxed) {
            return Some(self);
        }
        self.apply(tcp)
    }

    /// Gives the socket a buffer of this size, or else turns autotuning on.
    fn apply(self, tcp: &TcpStream) -> Option<Self> {
        if self.bytes < MAX_BYTES && !self.release.0.load(Relaxed) && resize(tcp, self.bytes) {
            return Some(self);
        }
        autotune(tcp, self.bytes);
        None
    }
}

/// Opens the connections of one origin.
#[derive(Default)]
pub(super) struct Dialer {
    /// Whether the last connection had a long round trip. The next one then starts with Linux's own buffer, because a small window in
    /// the handshake slows down the first flights.
    is_distant: AtomicBool,
    /// Whether all connections keep Linux's own buffer.
    is_autotuned: bool,
}

impl Dialer {
    /// Returns a dialer whose connections have no small [`Window`].
    pub(super) fn autotuned() -> Self {
        Self { is_autotuned: true, ..Self::default() }
    }

    /// Connects to the first address that answers. IPv4 and IPv6 take turns, as in RFC 8305.
    pub(super) async fn connect(
        &self,
        addresses: impl Iterator<Item = SocketAddr>,
    ) -> io::Result<(TcpStream, Option<Window>)> {
        let (mut addresses, mut attempts) =
            (alternate(addresses.collect()).into_iter(), FuturesUnordered::new());
        let mut failure = io::Error::other("the host has no address");
        loop {
            attempts.extend(
                addresses
                    .next()
                    .map(|address| async move { timeout(CONNECT, self.connect_to(address)).await? }),
            );
            tokio::select! {
                Some(attempt) = attempts.next() => match attempt {
                    Ok(connected) => return Ok(connected),
                    Err(error) => failure = error,
                },
                () = sleep(ATTEMPT_DELAY), if addresses.len() > 0 => {}
                else => return Err(failure),
            }
        }
    }

    async fn connect_to(&self, address: SocketAddr) -> io::Result<(TcpStream, Option<Window>)> {
        let socket = if address.is_ipv6() { TcpSocket::new_v6() } else { TcpSocket::new_v4() }?;
        // An older kernel could never unlock the buffer again.
        if self.is_autotuned || setsockopt(&socket, BufferLock, &0).is_err() {
            return Ok((socket.connect(address).await?, None));
        }
        let starts_small = !self.is_distant.load(Relaxed);
        if starts_small {
            setsockopt(&socket, sockopt::RcvBuf, &MIN_BYTES)?;
            // A locked buffer would get no window scaling, and so never a window above 64 KiB.
            setsockopt(&socket, BufferLock, &0)?;
        }
        let tcp = socket.connect(address).await?;
        let info = getsockopt(&tcp, Info)?;
        let size = first_size(info[MIN_RTT_WORD] as usize, info[SCALE_WORD] >> 20 & 0xf);
        self.is_distant.store(size.is_none(), Relaxed);
        let window = match size {
            _ if !starts_small => None,
            Some(bytes) => Window { bytes, received: 0, release: Release::default() }.apply(&tcp),
            None => {
                autotune(&tcp, MIN_BYTES);
                None
            }
        };
        Ok((tcp, window))
    }
}

fn alternate(mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let resolved = addresses.clone();
    addresses.sort_by_cached_key(|address| {
        let earlier = resolved.iter().take_while(|other| *other != address);
        earlier.filter(|other| other.is_ipv6() == address.is_ipv6()).count()
    });
    addresses
}

/// Returns the first size of the buffer. `None` for a distant origin.
fn first_size(round_trip_us: usize, window_scale: u32) -> Option<usize> {
    (round_trip_us <= MAX_ROUND_TRIP_US)
        .then(|| MIN_BYTES.max(MIN_UNITS << window_scale).max(round_trip_us * BYTES_PER_US))
}

/// Sets the size of the buffer. Returns `false` if the sysctl `rmem_max` does not allow it.
fn resize(tcp: &TcpStream, bytes: usize) -> bool {
    _ = setsockopt(tcp, sockopt::RcvBufForce, &bytes).or_else(|_| setsockopt(tcp, sockopt::RcvBuf, &bytes));
    // Linux derives a limit for the window from the buffer, but does not always raise it with `SO_RCVBUF`.
    if getsockopt(tcp, WindowClamp).is_ok_and(|clamp| clamp < 2 * bytes) {
        _ = setsockopt(tcp, WindowClamp, &(i32::MAX as usize));
    }
    getsockopt(tcp, sockopt::RcvBuf).is_ok_and(|doubled| doubled >= 2 * bytes)
}

/// Lets Linux tune the buffer, which has `bytes` so far.
fn autotune(tcp: &TcpStream, bytes: usize) {
    resize(tcp, bytes.max(DEFAULT_BYTES));
    _ = setsockopt(tcp, BufferLock, &0);
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    async fn connect(addresses: &[SocketAddr]) -> io::Result<(TcpStream, Option<Window>)> {
        Dialer::default().connect(addresses.iter().copied()).await
    }

    /// Returns both ends of a connection with a window. On a busy machine, one handshake may take as long as with a distant origin.
    async fn near() -> (TcpStream, Window, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        for _ in 0..100 {
            let (tcp, window) = connect(&[listener.local_addr().unwrap()]).await.unwrap();
            let origin = listener.accept().await.unwrap().0;
            if let Some(window) = window {
                return (tcp, window, origin);
            }
        }
        panic!("no connection over loopback gets a window");
    }

    #[tokio::test]
    async fn the_buffer_grows_with_the_bytes_received_until_linux_takes_over() {
        let (mut tcp, window, mut origin) = near().await;
        tokio::spawn(async move { while origin.write_all(&vec![0; 1 << 20]).await.is_ok() {} });
        let (mut buffer, mut received, first) = (vec![0; MAX_BYTES], 0, window.bytes);
        let (mut window, mut longest_read) = (Some(window), 0);
        while let Some(current) = window {
            let size = getsockopt(&tcp, sockopt::RcvBuf).unwrap() / 2;
            assert!(size <= first.max(received / DIVISOR), "{size} after {received}");
            let len = tcp.read(&mut buffer).await.unwrap();
            (received, longest_read) = (received + len, longest_read.max(len));
            window = current.after_read(&tcp, len);
            assert!(received < 2 * DIVISOR * MAX_BYTES);
        }
        assert!(longest_read > 128 << 10, "the window has not grown: {longest_read}");
    }

    #[tokio::test]
    async fn a_released_buffer_has_at_least_the_default_size() {
        let (tcp, window, _origin) = near().await;
        window.release.trigger();
        assert!(window.after_read(&tcp, 1).is_none());
        assert!(getsockopt(&tcp, sockopt::RcvBuf).unwrap() >= 2 * DEFAULT_BYTES);
    }

    #[tokio::test]
    async fn a_distant_origin_gets_the_default_buffer_until_it_is_found_near() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, dialer) =
            (listener.local_addr().unwrap(), Dialer { is_distant: true.into(), ..Dialer::default() });
        let (tcp, window) = dialer.connect_to(address).await.unwrap();
        let plain = TcpStream::connect(address).await.unwrap();
        assert!(window.is_none());
        assert_eq!(getsockopt(&tcp, sockopt::RcvBuf), getsockopt(&plain, sockopt::RcvBuf));
        for _ in 0..100 {
            if dialer.connect_to(address).await.unwrap().1.is_some() {
                return;
            }
        }
        panic!("an origin on loopback stays distant");
    }

    #[test]
    fn the_first_size_covers_the_round_trip_and_the_window_scale() {
        let sizes = [(20, 7), (20, 14), (1000, 7), (20_000, 7)]
            .map(|(round_trip, scale)| first_size(round_trip, scale));
        assert_eq!(sizes, [Some(5 << 10), Some(80 << 10), Some(125_000), None]);
    }

    #[test]
    fn the_families_of_addresses_take_turns() {
        let [a, b, c, d] = ["[::1]:1", "[::1]:2", "[::1]:3", "127.0.0.1:4"].map(|text| text.parse().unwrap());
        assert_eq!(alternate(vec![a, b, c, d]), [a, d, b, c]);
    }

    #[tokio::test]
    async fn an_address_that_refuses_is_passed_over() {
        let (closed, listener) =
            (TcpSocket::new_v4().unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap());
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let addresses = [closed.local_addr().unwrap(), listener.local_addr().unwrap()];
        assert_eq!(connect(&addresses).await.unwrap().0.peer_addr().unwrap(), addresses[1]);
        assert!(connect(&addresses[..1]).await.is_err());
        assert!(connect(&[]).await.is_err());
    }
}
