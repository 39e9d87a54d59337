//! Asks other nodes whom they lock out, and answers their calls.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fabric_quic::{Calls, IncomingCall};
use futures_util::StreamExt as _;
use naming::NodeId;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};

use super::{Enforcement, MAX_NODES};
use crate::records::Bytes;
use crate::{Directory, NoReply};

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

/// Returns `None` if the peer has not answered with a list.
fn decode_list(reply: Result<Bytes, NoReply>) -> Option<BTreeSet<NodeId>> {
    let ids: Vec<u64> = serde_json::from_slice(&reply.ok()?).ok()?;
    Some(ids.into_iter().filter_map(NodeId::new).take(MAX_NODES).collect())
}

/// Asks all registered nodes whether they lock `revoked` out. A node whose lease has expired may still run, so it is asked too.
pub(super) async fn confirm(directory: &Directory, revoked: NodeId) -> Enforcement {
    let mut peers: Vec<NodeId> = directory.nodes.borrow().keys().copied().collect();
    peers.retain(|peer| *peer != directory.node && !directory.is_revoked(*peer));
    let deadline = Instant::now() + PROPAGATION;
    let mut answers = BTreeMap::new();
    loop {
        let is_last_round = Instant::now() >= deadline;
        let mut replies = directory.call_all(std::mem::take(&mut peers), REVOKED, Bytes::new(), CALL_TIMEOUT);
        while let Some((peer, reply)) = replies.next().await {
            let answer = decode_list(reply).map(|list| list.contains(&revoked));
            if answer == Some(false) {
                peers.push(peer);
            }
            answers.insert(peer, answer);
        }
        let is_enforced_here = directory.revocations.nodes().contains(&revoked);
        answers.insert(directory.node, Some(is_enforced_here));
        if is_last_round || (is_enforced_here && peers.is_empty()) {
            break;
        }
        sleep(PAUSE).await;
    }
    let mut enforcement = Enforcement::default();
    for (node, answer) in answers {
        let group = match answer {
            Some(true) => &mut enforcement.confirmed,
            Some(false) => &mut enforcement.behind,
            None => &mut enforcement.silent,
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
    peers.retain(|peer| *peer != directory.node);
    while !peers.is_empty() && timeout(DIRECTORY_TIMEOUT, is_current.wait_for(|is| *is)).await.is_err() {
        let mut replies = directory.call_all(std::mem::take(&mut peers), REVOKED, Bytes::new(), CALL_TIMEOUT);
        while let Some((peer, reply)) = replies.next().await {
            match decode_list(reply) {
                _ if directory.is_revoked(peer) => {}
                Some(list) => directory.lock_out(&list),
                None => peers.push(peer),
            }
        }
    }
}
