//! Orders (jobs) for many nodes: prefetch a file, pin it, or purge it.
//!
//! The node that gets the command sends the order to the others, and passes on their reports as lines of JSON. An order is about one
//! file or prefix. The command expands an image, a model or a folder into its files.
//!
//! | module | contents |
//! |---|---|
//! | `nodes` | the nodes that an order is for |
//! | `describe`, `locate` | tell commands what a path or a URL stands for |
//! | `prefetch`, `pin`, `purge` | the work of one node |
//! | `log` | logs purges and pins in the directory, for nodes that miss the order |
//! | `replay` | executes what this node has missed |

pub(crate) mod census;
pub(crate) mod describe;
pub(crate) mod locate;
mod log;
mod nodes;
mod pin;
mod prefetch;
mod purge;
mod replay;

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use fabric_quic::{IncomingStream, Refusal, StreamError, Streams};
use futures_util::{StreamExt as _, stream};
use naming::NodeId;
use node_part::BoxError;
use prost::Message;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::ContentPart;
use crate::server::frontend::THIS_NODE;
pub(crate) use log::LogWriter;
use nodes::Selection;
pub(crate) use prefetch::UNCACHEABLE;
pub(crate) use purge::RecentPurges;
pub(crate) use replay::Replay;

/// An [`Order`], answered by [`Report`]s. The number is part of the protocol between nodes.
pub(crate) const ORDERS: Streams = Streams::new(22, "content-orders");

/// An order, as the admin server and other nodes get it.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default)]
pub(crate) struct Order {
    /// `/ORIGIN/PATH`, encoded as in a URL.
    #[prost(string, tag = "1")]
    path: String,
    /// Headers for the origin, one on each line. The admin server also takes them from the body of the request, which no log shows.
    #[prost(string, tag = "2")]
    headers: String,
    #[prost(bool, tag = "3")]
    #[serde(skip)]
    forgets: bool,
    /// `all`, `zone:PREFIX`, or ids with commas between them.
    #[prost(string, tag = "4")]
    nodes: String,
    /// Seconds for which the file is pinned. 0: it is not.
    #[prost(uint64, tag = "5")]
    pin_s: u64,
    /// The id of a purge in the fleet's log. Nodes of earlier releases send 0.
    #[prost(fixed64, tag = "6")]
    #[serde(skip)]
    purge_id: u64,
}

/// The progress of one node.
#[derive(Clone, PartialEq, Message, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Report {
    #[prost(string, tag = "1")]
    pub(crate) node: String,
    /// Bytes that are fetched, or chunks that are removed.
    #[prost(uint64, tag = "2")]
    pub(crate) done: u64,
    /// Bytes to fetch.
    #[prost(uint64, tag = "3")]
    pub(crate) length: u64,
    /// Whether this is the node's last report.
    #[prost(bool, tag = "4")]
    pub(crate) is_last: bool,
    #[prost(string, optional, tag = "5")]
    pub(crate) error: Option<String>,
    /// Whether the file is pinned, or needs no pin.
    #[prost(bool, tag = "6")]
    pub(crate) is_pinned: bool,
    /// Bytes that the node can cache, if the file takes some of them.
    #[prost(uint64, optional, tag = "7")]
    pub(crate) capacity: Option<u64>,
    /// Whether the node fetches only the slices that it owns.
    #[prost(bool, tag = "8")]
    pub(crate) is_share: bool,
    /// A remark about the whole order, from the node that has got the command.
    #[prost(string, optional, tag = "9")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<String>,
    /// Present if the error may pass: the seconds that the origin has asked to wait, or 0. Releases up to 0.6.0 do not send it.
    #[prost(uint64, optional, tag = "10")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) retry_after_s: Option<u64>,
}

impl Report {
    fn failure(node: NodeId, error: String) -> Self {
        Self { node: node.to_string(), is_last: true, error: Some(error), ..Self::default() }
    }
}

