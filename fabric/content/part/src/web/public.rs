//! Asks a registry whether a manifest or a blob is public: by a request with the token that anybody gets.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::http::{HeaderValue, Method, header};
use fabric_web::{Record, decision, fields, registry};
use tokio::time::timeout;

use super::cache::Cache;
use super::client::STALL;
use super::exchange::{Sender, Server};
use super::gate::CLIENT_TIMEOUT;
use super::request::Request;
use super::response::discard;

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
    let probe = async |method: Method| {
        let mut headers = fields::only(&request.http.headers, |name, _| name == header::ACCEPT);
        if method == Method::GET {
            headers.insert(header::RANGE, HeaderValue::from_static("bytes=0-0"));
        }
        let sender = Sender { logs_in: true, ..request.sender() };
        let response = server.exchange(&request.http, sender, method, headers, Body::empty()).await.ok()?;
        let (status, headers) = (response.status(), discard(response).await);
        let is_refused = decision::is_refusal(status) || status.is_redirection();
        if is_refused { Some(false) } else { record.has_body_of(status, &headers).then_some(true) }
    };
    if request.http.manifest_of().is_some() {
        return probe(Method::HEAD).await;
    }
    // The registry answers a `HEAD` itself, but may redirect a `GET`.
    if !server.refuses_head.load(Ordering::Relaxed) && probe(Method::HEAD).await == Some(true) {
        return Some(true);
    }
    let is_public = probe(Method::GET).await?;
    server.refuses_head.fetch_or(is_public, Ordering::Relaxed);
    Some(is_public)
}
