//! The endpoint, as its users see it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use naming::NodeId;

use crate::accept;
use crate::ask;
use crate::channel::{Bulk, Calls, Messages, Streams};
use crate::chunks::{ChunkReceiver, ChunkSender};
use crate::config::Config;
use crate::counters::{Counters, one};
use crate::error::{CallError, Farewell, SendError, StreamError, Unreachable};
use crate::handover;
use crate::herald;
use crate::housekeeping;
use crate::identity::{Identity, IdentityError};
use crate::lane::Rejected;
use crate::peer::MAX_ADDRESSES;
use crate::services::Services;
use crate::shared::{MAX_PEERS, Shared};
use crate::socket::Socket;
use crate::tcp::reply::TcpReply;
use crate::transport;

/// The endpoint cannot be made.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum BindError {
    #[error("cannot listen on {address} (udp): {source}; choose an address of this host and a free port")]
    Socket { address: SocketAddr, source: io::Error },
}

/// The address book is full.
#[derive(Debug, thiserror::Error)]
#[error("{MAX_PEERS} peers are known already")]
pub struct BookFull;

/// The settings of an endpoint that does not listen yet.
pub struct Builder {
    identity: Identity,
    config: Config,
    services: Services,
    revoked: BTreeSet<NodeId>,
}

impl Builder {
    /// Prepares an endpoint that serves the channels of `services`.
    pub fn new(identity: Identity, config: Config, services: Services) -> Self {
        Self { identity, config, services, revoked: BTreeSet::new() }
    }

    /// Refuses these nodes from the first packet on. [`Endpoint::revoke`] adds further ones.
    pub fn revoke(&mut self, nodes: &BTreeSet<NodeId>) {
        self.revoked.extend(nodes);
    }

    /// Begins to listen. Runs on the tokio runtime it is called on.
    ///
    /// # Errors
    /// [`BindError`], if the address does not do.
    pub fn bind(self, address: SocketAddr) -> Result<Endpoint, BindError> {
        let Self { identity, config, services, revoked } = self;
        let failed = |source| BindError::Socket { address, source };
        let socket = transport::socket(address).map_err(failed)?;
        let transport = transport::transport(&config);
        let server = transport::server(&identity, &transport, config.max_handshakes);
        let runtime = Arc::new(crate::runtime::Runtime);
        let endpoint = transport::endpoint(&identity);
        let socket = Socket::new(socket).map_err(failed)?;
        let quinn = quinn::Endpoint::new_with_abstract_socket(
            endpoint,
            Some(server),
            Arc::clone(&socket) as _,
            runtime,
        )
        .map_err(failed)?;
        let local = quinn.local_addr().map_err(failed)?;
        let shared = Arc::new(Shared::new(config, quinn, transport, identity, services.served));
        shared.revoked.extend(&revoked);
        shared.runtime.spawn(accept::accept(Arc::clone(&shared)));
        shared.runtime.spawn(housekeeping::keep(Arc::clone(&shared)));
        shared.runtime.spawn(herald::run(Arc::clone(&shared)));
        if let Some(server) = services.tcp {
            _ = server.try_send(Arc::clone(&shared));
        }
        Ok(Endpoint { handle: Arc::new(LastOne(shared)), local, socket })
    }
}

/// One node's end of all conversations with other nodes. Clones are the same endpoint; when the last one is dropped,
/// it is closed.
///
/// Nothing here but [`Builder::bind`] has to be called on a tokio runtime's thread; what is `async` may run on any.
#[derive(Clone)]
pub struct Endpoint {
    handle: Arc<LastOne>,
    local: SocketAddr,
    socket: Arc<Socket>,
}

struct LastOne(Arc<Shared>);

impl Drop for LastOne {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl Endpoint {
    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.handle.0
    }

    /// This node.
    pub fn node(&self) -> NodeId {
        self.shared().node
    }

    /// Where it listens.
    pub fn local_address(&self) -> SocketAddr {
        self.local
    }

    /// Says where a peer is reached, the best address first; of more than 8 the first count. Other addresses than
    /// before make a peer that was given up for a while worth a try at once. Connections stay.
    ///
    /// # Errors
    /// If the peer is new and there are [`MAX_PEERS`].
    pub fn set_addresses(&self, node: NodeId, addresses: &[SocketAddr]) -> Result<(), BookFull> {
        let peer = self.shared().peer_or_new(node).ok_or(BookFull)?;
        let addresses = &addresses[..addresses.len().min(MAX_ADDRESSES)];
        let before = std::mem::replace(&mut *peer.addresses.lock(), addresses.to_vec());
        if before != addresses {
            peer.change(|link| link.wake());
        }
        Ok(())
    }

