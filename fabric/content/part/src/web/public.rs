//! Asks a registry whether a manifest or a blob is public: by a request with the token that anybody gets.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::http::{HeaderValue, Method, header};
use fabric_web::{Record, fields, registry};
use tokio::time::timeout;

use super::cache::Cache;
use super::client::STALL;
use super::exchange::{Sender, Server};
use super::gate::CLIENT_TIMEOUT;
use super::request::Request;

/// How long the client's response waits for the check. So an image is ready for an outage when its first pull ends.
const WAIT: Duration = Duration::from_secs(1);
/// How long a repository counts as private after it has refused a check.
pub(super) const RECHECK: Duration = Duration::from_secs(60);

/// Marks a record as public if an anonymous client gets the same body.
pub(super) async fn check(cache: &Arc<Cache>, request: &Arc<Request>, record: &Arc<Record>) -> Option<()> {
    let repository = registry::repository(&request.http).filter(|_| !record.is_public)?.to_owned();
    record.body.digest()?;
    if request.site.server.as_ref()?.private.get(&repository).is_some_and(|at| at.elapsed() < RECHECK) {
        return None;
    }
    let (cache, request, record) = (Arc::clone(cache), Arc::clone(request), Arc::clone(record));
    let task = async move {
        let server = request.site.server.as_ref()?;
        let _first = cache
            .gates
            .enter(&request.http.key, Some(&HeaderValue::from_static("public")), CLIENT_TIMEOUT)
            .await?;
        match timeout(STALL, is_public(server, &request, &record)).await.ok()?? {
            true => cache.records.set_public(&request.http, &record, true, request.began).await,
            false => server.private.insert(repository, Instant::now()),
        }
        Some(())
    };
    timeout(WAIT, tokio::spawn(task)).await.ok()?.ok()?
}

/// Returns whether an anonymous client gets the body of a record, or `None` if the registry does not tell.
async fn is_public(server: &Server, request: &Request, record: &Record) -> Option<bool> {
    let headers = fields::only(&request.http.headers, |name, _| name == header::ACCEPT);
    let sender = Sender { logs_in: true, ..request.sender() };
    let response = server.exchange(&request.http, sender, Method::HEAD, headers, Body::empty()).await.ok()?;
    Some(record.has_body_of(response.status(), response.headers()))
}
