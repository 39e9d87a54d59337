//! Parses a request head with hyper's own code, and decides whether the request may start early.

use std::cell::Cell;
use std::future::pending;
use std::mem::MaybeUninit;

use axum::response::Response;
use futures_util::FutureExt as _;
use hyper::body::{Body as _, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Version, header};
use hyper_util::rt::TokioIo;
use tokio::io::{join, sink};

/// Maximum number of headers in a request, as in hyper.
const MAX_HEADERS: usize = 100;

/// Returns the length of the head at the start of `bytes`, or `None` if it is incomplete or malformed. hyper finds the length with
/// the same parser.
pub(super) fn length(bytes: &[u8]) -> Option<usize> {
    let mut headers = [const { MaybeUninit::uninit() }; MAX_HEADERS];
    let mut request = httparse::Request::new(&mut []);
    match request.parse_with_uninit_headers(bytes, &mut headers) {
        Ok(httparse::Status::Complete(length)) => Some(length),
        _ => None,
    }
}

/// Returns the request that hyper makes of a head, with the case of its header names. Returns `None` if hyper rejects it.
pub(super) fn parse(http: &http1::Builder, head: &[u8]) -> Option<Request<Incoming>> {
    let parsed = Cell::new(None);
    let service = service_fn(|request: Request<Incoming>| {
        parsed.set(Some(request));
        pending::<Result<Response, !>>()
    });
    // The input is in memory, so the first poll reaches the service.
    _ = http.serve_connection(TokioIo::new(join(head, sink())), service).now_or_never();
    parsed.take()
}

/// Returns whether a request is a `GET` or `HEAD` of HTTP/1.1 without a body, an upgrade or an expectation.
pub(super) fn is_plain_read(request: &Request<Incoming>) -> bool {
    matches!(*request.method(), Method::GET | Method::HEAD)
        && request.version() == Version::HTTP_11
        && request.body().is_end_stream()
        && !request.headers().contains_key(header::UPGRADE)
        && !request.headers().contains_key(header::EXPECT)
}

/// Returns whether the connection may end after a request. Any `Connection` header but `keep-alive` counts.
pub(super) fn may_be_last(request: &Request<Incoming>) -> bool {
    let values = request.headers().get_all(header::CONNECTION);
    values.iter().any(|value| !value.as_bytes().eq_ignore_ascii_case(b"keep-alive"))
}

/// Returns the path and query of a request.
pub(super) fn target(request: &Request<Incoming>) -> &str {
    request.uri().path_and_query().map_or("", |target| target.as_str())
}
