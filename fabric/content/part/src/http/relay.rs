//! The entry point for requests that bypass the cache. A write among them invalidates the URLs that it changes.

use std::sync::Arc;

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::Response;
use fabric_web::{decision, write};
use futures_util::{StreamExt as _, stream};
use http_body_util::BodyExt as _;
use parking_lot::Mutex;

use super::cache::Cache;
use super::clock::now;
use super::earlier::all_keys;
use super::message::error::UpstreamError;
use super::message::fetched::Fetched;
use super::request::ClientRequest;

/// Forwards a request to the origin without using the cache. A write also invalidates the URLs that it changes.
pub(super) async fn relay(
    cache: &Arc<Cache>,
    request: &Arc<ClientRequest>,
    body: Body,
) -> Result<Fetched, UpstreamError> {
    if request.http.method.is_safe() {
        cache.upstream.relay(request, body).await
    } else {
        relay_write(cache, request, body).await
    }
}

/// Relays a write, and invalidates the URLs that it has changed before the client learns of its success.
async fn relay_write(
    cache: &Arc<Cache>,
    request: &Arc<ClientRequest>,
    mut body: Body,
) -> Result<Fetched, UpstreamError> {
    let bulk_delete = Arc::new(Mutex::new(Vec::new()));
    if write::is_bulk_delete(&request.http) {
        let copy = Arc::clone(&bulk_delete);
        body = Body::new(body.inspect_frame(move |frame| {
            let mut copy = copy.lock();
            if copy.len() < write::MAX_DELETE_BYTES
                && let Some(data) = frame.data_ref()
            {
                copy.extend_from_slice(data);
            }
        }));
    }
    let mut relayed = cache.upstream.relay(request, body).await;
    let response = relayed.as_mut().ok().map(|fetched| &mut fetched.response);
    let status = response.as_deref().map(Response::status);
    let no_headers = HeaderMap::new();
    let changed = write::changed(
        &request.http,
        &bulk_delete.lock(),
        response.as_deref().map_or(&no_headers, Response::headers),
    );
    invalidate(cache, request, &changed, status).await;
    // Invalidate again when the body ends, because S3 answers a copy or the end of a multipart upload with 200 before it has executed it.
    if let Some(response) = response
        && status == Some(StatusCode::OK)
        && request.http.rules.reads_lists()
        && !response.headers().contains_key(header::CONTENT_LENGTH)
    {
        let cache = Arc::clone(cache);
        let request = Arc::clone(request);
        let again = stream::once(async move { invalidate(&cache, &request, &changed, status).await });
        let body = std::mem::take(response.body_mut()).into_data_stream();
        *response.body_mut() = Body::from_stream(body.chain(again.filter_map(async |()| None)));
    }
    relayed
}

/// Invalidates the URLs that a write has `changed`, each given as a path and a query. `status` is `None` if the origin's response was lost.
async fn invalidate(
    cache: &Cache,
    request: &ClientRequest,
    changed: &[(String, String)],
    status: Option<StatusCode>,
) {
    let is_done = status.is_some_and(|status| status.is_success() || status.is_redirection());
    for (path, query) in changed {
        for key in all_keys(request, path, query) {
            request.origin.permits.note_write(&key);
            cache.records.write_times.note(&request.http.rules, &key, now());
            if is_done {
                cache.records.invalidate(&key).await;
            } else if !request.http.rules.permission_folders.is_empty()
                && !status.is_some_and(decision::is_denial)
            {
                // The origin may have executed a write whose response is lost or is an error. So forget that it has confirmed the cached version.
                cache.records.end_confirmations(&key).await;
            }
        }
    }
}
