//! Routes of the admin server for `smartswitch directory` and the admin page.
//!
//! | path | what it answers |
//! |---|---|
//! | `/api/directory` | [`Overview`](view::Overview) as JSON; with `cached=true` it may be a second old |
//! | `/api/directory/resolve?name=NAME` | [`Resolved`](view::Resolved) as JSON; with `local=true` what this node's replica has |
//! | `/api/directory/ls?prefix=PREFIX` | a list of [`Entry`](view::Entry) as JSON; `local` likewise |
//! | `/api/directory/watch?prefix=PREFIX` | [`Told`](view::Told) as JSON, one a line, without end |
//! | `/api/directory/backup` | all of it, from all shards, for [`restore`](naming_directory_server::backup::restore) |
//! | `POST /api/directory/add-node?node=ID` | the shards; with `replace=ID` in the place of another node |
//! | `POST /api/directory/remove-node?node=ID` | the shards; with `force=true` the node may be unknown |
//! | `POST /api/directory/leave` | the node's id and warnings as JSON; the node then stops |
//! | `POST /api/directory/revoke-node?node=ID` | [`Enforcement`](crate::revocation::Enforcement) as JSON; with `force=true` the node may be unknown |
//! | `POST /api/directory/split?prefix=PREFIX` | [`Split`](split::Split) as JSON |
//!
//! A failure is one line of text.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::{Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Json, Response};
use axum::routing::{get, post};
use axum::{Extension, Router};
use futures_util::stream;
use naming::{Name, NodeId};
use naming_directory_client::client::Backup;
use naming_directory_client::watch::Seen;
use naming_directory_client::{Error, ShardId};
use naming_directory_transport::wire::Freshness;
use node_part::right::Right;
use serde::Deserialize;
use tokio::sync::{Mutex, mpsc};

use crate::members::{self, MembersError};
use crate::split::{self, SplitError};
use crate::{Directory, view};

/// Lines of a watch that wait for who reads them; one more ends it.
const WAITING: usize = 1024;
/// How long the viewers of the page share an overview. Each new one lists all nodes, and calls all members.
const OVERVIEW_TTL: Duration = Duration::from_secs(1);

pub(crate) fn router(directory: Arc<Directory>) -> Router {
    let cache = Arc::new(OverviewCache::default());
    Router::new()
        .route(
            "/api/directory",
            get(move |directory, right, query| overview(directory, right, query, Arc::clone(&cache))),
        )
        .route("/api/directory/resolve", get(resolve))
        .route("/api/directory/ls", get(list))
        .route("/api/directory/watch", get(watch))
        .route("/api/directory/backup", get(take_backup))
        .route("/api/directory/add-node", post(add_node))
        .route("/api/directory/remove-node", post(remove_node))
        .route("/api/directory/leave", post(leave))
        .route("/api/directory/revoke-node", post(revoke_node))
        .route("/api/directory/split", post(split_shard))
        .with_state(directory)
}

/// The state of all routes.
type Shared = State<Arc<Directory>>;

/// Why there is no answer.
struct Failed(StatusCode, String);

impl IntoResponse for Failed {
    fn into_response(self) -> Response {
        (self.0, format!("{}\n", self.1)).into_response()
    }
}

impl From<Error> for Failed {
    fn from(error: Error) -> Self {
        let status = match error {
            Error::NoServer { .. } | Error::NoQuorum { .. } | Error::BrokenOff { .. } => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            _ => StatusCode::CONFLICT,
        };
        Self(status, error.to_string())
    }
}

impl From<MembersError> for Failed {
    fn from(error: MembersError) -> Self {
        match error {
            MembersError::Directory(error) => error.into(),
            error => Self(StatusCode::CONFLICT, error.to_string()),
        }
    }
}

impl From<SplitError> for Failed {
    fn from(error: SplitError) -> Self {
        match error {
            SplitError::Directory(error) => error.into(),
            error @ SplitError::Headless { .. } => Self(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
            error => Self(StatusCode::CONFLICT, error.to_string()),
        }
    }
}

#[derive(Deserialize)]
struct Asked {
    #[serde(alias = "prefix", default)]
    name: String,
    #[serde(default)]
    local: bool,
}

impl Asked {
    fn name(&self) -> Result<Name, Failed> {
        let wrong =
            |error| Failed(StatusCode::BAD_REQUEST, format!("`{}` is not a valid name: {error}", self.name));
        self.name.parse().map_err(wrong)
    }

