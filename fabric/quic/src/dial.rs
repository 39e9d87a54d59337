//! Making a connection to a peer.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use naming::NodeId;
use quinn::ConnectionError;

use crate::connection::{self, Control};
use crate::counters::one;
use crate::handover;
use crate::identity::Identity;
use crate::link::Origin;
use crate::node_name;
use crate::peer::Peer;
use crate::shared::{Introduced, Shared};
use crate::transport;

/// Why one address led nowhere.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DialError {
    #[error("no answer within {0} ms")]
    Timeout(u64),
    #[error("this node has reached its connection limit")]
    Full,
    #[error("the address cannot be dialed: {0}")]
    Address(#[from] quinn::ConnectError),
    #[error("{}", in_words(.0))]
    Connection(#[from] ConnectionError),
    #[error("the peer has an unexpected identity: {0}")]
    Identity(String),
    #[error("the peer speaks another protocol")]
    Protocol,
}

/// TLS alerts come as numbers; those about certificates want words.
fn in_words(error: &ConnectionError) -> String {
    let ConnectionError::ConnectionClosed(close) = error else { return error.to_string() };
    let why = match u64::from(close.error_code).checked_sub(0x100) {
        Some(44) => "it has been revoked",
        Some(45) => "it has expired by the peer's clock",
        Some(48) => "it does not know the CA",
        Some(116) => "none was shown",
        Some(120) => return "the peer speaks another version of the protocol".to_owned(),
        Some(40 | 42 | 43 | 46 | 49 | 51) => "it is not acceptable",
        _ => return error.to_string(),
    };
    format!("the peer does not trust this node's certificate: {why}")
}

/// Dials the peer's addresses one after the other, and tells its link how it went.
pub(crate) async fn dial(shared: &Arc<Shared>, peer: &Arc<Peer>) {
    // The semaphore is never closed.
    let _slot = shared.dial_slots.acquire().await;
    match any_address(shared, peer).await {
        Ok(introduced) => shared.establish(peer, introduced),
        Err(why) => {
            one(&shared.counters.dials_failed);
            let (now, jitter) = (Instant::now(), fastrand::f64());
            let first = peer.change(|link| link.dial_failed(why.as_str().into(), now, jitter));
            // Once for each time that it goes away.
            if first {
                tracing::warn!(node = %peer.node, "cannot be reached: {why}");
            }
        }
    }
}

async fn any_address(shared: &Shared, peer: &Peer) -> Result<Introduced, String> {
    let identity = shared.identity();
    let mut failures = Vec::new();
    for address in shared.successor.get().map_or_else(|| peer.addresses(), |successor| vec![*successor]) {
        let introduced = introduce(shared, &identity, peer.node, address);
        let error = match tokio::time::timeout(Duration::from_millis(shared.config.dial_ms), introduced).await
        {
            Ok(Ok(introduced)) => return Ok(introduced),
            Ok(Err(error)) => error,
            Err(_) => DialError::Timeout(shared.config.dial_ms),
        };
        failures.push(format!("{address}: {error}"));
    }
    if failures.is_empty() {
        failures.push("no address of it is known".to_owned());
    }
    Err(failures.join("; "))
}

pub(crate) async fn introduce(
    shared: &Shared,
    identity: &Identity,
    node: NodeId,
    address: SocketAddr,
) -> Result<Introduced, DialError> {
    let Ok(slot) = Arc::clone(&shared.connection_slots).try_acquire_owned() else {
        one(&shared.counters.connections_full);
        return Err(DialError::Full);
    };
    let is_relayed = shared.successor.get() == Some(&address);
    let dialed = if is_relayed { shared.node } else { node };
    let config = transport::client(identity, &shared.transport);
    let quic = shared.quinn.connect_with(config, address, &node_name::dns_name(dialed))?.await?;
    // The certificate is good for the name that was dialed; it might name other nodes, too.
    let chain = node_name::chain(&quic);
    let (shown, expires) = identity.verify(&chain).map_err(DialError::Identity)?;
    if shown != dialed {
        return Err(DialError::Identity(format!("its certificate names node {shown}")));
    }
    if is_relayed {
        handover::request_relay(&quic, node).await.or(Err(DialError::Protocol))?;
    }
    let welcome = welcomed(&quic).await;
    // Only after the handshake is it certain that the reason comes from the peer.
    if let Err(DialError::Connection(error)) = &welcome {
        shared.revoked.closed_by(node, error);
    }
    welcome?;
    Ok(Introduced { quic, origin: Origin::Dialed, chain, expires, slot })
}

/// Waits for the peer to say that it believes this node: in TLS 1.3 the handshake ends here before the peer has seen
/// our certificate.
async fn welcomed(quic: &quinn::Connection) -> Result<(), DialError> {
    let mut stream = quic.accept_uni().await?;
    let welcome = connection::heard(&mut stream).await;
    match welcome {
        Some(Control::Welcome) => Ok(()),
        _ => Err(quic.close_reason().map_or(DialError::Protocol, DialError::Connection)),
    }
}
