//! Requests and replies between nodes, each on a stream of the fabric: first a header, then the body.
//!
//! This is the only way in which a node sends a body from an HTTP origin to another node. The forwarded request is the client's, including its
//! credentials. The node that has cached the body revalidates it with those credentials, unless it may send the body [by
//! name](fabric_web::proof::for_peer), which means without revalidation.

use std::sync::Arc;

use axum::body::{Body, HttpBody as _};
use axum::http::{HeaderMap, Method, StatusCode, header};
use bytes::Bytes;
use fabric_content::Stripe;
use fabric_quic::Streams;
use fabric_web::fields::{self, Field};
use fabric_web::{Freshness, Record, Sha256};
use futures_util::future::BoxFuture;
use naming::{Name, NodeId};
use node_part::BoxError;
use prost::Message;

use crate::http::caller::{ByName, Role};
use crate::http::message::error::UpstreamError;
use crate::http::message::fetched::{PeerFacts, PeerResponse, ResponseKind};
use crate::http::message::response::respond;
use crate::http::request::ClientRequest;
use crate::trace;

/// The stream type of requests for HTTP origins. Do not change its number, which is part of the protocol between nodes.
pub(crate) const WEB: Streams = Streams::new(19, "content-web").concurrent(4096);

/// Carries requests to other nodes.
pub(crate) trait Tunnel: Send + Sync {
    /// Sends a request to `node`. `header` is the wire form of `request`. Returns as soon as the response header has arrived.
    fn exchange<'a>(
        &'a self,
        node: NodeId,
        request: &'a OutgoingRequest<'a>,
        header: RequestHeader,
        body: Body,
    ) -> BoxFuture<'a, Result<PeerResponse, UpstreamError>>;
    /// Tells `nodes` to remove an object from their caches.
    fn discard<'a>(&'a self, nodes: Vec<NodeId>, object: &'a Name) -> BoxFuture<'a, ()>;
    /// Returns `true` if `node` is being upgraded, which explains a failed request to it.
    /// In that case this sleeps briefly before it returns, so the caller can retry without a delay of its own.
    fn awaits_upgrade(&self, node: NodeId) -> BoxFuture<'_, bool>;
}

/// The wire header of a request to a peer.
/// Most fields without a comment mirror those of [`ClientRequest`] and [`PeerRequest`](crate::http::caller::PeerRequest).
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RequestHeader {
    #[prost(string, tag = "1")]
    pub(crate) origin: String,
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) identity: Vec<u8>,
    #[prost(enumeration = "Role", tag = "3")]
    pub(crate) role: i32,
    #[prost(string, tag = "4")]
    pub(crate) method: String,
    #[prost(string, tag = "5")]
    pub(crate) front: String,
    #[prost(string, tag = "6")]
    pub(crate) path: String,
    #[prost(string, optional, tag = "7")]
    pub(crate) query: Option<String>,
    #[prost(message, repeated, tag = "8")]
    pub(crate) fields: Vec<Field>,
    #[prost(string, tag = "9")]
    pub(crate) client: String,
    #[prost(bool, tag = "10")]
    pub(crate) is_encrypted: bool,
    #[prost(bool, tag = "11")]
    pub(crate) has_body: bool,
    /// The encoded [trace] context. It is empty if the request is not traced.
    #[prost(bytes = "vec", tag = "12")]
    pub(crate) trace: Vec<u8>,
    /// The expected SHA-256 digest of the body, from the URL's path or from an earlier `HEAD`. Empty if unknown.
    #[prost(bytes = "vec", tag = "13")]
    pub(crate) expected: Vec<u8>,
    /// Whether the sender holds back the request body until it gets `100 Continue`.
    #[prost(bool, tag = "14")]
    pub(crate) expects_continue: bool,
    /// The index of the stripe that the sender wants. Absent if it wants all chunks.
    #[prost(uint32, optional, tag = "15")]
    pub(crate) stripe: Option<u32>,
    /// The nodes that have forwarded the request, except for the sender, which the receiver adds.
    #[prost(uint64, repeated, tag = "16")]
    pub(crate) hops: Vec<u64>,
    /// Whether both ends of the pipe use the narrow flow control [window](super::pipe::Window), which needs no memory reservation.
    #[prost(bool, tag = "17")]
    pub(crate) is_narrow: bool,
    // Tag 18 belonged to a removed field. Do not reuse it, because older nodes would misread it.
    /// The [list](crate::http::message::spelling) of the header names with capital letters.
    #[prost(bytes = "vec", tag = "19")]
    pub(crate) spelling: Vec<u8>,
    /// The version that the receiver may send by name, without revalidating. Empty allows any version, and absent allows none.
    #[prost(bytes = "vec", optional, tag = "20")]
    pub(crate) by_name: Option<Vec<u8>>,
    #[prost(bool, tag = "21")]
    pub(crate) can_fetch_directly: bool,
    /// The id of the node that [owns](fabric_content::pool) the slice with the first requested byte. It is 0 unless the origin is pooled.
    #[prost(uint64, tag = "22")]
    pub(crate) owner: u64,
    /// The sequence number of the latest [purge](crate::peer::purge_barrier) that the receiver must have executed before its cache may answer.
    #[prost(uint64, tag = "23")]
    pub(crate) last_purge: u64,
    #[prost(bool, tag = "24")]
    pub(crate) wants_original: bool,
    /// Whether the receiver may hedge its request to the origin. Set once the origin has responded to the client's request at any node.
    #[prost(bool, tag = "25")]
    pub(crate) may_hedge: bool,
    /// Whether the sender demands client certificates (`client_ca`) for this origin. The receiver refuses if its own setting differs.
    #[prost(bool, tag = "26")]
    pub(crate) demands_certificate: bool,
}

