//! Opens a TCP connection to the peer of a QUIC connection.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::socket::{self, Tls};
use super::wire::{self, PADDING, WELCOME};
use crate::connection::Connection;
use crate::node_name;
use crate::shared::Shared;

/// The timeout of a dial, as a multiple of QUIC's. Requests do not wait for so long.
const TIMEOUT_FACTOR: u64 = 3;

/// Returns the address that the peer's QUIC packets come from, which is the one that it listens on.
pub(super) fn address(connection: &Connection) -> SocketAddr {
    match connection.quic.remote_address() {
        address if address.ip().to_canonical().is_ipv4() => {
            (address.ip().to_canonical(), address.port()).into()
        }
        address => address,
    }
}

pub(super) async fn dial(shared: &Shared, connection: &Connection) -> io::Result<Tls> {
    let within = Duration::from_millis(TIMEOUT_FACTOR * shared.config.dial_ms);
    timeout(within, handshake(shared, connection))
        .await
        .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

async fn handshake(shared: &Shared, connection: &Connection) -> io::Result<Tls> {
    let name = ServerName::try_from(node_name::dns_name(connection.peer)).map_err(io::Error::other)?;
    let token = wire::token(&connection.quic).ok_or(io::ErrorKind::NotConnected)?;
    let tcp = socket::connect(
        shared.quinn.local_addr()?.ip(),
        address(connection),
        connection.quic.min_rtt(),
        &shared.config,
    )
    .await?;
    let identity = shared.identity();
    let mut tls = TlsConnector::from(identity.tcp_client()).connect(name, tcp).await?;
    // The certificate is valid for the peer's name, but it might name other nodes too.
    identity.verify(tls.get_ref().1.peer_certificates().unwrap_or_default()).map_err(io::Error::other)?;
    tls.write_all(&token).await?;
    tls.flush().await?;
    let mut welcome = vec![0; 1 + PADDING];
    tls.read_exact(&mut welcome).await?;
    match welcome[0] {
        WELCOME => Ok(Box::new(tls.into())),
        _ => Err(io::Error::other("the peer speaks another protocol")),
    }
}
