//! Ends the connections of clients, so that none of them hangs when its interception ends.
//!
//! The client's packets then go to the real server, which would reset the connection. But a router or a stateful firewall drops them
//! while the node's socket exists. So the node resets the connection itself. Its sockets have a linger time of 0, so the kernel does
//! the same when the process ends. That would cut off an orderly close, which is therefore done here, on a second descriptor.

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::time::Duration;

use fabric_dataplane::intercept::Path;
use node_part::listen::InUse;
use socket2::SockRef;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;

use super::steering::Diverted;

/// Maximum wait for the last bytes to leave. The kernel then sends the rest by itself.
const LINGER: Duration = Duration::from_secs(60);

/// Closes a connection in order when the returned guard is dropped, and resets it if its path is no longer diverted.
pub(super) fn guard(
    stream: &TcpStream,
    path: Path,
    mut diverted: watch::Receiver<Diverted>,
) -> io::Result<InUse> {
    let (socket, (in_use, released)) = (stream.as_fd().try_clone_to_owned()?, InUse::new());
    let ended = async move { while diverted.changed().await.is_ok() && diverted.borrow().contains(path) {} };
    tokio::spawn(close(socket, released, ended));
    Ok(in_use)
}

async fn close(
    socket: OwnedFd,
    released: impl Future<Output = ()>,
    ended: impl Future<Output = ()>,
) -> io::Result<()> {
    tokio::pin!(ended);
    tokio::select! {
        () = &mut ended => return Ok(rustix::net::connect_unspec(socket)?),
        () = released => {}
    }
    // The socket is writable only when it has no unsent bytes. Its FIN then needs no further ACK.
    SockRef::from(&socket).set_tcp_notsent_lowat(1)?;
    let stream = TcpStream::from_std(socket.into())?;
    tokio::select! {
        () = ended => Ok(()),
        _ = timeout(LINGER, stream.writable()) => SockRef::from(&stream).set_linger(None),
    }
}
