//! Has the kernel give up a connection to a server while the node does not run (`TCP_USER_TIMEOUT`). A running node resets it earlier.

use std::time::Duration;

use memcached_proxy::TICK;
use socket2::SockRef;
use tokio::net::TcpStream;

/// Maximum number of unanswered bytes that surely fit into a server's receive window.
const MAX_BACKLOG_BYTES: usize = 32 << 10;

/// The timeout of one socket.
#[derive(Debug)]
pub(super) struct UserTimeout {
    timeout: Duration,
    is_set: bool,
}

impl UserTimeout {
    /// Returns a timeout that expires just after the proxy's own, whose error names the cause.
    pub(super) fn new(reply_timeout: Duration) -> Self {
        Self { timeout: reply_timeout + 2 * TICK, is_set: false }
    }

    /// Sets the timeout only while the backlog is short. It also ends a connection whose window stays closed, as that of a healthy server
    /// does while its replies wait for a slow client.
    pub(super) fn follow(&mut self, tcp: &TcpStream, backlog_bytes: usize) {
        let is_short = backlog_bytes <= MAX_BACKLOG_BYTES;
        if std::mem::replace(&mut self.is_set, is_short) != is_short {
            // This fails only for a Unix socket, which retransmits nothing.
            _ = SockRef::from(tcp).set_tcp_user_timeout(is_short.then_some(self.timeout));
        }
    }
}
