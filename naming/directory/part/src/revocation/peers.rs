//! Asks other nodes whom they lock out, and answers their calls.

use std::collections::BTreeSet;
use std::time::Duration;

use fabric_quic::{CallError, CallFailure, Calls, IncomingCall, Refusal, StreamError};
use futures_util::{StreamExt as _, stream};
use naming::NodeId;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};

use super::{Enforcement, MAX_NODES};
use crate::Directory;
use crate::records::Bytes;

/// An empty request, answered by the revoked ids as a JSON array of numbers. The number is part of the protocol between nodes.
pub(super) const REVOKED: Calls = Calls::new(47, "revoked-nodes").max_bytes(1 << 10, 1 << 20).concurrent(64);
/// The timeout of a call.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a new record may take to reach a node. That includes an election.
const PROPAGATION: Duration = Duration::from_secs(15);
/// The pause before a node that lacks a record is asked again.
const PAUSE: Duration = Duration::from_millis(200);
/// How long a starting node waits for the directory before it asks its peers.
const DIRECTORY_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of peers that a starting node asks.
const MAX_PEERS: usize = 16;
/// Maximum number of calls at a time.
const CONCURRENCY: usize = 128;

enum NoList {
    OlderRelease,
    Silent,
}

pub(super) async fn serve(
    mut calls: mpsc::Receiver<IncomingCall>,
    revoked: watch::Receiver<BTreeSet<NodeId>>,
) {
    while let Some(call) = calls.recv().await {
        let ids: Vec<u64> = revoked.borrow().iter().map(|node| node.get()).collect();
        // The caller may have gone.
        _ = call.reply(serde_json::to_vec(&ids).unwrap_or_default().into());
    }
}

async fn list_of(directory: &Directory, peer: NodeId) -> Result<BTreeSet<NodeId>, NoList> {
    if peer == directory.node {
        return Ok(directory.revocations.in_force.borrow().clone());
    }
    let endpoint = directory.endpoint().ok_or(NoList::Silent)?;
    let ids: Vec<u64> = match endpoint.call(peer, &REVOKED, Bytes::new(), CALL_TIMEOUT).await {
        Ok(reply) => serde_json::from_slice(&reply).map_err(|_| NoList::Silent)?,
        Err(CallError { reason: CallFailure::Stream(StreamError::Refused(Refusal::Channel)), .. }) => {
            return Err(NoList::OlderRelease);
        }
        Err(_) => return Err(NoList::Silent),
    };
    Ok(ids.into_iter().filter_map(NodeId::new).take(MAX_NODES).collect())
}

/// Asks all registered nodes whether they lock `revoked` out. A node whose lease has expired may still run, so it is asked too.
pub(super) async fn confirm(directory: &Directory, revoked: NodeId) -> Enforcement {
    let mut nodes: BTreeSet<NodeId> = directory.nodes.borrow().keys().copied().collect();
    nodes.retain(|node| !directory.is_revoked(*node));
    nodes.insert(directory.node);
    let deadline = Instant::now() + PROPAGATION;
    let answers = stream::iter(nodes).map(|node| async move {
        loop {
            match list_of(directory, node).await.map(|list| list.contains(&revoked)) {
                Ok(false) if Instant::now() < deadline => sleep(PAUSE).await,
                answer => return (node, answer),
            }
        }
    });
    let mut enforcement = Enforcement::default();
    for (node, answer) in answers.buffered(CONCURRENCY).collect::<Vec<_>>().await {
        let group = match answer {
            Ok(true) => &mut enforcement.confirmed,
            Ok(false) => &mut enforcement.behind,
            Err(NoList::OlderRelease) => &mut enforcement.older,
            Err(NoList::Silent) => &mut enforcement.silent,
        };
        group.push(node.to_string());
    }
    enforcement
}

/// Gets the revocations that this node has missed from its peers, if it starts while the directory is unavailable. Each peer answers
/// once. Its list is not saved, so a false one lasts only until the next start.
pub(super) async fn catch_up(directory: &Directory) {
    directory.connected().await;
    let mut is_current = directory.records().is_current();
    let mut peers: Vec<NodeId> =
        crate::peers(directory.fabric.borrow().as_ref()).into_iter().take(MAX_PEERS).collect();
    while !peers.is_empty() && timeout(DIRECTORY_TIMEOUT, is_current.wait_for(|is| *is)).await.is_err() {
        let calls = stream::iter(std::mem::take(&mut peers));
        let calls = calls.map(|peer| async move { (peer, list_of(directory, peer).await) });
        let mut answers = calls.buffer_unordered(MAX_PEERS);
        while let Some((peer, answer)) = answers.next().await {
            match answer {
                _ if directory.is_revoked(peer) => {}
                Ok(list) => directory.lock_out(&list),
                Err(NoList::Silent) => peers.push(peer),
                Err(NoList::OlderRelease) => {}
            }
        }
    }
}
