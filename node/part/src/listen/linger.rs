//! The lingering close of a TCP connection (RFC 9112, section 9.6).
//!
//! Linux resets a closed socket that has unread input or receives more, and discards its send queue. One pipelined request or one
//! `WINDOW_UPDATE` would thus cost a client the last megabytes of a response.

use std::io;
use std::net::Shutdown;
use std::time::Duration;

use socket2::SockRef;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use super::TcpInfo;

/// The first interval between two checks for the client's acknowledgement, for which the kernel has no event. It doubles each time.
const FIRST_CHECK_INTERVAL: Duration = Duration::from_millis(4);
/// Maximum interval between two checks for the client's acknowledgement.
const MAX_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum bytes of input that one system call discards.
const DISCARD_BYTES: usize = 16 << 10;

/// The limits of a lingering close.
#[derive(Clone, Copy, Debug)]
pub struct Linger {
    /// Maximum duration of the whole close.
    pub timeout: Duration,
    /// How long the client must be silent after it has acknowledged everything. This protects clients that give up at a failed
    /// write, although the rest of the response is in their receive buffer.
    pub quiet_period: Duration,
}

impl Linger {
    /// Returns limits without a quiet period.
    pub const fn until_acknowledged(timeout: Duration) -> Self {
        Self { timeout, quiet_period: Duration::ZERO }
    }

    /// Shuts the write side down, and discards input until the client closes or has acknowledged everything. The caller then drops
    /// the socket.
    ///
    /// This works below TLS and sends no `close_notify`, so a client still recognizes a truncated stream.
    pub async fn close(self, tcp: &TcpStream) {
        if SockRef::from(tcp).shutdown(Shutdown::Write).is_ok() {
            _ = timeout(self.timeout, self.wait_for_client(tcp)).await;
        }
    }

    async fn wait_for_client(self, tcp: &TcpStream) {
        let mut interval = FIRST_CHECK_INTERVAL;
        let mut quiet_since = Instant::now();
        loop {
            // A Unix socket has no TCP state. Its bytes are with the client already.
            if TcpInfo::of(tcp).is_some_and(|info| info.is_delivering()) {
                quiet_since = Instant::now();
            } else if quiet_since.elapsed() >= self.quiet_period {
                return;
            }
            match timeout(interval, discard_input(tcp)).await {
                // No further input can arrive and cause a reset.
                Ok(Ok(0) | Err(_)) => return,
                Ok(Ok(_)) => quiet_since = Instant::now(),
                Err(_) => interval = MAX_CHECK_INTERVAL.min(interval * 2),
            }
        }
    }
}

/// Waits for input, discards it, and returns its length. Unlike `try_read`, this yields to other tasks if the input never ends.
async fn discard_input(tcp: &TcpStream) -> io::Result<usize> {
    let read = || nix::unistd::read(tcp, &mut [0; DISCARD_BYTES]).map_err(io::Error::from);
    tcp.async_io(Interest::READABLE, read).await
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, copy, repeat};
    use tokio::net::TcpListener;

    use super::*;

    const DEADLINE: Duration = Duration::from_secs(20);
    const HOUR: Duration = Duration::from_secs(3600);

    /// Returns the client's and the server's end of a connection.
    async fn connect() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (client, listener.accept().await.unwrap().0)
    }

    #[tokio::test]
    async fn a_client_that_has_closed_costs_no_wait() {
        let (client, mut server) = connect().await;
        drop(client);
        assert_eq!(server.read(&mut [0]).await.unwrap(), 0);
        let linger = Linger { timeout: HOUR, quiet_period: HOUR };
        assert!(linger.close(&server).now_or_never().is_some());
    }

    #[tokio::test]
    async fn an_idle_client_need_not_close() {
        let (_client, server) = connect().await;
        timeout(DEADLINE, Linger::until_acknowledged(HOUR).close(&server)).await.unwrap();
    }

    #[tokio::test]
    async fn an_idle_client_that_has_vanished_does_not_take_the_timeout() {
        let (client, server) = connect().await;
        let drop_all_packets = socket2::SockFilter::new(nix::libc::BPF_RET as u16, 0, 0, 0);
        SockRef::from(&client).attach_filter(&[drop_all_packets]).unwrap();
        timeout(DEADLINE, Linger::until_acknowledged(HOUR).close(&server)).await.unwrap();
        assert!(TcpInfo::of(&server).unwrap().is_fin_unacknowledged());
    }

    #[tokio::test]
    async fn the_quiet_period_follows_the_acknowledgement() {
        let (_client, server) = connect().await;
        let linger = Linger { timeout: HOUR, quiet_period: Duration::from_millis(300) };
        let began = Instant::now();
        timeout(DEADLINE, linger.close(&server)).await.unwrap();
        assert!(began.elapsed() >= linger.quiet_period);
    }

    #[tokio::test]
    async fn a_client_that_never_reads_and_sends_forever_meets_the_timeout() {
        let (mut client, server) = connect().await;
        server.writable().await.unwrap();
        while server.try_write(&[0; 4096]).is_ok() {}
        tokio::spawn(async move { copy(&mut repeat(0), &mut client).await });
        let linger = Linger::until_acknowledged(Duration::from_millis(100));
        let began = Instant::now();
        timeout(DEADLINE, linger.close(&server)).await.unwrap();
        assert!(began.elapsed() >= linger.timeout);
    }
}