/// The wire header of a peer's response. Most fields without a comment mirror those of [`PeerFacts`].
/// The tags 3, 5 and 9 belonged to removed fields. Do not reuse them, because older nodes would misread them.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ResponseHeader {
    #[prost(uint32, tag = "1")]
    status: u32,
    #[prost(message, repeated, tag = "2")]
    fields: Vec<Field>,
    /// Whether the body has only the wanted stripe of the bytes that the headers describe.
    #[prost(bool, tag = "4")]
    is_striped: bool,
    /// The remaining freshness lifetime, if the response comes from the sender's cache.
    #[prost(message, optional, tag = "6")]
    freshness: Option<Freshness>,
    /// The sender's encoded [`Record`], if it sends the body by name (without revalidation).
    #[prost(bytes = "vec", optional, tag = "7")]
    record: Option<Vec<u8>>,
    #[prost(bool, tag = "8")]
    fetch_directly: bool,
    #[prost(uint64, optional, tag = "10")]
    cached_end: Option<u64>,
    #[prost(bool, tag = "11")]
    is_answered: bool,
    /// The negation of [`PeerFacts::may_be_rewritten`], so that an absent field means that the page may be rewritten.
    #[prost(bool, tag = "12")]
    is_original: bool,
}

impl RequestHeader {
    pub(crate) fn wanted_stripe(&self) -> Option<Stripe> {
        Stripe::BOTH.get(self.stripe? as usize).copied()
    }
}

impl ResponseHeader {
    pub(crate) fn encoded(status: StatusCode, headers: &HeaderMap, facts: &PeerFacts) -> Bytes {
        let header = Self {
            status: status.as_u16().into(),
            fields: fields::encode(headers),
            is_striped: facts.stripe.is_some(),
            freshness: facts.freshness,
            is_original: !facts.may_be_rewritten,
            cached_end: facts.cached_end,
            is_answered: facts.is_answered,
            record: if let ResponseKind::ByName(record) = &facts.kind { Some(record.encode()) } else { None },
            fetch_directly: matches!(facts.kind, ResponseKind::FetchDirectly),
        };
        header.encode_to_vec().into()
    }

