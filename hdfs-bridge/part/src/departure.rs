//! Notices that a client has left in the middle of a reply. Hadoop's client does that after each seek.

use std::borrow::Borrow as _;
use std::future::pending;
use std::io::{self, ErrorKind};
use std::os::fd::AsFd as _;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use socket2::SockRef;
use tokio::io::{AsyncBufReadExt as _, Interest};
use tokio::net::TcpStream;
use tokio_util::either::Either;

use crate::wire::Stream;

/// Waits until the client has closed its connection. Cancel safe.
pub(crate) async fn closed(client: &mut Stream) {
    if client.fill_buf().await.is_ok_and(|received| !received.is_empty()) {
        // These bytes are read after the reply. A failed write then shows that the client has left.
        pending::<()>().await;
    }
}

/// Waits until the client's TCP has accepted all bytes that were written, or until the connection fails.
///
/// Linux would take up to 4 MiB for a client that reads nothing, and all of that would be fetched for it. The plain side of a protected
/// connection has no socket, and does not wait.
pub(crate) async fn sent(client: &Stream) -> io::Result<()> {
    let Either::Left(connection) = client.get_ref() else { return Ok(()) };
    let socket: &TcpStream = connection.borrow();
    // With this limit, a socket is writable only if it has no unsent byte.
    SockRef::from(socket).set_tcp_notsent_lowat(1)?;
    let ensure_writable =
        || match poll(&mut [PollFd::new(socket.as_fd(), PollFlags::POLLOUT)], PollTimeout::ZERO)? {
            0 => Err(ErrorKind::WouldBlock.into()),
            _ => Ok(()),
        };
    socket.async_io(Interest::WRITABLE, ensure_writable).await?;
    SockRef::from(socket).set_tcp_notsent_lowat(0)
}