    fn freshness(&self) -> Freshness {
        if self.local { Freshness::Local } else { Freshness::Linearizable }
    }
}

#[derive(Deserialize)]
struct OverviewQuery {
    #[serde(default)]
    cached: bool,
}

/// The last overview, and the time at which it expires. Locked while a new one is made.
#[derive(Default)]
struct OverviewCache(Mutex<Option<(view::Overview, Instant)>>);

impl OverviewCache {
    async fn get_or(&self, make: impl Future<Output = view::Overview>) -> view::Overview {
        let mut last = self.0.lock().await;
        match &*last {
            Some((overview, expires)) if Instant::now() < *expires => overview.clone(),
            _ => last.insert((make.await, Instant::now() + OVERVIEW_TTL)).0.clone(),
        }
    }
}

async fn overview(
    directory: Shared,
    Extension(right): Extension<Right>,
    Query(query): Query<OverviewQuery>,
    cache: Arc<OverviewCache>,
) -> Result<Response, Failed> {
    // Replicas move, so none of the peers may be a member.
    let shards = directory.client.known_shards();
    let leaders: Vec<_> = shards.iter().filter_map(|shard| naming::NodeId::new(shard.leader)).collect();
    let make =
        view::overview(&directory.client, directory.node, directory.peers().into_iter().chain(leaders));
    let overview = if query.cached { cache.get_or(make).await } else { make.await };
    let mut overview = view::Overview { waits: directory.waits(), ..overview };
    for shard in &mut overview.shards {
        view::redact_range(right, &mut shard.from, &mut shard.until);
    }
    Ok(([(header::CACHE_CONTROL, "no-store")], Json(overview)).into_response())
}

async fn resolve(directory: Shared, Query(asked): Query<Asked>) -> Result<Response, Failed> {
    let name = asked.name()?;
    let resolutions = directory.client.resolve(&[name.as_name()], asked.freshness()).await?;
    Ok(Json(view::resolved(name.as_name(), resolutions.into_iter().next().flatten())).into_response())
}

async fn list(directory: Shared, Query(asked): Query<Asked>) -> Result<Response, Failed> {
    let name = asked.name()?;
    let (events, _) = directory.client.list(name.as_name(), asked.freshness()).await?;
    Ok(Json(events.iter().map(view::entry).collect::<Vec<_>>()).into_response())
}

async fn watch(directory: Shared, Query(asked): Query<Asked>) -> Result<Response, Failed> {
    let name = asked.name()?;
    let (lines, told) = mpsc::channel(WAITING);
    let seen = move |seen| {
        if matches!(&seen, Seen::Changes { events, .. } if events.is_empty()) {
            // Whoever asked may have gone.
            return !lines.is_closed();
        }
        let mut line = serde_json::to_vec(&view::told(seen)).unwrap_or_default();
        line.push(b'\n');
        lines.try_send(Ok::<_, !>(line)).is_ok()
    };
    directory.client.watch(name, seen).await?;
    let lines = stream::unfold(told, |mut told| async move { Some((told.recv().await?, told)) });
    Ok(([(header::CONTENT_TYPE, "application/x-ndjson")], Body::from_stream(lines)).into_response())
}

async fn take_backup(directory: Shared) -> Result<Response, Failed> {
    let backup = Backup::begin(directory.client.clone()).await?;
    let parts = stream::unfold(backup, |mut backup| async move {
        let part = backup.next().await?;
        if let Err(error) = &part {
            tracing::warn!(%error, "a backup of the directory is not finished");
            // What was written before says why, and leaves first: then the connection is cut, so that nobody takes it for whole.
            tokio::task::yield_now().await;
        }
        Some((part, backup))
    });
    Ok(([(header::CONTENT_TYPE, "application/octet-stream")], Body::from_stream(parts)).into_response())
}

#[derive(Deserialize)]
struct Change {
    node: String,
    replace: Option<String>,
}

async fn add_node(directory: Shared, Query(change): Query<Change>) -> Result<Response, Failed> {
    let node = node_id(&change.node)?;
    let replaced = change.replace.as_deref().map(node_id).transpose()?;
    if let Some(replaced) = replaced {
        members::check_known(&directory, replaced).await?;
    }
    Ok(shards(&members::add(&directory.client, node, replaced).await?))
}

#[derive(Deserialize)]
struct Removal {
    node: String,
    /// Whether the node may be unknown.
    #[serde(default)]
    force: bool,
}

async fn remove_node(directory: Shared, Query(removal): Query<Removal>) -> Result<Response, Failed> {
    let node = node_id(&removal.node)?;
    if !removal.force {
        members::check_known(&directory, node).await?;
    }
    Ok(shards(&members::remove(&directory.client, node).await?))
}

async fn leave(State(directory): Shared) -> Result<Response, Failed> {
    // The departure goes on if the command is interrupted.
    match tokio::spawn(crate::leave::leave(directory)).await {
        Ok(Ok(left)) => Ok(Json(left).into_response()),
        Ok(Err(error)) => Err(Failed(StatusCode::CONFLICT, format!("the node has not left: {error}"))),
        Err(error) => Err(Failed(StatusCode::INTERNAL_SERVER_ERROR, error.to_string())),
    }
}

async fn revoke_node(directory: Shared, Query(revoke): Query<Removal>) -> Result<Response, Failed> {
    let enforcement = directory.revoke(node_id(&revoke.node)?, revoke.force).await;
    Ok(Json(enforcement.map_err(|error| Failed(StatusCode::CONFLICT, error.to_string()))?).into_response())
}

async fn split_shard(directory: Shared, Query(asked): Query<Asked>) -> Result<Response, Failed> {
    let at = asked.name()?;
    Ok(Json(split::split(&directory.client, at.as_name()).await?).into_response())
}

fn shards(shards: &[ShardId]) -> Response {
    Json(shards.iter().map(ShardId::to_string).collect::<Vec<_>>()).into_response()
}

fn node_id(text: &str) -> Result<NodeId, Failed> {
    text.parse().map_err(|error| Failed(StatusCode::BAD_REQUEST, format!("{error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn viewers_share_an_overview_until_it_expires() {
        let cache = OverviewCache::default();
        let get = async |node: &str| {
            let overview = view::Overview { node: node.to_owned(), ..view::Overview::default() };
            cache.get_or(async { overview }).await.node
        };
        assert_eq!([get("first").await, get("second").await], ["first"; 2]);
        cache.0.lock().await.as_mut().unwrap().1 = Instant::now();
        assert_eq!(get("third").await, "third");
    }
}
