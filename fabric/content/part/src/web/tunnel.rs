//! Requests and replies between nodes, each on a stream of the fabric: first a header, then the body.
//!
//! A request without a body that is safe to repeat uses TCP. All others, and those for a peer that TCP does not reach, use a [`Pipe`] on QUIC.
//!
//! Bodies of HTTP origins leave a node only this way. The request is the reader's own, with its credentials. The node with the copy
//! revalidates it, unless it may send the body [by name](fabric_web::decision::may_serve_by_name).

use std::sync::Arc;

use axum::body::{Body, HttpBody as _};
use axum::http::{Extensions, HeaderMap, Method, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use fabric_content::Stripe;
use fabric_quic::{Streams, TcpReply};
use fabric_web::fields::{self, Field};
use fabric_web::record::FORMAT;
use fabric_web::{Freshness, Record, Sha256};
use futures_util::{TryFutureExt as _, TryStreamExt as _};
use naming::NodeId;
use node_budget::Lane;
use node_part::BoxError;
use prost::Message;

use super::client::after_continue;
use super::error::UpstreamError;
use super::feed;
use super::pipe::{self, Pipe, Side, Window};
use super::request::{ByName, Request, Role};
use super::response::{counted, respond};
use crate::neighbours::Neighbours;
use crate::trace;

/// Requests for HTTP origins. The number is part of the protocol between nodes.
pub(crate) const WEB: Streams = Streams::new(19, "content-web").concurrent(4096);

/// The header of a request. [`Request`] describes the fields.
#[derive(Clone, PartialEq, Message)]
pub(super) struct RequestHeader {
    #[prost(string, tag = "1")]
    pub(super) origin: String,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) identity: Vec<u8>,
    #[prost(enumeration = "Role", tag = "3")]
    pub(super) role: i32,
    #[prost(string, tag = "4")]
    pub(super) method: String,
    #[prost(string, tag = "5")]
    pub(super) front: String,
    #[prost(string, tag = "6")]
    pub(super) path: String,
    #[prost(string, optional, tag = "7")]
    pub(super) query: Option<String>,
    #[prost(message, repeated, tag = "8")]
    pub(super) fields: Vec<Field>,
    #[prost(string, tag = "9")]
    pub(super) client: String,
    #[prost(bool, tag = "10")]
    pub(super) is_encrypted: bool,
    #[prost(bool, tag = "11")]
    pub(super) has_body: bool,
    /// The place in a [trace], if there is one.
    #[prost(bytes = "vec", tag = "12")]
    pub(super) trace: Vec<u8>,
    /// The digest that a `HEAD` has told for the URL, if any.
    #[prost(bytes = "vec", tag = "13")]
    pub(super) expected: Vec<u8>,
    /// Whether the body waits for a response header with status 100.
    #[prost(bool, tag = "14")]
    pub(super) expects_continue: bool,
    /// The index of the only stripe that the asker wants.
    #[prost(uint32, optional, tag = "15")]
    pub(super) stripe: Option<u32>,
    /// The nodes that have passed the request on, without its last sender.
    #[prost(uint64, repeated, tag = "16")]
    pub(super) hops: Vec<u64>,
    /// Whether the pipe has the narrow [`Window`]. Only for a peer that has said that it [can](ResponseHeader::can_narrow).
    #[prost(bool, tag = "17")]
    pub(super) is_narrow: bool,
    // Version 0.3.0 has used tag 18.
    /// The [list](super::spelling) of the header names with capital letters. It is absent if the asker cannot restore those of the response.
    #[prost(bytes = "vec", optional, tag = "19")]
    pub(super) spelling: Option<Vec<u8>>,
    /// The version that may come by name. It is empty for any version, and absent for none.
    #[prost(bytes = "vec", optional, tag = "20")]
    pub(super) by_name: Option<Vec<u8>>,
    #[prost(bool, tag = "21")]
    pub(super) can_fetch_alone: bool,
    /// The [owner](fabric_content::pool) of the first byte. It is 0 unless the origin is pooled.
    #[prost(uint64, tag = "22")]
    pub(super) owner: u64,
    /// The number of the last [purge](crate::purge_barrier) that the asker has executed.
    #[prost(uint64, tag = "23")]
    pub(super) last_purge: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ResponseHeader {
    #[prost(uint32, tag = "1")]
    status: u32,
    #[prost(message, repeated, tag = "2")]
    fields: Vec<Field>,
    /// The format of the sender's records, which tells by which rules it shares bodies.
    #[prost(uint32, tag = "3")]
    format: u32,
    /// Whether the body has only the wanted stripe of the bytes that the headers describe.
    #[prost(bool, tag = "4")]
    is_striped: bool,
    /// Whether the sender knows [`RequestHeader::is_narrow`].
    #[prost(bool, tag = "5")]
    can_narrow: bool,
    /// The lifetime that is left, if the response comes from the sender's cache.
    #[prost(message, optional, tag = "6")]
    freshness: Option<Freshness>,
    /// The record of a body that comes by name.
    #[prost(bytes = "vec", optional, tag = "7")]
    record: Option<Vec<u8>>,
    /// Whether the response only says [`FetchAlone`].
    #[prost(bool, tag = "8")]
    fetch_alone: bool,
    /// Whether the sender [has the origin's rules](HasRules).
    #[prost(bool, tag = "9")]
    has_rules: bool,
}

/// Marks a response from a node that has the origin, and rewrites the same pages as this one.
#[derive(Clone, Copy)]
pub(super) struct HasRules;

/// Marks a response whose body comes by name, and has the peer's record. Nobody has checked that the client may read it.
#[derive(Clone)]
pub(super) struct Named(pub(super) Arc<Record>);

/// Marks a response that only tells a peer to go to the origin itself.
#[derive(Clone, Copy)]
pub(super) struct FetchAlone;

/// Marks a response whose body may end with its first segment.
#[derive(Clone, Copy)]
pub(super) struct FirstSegment;

/// Whether a peer's body lacks some of the bytes that its headers describe. It is then of use only to the read engine.
pub(super) fn is_incomplete(response: &Response) -> bool {
    response.extensions().get::<Stripe>().is_some() || response.extensions().get::<FirstSegment>().is_some()
}

/// Marks a response from a peer that has no narrow [`Window`].
#[derive(Clone, Copy)]
struct WideOnly;

impl ResponseHeader {
    pub(super) fn encoded(status: StatusCode, headers: &HeaderMap, extensions: &Extensions) -> Bytes {
        Self {
            status: status.as_u16().into(),
            fields: fields::encode(headers),
            format: FORMAT,
            is_striped: extensions.get::<Stripe>().is_some(),
            freshness: extensions.get().copied(),
            can_narrow: true,
            has_rules: extensions.get::<HasRules>().is_some(),
            record: extensions.get().map(|Named(record)| record.encode()),
            fetch_alone: extensions.get::<FetchAlone>().is_some(),
        }
        .encode_to_vec()
        .into()
    }

    /// Returns a response without a body, and the format of the peer's records. `stripe` is the one that was requested.
    fn into_response(self, stripe: Option<Stripe>) -> Result<(Response, u32), BoxError> {
        let headers = fields::decode(self.fields).ok_or("its response has a damaged header")?;
        let mut response = respond(StatusCode::from_u16(self.status.try_into()?)?, headers, Body::empty());
        if let Some(stripe) = stripe.filter(|_| self.is_striped) {
            response.extensions_mut().insert(stripe);
        }
        if let Some(freshness) = self.freshness {
            response.extensions_mut().insert(freshness);
        }
        if let Some(record) = self.record {
            response.extensions_mut().insert(Named(Arc::new(Record::decode(&record)?)));
        }
        if self.fetch_alone {
            response.extensions_mut().insert(FetchAlone);
        }
        if self.has_rules {
            response.extensions_mut().insert(HasRules);
        }
        if !self.can_narrow {
            response.extensions_mut().insert(WideOnly);
        }
        Ok((response, self.format))
    }
}

/// A request for a peer.
#[derive(Clone, Copy)]
pub(super) struct Tunneled<'a> {
    pub(super) request: &'a Request,
    pub(super) role: Role,
    pub(super) method: &'a Method,
    pub(super) headers: &'a HeaderMap,
    /// The digest that the body is expected to have.
    pub(super) expected: Option<Sha256>,
    /// The only stripe that is wanted.
    pub(super) stripe: Option<Stripe>,
    pub(super) by_name: ByName,
    /// Whether the caller handles [`FetchAlone`].
    pub(super) can_fetch_alone: bool,
    /// The owner of the first byte, if the origin is pooled.
    pub(super) owner: Option<NodeId>,
}

