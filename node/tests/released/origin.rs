//! The HTTP origin of the stored files. It confirms each file and sends at most one byte of it, so a node needs its stored copy.

use std::net::SocketAddr;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{Method, StatusCode};
use axum::response::{AppendHeaders, IntoResponse as _, Response};
use tokio::runtime::Runtime;

type Headers = &'static [(&'static str, &'static str)];

/// A file's path and length, the headers of its response, and those of the request that has stored it.
pub(super) struct File(pub &'static str, pub usize, pub Headers, pub Headers);

pub(super) const WEIGHTS: File = File("models/weights.txt", 2_600_000, &[("etag", "\"w-1\"")], &[]);
pub(super) const SMALL: File = File("models/small.txt", 700, &[("etag", "\"s-1\"")], &[]);
pub(super) const TAGGED: File =
    File("tagged.txt?version=2", 5000, &[("etag", "\"t-2\""), ("content-type", "text/x-tagged")], &[]);
pub(super) const PRIVATE: File =
    File("private.txt", 5002, &[("etag", "\"p-1\"")], &[("authorization", "Bearer reader")]);
/// Releases since 0.3.0 have stored some ranges of this file. Its URL has no `/files`.
pub(super) const SPARSE: File = File("sparse.txt", 5_000_000, &[("etag", "\"1\"")], &[]);
/// Releases since 0.6.0 have stored a range of this file for one user. Its ETag is a hash without quotes, so all users share the body.
pub(super) const ARTIFACT: File =
    File("artifact.jar", 3_000_000, &[("etag", "da39a3ee5e6b4b0d3255bfef95601890afd80709")], &[]);
/// This file is spread over the pooled disks of two nodes.
pub(super) const POOLED: File = File("pooled/pooled.txt", 68_000_000, &[("etag", "\"1\"")], &[]);
/// This file was purged while the node that has it was down.
pub(super) const PURGED: File = File("plain/purged.txt", 4000, &[("etag", "\"1\"")], &[]);
/// This file was purged, and then fetched again.
pub(super) const REFETCHED: File = File("plain/again.txt", 4000, &[("etag", "\"1\"")], &[]);
const DIGEST: &str = "sha-256=:4ovru9Sme2aAw8jQrue+fZL9PBhZiTRTjWcxxPS/6Fs=:";
/// One file for each way to name a body. Release 0.1.0 has stored the first two.
pub(super) const FILES: [File; 8] = [
    WEIGHTS,
    SMALL,
    TAGGED,
    PRIVATE,
    File("dated.txt", 5001, &[("last-modified", "Mon, 01 Jan 2024 00:00:00 GMT")], &[]),
    File("digest.txt", 1_200_000, &[("repr-digest", DIGEST)], &[]),
    File(
        "variant.txt",
        5003,
        &[("etag", "\"v-1\""), ("vary", "Accept-Language")],
        &[("accept-language", "de")],
    ),
    File("ranged.txt", 3_000_000, &[("etag", "\"r-1\"")], &[("range", "bytes=100000-199999")]),
];

/// Returns the bytes of a stored file.
pub(super) fn content(path: &str, length: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    for number in 0..=length / 4096 {
        if bytes.len() < length {
            bytes.extend(format!("{path} {number:06}\n").repeat(4096).into_bytes());
        }
    }
    bytes[..length].to_vec()
}

/// Starts the origin, which ends with its runtime. It also answers requests to a proxy.
pub(super) fn start() -> (Runtime, SocketAddr) {
    start_at("127.0.0.1:0")
}

/// Like [`start`], but at the address that a stored configuration names.
pub(super) fn start_at(address: &str) -> (Runtime, SocketAddr) {
    serve(address, Router::new().fallback(answer))
}

/// Starts an HTTP server. It stops when the returned runtime is dropped.
pub(super) fn serve(address: &str, routes: Router) -> (Runtime, SocketAddr) {
    let runtime = Runtime::new().unwrap();
    let listener = runtime.block_on(tokio::net::TcpListener::bind(address)).unwrap();
    let address = listener.local_addr().unwrap();
    runtime.spawn(axum::serve(listener, routes).into_future());
    (runtime, address)
}

async fn answer(request: Request) -> Response {
    let target =
        request.uri().path_and_query().unwrap().as_str().trim_start_matches("/files").strip_prefix('/');
    let Some(&File(path, length, headers, _)) = FILES
        .iter()
        .chain([&SPARSE, &ARTIFACT, &POOLED, &PURGED, &REFETCHED])
        .find(|file| Some(file.0) == target)
    else {
        return StatusCode::NOT_FOUND.into_response();
    };
    if path == PRIVATE.0 && !request.headers().contains_key("authorization") {
        return StatusCode::UNAUTHORIZED.into_response();
    }
    let headers = AppendHeaders(headers.iter().copied().chain([("accept-ranges", "bytes")]));
    let range = request.headers().get("range").and_then(|range| range.to_str().ok());
    match range.and_then(|range| range.strip_prefix("bytes=")?.split_once('-')) {
        _ if request.method() == Method::HEAD => (headers, Body::from(vec![0; length])).into_response(),
        Some((first, last)) if first == last => {
            let byte = Body::from(vec![content(path, length)[first.parse::<usize>().unwrap()]]);
            let range = [("content-range", format!("bytes {first}-{last}/{length}"))];
            (StatusCode::PARTIAL_CONTENT, headers, range, byte).into_response()
        }
        // Not 5xx, which would let the node serve a copy without a confirmation.
        _ => StatusCode::GONE.into_response(),
    }
}
