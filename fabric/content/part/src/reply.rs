//! The headers, frames and texts that replies share, whatever their origin.

use std::error::Error;
use std::iter;

use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::Response;
use bytes::{BufMut as _, Bytes, BytesMut};
use fabric_content::FetchedFrom;
use fabric_web::Outcome;
use node_budget::guarded;

/// Asks for a body in frames that tell where the bytes come from. `smartswitch get` sends it.
pub(crate) const SOURCES: header::HeaderName = header::HeaderName::from_static("x-smartswitch-sources");
/// Tells where the first bytes come from: `memory`, `disk`, `node ID` or `origin`.
pub(crate) const CACHE: header::HeaderName = header::HeaderName::from_static("x-cache");

/// Puts in front of data where it comes from: a kind, the node's id, and the length. The copy holds `data`, so it counts in the budget.
pub(crate) fn frame(from: FetchedFrom, data: Bytes) -> Bytes {
    let mut frame = BytesMut::with_capacity(13 + data.len());
    let (kind, node) = match from {
        FetchedFrom::Memory => (0, 0),
        FetchedFrom::Disk => (1, 0),
        FetchedFrom::Node(node) => (2, node.get()),
        FetchedFrom::Origin => (3, 0),
    };
    frame.put_u8(kind);
    frame.put_u64(node);
    frame.put_u32(data.len() as u32);
    frame.extend_from_slice(&data);
    guarded(frame.freeze(), data)
}

/// Returns the value of `X-Cache`.
pub(crate) fn cache_header(from: FetchedFrom) -> HeaderValue {
    match from {
        FetchedFrom::Memory => HeaderValue::from_static("memory"),
        FetchedFrom::Disk => HeaderValue::from_static("disk"),
        FetchedFrom::Node(node) => {
            format!("node {node}").try_into().unwrap_or(HeaderValue::from_static("node"))
        }
        FetchedFrom::Origin => HeaderValue::from_static("origin"),
    }
}

/// Marks a reply of an HTTP origin whose body is read from the cache or written to it, and sets `X-Cache`.
pub(crate) fn from_copy(mut reply: Response, from: FetchedFrom) -> Response {
    reply.headers_mut().insert(CACHE, cache_header(from));
    reply.extensions_mut().insert(from);
    reply
}

/// Whether the body of a reply is read from the cache or written to it.
pub(crate) fn is_copy(reply: &Response) -> bool {
    match reply.extensions().get::<Outcome>() {
        // An HTTP origin may send an `X-Cache` of its own.
        Some(_) => reply.extensions().get::<FetchedFrom>().is_some(),
        // The replies of folders have no outcome.
        None => reply.headers().contains_key(CACHE),
    }
}

/// Returns the reason for a refusal: the text of the reply if it is one plain line, else its status.
pub(crate) fn refusal(status: StatusCode, headers: &HeaderMap, text: &str) -> String {
    if let Some(advice) = fabric_web::region::advice(status, headers) {
        return format!("the origin answers {status}: {advice}");
    }
    let text = text.trim();
    let is_plain = text.starts_with(|first| first != '<' && first != '{') && !text.contains(char::is_control);
    match status {
        StatusCode::UNAUTHORIZED => format!("the origin answers {status}: give credentials with --header"),
        // The command of a prefetch recognizes a rate limit by this status.
        StatusCode::TOO_MANY_REQUESTS if is_plain => format!("the origin answers {status}: {text}"),
        _ if is_plain => text.to_owned(),
        _ => format!("the origin answers {status}"),
    }
}

/// Returns the text of an error with all that caused it.
pub(crate) fn with_causes(error: &dyn Error) -> String {
    iter::successors(Some(error), |&error| error.source())
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(": ")
}