/// `POST /api/content/get`. It pins nothing, because it needs no right to change the node.
pub(crate) async fn get(
    part: State<Arc<ContentPart>>,
    Query(order): Query<Order>,
    headers: String,
) -> Response {
    pin(part, Query(Order { pin_s: 0, ..order }), headers).await
}

/// `POST /api/content/pin`
pub(crate) async fn pin(
    State(part): State<Arc<ContentPart>>,
    Query(order): Query<Order>,
    headers: String,
) -> Response {
    spread(&part, &Order { headers: format!("{}\n{headers}", order.headers), ..order }).await
}

/// `POST /api/content/forget`
pub(crate) async fn forget(State(part): State<Arc<ContentPart>>, Query(order): Query<Order>) -> Response {
    // A purge covers all queries. A query may also contain a signature, which must not reach the log.
    let path = order.path.split('?').next().unwrap_or_default().to_owned();
    if let Err(error) = purge::name_of(&path) {
        return (StatusCode::BAD_REQUEST, format!("{error}\n")).into_response();
    }
    spread(&part, &Order { path, forgets: true, purge_id: fastrand::u64(1..), ..order }).await
}

async fn spread(part: &Arc<ContentPart>, order: &Order) -> Response {
    if let Err(text) = part.await_list_of_nodes(&order.nodes).await {
        return (StatusCode::SERVICE_UNAVAILABLE, format!("{text}\n")).into_response();
    }
    let mut selection = match Selection::of(&order.nodes, &part.racks()) {
        Ok(selection) => selection,
        Err(text) => return (StatusCode::BAD_REQUEST, format!("{text}\n")).into_response(),
    };
    let origin = order.path.split('/').nth(1).unwrap_or_default();
    selection.nodes.extend(part.pools.owners_for(origin, &selection.nodes));
    let is_for_all = order.nodes == "all";
    // The other nodes need no list of ids.
    let order = Order { nodes: String::new(), ..order.clone() };
    let mut logged = None;
    if order.forgets {
        if let Some(mistake) = part.likely_mistake(&order.path)
            && !part.try_purge(&selection, &order).await
        {
            return (StatusCode::NOT_FOUND, format!("{mistake}\n")).into_response();
        }
        let ids =
            if is_for_all { Vec::new() } else { selection.nodes.iter().map(|node| node.get()).collect() };
        logged = Some(part.log_purge(&order, ids).await);
    }
    let warning =
        logged.clone().and_then(Result::err).map(|why| format!("absent nodes will miss this purge: {why}"));
    let (reports, mut all) = mpsc::channel(selection.nodes.len());
    tokio::spawn(Arc::clone(part).deliver(selection, order, logged, reports));
    let line = move |report| {
        serde_json::to_string(&Report { warning: warning.clone(), ..report }).map(|line| line + "\n")
    };
    Body::from_stream(stream::poll_fn(move |context| all.poll_recv(context)).map(line)).into_response()
}

/// Executes the orders of other nodes.
pub(crate) async fn serve(mut streams: mpsc::Receiver<IncomingStream>, part: Arc<ContentPart>) {
    while let Some(IncomingStream { opening, mut sender, .. }) = streams.recv().await {
        let Ok(order) = Order::decode(opening) else { continue };
        let (reports, mut all) = mpsc::channel(1);
        tokio::spawn(Arc::clone(&part).execute(order, reports));
        tokio::spawn(async move {
            while let Some(report) = all.recv().await {
                sender.send(report.encode_to_vec().into()).await?;
            }
            sender.finish()
        });
    }
}

impl ContentPart {
    /// Gives a purge to the nodes that answer, without logging it. Returns whether it has removed anything. If the order is then sent
    /// again, each node repeats its report.
    async fn try_purge(self: &Arc<Self>, selection: &Selection, order: &Order) -> bool {
        let (reports, mut all) = mpsc::channel(selection.nodes.len());
        tokio::spawn(Arc::clone(self).deliver(selection.clone(), order.clone(), None, reports));
        while let Some(report) = all.recv().await {
            if report.done > 0 {
                return true;
            }
        }
        false
    }