impl<'a> Tunneled<'a> {
    /// Returns the client's request as it came.
    pub(super) fn unchanged(request: &'a Request, role: Role) -> Self {
        let fabric_web::Request { method, headers, .. } = &request.http;
        Self {
            request,
            role,
            method,
            headers,
            expected: None,
            stripe: None,
            by_name: ByName::Never,
            can_fetch_alone: false,
            owner: None,
        }
    }

    /// Sends the request. Returns the response before its body has come, and the format of the peer's records.
    pub(super) async fn send(
        &self,
        neighbours: &Neighbours,
        pipes: &Lane,
        node: NodeId,
        body: Body,
    ) -> Result<(Response, u32), UpstreamError> {
        let Self { request, role, method, headers, expected, stripe, by_name, can_fetch_alone, owner } =
            *self;
        let context = trace::question(node);
        let spelling = Box::pin(request.spelling.clone().into_list(headers)).await;
        let header = RequestHeader {
            origin: request.site.name.clone(),
            identity: request.site.identity.as_bytes().to_vec(),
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
            hops: request.hops.iter().copied().map(NodeId::get).collect(),
            is_narrow: false,
            by_name: match by_name {
                ByName::Never => None,
                ByName::Any => Some(Vec::new()),
                ByName::Version(version) => Some(version.as_bytes().to_vec()),
            },
            can_fetch_alone,
            owner: owner.map_or(0, NodeId::get),
            last_purge: neighbours.purges.executed(),
            spelling: Some(spelling.map(|list| list.as_bytes().to_vec()).unwrap_or_default()),
        };
        let failed = |error| UpstreamError::Peer { node, error };
        let exchange =
            |header, body| exchange_over_quic(neighbours, node, header, body, stripe).map_err(failed);
        let hold = |(response, format): (Response, u32), memory| {
            (response.map(|body| counted(body, memory)), format)
        };
        if !method.is_safe() || header.has_body {
            let bytes = if header.has_body { pipe::memory_for(headers) } else { 0 };
            let memory = pipe::reserve(pipes, bytes, pipe::UPLOAD_TIMEOUT).await?;
            return Ok(hold(exchange(header, body).await?, memory));
        }
        if let Some(reply) = neighbours.request_over_tcp(node, &WEB, &header).await.map_err(failed)? {
            return receive(reply, stripe).await.map_err(failed);
        }
        // Most responses are short, so they are not held up by a reservation for the longest.
        let exchanged = exchange(header.clone(), body).await?;
        let has_body = method != Method::HEAD && exchanged.0.status() != StatusCode::NOT_MODIFIED;
        let bytes = if has_body { pipe::memory_for(exchanged.0.headers()) } else { 0 };
        if let Some(memory) = pipes.try_acquire(bytes) {
            return Ok(hold(exchanged, memory));
        }
        let can_narrow = exchanged.0.extensions().get::<WideOnly>().is_none();
        drop(exchanged);
        if can_narrow {
            return exchange(RequestHeader { is_narrow: true, ..header }, Body::empty()).await;
        }
        let memory = pipe::reserve(pipes, bytes, pipe::DOWNLOAD_TIMEOUT).await?;
        Ok(hold(exchange(header, Body::empty()).await?, memory))
    }
}

