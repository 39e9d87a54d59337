//! Orders (jobs) for many nodes: prefetch a file, pin it, or purge it.
//!
//! The node that gets the command sends the order to the others, and passes on their reports as lines of JSON. An order is about one
//! file or prefix. The command expands an image, a model or a folder into its files.
//!
//! | module | contents |
//! |---|---|
//! | `nodes` | the nodes that an order is for |
//! | `prefetch`, `pin`, `purge` | the work of one node |

mod nodes;
mod pin;
mod prefetch;
mod purge;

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

use crate::ContentPart;
use crate::http::THIS_NODE;
use nodes::Selection;
pub(crate) use prefetch::UNCACHEABLE;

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
    /// Seconds for which the file is pinned. 0: it is not. Nodes of earlier releases ignore it.
    #[prost(uint64, tag = "5")]
    pin_s: u64,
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
    /// Whether the node fetches only the segments that it owns.
    #[prost(bool, tag = "8")]
    pub(crate) is_share: bool,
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
    spread(&part, &Order { headers: format!("{}\n{headers}", order.headers), ..order })
}

/// `POST /api/content/forget`
pub(crate) async fn forget(State(part): State<Arc<ContentPart>>, Query(order): Query<Order>) -> Response {
    spread(&part, &Order { forgets: true, ..order })
}

fn spread(part: &Arc<ContentPart>, order: &Order) -> Response {
    let Selection { mut nodes, is_by_id } = match Selection::of(&order.nodes, &part.racks()) {
        Ok(selection) => selection,
        Err(text) => return (StatusCode::BAD_REQUEST, format!("{text}\n")).into_response(),
    };
    nodes.extend(part.pools.owners_for(order.path.split('/').nth(1).unwrap_or_default(), &nodes));
    let (reports, mut all) = mpsc::channel(nodes.len());
    // The other nodes need no list of ids.
    let order = Order { nodes: String::new(), ..order.clone() };
    for node in nodes {
        let (part, order, reports) = (Arc::clone(part), order.clone(), reports.clone());
        tokio::spawn(async move {
            if node == part.node {
                return part.execute(order, reports).await;
            }
            let Err(error) = part.pass_on(node, &order, &reports).await else { return };
            let has_no_content = error.downcast_ref() == Some(&StreamError::Refused(Refusal::Channel));
            if is_by_id || !has_no_content {
                let error = Some(error.to_string());
                _ = reports
                    .send(Report { node: node.to_string(), is_last: true, error, ..Report::default() })
                    .await;
            }
        });
    }
    let line = |report| serde_json::to_string(&report).map(|line| line + "\n");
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
    async fn pass_on(
        &self,
        node: NodeId,
        order: &Order,
        reports: &mpsc::Sender<Report>,
    ) -> Result<(), BoxError> {
        if self.neighbours.living([node]).is_empty() {
            return Err("it is down, or unknown to the directory".into());
        }
        let (_sender, mut receiver) = self.neighbours.open(node, &ORDERS, order).await?;
        let mut is_done = false;
        while let Some(report) = receiver.next().await? {
            let report = Report::decode(report)?;
            is_done = report.is_last;
            reports.send(report).await?;
        }
        if is_done { Ok(()) } else { Err("it has stopped before it was done".into()) }
    }

    async fn execute(self: Arc<Self>, order: Order, reports: mpsc::Sender<Report>) {
        let mut report = Report { node: self.node.to_string(), ..Report::default() };
        let outcome = match order.forgets {
            true => self.purge(&order.path).await.map(|chunks| report.done = chunks),
            false => self.prefetch(&order, &mut report, &reports).await,
        };
        // The command may have been interrupted.
        _ = reports
            .send(Report { is_last: true, error: outcome.err().map(|error| error.to_string()), ..report })
            .await;
    }
}