    /// Sends a message, in order with earlier ones on the channel to this peer. Never blocks. Whether it arrives is
    /// not known: it is lost if the connection breaks. A new connection's messages may overtake the last ones of the
    /// connection before.
    ///
    /// # Errors
    /// If the message is dropped now; each reason has a counter.
    pub fn send(&self, node: NodeId, channel: &Messages, message: Bytes) -> Result<(), SendError> {
        let shared = self.shared();
        let counters = &shared.counters;
        let (name, len, max) = (channel.name, message.len(), channel.max_bytes);
        if len > max {
            one(&counters.messages_dropped_too_long);
            return Err(SendError::TooLong { channel: name, len, max });
        }
        let Some(peer) = shared.peer(node) else {
            one(&counters.messages_dropped_unknown_peer);
            return Err(Unreachable::UnknownPeer(node).into());
        };
        if shared.is_closed() || shared.successor.get().is_some() {
            one(&counters.messages_dropped_unreachable);
            return Err(Unreachable::Closed.into());
        }
        if shared.revoked.contains(node) {
            one(&counters.messages_dropped_unreachable);
            return Err(Unreachable::Revoked(node).into());
        }
        let now = Instant::now();
        let resting = peer.link().resting(now);
        if let Some((until, why)) = resting {
            one(&counters.messages_dropped_unreachable);
            let left = until.saturating_duration_since(now);
            return Err(Unreachable::Resting { node, why, left }.into());
        }
        let lane = peer.lane(shared, channel);
        let first = lane.push(message, now).map_err(|rejected| match rejected {
            Rejected::Full => {
                one(&counters.messages_dropped_full);
                SendError::Full { channel: name, node }
            }
            Rejected::Refused => {
                one(&counters.messages_dropped_lost);
                SendError::Refused { channel: name, node }
            }
        })?;
        if first {
            shared.herald.wake(lane, &shared.runtime);
        }
        Ok(())
    }

    /// Asks a peer, and waits for its reply. Dropping the future tells the peer that the reply is not wanted.
    ///
    /// # Errors
    /// If the peer cannot be reached, refuses the call, or does not reply in time.
    pub async fn call(
        &self,
        node: NodeId,
        channel: &Calls,
        request: Bytes,
        within: Duration,
    ) -> Result<Bytes, CallError> {
        ask::call(self.shared(), node, channel, request, within).await
    }

    /// The runtime of the endpoint. A task there reads a long reply without a switch of threads for each few datagrams. It
    /// must never block.
    pub fn runtime(&self) -> &tokio::runtime::Handle {
        &self.shared().runtime
    }

    /// Opens a stream with a first chunk. Both ends send and receive; who is slow slows the other down.
    ///
    /// # Errors
    /// If the peer cannot be reached. That nobody serves the channel there shows at the first use of the stream.
    pub async fn open(
        &self,
        node: NodeId,
        channel: &Streams,
        opening: Bytes,
    ) -> Result<(ChunkSender, ChunkReceiver), StreamError> {
        ask::stream(self.shared(), node, channel, opening).await
    }

    /// Sends a request, and returns the few chunks of its reply, in buffers that `allocate` makes for their lengths. The reply comes
    /// over TCP, or over QUIC if TCP does not reach the peer. Must be called on a tokio runtime.
    ///
    /// # Errors
    /// If the peer cannot be reached or refuses, or the reply breaks off.
    pub async fn download<B: AsMut<[u8]>>(
        &self,
        node: NodeId,
        channel: impl Into<Bulk>,
        request: Bytes,
        allocate: impl Fn(usize) -> B,
    ) -> Result<Vec<B>, StreamError> {
        ask::download(self.shared(), node, &channel.into(), request, allocate).await
    }

    /// Sends a request over TCP, and waits for the start of its reply. `None`: send it over QUIC. The peer may have received it already.
    /// Must be called on a tokio runtime.
    ///
    /// # Errors
    /// If QUIC does not reach the peer either.
    pub async fn request_over_tcp(
        &self,
        node: NodeId,
        channel: impl Into<Bulk>,
        request: &[u8],
    ) -> Result<Option<TcpReply>, Unreachable> {
        ask::request_over_tcp(self.shared(), node, &channel.into(), request).await
    }

