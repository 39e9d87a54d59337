//! Orders for many nodes: fetch a file before it is needed, or forget it.
//!
//! The node that gets the command sends the order to the others, and passes on their reports as lines of JSON.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::{Body, to_bytes};
use axum::extract::{Query, Request, State};
use axum::http::{HeaderName, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use fabric_content::FetchedFrom;
use fabric_quic::{IncomingStream, Refusal, StreamError, Streams};
use futures_util::{StreamExt as _, stream};
use headers::{ContentLength, HeaderMapExt as _};
use naming::NodeId;
use node_part::BoxError;
use node_part::http::Peer;
use prost::Message;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use crate::ContentPart;
use crate::http;

/// An [`Order`], answered by [`Report`]s. The number is part of the protocol between nodes.
pub(crate) const ORDERS: Streams = Streams::new(22, "content-orders");
/// The client of the requests that a node makes for a command.
pub(crate) const THIS_NODE: Peer =
    Peer { address: std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), is_encrypted: false, ends: None };
/// Pause between two reports of a node.
const PAUSE: Duration = Duration::from_millis(200);
/// Redirects within the node that an order follows.
const MAX_REDIRECTS: usize = 5;
/// The longest text of a refusal that is shown.
const MAX_REFUSAL: usize = 1024;

/// An order, as the admin server and other nodes get it.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default)]
pub(crate) struct Order {
    /// `/ORIGIN/PATH`, encoded as in a URL.
    #[prost(string, tag = "1")]
    path: String,
    /// Header fields for the origin, one on each line.
    #[prost(string, tag = "2")]
    headers: String,
    #[prost(bool, tag = "3")]
    #[serde(skip)]
    forgets: bool,
    /// `all`, or ids with commas between them.
    #[prost(string, tag = "4")]
    nodes: String,
}

/// The progress of one node.
#[derive(Clone, PartialEq, Message, Serialize, Deserialize)]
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
}

/// `POST /api/content/get`
pub(crate) async fn get(State(part): State<Arc<ContentPart>>, Query(order): Query<Order>) -> Response {
    spread(&part, &order)
}

/// `POST /api/content/forget`
pub(crate) async fn forget(State(part): State<Arc<ContentPart>>, Query(order): Query<Order>) -> Response {
    spread(&part, &Order { forgets: true, ..order })
}

fn spread(part: &Arc<ContentPart>, order: &Order) -> Response {
    let is_for_all = order.nodes == "all";
    let nodes: Result<Vec<NodeId>, _> = match is_for_all {
        true => Ok(part.neighbours.others().into_iter().chain([part.node]).collect()),
        false => order.nodes.split(',').map(|id| id.trim().parse()).collect(),
    };
    let Ok(nodes) = nodes else {
        let text = format!("`{}` names no nodes: give `all`, or ids such as `1,2a`\n", order.nodes);
        return (StatusCode::BAD_REQUEST, text).into_response();
    };
    let (reports, mut all) = mpsc::channel(nodes.len());
    for node in nodes {
        let (part, order, reports) = (Arc::clone(part), order.clone(), reports.clone());
        tokio::spawn(async move {
            if node == part.node {
                return part.execute(order, reports).await;
            }
            let Err(error) = part.pass_on(node, &order, &reports).await else { return };
            let has_no_content = error.downcast_ref() == Some(&StreamError::Refused(Refusal::Channel));
            if !(is_for_all && has_no_content) {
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
        while let Some(report) = receiver.next().await? {
            reports.send(Report::decode(report)?).await?;
        }
        Ok(())
    }

    async fn execute(self: Arc<Self>, order: Order, reports: mpsc::Sender<Report>) {
        let mut report = Report { node: self.node.to_string(), ..Report::default() };
        let outcome = match order.forgets {
            true => self.forget(&order.path).await.map(|chunks| report.done = chunks),
            false => self.prefetch(&order, &mut report, &reports).await,
        };
        // The command may have been interrupted.
        _ = reports
            .send(Report { is_last: true, error: outcome.err().map(|error| error.to_string()), ..report })
            .await;
    }

    /// Reads a file as a client would, but no faster than the disk keeps it.
    async fn prefetch(
        &self,
        order: &Order,
        report: &mut Report,
        reports: &mpsc::Sender<Report>,
    ) -> Result<(), BoxError> {
        let _prefetching = self.store.prefetching();
        let reply = self.open(order).await?;
        let length = reply.headers().typed_get().map(|ContentLength(length)| length);
        if reply.extensions().get::<FetchedFrom>().is_none() && length != Some(0) {
            return Err("it cannot be kept: it is a folder, or it is uncacheable; `curl -v` shows why in Cache-Status".into());
        }
        report.length = length.unwrap_or_default();
        let is_own_folder = order.path.split('/').nth(1).is_some_and(|origin| self.files.is_folder(origin));
        if is_own_folder {
            report.done = report.length;
            return Ok(());
        }
        if report.length > self.config.capacity() {
            return Err("it is larger than the room for copies: raise `capacity` in [content]".into());
        }
        let (mut body, mut next) = (reply.into_body().into_data_stream(), Instant::now());
        while let Some(data) = body.next().await {
            report.done += data?.len() as u64;
            self.store.caught_up().await;
            if Instant::now() >= next {
                reports.send(report.clone()).await?;
                next = Instant::now() + PAUSE;
            }
        }
        Ok(())
    }

    /// Returns the reply with the file of an order.
    async fn open(&self, order: &Order) -> Result<Response, BoxError> {
        let mut uri: Uri = order.path.parse()?;
        for _ in 0..MAX_REDIRECTS {
            let mut request = Request::get(uri).body(Body::empty())?;
            for (name, value) in order.headers.lines().filter_map(|line| line.split_once(':')) {
                request.headers_mut().try_append(name.parse::<HeaderName>()?, value.trim().parse()?)?;
            }
            let reply = self.frontend.answer(None, THIS_NODE, request).await;
            let status = reply.status();
            if status == StatusCode::OK {
                return Ok(reply);
            }
            let Some(place) = reply.headers().get(header::LOCATION) else {
                let text = to_bytes(reply.into_body(), MAX_REFUSAL).await.unwrap_or_default();
                return Err(crate::cli::refusal(status, &String::from_utf8_lossy(&text)).into());
            };
            let place = place.to_str()?;
            uri = place
                .strip_prefix("http://localhost")
                .filter(|path| path.starts_with('/'))
                .unwrap_or(place)
                .parse()?;
            if let Some(host) = uri.host() {
                return Err(format!(
                    "the origin redirects to {host}: if that host has its files, add it to `follow`"
                )
                .into());
            }
        }
        Err("the origin redirects too often".into())
    }

    /// Removes all versions of a file, or all files of a folder, from this node. Returns the number of chunks.
    async fn forget(&self, path: &str) -> Result<u64, BoxError> {
        let file = http::name(path)?;
        if file.as_name().len() < 3 {
            return Err("give an origin and a path, such as models/llama/weights.bin".into());
        }
        self.files.forget(file.as_name());
        let of_web = match self.frontend.web_request(path) {
            Some(request) => self.web.forget(&request).await,
            None => Some(0),
        };
        let chunks = of_web.zip(self.store.remove_below(file.as_name()).await);
        Ok(chunks.map(|(of_web, of_files)| of_web + of_files).ok_or("its disk does not answer; try again")?)
    }
}
