//! Finds the clients that gave up in a listener's backlog, for example while the node started. Their writes must not be executed late.

use std::time::Duration;

use memcached_proxy::MIN_CLIENT_TIMEOUT;
use nix::libc;
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::GetStruct;
use tokio::net::TcpStream;

/// Linux's number for the TCP state in which only the peer has closed.
const CLOSE_WAIT: u8 = 8;

/// The start of Linux's `struct tcp_info`.
#[derive(Clone, Copy)]
#[repr(C)]
struct TcpInfo {
    state: u8,
    _other_fields: [u8; 51],
    /// Time since the last segment with data arrived.
    last_data_ms: u32,
    /// Time since the last segment with an acknowledgement arrived. A FIN is such a segment.
    last_ack_ms: u32,
}

#[derive(Clone, Copy)]
struct TcpInfoOption;
nix::getsockopt_impl!(TcpInfoOption, libc::IPPROTO_TCP, libc::TCP_INFO, TcpInfo, GetStruct<TcpInfo>);

/// Returns whether the client of a new connection has waited for a reply, and then closed. A Unix socket does not tell.
pub(super) fn has_given_up(tcp: &TcpStream) -> bool {
    let Ok(info) = getsockopt(tcp, TcpInfoOption) else { return false };
    let waited = Duration::from_millis(info.last_data_ms.saturating_sub(info.last_ack_ms).into());
    info.state == CLOSE_WAIT && waited >= MIN_CLIENT_TIMEOUT
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_client_has_given_up_if_it_closed_after_a_timeout() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        client.write_all(b"set k 0 0 1\r\nv\r\n").await.unwrap();
        tokio::time::timeout(2 * MIN_CLIENT_TIMEOUT, client.read_u8()).await.unwrap_err();
        drop(client);
        let (mut accepted, _) = listener.accept().await.unwrap();
        accepted.read_to_end(&mut Vec::new()).await.unwrap();
        assert!(has_given_up(&accepted));

        let _waiting = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        assert!(!has_given_up(&listener.accept().await.unwrap().0));
    }
}