    /// Converts this header into the response to `request`. The body is left empty for the caller to set.
    pub(crate) fn into_response(self, request: &RequestHeader) -> Result<PeerResponse, BoxError> {
        if self.record.is_some() && request.by_name.is_none() {
            return Err("it sent a body by name, although it was to revalidate".into());
        }
        let headers = fields::decode(self.fields).ok_or("its response has a damaged header")?;
        let status = StatusCode::from_u16(self.status.try_into()?)?;
        let facts = PeerFacts {
            stripe: if self.is_striped { request.wanted_stripe() } else { None },
            freshness: self.freshness,
            kind: match self.record {
                Some(record) => ResponseKind::ByName(Arc::new(Record::decode(&record)?)),
                None if self.fetch_directly => ResponseKind::FetchDirectly,
                None => ResponseKind::Http,
            },
            may_be_rewritten: !self.is_original,
            cached_end: self.cached_end,
            is_answered: self.is_answered,
        };
        Ok(PeerResponse { response: respond(status, headers, Body::empty()), facts })
    }
}

/// A request on its way to a peer or to the origin: the client's request, and what this node changes or adds.
#[derive(Clone, Copy)]
pub(crate) struct OutgoingRequest<'a> {
    pub(crate) request: &'a ClientRequest,
    pub(crate) role: Role,
    pub(crate) method: &'a Method,
    pub(crate) headers: &'a HeaderMap,
    /// The digest that the body is expected to have.
    pub(crate) expected: Option<Sha256>,
    /// The stripe to request, or `None` for all chunks.
    pub(crate) stripe: Option<Stripe>,
    pub(crate) by_name: ByName,
    /// Whether the caller handles [`ResponseKind::FetchDirectly`].
    pub(crate) can_fetch_directly: bool,
    /// The node that owns the slice with the first requested byte, if the origin is pooled.
    pub(crate) owner: Option<NodeId>,
    /// Whether the request continues a download by fetching more bytes of the same version.
    pub(crate) is_continuation: bool,
}

impl<'a> OutgoingRequest<'a> {
    /// Creates an outgoing request with the client's method and headers, and no options set.
    pub(crate) fn unchanged(request: &'a ClientRequest, role: Role) -> Self {
        let fabric_web::Request { method, headers, .. } = &request.http;
        Self {
            request,
            role,
            method,
            headers,
            expected: None,
            stripe: None,
            by_name: ByName::Never,
            can_fetch_directly: false,
            owner: None,
            is_continuation: false,
        }
    }

    /// Sends the request to `node`. Returns as soon as the response header has arrived.
    pub(crate) async fn send(
        &self,
        tunnel: &dyn Tunnel,
        last_purge: u64,
        node: NodeId,
        may_hedge: bool,
        body: Body,
    ) -> Result<PeerResponse, UpstreamError> {
        let Self {
            request, role, method, headers, expected, stripe, by_name, can_fetch_directly, owner, ..
        } = *self;
        let context = trace::question(node);
        let spelling = Box::pin(request.spelling.clone().into_list(headers)).await;
        let header = RequestHeader {
            origin: request.origin.name.clone(),
            identity: request.origin.identity.as_bytes().to_vec(),
            role: role.into(),
            method: method.to_string(),
            front: request.http.front.clone(),
            path: request.http.path.clone(),
            query: request.http.query.clone(),
            fields: fields::encode(headers),
            client: request.client.to_string(),
            is_encrypted: request.http.node.starts_with("https:"),
            has_body: !body.is_end_stream(),
            expected: expected.map(|digest| digest.0.to_vec()).unwrap_or_default(),
            trace: trace::place(&context),
            expects_continue: headers.contains_key(header::EXPECT),
            stripe: stripe.map(|stripe| stripe.index() as u32),
            hops: request.caller.hops().iter().copied().map(NodeId::get).collect(),
            is_narrow: false,
            by_name: match by_name {
                ByName::Never => None,
                ByName::Any => Some(Vec::new()),
                ByName::Version(version) => Some(version.as_bytes().to_vec()),
            },
            can_fetch_directly,
            owner: owner.map_or(0, NodeId::get),
            wants_original: request.origin.is_own(),
            may_hedge,
            demands_certificate: request.origin.client_ca.is_some(),
            last_purge,
            spelling: spelling.map(|list| list.as_bytes().to_vec()).unwrap_or_default(),
        };
        let note_failure = |error: &UpstreamError| trace::note_error(&context, error.reason().name(), "");
        let PeerResponse { response, facts } =
            tunnel.exchange(node, self, header, body).await.inspect_err(note_failure)?;
        Ok(PeerResponse { response: trace::until_last_byte(response, context), facts })
    }
}
