//! Asks all nodes for their reports over QUIC, and answers the calls of other nodes.
//!
//! Nothing is sent until somebody asks for the view. All viewers of a node share one gathering, and the time for which it is reused grows
//! with the fleet. So a node makes at most 200 calls a second on average, however many viewers it has.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use fabric_quic::{Calls, IncomingCall};
use futures_util::StreamExt as _;
use naming::{NodeId, Rack};
use naming_directory_part::kind::{services, watch_directory};
use naming_directory_part::registry::{self, Registered};
use naming_directory_part::{Directory, NoReply};
use node_part::kind::Wiring;
use node_part::node::Node;
use node_part::report::{self, Report};
use node_part::right::Right;
use tokio::sync::{Mutex, mpsc, watch};
use tokio::task::JoinError;
use tokio::time::Instant;

use super::{Answer, Fleet};
use crate::reload::Reloader;

/// Requests a node's [`Report`]. The number is part of the protocol between nodes.
const REPORTS: Calls = Calls::new(30, "node-reports").max_bytes(1 << 10, report::MAX_BYTES).concurrent(64);
/// How long a node may take to answer.
const TIMEOUT: Duration = Duration::from_secs(2);
/// A view is reused for this time for each of its nodes, and at least for the second one.
const TTL_PER_NODE: Duration = Duration::from_millis(5);
const MIN_TTL: Duration = Duration::from_secs(1);
/// The problem of a gathering node that may not know all nodes.
pub(crate) const INCOMPLETE: &str =
    "this list of nodes may be incomplete or outdated, because this node has no lease in the directory";

/// Gathers the view of the fleet for the admin server.
pub(crate) struct Gatherer {
    node: NodeId,
    rack: Rack,
    directory: watch::Receiver<Option<Arc<Directory>>>,
    /// Locked during a gathering.
    last: Mutex<Option<CachedView>>,
}

/// A view of the fleet as JSON, for each right.
struct CachedView {
    full: Bytes,
    redacted: Bytes,
    expires: Instant,
}

impl CachedView {
    fn new(fleet: &Fleet, ttl: Duration) -> Self {
        let json =
            |right| Bytes::from(serde_json::to_vec(&fleet.clone().redacted(right)).unwrap_or_default());
        Self { full: json(Right::Change), redacted: json(Right::Monitor), expires: Instant::now() + ttl }
    }

    fn json(&self, right: Right) -> Bytes {
        match right {
            Right::Change => self.full.clone(),
            Right::Monitor => self.redacted.clone(),
        }
    }
}

impl Gatherer {
    /// Declares the channel, and also returns its calls for [`serve`]. Must be called before the directory opens.
    pub(crate) fn prepare(wiring: &mut Wiring) -> (Arc<Self>, mpsc::Receiver<IncomingCall>) {
        let incoming = services(wiring).calls(&REPORTS);
        let (node, rack) = (wiring.node.id, wiring.node.rack.clone());
        (Arc::new(Self { node, rack, directory: watch_directory(wiring), last: Mutex::default() }), incoming)
    }

    /// Returns the view as JSON. A gathering goes on if its viewer leaves, so that hasty viewers cannot start more of them.
    pub(crate) async fn view(
        self: Arc<Self>,
        reloader: Arc<Reloader>,
        right: Right,
    ) -> Result<Bytes, JoinError> {
        // Viewers wait here, and not in a task, so that those who leave cost nothing.
        if let Some(view) = fresh(self.last.lock().await.as_ref()) {
            return Ok(view.json(right));
        }
        let gathering = tokio::spawn(async move {
            let mut last = self.last.lock().await;
            if let Some(view) = fresh(last.as_ref()) {
                return view.json(right);
            }
            let mut answers = self.ask_others().await;
            answers.push((self.node, self.rack.clone(), Answer::Report(self.own_report(&reloader))));
            let ttl = MIN_TTL.max(TTL_PER_NODE * answers.len() as u32);
            let registrations = self.registrations(&answers).await;
            let is_revoked =
                |node| self.directory.borrow().iter().any(|directory| directory.is_revoked(node));
            let fleet = Fleet::new(self.node, answers).with_registrations(registrations, is_revoked);
            last.insert(CachedView::new(&fleet, ttl)).json(right)
        });
        gathering.await
    }

    /// Returns the name of each node by its id, dead nodes included. Unlike a view, this needs no call to each node.
    pub(crate) async fn names(&self, reloader: &Reloader) -> BTreeMap<String, Option<String>> {
        let directory = self.directory.borrow().clone();
        let mut names = BTreeMap::new();
        if let Some(directory) = directory {
            let nodes = registry::lookup(directory.client()).await;
            names.extend(nodes.into_iter().map(|(node, registered)| (node.to_string(), registered.name)));
        }
        let name = &reloader.registry.name;
        names.insert(self.node.to_string(), (*name != Node::default().name).then(|| name.clone()));
        names
    }

    /// Looks the nodes up in the directory, but only if one of them has not answered.
    async fn registrations(&self, answers: &[(NodeId, Rack, Answer)]) -> BTreeMap<NodeId, Registered> {
        let is_needed =
            answers.iter().any(|(_, _, answer)| matches!(answer, Answer::Down | Answer::Silent(_)));
        let Some(directory) = self.directory.borrow().clone().filter(|_| is_needed) else {
            return BTreeMap::new();
        };
        registry::lookup(directory.client()).await
    }

    /// Without the directory, a node may know only itself. That must not look like a healthy fleet of one.
    fn own_report(&self, reloader: &Reloader) -> Report {
        let mut report = reloader.registry.report().bounded();
        if self.directory.borrow().as_ref().is_some_and(|directory| !directory.knows_fleet()) {
            report.problems.push(INCOMPLETE.to_owned());
        }
        report
    }

    async fn ask_others(&self) -> Vec<(NodeId, Rack, Answer)> {
        let Some(directory) = self.directory.borrow().clone() else { return Vec::new() };
        let mut nodes = directory.nodes().borrow().clone();
        nodes.remove(&self.node);
        let live: Vec<NodeId> =
            nodes.iter().filter(|(_, known)| known.lives).map(|(node, _)| *node).collect();
        let mut replies: BTreeMap<_, _> =
            directory.call_all(live, REPORTS, Bytes::new(), TIMEOUT).collect().await;
        let mut answers = Vec::new();
        for (node, known) in nodes {
            let answer = replies.remove(&node).map_or(Answer::Down, decode_answer);
            answers.push((node, known.rack, answer));
        }
        answers
    }
}

impl Fleet {
    /// Returns whether the node that has gathered this view knew all nodes.
    pub(crate) fn is_complete(&self) -> bool {
        !self.nodes.iter().flat_map(|node| &node.problems).any(|problem| problem == INCOMPLETE)
    }
}

fn fresh(last: Option<&CachedView>) -> Option<&CachedView> {
    last.filter(|view| Instant::now() < view.expires)
}

fn decode_answer(reply: Result<Bytes, NoReply>) -> Answer {
    match reply {
        Ok(bytes) => Report::decode(&bytes)
            .map_or_else(|_| Answer::Silent("its report is malformed".to_owned()), Answer::Report),
        Err(error) => Answer::Silent(error.to_string()),
    }
}

/// Answers the calls of other nodes, one at a time.
pub(crate) async fn serve(mut calls: mpsc::Receiver<IncomingCall>, reloader: Arc<Reloader>) {
    while let Some(call) = calls.recv().await {
        let report = reloader.registry.report();
        // The other node may have gone.
        _ = call.reply(report.encode().into());
    }
}
