//! Withholds a client's password from an origin until that origin has answered 401.
//!
//! All origins behind a node share its host name, so clients send the password for one origin with their requests for the others too. Clients also do
//! not repeat a request whose password seems to be refused. The node therefore sends the request without the password first, and itself repeats it
//! with the password after a 401.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use axum::body::{Body, HttpBody as _};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use fabric_web::credentials::{self, Demand};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use headers::{ContentLength, HeaderMapExt as _};
use node_budget::{Reservation, guarded};
use node_part::BoxError;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::cache::Cache;
use super::caller::Caller;
use super::message::fetched::PeerResponse;
use super::origin_client::client::STALL;
use super::origins::HttpOrigins;
use super::request::ClientRequest;

/// Maximum length of an upload that is kept in memory, so that it can be sent again after a 401.
const MAX_BUFFERED_BYTES: u64 = 8 << 20;
/// The value of `x-smartswitch-password`, which explains a 4xx response to a request whose password was withheld.
const WITHHELD: &str = "withheld, because the origin had not asked for one; if it is meant for this origin, set credentials = \"all\" there";

/// Whether a request must first be sent to its origin without its password.
///
/// Of the nodes that the request passes, the first one that has the origin in its configuration decides. Nodes further upstream know less about which
/// other origins the client uses.
pub(super) fn is_withheld(origins: &HttpOrigins, request: &ClientRequest) -> bool {
    let Some(server) = &request.origin.server else { return false };
    let decides_here = match request.caller {
        Caller::Client => true,
        // Never withhold the password of the node's own requests, because the operator has given it for this origin.
        Caller::Node | Caller::Background { .. } => false,
        // Do not decide again if the peer sets `wants_original`: it has the origin in its configuration, and has decided already.
        Caller::Peer(_) => !request.wants_original,
    };
    decides_here
        && credentials::may_be_for_other_origin(&request.http)
        && !server.wants_passwords.load(Ordering::Relaxed)
        && !request.has_host_of_origin()
        && origins.may_have_other_than(&request.origin)
}

/// Notes that the origin wants passwords, if it demands one in response to a request without `Authorization`.
pub(super) fn observe(request: &ClientRequest, response: &Response) {
    if let Some(server) = &request.origin.server
        && Demand::of(&request.http, response.status(), response.headers()) == Demand::Password
        && !request.http.headers.contains_key(header::AUTHORIZATION)
    {
        server.wants_passwords.store(true, Ordering::Relaxed);
    }
}

/// Answers a request without its password, and again with it if the origin asks for a login.
pub(super) async fn send_when_asked<F: Future<Output = PeerResponse>>(
    cache: &Cache,
    request: ClientRequest,
    body: Body,
    answer: impl Fn(ClientRequest, Body) -> F,
) -> PeerResponse {
    let upload = match Upload::new(cache, &request, body).await {
        Ok(upload) => upload,
        Err(error) => {
            return (StatusCode::BAD_REQUEST, format!("the upload has broken off: {error}\n"))
                .into_response()
                .into();
        }
    };
    let mut anonymous = request.without_authorization();
    if let Upload::Streamed(_) = upload {
        anonymous.http.headers.insert(header::EXPECT, HeaderValue::from_static("100-continue"));
    }
    let mut first = answer(anonymous, upload.first_body()).await;
    let status = first.response.status();
    if Demand::of(&request.http, status, first.response.headers()) != Demand::None
        && let Some(body) = upload.into_second_body()
    {
        drop(first);
        return answer(request, body).await;
    }
    if status.is_client_error() {
        first.response.headers_mut().insert("x-smartswitch-password", HeaderValue::from_static(WITHHELD));
    }
    first
}

/// The body of a request that may be sent twice.
enum Upload {
    /// All of the body, which may be empty.
    Buffered(Bytes),
    /// A long body. It stays here until the origin is ready to read it, so it outlasts a 401 that comes in place of `100 Continue`.
    Streamed(Arc<Mutex<Option<Body>>>),
}

impl Upload {
    async fn new(cache: &Cache, request: &ClientRequest, body: Body) -> Result<Self, BoxError> {
        if body.is_end_stream() {
            return Ok(Self::Buffered(Bytes::new()));
        }
        if let Some(ContentLength(length @ ..=MAX_BUFFERED_BYTES)) = request.http.headers.typed_get()
            && let Some(memory) = cache.reserve(length)
        {
            return read_whole(body, length as usize, memory).await.map(Self::Buffered);
        }
        Ok(Self::Streamed(Arc::new(Mutex::new(Some(body)))))
    }

    fn first_body(&self) -> Body {
        match self {
            Self::Buffered(bytes) => bytes.clone().into(),
            Self::Streamed(slot) => {
                let slot = Arc::clone(slot);
                let take = async move {
                    let body = slot.lock().take();
                    body.map(Body::into_data_stream)
                        .ok_or_else(|| axum::Error::new("the upload is sent again"))
                };
                Body::from_stream(stream::once(take).try_flatten())
            }
        }
    }

    /// Returns the body for the second request, which carries the password. Returns `None` if the first request has begun to stream the body.
    fn into_second_body(self) -> Option<Body> {
        match self {
            Self::Buffered(bytes) => Some(bytes.into()),
            Self::Streamed(slot) => slot.lock().take(),
        }
    }
}

/// Reads a body of `length` bytes into memory. The `memory` reservation is released when the returned bytes are dropped.
async fn read_whole(body: Body, length: usize, memory: Reservation) -> Result<Bytes, BoxError> {
    let mut frames = body.into_data_stream();
    let mut whole = Vec::with_capacity(length);
    while let Some(data) = timeout(STALL, frames.next()).await?.transpose()? {
        if data.len() > length - whole.len() {
            return Err("it is longer than its `Content-Length`".into());
        }
        whole.extend_from_slice(&data);
    }
    Ok(guarded(whole.into(), memory))
}
