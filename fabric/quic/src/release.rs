//! Refuses peers whose release is too old. A node works beside release 0.5.0 and later.
//!
//! The ALPN of the handshake decides. Releases since 0.5.0 prefer [`ALPN`], and older ones know only [`LEGACY_ALPN`].
//!
//! The check ends before the endpoint uses a connection or reads one of its streams. It also covers TCP, because each TCP connection
//! belongs to an established QUIC connection.
//!
//! The HTTP cache relies on the refusal: release 0.2.0 may answer one user's request with another user's body.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use naming::NodeId;
use parking_lot::Mutex;
use quinn::crypto::rustls::HandshakeData;

use crate::error::Farewell;
use crate::shared::Shared;

/// The reason for refusing a peer, with the remedy. It follows the peer's name in messages.
pub const TOO_OLD: &str =
    "runs a release before 0.5.0, which this node refuses as a peer; install release 0.6.0 there first";

/// The protocol name of release 0.5.0 and later.
pub(crate) const ALPN: &[u8] = b"smartswitch/2";
/// The protocol name of the releases up to 0.4.0. A node still completes a handshake with it, to learn which peer is too old and to
/// tell it why. The old process of such a release also [relays](crate::handover) its last transfers with it after an upgrade.
pub(crate) const LEGACY_ALPN: &[u8] = b"smartswitch/1";

/// A refused peer is dialed again after this time, to notice its upgrade.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A peer is no longer reported after this time without a further refusal. It has probably been stopped.
const REFUSAL_TTL: Duration = Duration::from_secs(60);

/// The error of a connection that has not passed the [`check`].
#[derive(Debug, thiserror::Error)]
#[error("it {TOO_OLD}")]
pub(crate) struct TooOld;

/// The peers that were refused as too old, each with the time of its last refusal.
#[derive(Default)]
pub(crate) struct OutdatedPeers(Mutex<BTreeMap<NodeId, Instant>>);

impl OutdatedPeers {
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.0.lock().keys().copied().collect()
    }

    /// Records that a peer was refused as too old. Returns `true` if it is new in the list, so that the caller logs it once.
    fn insert(&self, node: NodeId, now: Instant) -> bool {
        self.0.lock().insert(node, now).is_none()
    }

    /// Returns `true` if the peer was listed.
    fn remove(&self, node: NodeId) -> bool {
        self.0.lock().remove(&node).is_some()
    }

    /// Removes the expired refusals, and returns the peers that should be dialed again.
    fn poll(&self, now: Instant) -> Vec<NodeId> {
        let mut refusals = self.0.lock();
        refusals.retain(|_, refused_at| now < *refused_at + REFUSAL_TTL);
        let due = refusals.iter().filter(|(_, refused_at)| now >= **refused_at + RECHECK_INTERVAL);
        due.map(|(node, _)| *node).collect()
    }
}

/// Checks the release of a peer, and closes the connection if it is too old.
pub(crate) fn check(shared: &Shared, node: NodeId, quic: &quinn::Connection) -> Result<(), TooOld> {
    if negotiated_protocol(quic).as_deref() == Some(ALPN) {
        if shared.outdated.remove(node) {
            tracing::info!("node {node} has been upgraded, and is a peer again");
        }
        return Ok(());
    }
    if shared.outdated.insert(node, Instant::now()) {
        tracing::error!(address = %quic.remote_address(), "node {node} {TOO_OLD}");
    }
    Farewell::TooOld.say(quic);
    Err(TooOld)
}

/// Dials the refused peers that are due. So the list stays current even if no request needs these peers.
pub(crate) fn recheck(shared: &Arc<Shared>, now: Instant) {
    for node in shared.outdated.poll(now) {
        let Some(peer) = shared.peer(node) else { continue };
        let dialer = Arc::clone(shared);
        shared.runtime.spawn(async move { drop(dialer.connection(&peer).await) });
    }
}

fn negotiated_protocol(quic: &quinn::Connection) -> Option<Vec<u8>> {
    quic.handshake_data()?.downcast::<HandshakeData>().ok()?.protocol
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_peer_is_logged_once_and_listed_while_refusals_go_on() {
        let outdated = OutdatedPeers::default();
        let start = Instant::now();
        assert!(outdated.insert(NodeId::FIRST, start));
        assert!(outdated.poll(start).is_empty());

        let rechecked = start + RECHECK_INTERVAL;
        assert_eq!(outdated.poll(rechecked), [NodeId::FIRST]);
        assert!(!outdated.insert(NodeId::FIRST, rechecked));
        outdated.poll(start + REFUSAL_TTL);
        assert_eq!(outdated.nodes(), [NodeId::FIRST]);

        outdated.poll(rechecked + REFUSAL_TTL);
        assert!(outdated.nodes().is_empty());
    }
}
