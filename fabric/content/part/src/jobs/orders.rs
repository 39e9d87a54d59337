//! Takes an order from a command, gives it to its nodes, and passes on their reports as lines of JSON.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use fabric_content::job_log::Purge;
use fabric_quic::{IncomingStream, Refusal, StreamError};
use futures_util::{StreamExt as _, stream};
use naming::{NodeId, Rack};
use naming_directory_part::Directory;
use node_part::BoxError;
use prost::Message as _;
use serde::Deserialize;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::nodes::Selection;
use super::order::{FileRequest, Order};
use super::{Jobs, ORDERS, Prefetcher, Report, purge};
use crate::folder::origin;
use crate::peer::neighbours::Neighbours;
use crate::pools::Pools;
use crate::server::frontend::Frontend;

/// Sends orders to their nodes, and executes those that are for this node.
pub(crate) struct Dispatcher {
    pub(crate) node: NodeId,
    pub(crate) rack: Rack,
    pub(crate) has_disks: bool,
    pub(crate) directory: Option<Arc<Directory>>,
    pub(crate) neighbours: Arc<Neighbours>,
    pub(crate) pools: Arc<Pools>,
    pub(crate) frontend: Arc<Frontend>,
    pub(crate) prefetcher: Prefetcher,
    pub(crate) jobs: Jobs,
}

/// The query of a command's request.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct OrderQuery {
    /// `/ORIGIN/PATH`, encoded as in a URL.
    path: String,
    /// Headers for the origin, one on each line. Further ones may be in the body of the request, which no log shows.
    headers: String,
    /// `all`, `zone:PREFIX`, or ids with commas between them.
    nodes: String,
    /// Seconds for which the file is pinned. 0: it is not.
    pin_s: u64,
}

/// `POST /api/content/get`. It pins nothing.
pub(crate) async fn get(
    dispatcher: State<Arc<Dispatcher>>,
    Query(query): Query<OrderQuery>,
    headers: String,
) -> Response {
    pin(dispatcher, Query(OrderQuery { pin_s: 0, ..query }), headers).await
}

/// `POST /api/content/pin`
pub(crate) async fn pin(
    State(dispatcher): State<Arc<Dispatcher>>,
    Query(query): Query<OrderQuery>,
    headers: String,
) -> Response {
    let file = FileRequest { path: query.path, headers: format!("{}\n{headers}", query.headers) };
    spread(&dispatcher, Order::fetch(file, query.pin_s), &query.nodes).await
}

/// `POST /api/content/forget`
pub(crate) async fn forget(
    State(dispatcher): State<Arc<Dispatcher>>,
    Query(query): Query<OrderQuery>,
) -> Response {
    // A purge covers all queries. A query may also contain a signature, which must not reach the log.
    let path = query.path.split('?').next().unwrap_or_default().to_owned();
    if let Err(error) = purge::name_of(&path) {
        return (StatusCode::BAD_REQUEST, format!("{error}\n")).into_response();
    }
    spread(&dispatcher, Order::Purge { id: fastrand::u64(1..), path }, &query.nodes).await
}

async fn spread(dispatcher: &Arc<Dispatcher>, order: Order, nodes: &str) -> Response {
    if let Err(text) = dispatcher.await_list_of_nodes(nodes).await {
        return (StatusCode::SERVICE_UNAVAILABLE, format!("{text}\n")).into_response();
    }
    let mut selection = match Selection::of(nodes, &dispatcher.racks()) {
        Ok(selection) => selection,
        Err(text) => return (StatusCode::BAD_REQUEST, format!("{text}\n")).into_response(),
    };
    let origin = order.path().split('/').nth(1).unwrap_or_default();
    selection.nodes.extend(dispatcher.pools.owners_for(origin, &selection.nodes));
    let mut logged = None;
    if let Order::Purge { id, path } = &order {
        if let Some(mistake) = dispatcher.likely_mistake(path)
            && !dispatcher.try_purge(&selection, &order).await
        {
            return (StatusCode::NOT_FOUND, format!("{mistake}\n")).into_response();
        }
        let nodes =
            if nodes == "all" { Vec::new() } else { selection.nodes.iter().map(|node| node.get()).collect() };
        logged = Some(dispatcher.log_purge(Purge { id: *id, path: path.clone(), nodes }).await);
    }
    let warning =
        logged.clone().and_then(Result::err).map(|why| format!("absent nodes will miss this purge: {why}"));
    let (reports, mut all) = mpsc::channel(selection.nodes.len());
    tokio::spawn(Arc::clone(dispatcher).deliver(selection, order, logged, reports));
    let line = move |report| {
        serde_json::to_string(&Report { warning: warning.clone(), ..report }).map(|line| line + "\n")
    };
    Body::from_stream(stream::poll_fn(move |context| all.poll_recv(context)).map(line)).into_response()
}

