//! The log of requests (`log_requests`). A line is written when its reply has ended. Queries are left out, because they may have secrets.

use std::net::IpAddr;
use std::time::Instant;

use axum::body::Body;
use axum::extract::Request;
use axum::http::Method;
use axum::response::Response;
use fabric_web::{Outcome, Reason};
use http_body_util::BodyExt as _;

use crate::reply::CACHE;

/// The status of a request whose client left before the reply, as nginx logs it.
const CLIENT_LEFT: u16 = 499;

/// The line of one request. It is written when it is dropped.
pub(super) struct Line {
    began: Instant,
    client: IpAddr,
    method: Method,
    path: String,
    status: u16,
    from: Option<String>,
    outcome: Option<Outcome>,
    bytes: usize,
}

impl Line {
    /// `origin` is the origin that has the address for itself.
    pub(super) fn begin(origin: Option<&str>, client: IpAddr, request: &Request) -> Self {
        let uri = request.uri();
        let front = origin.map(|name| format!("/{name}")).or_else(|| uri.host().map(str::to_owned));
        let (method, path) = (request.method().clone(), front.unwrap_or_default() + uri.path());
        Self {
            began: Instant::now(),
            client,
            method,
            path,
            status: CLIENT_LEFT,
            from: None,
            outcome: None,
            bytes: 0,
        }
    }

    /// Returns the reply with a body that counts its bytes.
    pub(super) fn follow(mut self, reply: Response) -> Response {
        self.status = reply.status().as_u16();
        self.from = reply.headers().get(CACHE).and_then(|from| from.to_str().ok()).map(str::to_owned);
        self.outcome = reply.extensions().get().copied();
        reply.map(|body| {
            Body::new(
                body.inspect_frame(move |frame| self.count(frame.data_ref().map_or(0, |data| data.len()))),
            )
        })
    }

    fn count(&mut self, bytes: usize) {
        self.bytes += bytes;
    }
}

impl Drop for Line {
    fn drop(&mut self) {
        let Self { began, client, method, path, status, from, outcome, bytes } = &*self;
        let (outcome, reason) =
            (outcome.map(Outcome::name), outcome.and_then(Outcome::reason).map(Reason::name));
        tracing::info!(%client, %method, path, status, bytes, from, ms = began.elapsed().as_millis(), outcome, reason, "request");
    }
}
