//! How long the response to a pipelined request may wait for its turn with an unread body.

use std::time::Duration;

use axum::http::{HeaderMap, header};
use axum::response::Response;
use fabric_web::Outcome;
use fabric_web::body::is_strong_tag;

/// Maximum wait of a body from the cache or a folder. It holds only memory, as it would for a slow client.
const CACHED_WAIT: Duration = Duration::from_secs(60);
/// Maximum wait of a download that the cache can resume. It may block an origin that serves one request at a time.
const RESUMABLE_WAIT: Duration = Duration::from_secs(10);
/// Maximum wait of any other body. It is lost if the origin closes the idle connection, and an index holds the cache lock of its URL.
const STREAMED_WAIT: Duration = Duration::from_secs(1);

/// Returns the time after which an unread response is dropped. Its request then runs again at its turn.
pub(super) fn max_wait(response: &Response) -> Duration {
    match response.extensions().get::<Outcome>() {
        Some(Outcome::Partial) => RESUMABLE_WAIT,
        Some(Outcome::Miss(_)) if is_resumable(response.headers()) => RESUMABLE_WAIT,
        Some(Outcome::Miss(_) | Outcome::Bypass(_)) => STREAMED_WAIT,
        _ => CACHED_WAIT,
    }
}

fn is_resumable(headers: &HeaderMap) -> bool {
    let has_strong_tag = headers.get(header::ETAG).is_some_and(is_strong_tag);
    let has_ranges = headers.get(header::ACCEPT_RANGES).is_some_and(|unit| unit == "bytes");
    has_strong_tag && has_ranges && headers.contains_key(header::CONTENT_LENGTH)
}
