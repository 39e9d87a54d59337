//! Accepts TCP connections of peers, and passes their requests to the same channels as those of QUIC.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

use super::sender::TcpSender;
use super::socket::{self, Tls, WRITE_BYTES, while_connected};
use super::wire::{self, HEADER_LEN, Header, PADDING, Token, WELCOME};
use crate::chunks::{ChunkReceiver, ChunkSender};
use crate::connection::Connection;
use crate::counters::one;
use crate::serve::{BothWays, Served, Service};
use crate::shared::Shared;

/// The timeout of a handshake, and of a request that has begun.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long a handshake waits for its QUIC connection. The dialer has that first, and this end registers it on another thread.
const QUIC_LAG: Duration = Duration::from_millis(500);
/// The pause after the port could not be opened.
const LISTEN_PAUSE: Duration = Duration::from_secs(5);
/// The pause after a failed accept. Usually the process has no file descriptors left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);

/// Serves the bulk requests of peers over TCP while it [runs](Self::run).
pub struct TcpServer(pub(crate) mpsc::Receiver<Arc<Shared>>);

impl TcpServer {
    /// Serves until the endpoint is closed. Replies are encrypted on the caller's runtime, which should not be the endpoint's.
    ///
    /// A port that cannot be opened is [reported](crate::Endpoint::tcp_error) and tried again. Peers use QUIC meanwhile.
    pub async fn run(mut self) {
        let Some(shared) = self.0.recv().await else { return };
        let Ok(address) = shared.quinn.local_addr() else { return };
        let mut is_closed = shared.closing.subscribe();
        tokio::select! {
            _ = is_closed.wait_for(|is_closed| *is_closed) => {}
            () = async { accept(&shared, listen(&shared, address).await).await } => {}
        }
    }
}

async fn listen(shared: &Shared, address: SocketAddr) -> TcpListener {
    loop {
        match socket::listen(address) {
            Ok(listener) => {
                *shared.tcp_error.lock() = None;
                return listener;
            }
            Err(error) => {
                let text = format!("cannot listen on {address} (tcp): {error}");
                if shared.tcp_error.lock().replace(text.clone()).is_none() {
                    tracing::warn!("bulk transfers to other nodes use QUIC, which is slower: {text}");
                }
            }
        }
        sleep(LISTEN_PAUSE).await;
    }
}

async fn accept(shared: &Arc<Shared>, listener: TcpListener) {
    let limits = [shared.config.max_connections, shared.config.max_handshakes];
    let limits = limits.map(|limit| Arc::new(Semaphore::new(limit)));
    loop {
        let Ok((tcp, address)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let [Ok(slot), Ok(handshake)] = limits.clone().map(Semaphore::try_acquire_owned) else {
            one(&shared.counters.tcp_connections_refused);
            continue;
        };
        let shared = Arc::clone(shared);
        tokio::spawn(async move {
            let _slot = slot;
            match timeout(TIMEOUT, admit(&shared, tcp, handshake))
                .await
                .unwrap_or_else(|late| Err(late.into()))
            {
                Ok((tls, connection)) => serve(&shared, &connection, tls).await,
                Err(error) => {
                    one(&shared.counters.tcp_connections_refused);
                    tracing::debug!(%address, %error, "a handshake over TCP failed");
                }
            }
        });
    }
}

/// Does the handshake, and finds the QUIC connection that the peer names.
async fn admit(
    shared: &Shared,
    tcp: TcpStream,
    _handshake: OwnedSemaphorePermit,
) -> io::Result<(Tls, Arc<Connection>)> {
    let identity = shared.identity();
    let mut tls =
        TlsAcceptor::from(identity.tcp_server()).accept(socket::accepted(tcp, &shared.config)?).await?;
    tls.get_mut().1.set_buffer_limit(Some(WRITE_BYTES));
    let (node, _) =
        identity.verify(tls.get_ref().1.peer_certificates().unwrap_or_default()).map_err(io::Error::other)?;
    let mut token = Token::default();
    tls.read_exact(&mut token).await?;
    let is_named = |connection: &Arc<Connection>| {
        connection.peer == node && wire::token(&connection.quic) == Some(token)
    };
    let find = async {
        loop {
            match shared.connections().into_iter().find(is_named) {
                Some(connection) => return connection,
                None => sleep(QUIC_LAG / 50).await,
            }
        }
    };
    let connection = timeout(QUIC_LAG, find)
        .await
        .map_err(|_| io::Error::other("it names no QUIC connection of its node"))?;
    tls.write_all(&[&[WELCOME][..], &[0; PADDING]].concat()).await?;
    tls.flush().await?;
    Ok((Box::new(tls.into()), connection))
}

/// Serves one request after the other. A refusal closes the connection.
async fn serve(shared: &Shared, connection: &Arc<Connection>, mut tls: Tls) {
    while let Some(returned) = serve_one(shared, connection, tls).await {
        tls = returned;
    }
}

async fn serve_one(shared: &Shared, connection: &Arc<Connection>, mut tls: Tls) -> Option<Tls> {
    let quic = &connection.quic;
    let channel = tokio::select! {
        biased;
        _ = quic.closed() => return None,
        channel = tls.read_u8() => channel.ok()?,
    };
    let _replying = shared.tcp_replies.subscribe();
    let served = shared.served();
    let service = service(&served, channel)?;
    let request = timeout(TIMEOUT, read_request(&mut tls, service.inbound.max)).await.ok()??;
    let hold = connection.hold(Some(Arc::clone(&service.slots).try_acquire_owned().ok()?));
    let (sender, returned) = TcpSender::new(tls, Arc::clone(connection));
    let sender = ChunkSender::over_tcp(sender, service.outbound, Arc::clone(&hold));
    let receiver = ChunkReceiver::ended(service.inbound, hold);
    service.takers.take(shared, connection.peer, request, sender, receiver).ok()?;
    // The inboxes of a closed endpoint end only when nobody holds them.
    drop(served);
    let mut tls = returned.await.ok()?;
    let end = async {
        tls.write_all(&Header::End.encode()).await?;
        tls.flush().await
    };
    while_connected(connection, end).await.ok().map(|()| tls)
}

fn service(served: &Served, channel: u8) -> Option<&BothWays> {
    match served.get(&channel)? {
        Service::BothWays(service) => Some(service),
        Service::Messages(_) => None,
    }
}

async fn read_request(tls: &mut Tls, max: usize) -> Option<Bytes> {
    let mut header = [0; HEADER_LEN];
    tls.read_exact(&mut header).await.ok()?;
    let Header::Chunk(len) = Header::decode(header, max).ok()? else { return None };
    let mut request = vec![0; len];
    tls.read_exact(&mut request).await.ok()?;
    Some(request.into())
}