/// Executes the prefetches, pins and purges that other nodes send to this one.
pub(crate) async fn serve(mut streams: mpsc::Receiver<IncomingStream>, dispatcher: Arc<Dispatcher>) {
    while let Some(IncomingStream { opening, mut sender, .. }) = streams.recv().await {
        let Ok(order) = Order::decode(&opening) else { continue };
        let (reports, mut all) = mpsc::channel(1);
        tokio::spawn(Arc::clone(&dispatcher).execute(order, reports));
        tokio::spawn(async move {
            while let Some(report) = all.recv().await {
                sender.send(report.encode_to_vec().into()).await?;
            }
            sender.finish()
        });
    }
}

impl Dispatcher {
    /// Executes the purges and pins of the log for as long as the part runs.
    pub(crate) async fn follow_log(self: Arc<Self>) {
        tokio::join!(self.jobs.follow_log(self.has_disks), self.replay_pins());
    }

    /// Returns an error message if a path has an unknown origin, or looks like a pattern. Such a purge must find a cached file to succeed:
    /// an origin may have been removed, and a name may contain `*`.
    fn likely_mistake(&self, path: &str) -> Option<String> {
        let name = origin::name(path).ok()?;
        let name = name.as_name();
        let origin = name.components().nth(1)?.value();
        if self.frontend.web_request(path).is_none() && !self.frontend.files.origins().contains(origin) {
            let origin = String::from_utf8_lossy(origin);
            if self.neighbours.is_waiting() {
                return Some(format!(
                    "this node has no origin `{origin}`, and has not reached the directory"
                ));
            }
            return Some(format!("no node has an origin `{origin}`; `smartswitch ls` lists the origins"));
        }
        if name.components().any(|part| part.value().contains(&b'*')) {
            return Some(
                "no cached file has this path, and `*` is not a wildcard: give a file or a folder".to_owned(),
            );
        }
        None
    }

    /// Logs a purge. A node without a fleet logs nothing.
    async fn log_purge(&self, purge: Purge) -> Result<(), String> {
        if self.neighbours.endpoint().is_err() && self.racks().len() == 1 {
            return Ok(());
        }
        self.jobs.log_purge(purge).await
    }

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
            let dispatcher = Arc::clone(&self);
            let order = order.clone();
            let reports = reports.clone();
            tasks.spawn(async move {
                if node == dispatcher.node {
                    return (node, Ok(dispatcher.execute(order, reports).await));
                }
                (node, dispatcher.pass_on(node, &order, &reports).await)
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
        if let Order::Pin { file, seconds } = &order
            && is_possible
            && !reports.is_closed()
        {
            let known = self.racks();
            let nodes = Vec::from_iter(
                absent.iter().filter(|(node, _)| known.contains_key(node)).map(|(node, _)| node.get()),
            );
            if !nodes.is_empty() {
                logged = Some(self.jobs.log_pin(file, *seconds, nodes, &known).await);
            }
        }
        for (node, error) in absent {
            let text = match &logged {
                None => error.to_string(),
                Some(Ok(())) => format!("{error}; it will catch up when it returns"),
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
        let (_sender, mut receiver) = self.neighbours.open(node, &ORDERS, &order.message()).await?;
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
        let outcome = match order {
            Order::Prefetch(file) => self.prefetcher.prefetch(&file, None, &mut report, &reports).await,
            Order::Pin { file, seconds } => {
                self.prefetcher
                    .prefetch(&file, Some(Duration::from_secs(seconds)), &mut report, &reports)
                    .await
            }
            Order::Purge { id, path } => self.jobs.purge(id, &path).await.map(|chunks| report.done = chunks),
        };
        let has_succeeded = outcome.is_ok();
        // The command may have been interrupted.
        _ = reports
            .send(Report { is_last: true, error: outcome.err().map(|error| error.to_string()), ..report })
            .await;
        has_succeeded
    }
}