    /// Gives an order to its nodes, and reports those that miss it. `logged` is the result of logging a purge.
    async fn deliver(
        self: Arc<Self>,
        selection: Selection,
        order: Order,
        mut logged: Option<Result<(), String>>,
        reports: mpsc::Sender<Report>,
    ) {
        let mut tasks = JoinSet::new();
        for node in selection.nodes {
            let (part, order, reports) = (Arc::clone(&self), order.clone(), reports.clone());
            tasks.spawn(async move {
                if node == part.node {
                    return (node, Ok(part.execute(order, reports).await));
                }
                (node, part.pass_on(node, &order, &reports).await)
            });
        }
        let (mut absent, mut successes) = (Vec::new(), Vec::new());
        for (node, outcome) in tasks.join_all().await {
            match outcome {
                Ok(has_succeeded) => successes.push(has_succeeded),
                Err(error) if error.downcast_ref() != Some(&StreamError::Refused(Refusal::Channel)) => {
                    absent.push((node, error))
                }
                // The node has no `[content]`.
                Err(error) if selection.is_by_id => {
                    _ = reports.send(Report::failure(node, error.to_string())).await
                }
                Err(_) => {}
            }
        }
        // A pin that has failed at all other nodes would fail at the absent ones too.
        let is_possible = successes.is_empty() || successes.contains(&true);
        if !order.forgets && order.pin_s > 0 && is_possible && !reports.is_closed() {
            let known = self.racks();
            let nodes = Vec::from_iter(
                absent.iter().filter(|(node, _)| known.contains_key(node)).map(|(node, _)| node.get()),
            );
            if !nodes.is_empty() {
                logged = Some(self.log_pin(&order, nodes).await);
            }
        }
        for (node, error) in absent {
            let text = match &logged {
                None => error.to_string(),
                Some(Ok(())) if self.replays_log(node).await => {
                    format!("{error}; it will catch up when it returns")
                }
                Some(Ok(())) => format!("{error}; it will miss this until it runs version 0.4.0 or later"),
                Some(Err(why)) => {
                    format!("{error}; it will miss this, so repeat the command when it is back: {why}")
                }
            };
            _ = reports.send(Report::failure(node, text)).await;
        }
    }

    /// Sends an order to another node, and passes on its reports. Returns whether the order has succeeded there.
    async fn pass_on(
        &self,
        node: NodeId,
        order: &Order,
        reports: &mpsc::Sender<Report>,
    ) -> Result<bool, BoxError> {
        if self.neighbours.living([node]).is_empty() {
            return Err("it is down, or unknown to the directory".into());
        }
        let (_sender, mut receiver) = self.neighbours.open(node, &ORDERS, order).await?;
        let mut has_succeeded = None;
        while let Some(report) = receiver.next().await? {
            let report = Report::decode(report)?;
            has_succeeded = report.is_last.then_some(report.error.is_none());
            reports.send(report).await?;
        }
        Ok(has_succeeded.ok_or("it has stopped before it was done")?)
    }

    /// Executes an order at this node. Returns whether it has succeeded.
    async fn execute(self: Arc<Self>, order: Order, reports: mpsc::Sender<Report>) -> bool {
        let mut report = Report { node: self.node.to_string(), ..Report::default() };
        let outcome = match order.forgets {
            true => {
                self.await_drives().await;
                self.purge_once(order.purge_id, &order.path).await.map(|chunks| report.done = chunks)
            }
            false => self.prefetch(&order, &mut report, &reports).await,
        };
        let has_succeeded = outcome.is_ok();
        // The command may have been interrupted.
        _ = reports
            .send(Report { is_last: true, error: outcome.err().map(|error| error.to_string()), ..report })
            .await;
        has_succeeded
    }
}
