//! Requests and replies between nodes, each on a stream of the fabric: first a header, then the body.
//!
//! Bodies of HTTP origins leave a node only this way. The request is the reader's own, with its credentials. So the node with the copy
//! asks the origin itself, and need not believe the other node.

use std::sync::Arc;

use axum::body::{Body, HttpBody as _};
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use fabric_quic::{IncomingStream, Streams};
use fabric_web::Sha256;
use fabric_web::fields::{self, Field};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use naming::NodeId;
use node_part::BoxError;
use node_part::http::Peer;
use opentelemetry::trace::FutureExt as _;
use prost::Message;
use tokio::sync::mpsc;

use super::client::Away;
use super::pipe::{Pipe, Side};
use super::request::Role;
use super::sites::Target;
use super::{Request, Web, respond};
use crate::trace;

/// Requests for HTTP origins. The number is part of the protocol between nodes.
pub(crate) const WEB: Streams = Streams::new(19, "content-web").concurrent(4096);

/// The header of a request. [`Request`] describes the fields.
#[derive(Clone, PartialEq, Message)]
struct RequestHeader {
    #[prost(string, tag = "1")]
    origin: String,
    #[prost(bytes = "vec", tag = "2")]
    identity: Vec<u8>,
    #[prost(enumeration = "Role", tag = "3")]
    role: i32,
    #[prost(string, tag = "4")]
    method: String,
    #[prost(string, tag = "5")]
    front: String,
    #[prost(string, tag = "6")]
    path: String,
    #[prost(string, optional, tag = "7")]
    query: Option<String>,
    #[prost(message, repeated, tag = "8")]
    fields: Vec<Field>,
    #[prost(string, tag = "9")]
    client: String,
    #[prost(bool, tag = "10")]
    is_encrypted: bool,
    #[prost(bool, tag = "11")]
    has_body: bool,
    /// The place in a [trace], if there is one.
    #[prost(bytes = "vec", tag = "12")]
    trace: Vec<u8>,
    /// The digest that a `HEAD` has told for the URL, if any.
    #[prost(bytes = "vec", tag = "13")]
    expected: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct ReplyHeader {
    #[prost(uint32, tag = "1")]
    status: u32,
    #[prost(message, repeated, tag = "2")]
    fields: Vec<Field>,
}

impl Web {
    /// Sends a request to another node, and returns the reply before its body has come.
    pub(super) async fn tunnel(
        &self,
        node: NodeId,
        role: Role,
        request: &Request,
        method: &Method,
        headers: &HeaderMap,
        body: Body,
    ) -> Result<Response, Away> {
        let context = trace::question(node);
        let header = RequestHeader {
            origin: request.site.name.clone(),
            identity: request.site.identity.as_bytes().to_vec(),
            role: role.into(),
            method: method.to_string(),
            front: request.front.clone(),
            path: request.path.clone(),
            query: request.query.clone(),
            fields: fields::encode(headers),
            client: request.client.to_string(),
            is_encrypted: request.node.starts_with("https:"),
            has_body: !body.is_end_stream(),
            expected: self.records.expected(&request.url).map(|digest| digest.0.to_vec()).unwrap_or_default(),
            trace: trace::place(&context),
        };
        let reply = async {
            let (sender, receiver) = self.neighbours.open(node, &WEB, &header).await?;
            let (pipe, reply) = Pipe::new(sender, receiver);
            tokio::spawn(pipe.run(body.into_data_stream(), Side::Asks));
            let mut reply = reply.into_data_stream();
            let header = ReplyHeader::decode(reply.try_next().await?.ok_or("it sent no reply")?)?;
            let headers = fields::decode(header.fields).ok_or("its reply has a damaged header")?;
            Ok::<_, BoxError>(respond(
                StatusCode::from_u16(header.status.try_into()?)?,
                headers,
                Body::from_stream(reply),
            ))
        };
        reply.await.map_err(|error| Away(format!("node {node}: {error}")))
    }

    /// Answers the request of another node. `None` if it is not for an origin that this node knows.
    async fn answer_node(self: &Arc<Self>, header: RequestHeader, body: Body) -> Option<Response> {
        let role = Role::try_from(header.role).ok()?;
        let site = self.sites.named(&header.origin)?;
        let is_known = site.identity.as_bytes()[..] == header.identity
            && (site.server.is_some() || role == Role::Holder);
        if !is_known || !(header.path.is_empty() || header.path.starts_with('/')) {
            return None;
        }
        let target = Target { site, front: header.front, path: header.path, query: header.query };
        let peer =
            Peer { address: header.client.parse().ok()?, is_encrypted: header.is_encrypted, ends: None };
        let request = Request { role, ..Request::new(target, fields::decode(header.fields)?, peer)? };
        self.records.expect(&request.url, header.expected.try_into().ok().map(Sha256));
        let context = trace::answer(request.url.as_name(), &header.trace);
        let body = if header.has_body { body } else { Body::empty() };
        Some(self.answer(header.method.parse().ok()?, request, body).with_context(context).await)
    }
}

/// Answers requests of other nodes.
pub(crate) async fn serve(mut streams: mpsc::Receiver<IncomingStream>, web: Arc<Web>) {
    while let Some(stream) = streams.recv().await {
        tokio::spawn(serve_one(stream, Arc::clone(&web)));
    }
}

/// An error resets the stream, which tells the other node.
async fn serve_one(stream: IncomingStream, web: Arc<Web>) -> Result<(), BoxError> {
    let header = RequestHeader::decode(stream.opening)?;
    let (pipe, body) = Pipe::new(stream.sender, stream.receiver);
    let reply = async move {
        // With status 502 the asking node would serve its copies of the former origin.
        let unknown = || {
            (StatusCode::MISDIRECTED_REQUEST, "the other node does not have this origin any more\n")
                .into_response()
        };
        let (head, body) = web.answer_node(header, body).await.unwrap_or_else(unknown).into_parts();
        let header =
            ReplyHeader { status: head.status.as_u16().into(), fields: fields::encode(&head.headers) };
        let body = body.into_data_stream().inspect_ok(move |data| web.content.count_sent(data.len()));
        stream::iter([Ok(header.encode_to_vec().into())]).chain(body)
    };
    pipe.run(stream::once(reply).flatten().boxed(), Side::Replies).await
}
