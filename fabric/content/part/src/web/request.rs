//! A client's request for an HTTP origin.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

use axum::body::{Body, HttpBody as _};
use axum::http::header::{self, HeaderMap};
use axum::http::{Method, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use fabric_content::FetchedFrom;
use fabric_web::{fields, name};
use http_body_util::BodyExt as _;
use naming::{Name, NodeId};
use node_part::http::Peer;

use super::response::respond;
use super::sites::{Site, Target};
use crate::http::SOURCES;
use crate::http::reader::frame;

/// The sources that a node may use for a request. Fetchers and holders may use fewer, so that nodes never wait for each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub(super) enum Role {
    /// Any source.
    Client = 0,
    /// The cache of any node, or the origin. This node fetches the URL for all nodes.
    Fetcher = 1,
    /// Only bytes that this node has stored already, with the origin's permission.
    Holder = 2,
    /// Only the origin.
    Relay = 3,
}

/// A request without its body.
pub(crate) struct Request {
    /// The request as the decisions see it.
    pub(super) http: fabric_web::Request,
    pub(super) site: Arc<Site>,
    pub(super) client: IpAddr,
    /// The cache key that records of format 0 had, if that was another one.
    pub(super) former_key: Option<Name>,
    pub(super) role: Role,
    pub(super) is_from_peer: bool,
    /// Whether the client wants frames that tell where the bytes come from.
    with_sources: bool,
    /// Peers that failed to send the body. They are not asked again for this request.
    failed: Mutex<Vec<NodeId>>,
}

impl Request {
    /// Returns `None` if `Host` is no name of a host. It is written into links, and must stay a part of them.
    pub(crate) fn new(method: Method, target: Target, mut headers: HeaderMap, peer: Peer) -> Option<Self> {
        let Target { site, front, path, query } = target;
        fields::leave_connection(&mut headers);
        let with_sources = headers.remove(SOURCES).is_some();
        let host = headers.get(header::HOST).map_or(Ok("localhost"), |host| host.to_str()).ok()?;
        if !host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte)) {
            return None;
        }
        let node = [if peer.is_encrypted { "https://" } else { "http://" }, host].concat();
        let (key, former_key) = keys(&site, host, &path, query.as_deref().unwrap_or_default())?;
        let http = fabric_web::Request {
            method,
            path,
            query,
            headers,
            node,
            front,
            key,
            rules: Arc::clone(&site.rules),
        };
        let (client, role, failed) = (peer.address, Role::Client, Mutex::default());
        Some(Self { http, site, client, former_key, role, is_from_peer: false, with_sources, failed })
    }

    /// Notes that the peer that sent bytes has failed. Returns `false` if they came from the origin.
    pub(super) fn blame(&self, from: FetchedFrom) -> bool {
        let FetchedFrom::Node(node) = from else { return false };
        self.failed.lock().unwrap_or_else(PoisonError::into_inner).push(node);
        true
    }

    /// Returns how often a peer has failed for this request.
    pub(super) fn failures(&self, node: NodeId) -> usize {
        self.failed
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .iter()
            .filter(|failed| **failed == node)
            .count()
    }

    /// Counts bytes of the body, and returns them as the client gets them.
    pub(super) fn deliver(&self, from: FetchedFrom, bytes: Bytes) -> Bytes {
        self.count(from, &bytes);
        if self.with_sources { frame(from, &bytes) } else { bytes }
    }

    fn count(&self, from: FetchedFrom, bytes: &Bytes) {
        if !self.is_from_peer {
            self.site.state.metrics.count_bytes(from, bytes.len());
        }
    }

    /// Returns a response whose body has passed [`deliver`](Self::deliver).
    pub(super) fn respond(&self, status: StatusCode, mut headers: HeaderMap, body: Body) -> Response {
        if self.with_sources
            && let Some(length) = headers.remove(header::CONTENT_LENGTH)
        {
            headers.insert(SOURCES, length);
        }
        respond(status, headers, body)
    }

    /// Passes a response on as it came.
    pub(super) fn pass(self: &Arc<Self>, response: Response, from: FetchedFrom) -> Response {
        let (request, (head, body)) = (Arc::clone(self), response.into_parts());
        if self.with_sources && head.status == StatusCode::OK {
            let framed = futures_util::TryStreamExt::map_ok(body.into_data_stream(), move |data| {
                request.deliver(from, data)
            });
            return self.respond(head.status, head.headers, Body::from_stream(framed));
        }
        let count = move |frame: &hyper::body::Frame<Bytes>| {
            _ = frame.data_ref().inspect(|data| request.count(from, data))
        };
        let body = if body.is_end_stream() { body } else { Body::new(body.inspect_frame(count)) };
        respond(head.status, head.headers, body)
    }
}

/// Returns the cache key of a URL, and its former key if that differs.
///
/// `BUCKET.HOST/PATH` and `HOST/BUCKET/PATH` have one key, and so have requests with and without `x-id`.
fn keys(site: &Site, host: &str, path: &str, query: &str) -> Option<(Name, Option<Name>)> {
    let place = site
        .server
        .as_ref()
        .map(|server| &server.place)
        .filter(|place| site.rules.host_of_client && place.host() != host);
    let (virtual_host, bucket) = (place.map(|_| host), place.and_then(|place| place.bucket(host)));
    let plain_query = name::without_operation(query);
    let has_former = bucket.is_some() || plain_query.is_some() || site.former_identity != site.identity;
    let plain_query = plain_query.as_deref().unwrap_or(query);
    let key = match bucket {
        Some(bucket) => name::of_url(&site.identity, None, &format!("/{bucket}{path}"), plain_query),
        None => name::of_url(&site.identity, virtual_host, path, plain_query),
    };
    Some((
        key.ok()?,
        has_former.then(|| name::of_url(&site.former_identity, virtual_host, path, query).ok()).flatten(),
    ))
}
