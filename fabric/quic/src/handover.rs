//! An upgrade: the old process of a node gives its port to the new one, and still finishes its transfers.
//!
//! The old process closes its connections with [`Farewell::Upgrade`]. Replies that are under way over TCP outlast that, in both directions.
//!
//! A peer keeps one connection for each node, so the old process must not dial it again. It dials the node's own address instead, and
//! names the peer. The new process then relays its calls and streams. Only the node's own key opens such a relay.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use naming::NodeId;
use quinn::{ReadError, RecvStream, SendStream, WriteError};
use tokio::time::timeout;

use crate::connection::{self, Connection, Control};
use crate::error::{Farewell, Refusal};
use crate::shared::Shared;
use crate::socket::Socket;
use crate::transport;

/// Maximum time for which a node counts as being upgraded after its farewell.
const MAX_ABSENCE: Duration = Duration::from_secs(30);
/// Maximum wait for the farewells to leave.
const FAREWELL: Duration = Duration::from_millis(100);
/// Maximum wait for the old process to name a peer.
const NAMING: Duration = Duration::from_secs(1);

/// Closes all connections, and frees the UDP and TCP ports of `address`.
pub(crate) async fn release(shared: &Shared, socket: &Socket, address: SocketAddr) -> io::Result<()> {
    let ip = match address.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        // This socket serves IPv4 too, and the machine may have no `::1`.
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.to_ipv6_mapped().into(),
        ip => ip,
    };
    shared.quinn.set_server_config(None);
    _ = shared.successor.set((ip, address.port()).into());
    shared.closing.send_replace(true);
    for peer in shared.peers() {
        *peer.upgraded_at.lock() = Some(Instant::now());
    }
    shared.connections().iter().for_each(|connection| connection.close(Farewell::Upgrade));
    shared.peers().iter().for_each(|peer| peer.stop());
    _ = timeout(FAREWELL, shared.quinn.wait_idle()).await;
    socket.release();
    let _runtime = shared.runtime.enter();
    shared.quinn.rebind_abstract(Socket::new(transport::socket((ip, 0).into())?)?)
}

/// Returns whether an upgrade of either end has recently closed the connection to `node`.
pub(crate) fn is_upgrading(shared: &Shared, node: NodeId) -> bool {
    // A caller may see its stream fail before the endpoint has noted the end of the connection.
    shared.connections().iter().any(|connection| connection.peer == node && connection.has_ended_by_upgrade())
        || shared
            .peer(node)
            .is_some_and(|peer| peer.upgraded_at.lock().is_some_and(|at| at.elapsed() < MAX_ABSENCE))
}

/// Asks the new process to relay this connection to `node`.
pub(crate) async fn request_relay(quic: &quinn::Connection, node: NodeId) -> Result<(), WriteError> {
    quic.open_uni().await?.write_all(&node.get().to_be_bytes()).await
}

/// Reads the id of the peer that this node's old process wants to reach through the new one. Returns `None` if no id arrives in time.
pub(crate) async fn requested_relay(quic: &quinn::Connection) -> Option<NodeId> {
    let read = async {
        let mut id = [0; 8];
        quic.accept_uni().await.ok()?.read_exact(&mut id).await.ok()?;
        NodeId::new(u64::from_be_bytes(id))
    };
    timeout(NAMING, read).await.ok()?
}

/// Relays the streams of an old process to `node`, until either connection ends.
pub(crate) async fn relay(shared: &Arc<Shared>, old: quinn::Connection, node: NodeId) {
    let Ok(_slot) = shared.connection_slots.try_acquire() else { return Farewell::Full.say(&old) };
    let Some(peer) = shared.peer(node) else { return };
    let Ok(onward) = shared.connection(&peer).await else { return };
    _ = connection::tell(&old, Control::Welcome).await;
    loop {
        tokio::select! {
            stream = old.accept_bi() => match stream {
                Ok(stream) => drop(tokio::spawn(relay_stream(stream, Arc::clone(&onward)))),
                Err(_) => return,
            },
            _ = onward.quic.closed() => break,
        }
    }
    // The connection may also have been replaced, when both nodes dialed at once. The old process tries again in any case.
    Farewell::Upgrade.say(&old);
}

async fn relay_stream((mut to_old, mut from_old): (SendStream, RecvStream), onward: Arc<Connection>) {
    let _hold = onward.hold(None);
    if let Ok((mut to_peer, mut from_peer)) = onward.quic.open_bi().await {
        let (is_complete, _) =
            tokio::join!(copy(&mut from_old, &mut to_peer), copy(&mut from_peer, &mut to_old));
        if !is_complete {
            _ = to_peer.reset(Refusal::Cancelled.code());
        }
    }
    // Dropping a stream would finish it, and a truncated reply would look complete. [`relay`] closes the connection instead.
    if onward.quic.close_reason().is_some() {
        _ = to_old.stopped().await;
    }
}

/// Copies one direction of a stream, with its end or its refusal. Returns whether all of it was copied.
async fn copy(from: &mut RecvStream, to: &mut SendStream) -> bool {
    loop {
        let read = tokio::select! {
            read = from.read_chunk(usize::MAX, true) => read,
            stopped = to.stopped() => {
                stopped.into_iter().flatten().for_each(|code| _ = from.stop(code));
                return false;
            }
        };
        match read {
            Ok(Some(chunk)) => {
                if let Err(error) = to.write_chunk(chunk.bytes).await {
                    if let WriteError::Stopped(code) = error {
                        _ = from.stop(code);
                    }
                    return false;
                }
            }
            Ok(None) => return to.finish().is_ok(),
            Err(ReadError::Reset(code)) => {
                _ = to.reset(code);
                return false;
            }
            Err(_) => return false,
        }
    }
}