async fn receive(mut reply: TcpReply, stripe: Option<Stripe>) -> Result<(Response, u32), BoxError> {
    let header = reply.next(|len| vec![0; len]).await?.ok_or("it sent no response")?;
    let (mut response, format) = ResponseHeader::decode(Bytes::from(header))?.into_response(stripe)?;
    feed::attach(&mut response, reply);
    Ok((response, format))
}

async fn exchange_over_quic(
    neighbours: &Neighbours,
    node: NodeId,
    header: RequestHeader,
    body: Body,
    stripe: Option<Stripe>,
) -> Result<(Response, u32), BoxError> {
    let (sender, receiver) = neighbours.open(node, &WEB, &header).await?;
    let (pipe, incoming) = Pipe::new(sender, receiver);
    let (body, go_on) = after_continue(body, header.expects_continue);
    tokio::spawn(pipe.run(body.into_data_stream(), Side::Asks, Window::new(header.is_narrow)));
    let mut incoming = incoming.into_data_stream();
    loop {
        let header = ResponseHeader::decode(incoming.try_next().await?.ok_or("it sent no response")?)?;
        let (response, format) = header.into_response(stripe)?;
        if response.status() != StatusCode::CONTINUE {
            return Ok((response.map(|_| Body::from_stream(incoming)), format));
        }
        go_on.notify_one();
    }
}
