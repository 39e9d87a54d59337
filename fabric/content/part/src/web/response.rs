//! Builds and drops responses.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody as _, to_bytes};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use http_body_util::BodyExt as _;
use node_budget::guarded;
use tokio::time::timeout;

/// The longest unwanted body that is read to keep its connection, and how long that may take.
const MAX_DISCARDED: usize = 64 << 10;
const DISCARD: Duration = Duration::from_millis(100);

pub(crate) fn respond(status: StatusCode, headers: HeaderMap, body: Body) -> Response {
    let mut response = Response::new(body);
    (*response.status_mut(), *response.headers_mut()) = (status, headers);
    response
}

/// Returns the headers of a response whose body is not wanted. A short body is read, so that its connection can be used again.
pub(super) async fn discard(response: Response) -> HeaderMap {
    let (head, body) = response.into_parts();
    if !body.is_end_stream() && body.size_hint().lower() <= MAX_DISCARDED as u64 {
        _ = timeout(DISCARD, to_bytes(body, MAX_DISCARDED)).await;
    }
    head.headers
}

/// Returns a body that holds `guard` until it is dropped.
pub(super) fn holding(body: Body, guard: impl Send + 'static) -> Body {
    Body::new(body.inspect_frame(move |_| {
        let _held = &guard;
    }))
}

/// Returns a body that holds its buffers' `memory` until both it and all its frames are dropped.
pub(super) fn counted(body: Body, memory: impl Send + Sync + 'static) -> Body {
    let memory = Arc::new(memory);
    Body::new(body.map_frame(move |frame| frame.map_data(|data| guarded(data, Arc::clone(&memory)))))
}
