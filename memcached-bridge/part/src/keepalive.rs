//! TCP keep-alive for clients. Without it, the connections of a machine that has lost its power would count against the limits for ever.

use std::time::Duration;

use nix::sys::socket::{getsockopt, setsockopt, sockopt};
use tokio::net::TcpStream;

/// Has the kernel probe a client that is silent for `stall`, and then at a third of that time. Shorter times of the system stay.
/// Fails on a Unix socket, which needs no probes.
pub(crate) fn enable(tcp: &TcpStream, stall: Duration) -> nix::Result<()> {
    let stall_s = u32::try_from(stall.as_secs()).unwrap_or(u32::MAX);
    let idle_s = stall_s.min(getsockopt(tcp, sockopt::TcpKeepIdle)?);
    let interval_s = stall_s.div_ceil(3).min(getsockopt(tcp, sockopt::TcpKeepInterval)?);
    setsockopt(tcp, sockopt::KeepAlive, &true)?;
    setsockopt(tcp, sockopt::TcpKeepIdle, &idle_s)?;
    setsockopt(tcp, sockopt::TcpKeepInterval, &interval_s)
}
