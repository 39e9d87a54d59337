//! The entry for requests that must not use the cache. A write among them invalidates what it changes.

use std::sync::Arc;

use axum::body::Body;
use axum::http::HeaderMap;
use axum::response::Response;
use fabric_web::{decision, write};
use http_body_util::BodyExt as _;
use parking_lot::Mutex;

use super::cache::Cache;
use super::clock::now;
use super::earlier::all_keys;
use super::message::error::UpstreamError;
use super::message::fetched::Fetched;
use super::request::ClientRequest;

/// Sends a request to the origin as it came.
pub(super) async fn relay(
    cache: &Cache,
    request: &ClientRequest,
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
    cache: &Cache,
    request: &ClientRequest,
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
    let relayed = cache.upstream.relay(request, body).await;
    let response = relayed.as_ref().ok().map(|fetched| &fetched.response);
    let status = response.map(Response::status);
    let is_done = status.is_some_and(|status| status.is_success() || status.is_redirection());
    let no_headers = HeaderMap::new();
    let headers = response.map_or(&no_headers, Response::headers);
    let changed = write::changed(&request.http, &bulk_delete.lock(), headers);
    for (path, query) in changed {
        for key in all_keys(request, &path, &query) {
            request.origin.permits.note_write(&key);
            cache.records.write_times.note(&request.http.rules, &key, now());
            if is_done {
                cache.records.invalidate(&key).await;
            } else if !request.http.rules.permission_folders.is_empty()
                && !status.is_some_and(decision::is_denial)
            {
                // The origin may have executed a write whose response is lost, or is an error.
                cache.records.end_confirmations(&key).await;
            }
        }
    }
    relayed
}
