//! Builds and drops responses.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody as _, to_bytes};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http_body_util::BodyExt as _;
use node_budget::guarded;
use tokio::time::{Instant, timeout, timeout_at};

/// Maximum length of an unwanted body that is drained so that its connection can be reused.
const MAX_DISCARDED: usize = 64 << 10;
/// Maximum time spent draining an unwanted body.
const DISCARD: Duration = Duration::from_millis(100);

pub(crate) fn respond(status: StatusCode, headers: HeaderMap, body: Body) -> Response {
    let mut response = Response::new(body);
    (*response.status_mut(), *response.headers_mut()) = (status, headers);
    response
}

/// Returns the headers of a response whose body is not wanted. A short body is read, so that its connection can be used again.
pub(crate) async fn discard(response: Response) -> HeaderMap {
    let (head, body) = response.into_parts();
    if !body.is_end_stream() && body.size_hint().lower() <= MAX_DISCARDED as u64 {
        _ = timeout(DISCARD, to_bytes(body, MAX_DISCARDED)).await;
    }
    head.headers
}

/// Reads the whole body into memory and returns it. Returns `None` if it exceeds `limit` bytes, takes longer than `within`, or fails.
/// In either case, the body of `response` can still be read from its start.
pub(crate) async fn buffer(response: &mut Response, limit: usize, within: Duration) -> Option<Bytes> {
    let deadline = Instant::now() + within;
    let (mut rest, mut start, mut failure) =
        (std::mem::take(response.body_mut()).into_data_stream(), Vec::new(), None);
    while start.len() <= limit
        && failure.is_none()
        && let Ok(next) = timeout_at(deadline, rest.next()).await
    {
        match next {
            Some(Ok(data)) => start.extend_from_slice(&data),
            Some(Err(error)) => failure = Some(Err(error)),
            None => {
                let whole = Bytes::from(start);
                *response.body_mut() = whole.clone().into();
                return Some(whole);
            }
        }
    }
    *response.body_mut() =
        Body::from_stream(stream::iter([Ok(start.into())].into_iter().chain(failure)).chain(rest));
    None
}

/// Returns a body that holds `guard` until it is dropped.
pub(crate) fn holding(body: Body, guard: impl Send + 'static) -> Body {
    Body::new(body.inspect_frame(move |_| {
        let _held = &guard;
    }))
}

/// Returns a body that keeps the reservation `memory` until the body and all frames read from it have been dropped.
pub(crate) fn counted(body: Body, memory: impl Send + Sync + 'static) -> Body {
    let memory = Arc::new(memory);
    Body::new(body.map_frame(move |frame| frame.map_data(|data| guarded(data, Arc::clone(&memory)))))
}
