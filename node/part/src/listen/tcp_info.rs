//! The state of a TCP connection in the kernel.

use std::time::Duration;

use nix::libc;
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::GetStruct;
use tokio::net::TcpStream;

/// Linux's number for the state in which the peer has neither acknowledged the socket's FIN, nor sent its own.
const FIN_WAIT_1: u8 = 4;
/// Linux's number for the state after a reset.
const CLOSE: u8 = 7;
/// Linux's number for the state in which only the peer has closed.
const CLOSE_WAIT: u8 = 8;
/// A peer counts as gone once the last packet has been retransmitted this often, which takes 0.6 s in a data center.
const MAX_RETRANSMITS: u8 = 2;

/// The start of Linux's `struct tcp_info`. The name of each unused field is its offset.
#[derive(Clone, Copy, Debug)]
#[repr(C)]
pub struct TcpInfo {
    state: u8,
    _1: u8,
    /// The number of retransmission timeouts in a row.
    retransmits: u8,
    _3: [u8; 21],
    packets_in_flight: u32,
    _28: [u8; 16],
    /// Time since the last segment with data was sent.
    last_sent_ms: u32,
    _48: u32,
    /// Time since the last segment with data arrived.
    last_data_ms: u32,
    /// Time since the last segment with an acknowledgement arrived. A FIN is such a segment.
    last_ack_ms: u32,
    _60: [u8; 60],
    /// Includes 1 for the SYN, on the side that has connected.
    bytes_acknowledged: u64,
    _128: [u8; 16],
    bytes_unsent: u32,
    _148: [u8; 52],
    /// Includes the retransmitted bytes.
    bytes_sent: u64,
    bytes_retransmitted: u64,
}

#[derive(Clone, Copy)]
struct TcpInfoOption;
nix::getsockopt_impl!(TcpInfoOption, libc::IPPROTO_TCP, libc::TCP_INFO, TcpInfo, GetStruct<TcpInfo>);

impl TcpInfo {
    /// Asks the kernel. Returns `None` for a Unix socket.
    pub fn of(tcp: &TcpStream) -> Option<Self> {
        getsockopt(tcp, TcpInfoOption).ok()
    }

    /// Returns the time since the peer's last bytes arrived.
    pub fn input_age(&self) -> Duration {
        Duration::from_millis(self.last_data_ms.into())
    }

    /// Returns how long after its last bytes the peer has closed, or `None` if it has not. The kernel does not note the time of a reset,
    /// so a reset counts as happening now. The time of a FIN is unknown too if the peer has acknowledged later bytes; that gives `None`.
    pub fn closed_after(&self) -> Option<Duration> {
        match self.state {
            CLOSE_WAIT if self.last_sent_ms >= self.last_data_ms => {
                Some(Duration::from_millis(self.last_data_ms.saturating_sub(self.last_ack_ms).into()))
            }
            CLOSE => Some(self.input_age()),
            _ => None,
        }
    }

    /// Returns the number of written bytes that the peer has not acknowledged, for a socket that has connected to the peer.
    pub fn undelivered_bytes(&self) -> u64 {
        let unsent = u64::from(self.bytes_unsent);
        if self.packets_in_flight == 0 {
            return unsent;
        }
        unsent + (self.bytes_sent + 1).saturating_sub(self.bytes_retransmitted + self.bytes_acknowledged)
    }

    /// Whether bytes are still on their way after a shutdown. An idle peer whose machine is gone never acknowledges the FIN, and must not
    /// delay a stop.
    pub(super) fn is_delivering(&self) -> bool {
        let is_gone = self.packets_in_flight == 1 && self.retransmits >= MAX_RETRANSMITS;
        self.is_fin_unacknowledged() && !is_gone
    }

    pub(super) fn is_fin_unacknowledged(&self) -> bool {
        self.state == FIN_WAIT_1
    }
}

#[cfg(test)]
mod tests {
    use socket2::SockRef;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;

    async fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (client, listener.accept().await.unwrap().0)
    }

    #[tokio::test]
    async fn a_close_or_a_reset_after_a_timeout_shows() {
        for resets in [false, true] {
            let (mut client, mut server) = pair().await;
            client.write_all(b"request").await.unwrap();
            timeout(Duration::from_millis(100), client.read_u8()).await.unwrap_err();
            let open = TcpInfo::of(&server).unwrap();
            assert!(open.input_age() >= Duration::from_millis(50) && open.closed_after().is_none());
            SockRef::from(&client).set_linger(resets.then_some(Duration::ZERO)).unwrap();
            drop(client);
            _ = server.read_to_end(&mut Vec::new()).await;
            assert!(TcpInfo::of(&server).unwrap().closed_after().unwrap() >= Duration::from_millis(50));
        }
    }

    #[tokio::test]
    async fn bytes_are_undelivered_until_the_peer_has_them() {
        let (client, mut server) = pair().await;
        client.writable().await.unwrap();
        let written: usize = std::iter::from_fn(|| client.try_write(&[0; 1 << 16]).ok()).sum();
        let undelivered = || TcpInfo::of(&client).unwrap().undelivered_bytes();
        assert!((1..=written as u64).contains(&undelivered()));
        server.read_exact(&mut vec![0; written]).await.unwrap();
        // The reply carries the last acknowledgement.
        server.write_all(b"!").await.unwrap();
        client.readable().await.unwrap();
        assert_eq!(undelivered(), 0);
    }
}
