//! Finds out why a peer does not answer, for the node's status.

use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use naming::NodeId;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::Endpoint;
use crate::dial::{DialError, introduce};

/// The result of a [probe](Endpoint::probe).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reach {
    /// A QUIC connection works.
    Connected,
    /// The handshake at this address fails for this reason, such as a certificate of another CA.
    Refused(SocketAddr, String),
    /// This address accepts TCP connections, but does not answer over UDP.
    TcpOnly(SocketAddr),
    /// Nothing answers. Has the peer's first address, if one is known.
    Silent(Option<SocketAddr>),
}

impl Endpoint {
    /// Tries each address of a peer over QUIC, and then over TCP. A silent address takes twice the dial timeout.
    pub async fn probe(&self, node: NodeId) -> Reach {
        let shared = self.shared();
        let Some(peer) = shared.peer(node).filter(|_| !shared.revoked.contains(node)) else {
            return Reach::Silent(None);
        };
        if peer.link().current().is_some() {
            return Reach::Connected;
        }
        let (addresses, within) = (peer.addresses(), Duration::from_millis(shared.config.dial_ms));
        let mut reach = Reach::Silent(addresses.first().copied());
        // Each result overwrites the previous one, so the preferred address is tried last.
        for address in addresses.into_iter().rev() {
            let dialer = shared.clone();
            let dial =
                async move { timeout(within, introduce(&dialer, &dialer.identity(), node, address)).await };
            match shared.runtime.spawn(dial).await {
                Ok(Ok(Ok(introduced))) => {
                    shared.establish(&peer, introduced);
                    return Reach::Connected;
                }
                Ok(Ok(Err(DialError::Connection(quinn::ConnectionError::TimedOut))) | Err(_)) | Err(_) => {
                    if let Ok(Ok(_)) = timeout(within, TcpStream::connect(address)).await {
                        reach = Reach::TcpOnly(address);
                    }
                }
                Ok(Ok(Err(error))) => reach = Reach::Refused(address, error.to_string()),
            }
        }
        reach
    }

    /// Returns the address from which this machine sends to a peer. It is a specific one even if the endpoint listens on all.
    pub fn source_address(&self, node: NodeId) -> SocketAddr {
        let local = self.local_address();
        let routed = || {
            // Connecting a UDP socket selects a route, and sends nothing.
            let socket = UdpSocket::bind((local.ip(), 0)).ok()?;
            socket.connect(&self.shared().peer(node)?.addresses()[..]).ok()?;
            Some(SocketAddr::new(socket.local_addr().ok()?.ip().to_canonical(), local.port()))
        };
        routed().unwrap_or(local)
    }
}
