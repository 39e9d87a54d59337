//! The routes of `smartswitch config`.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use naming_directory_part::{Directory, RecordError};
use node_part::BoxError;
use node_part::config::difference::Change;
use node_part::config::{File, Problem};
use node_part::right::Right;
use node_sharing::{History, Sections, Version};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use super::{RECORD, compatibility, history_in};
use crate::config;
use crate::reload::Reloader;
use crate::status::fleet::gather::Gatherer;

pub(super) const SHOW: &str = "/api/config";
pub(super) const APPLY: &str = "/api/config/apply";
pub(super) const ROLLBACK: &str = "/api/config/rollback";

/// The reply to `config show`.
#[derive(Deserialize, Serialize)]
pub(super) struct Shown {
    pub(super) version: u64,
    /// The numbers of all stored versions.
    pub(super) versions: Vec<u64>,
    /// For the key of each section, the node that changed it last.
    pub(super) authors: BTreeMap<String, String>,
    /// The sections as TOML.
    pub(super) text: String,
}

/// The reply to `config apply`, `diff` and `rollback`.
#[derive(Deserialize, Serialize)]
pub(super) struct Outcome {
    /// Whether the request has made a new version, or would have made one if it were no dry run.
    pub(super) changed: bool,
    /// The fleet's newest version after the request.
    pub(super) version: u64,
    pub(super) changes: Vec<Change>,
    /// The sections that stay although this node's files lack them, because another node has applied them.
    pub(super) kept: Vec<String>,
    /// Names the nodes that do not answer, if the change needs a release that they may lack.
    pub(super) warning: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Request {
    dry_run: bool,
    /// The keys of the sections to remove, separated by commas.
    remove: String,
    /// The version to show, or to roll back to.
    version: Option<u64>,
}

/// A version that has passed this node's check.
struct Plan {
    next: Version,
    /// The local sections that the version was made from. A rollback has none.
    marked: Option<Sections>,
}

type Planner = fn(&Reloader, &History, &Request) -> Result<Plan, BoxError>;

pub(crate) fn routes<S>(reloader: Arc<Reloader>, gatherer: &Arc<Gatherer>) -> Router<S> {
    let change_by = |planner: Planner| {
        let gatherer = Arc::clone(gatherer);
        post(move |State(node), Query(request)| async move {
            reply(change(node, gatherer, request, planner).await)
        })
    };
    Router::new()
        .route(SHOW, get(|State(node), Query(request)| async move { reply(show(node, request)) }))
        .route(APPLY, change_by(plan_apply))
        .route(ROLLBACK, change_by(plan_rollback))
        .with_state(reloader)
}

fn reply<T>(result: Result<T, BoxError>) -> Result<Json<T>, (StatusCode, String)> {
    result.map(Json).map_err(|error| (StatusCode::CONFLICT, format!("{error}\n")))
}

fn directory(node: &Reloader) -> Result<Arc<Directory>, BoxError> {
    Ok(node
        .directory()
        .ok_or("a shared configuration needs [directory]; `smartswitch init` and `join` add it")?)
}

/// Answers from the node's mirror, so it needs no quorum.
fn show(node: Arc<Reloader>, request: Request) -> Result<Shown, BoxError> {
    let record = directory(&node)?.records().watch().borrow().get(RECORD).cloned();
    let history = history_in(record.as_ref())?;
    let Version { number, sections, authors, .. } =
        request.version.map_or_else(|| Ok(history.newest()), |number| history.version(number))?;
    Ok(Shown { version: number, versions: history.numbers(), authors, text: sections.text() })
}

/// Writes the planned version, unless the record has changed since it was read.
async fn change(
    node: Arc<Reloader>,
    gatherer: Arc<Gatherer>,
    request: Request,
    planner: Planner,
) -> Result<Outcome, BoxError> {
    let (directory, dry_run) = (directory(&node)?, request.dry_run);
    let record = directory.records().get(RECORD).await?;
    let mut history = history_in(record.as_ref())?;
    let Plan { next, marked } = {
        let (node, history) = (Arc::clone(&node), history.clone());
        spawn_blocking(move || planner(&node, &history, &request)).await??
    };
    let newest = history.newest();
    let warning = check_releases(&node, gatherer, &newest, &next).await?;
    let is_kept = |key: &&String| marked.as_ref().is_some_and(|marked| marked.keys().all(|own| own != *key));
    let mut outcome = Outcome {
        changed: next.sections != newest.sections,
        version: newest.number,
        changes: newest.changes(&next),
        kept: next.sections.keys().filter(is_kept).cloned().collect(),
        warning,
    };
    if dry_run {
        return Ok(outcome);
    }
    if outcome.changed {
        // Otherwise the command would change the fleet, and then fail at its own node.
        let own = Arc::clone(&node);
        spawn_blocking(move || own.check_state_folder()).await??;
        outcome.version = next.number;
        history.push(next);
        let expected = record.map_or(0, |record| record.version);
        directory.records().put(RECORD, expected, history.encode().into()).await.map_err(explain)?;
    }
    if let Some(marked) = marked {
        spawn_blocking(move || node.set_marked(marked)).await?;
    }
    Ok(outcome)
}

/// Asks all nodes for their releases, if the change has a key or a value that older ones reject. May return a warning.
async fn check_releases(
    node: &Arc<Reloader>,
    gatherer: Arc<Gatherer>,
    current: &Version,
    next: &Version,
) -> Result<Option<String>, BoxError> {
    let requirements = compatibility::added(&current.sections, &next.sections);
    if requirements.is_empty() {
        return Ok(None);
    }
    let versions = serde_json::from_slice(&gatherer.view(Arc::clone(node), Right::Change).await?)?;
    Ok(compatibility::check_fleet(&requirements, &versions)?)
}

fn explain(error: RecordError) -> String {
    match error {
        RecordError::Conflict => {
            "another change came first; look at `smartswitch config show`, and try again".to_owned()
        }
        RecordError::Unavailable(_) => {
            format!(
                "{error}. The change may still take effect; `smartswitch config show` shows whether it did"
            )
        }
        error => error.to_string(),
    }
}

fn plan_apply(node: &Reloader, history: &History, request: &Request) -> Result<Plan, BoxError> {
    let file = node.read_local()?;
    let marked = Sections::marked(&file).map_err(|_| refusal(&config::check_text(&file)))?;
    let remove: Vec<String> = request.remove.split_terminator(',').map(str::to_owned).collect();
    let next = history.newest().next(&node.id().to_string(), &marked, &remove)?;
    if history.numbers().is_empty() && marked == Sections::default() {
        return Err("nothing is shared yet; add `fleet = true` to an [[origin]], [[pool]] or [[route]] in this node's configuration".into());
    }
    checked(node, next, Some((file, marked)))
}

fn plan_rollback(node: &Reloader, history: &History, request: &Request) -> Result<Plan, BoxError> {
    checked(node, history.rollback(request.version)?, None)
}

fn checked(node: &Reloader, next: Version, source: Option<(File, Sections)>) -> Result<Plan, BoxError> {
    let errors = node.check_shared(&next, source.as_ref());
    if !errors.is_empty() {
        return Err(refusal(&errors));
    }
    Ok(Plan { next, marked: source.map(|(_, marked)| marked) })
}

fn refusal(problems: &[Problem]) -> BoxError {
    let problems: Vec<String> = problems.iter().map(ToString::to_string).collect();
    format!("the change has errors, so all nodes keep what they have\n{}", problems.join("\n")).into()
}
