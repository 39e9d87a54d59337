//! TCP keep-alive for clients. Without it, the connections of a machine that has lost its power would count against the limits for ever.

use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use nix::sys::socket::{getsockopt, setsockopt, sockopt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// Has the kernel probe a client that is silent for `stall`, and then at a third of that time. Shorter times of the system stay.
/// Fails on a Unix socket, which needs no probes.
pub(crate) fn enable(tcp: &TcpStream, stall: Duration) -> nix::Result<()> {
    set_times(tcp, tcp, stall)
}

/// Like [`enable`], for all connections that a listener establishes from now on. They inherit its options.
pub(crate) fn enable_for_listener(listener: &TcpListener, stall: Duration) -> io::Result<()> {
    // The listener may still have the times from before a reload, so a new socket tells those of the system.
    Ok(set_times(listener, &TcpSocket::new_v4()?, stall)?)
}

/// Enables keep-alive on `socket`, with times that are not longer than those of `defaults`.
fn set_times(socket: &impl AsFd, defaults: &impl AsFd, stall: Duration) -> nix::Result<()> {
    let stall_s = u32::try_from(stall.as_secs()).unwrap_or(u32::MAX);
    let idle_s = stall_s.min(getsockopt(defaults, sockopt::TcpKeepIdle)?);
    let interval_s = stall_s.div_ceil(3).min(getsockopt(defaults, sockopt::TcpKeepInterval)?);
    setsockopt(socket, sockopt::KeepAlive, &true)?;
    setsockopt(socket, sockopt::TcpKeepIdle, &idle_s)?;
    setsockopt(socket, sockopt::TcpKeepInterval, &interval_s)
}
