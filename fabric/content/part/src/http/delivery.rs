//! Counts the body bytes that a client receives. For `smartswitch get`, also wraps them in frames that name their source, such as disk or a peer.

use std::sync::Arc;

use axum::body::{Body, HttpBody as _};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use fabric_content::FetchedFrom;
use fabric_web::{Outcome, Reason};
use http_body_util::BodyExt as _;

use super::message::answer::CacheResponse;
use super::message::fetched::Fetched;
use super::message::response;
use super::message::spelling::Spelling;
use super::request::ClientRequest;
use crate::reply::{SOURCES, frame};

/// Adds `bytes` to the origin's metrics and returns them, wrapped in a source frame if the client has requested such frames.
pub(super) fn deliver(request: &ClientRequest, from: FetchedFrom, bytes: Bytes) -> Bytes {
    count(request, from, &bytes);
    if request.with_sources { frame(from, bytes) } else { bytes }
}

fn count(request: &ClientRequest, from: FetchedFrom, bytes: &Bytes) {
    if request.caller.is_local_reader() {
        request.origin.state.metrics.count_bytes(from, bytes.len());
    }
}

/// Builds the response for a body from [`deliver`].
/// Source frames make the body longer, so in that case the value of `Content-Length` moves to the header [`SOURCES`].
pub(super) fn respond(
    request: &ClientRequest,
    status: StatusCode,
    mut headers: HeaderMap,
    body: Body,
) -> Response {
    if request.with_sources
        && let Some(length) = headers.remove(header::CONTENT_LENGTH)
    {
        headers.insert(SOURCES, length);
    }
    response::respond(status, headers, body)
}

/// Forwards an upstream response without caching it. Counts its bytes, and adds source frames to a 200 if the client has requested them.
pub(super) fn pass(request: &Arc<ClientRequest>, response: Response, from: FetchedFrom) -> Response {
    let (head, body) = response.into_parts();
    if request.with_sources && head.status == StatusCode::OK {
        let reader = Arc::clone(request);
        let framed = futures_util::TryStreamExt::map_ok(body.into_data_stream(), move |data| {
            deliver(&reader, from, data)
        });
        return respond(request, head.status, head.headers, Body::from_stream(framed));
    }
    let request = Arc::clone(request);
    let count = move |frame: &hyper::body::Frame<Bytes>| {
        _ = frame.data_ref().inspect(|data| count(&request, from, data))
    };
    let body = if body.is_end_stream() { body } else { Body::new(body.inspect_frame(count)) };
    let mut response = response::respond(head.status, head.headers, body);
    // Copy the extension in which hyper stores the case of header names. A 304 has only this extension, whereas other responses carry the case in the
    // `SPELLING` header.
    if let Some(Spelling(extensions)) = head.extensions.get::<Spelling>() {
        response.extensions_mut().extend(extensions.clone());
    }
    response
}

/// Passes a response on without caching it, and reports it as a bypass for `reason`.
pub(super) fn bypass(request: &Arc<ClientRequest>, fetched: Fetched, reason: Reason) -> CacheResponse {
    CacheResponse::new(Outcome::Bypass(reason), pass(request, fetched.response, fetched.from))
}