    /// Like [`Self::request_over_tcp`], for a caller that turns to another channel after `None`. So no fallback to QUIC is counted.
    ///
    /// # Errors
    /// If QUIC does not reach the peer either.
    pub async fn try_over_tcp(
        &self,
        node: NodeId,
        channel: impl Into<Bulk>,
        request: &[u8],
    ) -> Result<Option<TcpReply>, Unreachable> {
        ask::try_over_tcp(self.shared(), node, &channel.into(), request).await
    }

    /// Returns the connected peers that TCP does not reach, each with the reason.
    pub fn tcp_fallbacks(&self) -> BTreeMap<NodeId, String> {
        let connections = self.shared().connections().into_iter();
        connections.filter_map(|connection| Some((connection.peer, connection.tcp.fallback()?))).collect()
    }

    /// Returns the reason why the [`TcpServer`](crate::TcpServer) cannot open its port, if it cannot.
    pub fn tcp_error(&self) -> Option<String> {
        self.shared().tcp_error.lock().clone()
    }

    /// Takes on a new certificate, or new authorities. New connections use it at once; those with a peer that would not
    /// be believed now are closed.
    ///
    /// # Errors
    /// If the certificate is another node's; then nothing has changed.
    pub fn reload(&self, identity: Identity) -> Result<(), IdentityError> {
        let shared = self.shared();
        identity.must_be(shared.node)?;
        let server = transport::server(&identity, &shared.transport, shared.config.max_handshakes);
        shared.quinn.set_server_config(Some(server));
        *shared.identity.write() = identity.clone();
        for connection in shared.connections() {
            if let Err(why) = identity.verify(&connection.chain) {
                one(&shared.counters.connections_expired);
                tracing::info!(node = %connection.peer, "closed, because its certificate is no longer \
                     trusted: {why}");
                connection.close(Farewell::Expired);
            }
        }
        Ok(())
    }

    /// Locks these nodes out for as long as the endpoint lives. Closes their connections over QUIC and TCP, and neither dials nor
    /// accepts them again.
    pub fn revoke(&self, nodes: &BTreeSet<NodeId>) {
        self.shared().revoked.extend(nodes);
        for connection in self.shared().connections() {
            if nodes.contains(&connection.peer) {
                connection.revoke();
            }
        }
    }

    /// Returns a peer that refuses this node as revoked, if one has said so.
    pub fn revoked_by(&self) -> Option<NodeId> {
        self.shared().revoked.refused_by()
    }

    /// Returns when the certificate of this node expires.
    pub fn certificate_expires(&self) -> SystemTime {
        self.shared().identity().expires()
    }

    /// Returns the smoothed round-trip time to a peer; `None` without a connection.
    pub fn round_trip(&self, node: NodeId) -> Option<Duration> {
        let connection = self.shared().peer(node)?.link().current()?;
        Some(connection.quic.rtt())
    }

    /// Connections that live, those that are being retired among them.
    pub fn connections(&self) -> usize {
        self.shared().connections().len()
    }

    /// What was counted.
    pub fn counters(&self) -> &Counters {
        &self.shared().counters
    }

    /// Frees the port for a new process of this node. From now on that process relays the calls and streams of this endpoint, and
    /// messages are dropped. Calls and streams that are under way fail, except for replies over TCP.
    ///
    /// # Errors
    /// If there is no socket for reaching the new process. The port is free even then.
    pub async fn hand_over(&self) -> io::Result<()> {
        handover::release(self.shared(), &self.socket, self.local).await
    }

    /// Waits until the endpoint is handed over or closed, and has sent its last reply over TCP.
    pub async fn finish_replies(&self) {
        _ = self.shared().closing.subscribe().wait_for(|is_closing| *is_closing).await;
        self.shared().tcp_replies.closed().await;
    }

    /// Returns whether this node or that peer has [handed over](Self::hand_over) a moment ago. A failed request is then worth a retry.
    pub fn is_upgrading(&self, node: NodeId) -> bool {
        handover::is_upgrading(self.shared(), node)
    }

    /// Closes all connections, and waits until peers have been told, at most as long as they take to find out by
    /// themselves. Inboxes end, unless a clone of the [`Services`] remains.
    pub async fn close(&self) {
        self.shared().close();
        let patience = Duration::from_millis(self.shared().config.idle_timeout_ms);
        let _ = tokio::time::timeout(patience, self.shared().quinn.wait_idle()).await;
    }
}
