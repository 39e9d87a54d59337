//! Asks all nodes for their reports over QUIC, and answers the calls of other nodes.
//!
//! Nothing is sent until somebody asks for the view. All viewers of a node share one gathering, and the time for which it is reused grows
//! with the fleet. The calls for the status of single nodes are paced. So a node makes at most 200 calls a second on average, however many
//! viewers it has.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use fabric_quic::{CallFailure, Calls, IncomingCall, StreamError, Unreachable};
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
use tokio::time::{Instant, sleep_until};

use super::downtimes::Downtimes;
use super::{Answer, Fleet};
use crate::reload::Reloader;

/// Requests a node's [`Report`]. The number is part of the protocol between nodes.
const REPORTS: Calls = Calls::new(30, "node-reports").max_bytes(1 << 10, report::MAX_BYTES).concurrent(64);
/// Requests a node's `/api/status`. An empty request gets it redacted, and [`WITH_DATA`] gets all of it.
const STATUS: Calls = Calls::new(33, "node-status").max_bytes(16, 16 << 20).concurrent(16);
/// The request on [`STATUS`] for a viewer who may read data.
const WITH_DATA: &[u8] = b"data";
/// Minimum time between two calls on [`STATUS`].
const STATUS_INTERVAL: Duration = Duration::from_millis(40);
/// How long a node may take to answer.
const TIMEOUT: Duration = Duration::from_secs(2);
/// A view is reused for this time for each of its nodes, and at least for the second one.
const TTL_PER_NODE: Duration = Duration::from_millis(6);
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
    /// The earliest time for the next call on [`STATUS`].
    next_status_call: Mutex<Instant>,
    downtimes: parking_lot::Mutex<Downtimes>,
}

/// The calls of other nodes.
pub(crate) struct Incoming {
    reports: mpsc::Receiver<IncomingCall>,
    statuses: mpsc::Receiver<IncomingCall>,
}

/// The reason why the status of another node is not available.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StatusError {
    #[error("the fleet has no such node; `smartswitch status --all` lists the nodes")]
    Unknown,
    #[error("its release shows its details only on its own page; upgrade it")]
    Unsupported,
    #[error("{0}")]
    Silent(String),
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
    /// Declares the channels, and also returns their calls for [`serve`]. Must be called before the directory opens.
    pub(crate) fn prepare(wiring: &mut Wiring) -> (Arc<Self>, Incoming) {
        let reports = services(wiring).calls(&REPORTS);
        let statuses = services(wiring).calls(&STATUS);
        let gatherer = Self {
            node: wiring.node.id,
            rack: wiring.node.rack.clone(),
            directory: watch_directory(wiring),
            last: Mutex::default(),
            next_status_call: Mutex::new(Instant::now()),
            downtimes: parking_lot::Mutex::default(),
        };
        (Arc::new(gatherer), Incoming { reports, statuses })
    }

    /// Returns the `/api/status` of any node, as a client with this right sees it.
    pub(crate) async fn status_of(
        &self,
        node: NodeId,
        reloader: &Reloader,
        right: Right,
    ) -> Result<Bytes, StatusError> {
        if node == self.node {
            return Ok(own_status(reloader, right));
        }
        let directory = self.directory.borrow().clone().ok_or(StatusError::Unknown)?;
        let lives = directory.nodes().borrow().get(&node).ok_or(StatusError::Unknown)?.lives;
        if !lives {
            return Err(StatusError::Silent("it is down".to_owned()));
        }
        let mut next_call = self.next_status_call.lock().await;
        sleep_until(*next_call).await;
        *next_call = Instant::now() + STATUS_INTERVAL;
        drop(next_call);
        let request = if right == Right::Change { Bytes::from_static(WITH_DATA) } else { Bytes::new() };
        match directory.call_all(vec![node], STATUS, request, TIMEOUT).next().await {
            Some((_, Ok(status))) => Ok(status),
            Some((_, Err(NoReply::Unsupported))) => Err(StatusError::Unsupported),
            Some((_, Err(error))) => Err(StatusError::Silent(explain(&error))),
            None => Err(StatusError::Unknown),
        }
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
            let mut registrations = self.registrations(&answers).await;
            self.downtimes.lock().advance(&mut registrations, Instant::now());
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
        Err(error) => Answer::Silent(explain(&error)),
    }
}

/// Says why a node has not answered. The time until the next dial is left out, because it is over before anybody reads it.
fn explain(error: &NoReply) -> String {
    match error {
        NoReply::Failed(CallFailure::Stream(StreamError::Unreachable(Unreachable::Resting {
            why, ..
        }))) => {
            format!("it cannot be reached: {why}")
        }
        _ => error.to_string(),
    }
}

fn own_status(reloader: &Reloader, right: Right) -> Bytes {
    serde_json::to_vec(&reloader.registry.status(right)).unwrap_or_default().into()
}

/// Answers the calls of other nodes, one at a time.
pub(crate) async fn serve(mut calls: Incoming, reloader: Arc<Reloader>) {
    loop {
        let (reply, call) = tokio::select! {
            Some(call) = calls.reports.recv() => (reloader.registry.report().encode().into(), call),
            Some(call) = calls.statuses.recv() => {
                let right = if call.request()[..] == *WITH_DATA { Right::Change } else { Right::Monitor };
                (own_status(&reloader, right), call)
            }
            else => return,
        };
        // The other node may have gone.
        _ = call.reply(reply);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn views_and_statuses_together_take_at_most_200_calls_a_second() {
        assert!(1.0 / TTL_PER_NODE.as_secs_f64() + 1.0 / STATUS_INTERVAL.as_secs_f64() <= 200.0);
    }
}
