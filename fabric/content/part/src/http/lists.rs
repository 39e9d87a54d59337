//! Reads bucket listings as they pass to the client. A listing shows which cached versions are current.

use std::time::Duration;

use axum::body::HttpBody as _;
use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use fabric_web::list::{self, List};
use fabric_web::outcome;

use super::cache::Cache;
use super::message::response::{buffer, counted};
use super::request::ClientRequest;

/// Maximum time for which a bucket listing is buffered before the client gets it.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Remembers, for this client, the file versions that a bucket listing shows.
/// The response is held back until they are saved, because the client may request the listed files at once.
pub(super) async fn note(cache: &Cache, request: &ClientRequest, mut list: List, response: &mut Response) {
    if response.status() != StatusCode::OK || outcome::is_unconfirmed(response.headers()) {
        return;
    }
    if let Some(body) = whole_body(cache, response).await {
        list.read(&request.http, response.headers(), &body);
    }
    request.origin.permits.note_list(&request.http, request.reader(), &list, request.stamp);
}

async fn whole_body(cache: &Cache, response: &mut Response) -> Option<Bytes> {
    let max_bytes = list::MAX_BYTES as u64;
    let memory = cache.reserve(response.body().size_hint().upper().unwrap_or(max_bytes).min(max_bytes))?;
    let body = buffer(response, list::MAX_BYTES, TIMEOUT).await;
    *response.body_mut() = counted(std::mem::take(response.body_mut()), memory);
    body
}
