//! Answers the requests of other nodes.

use std::sync::Arc;

use axum::body::Body;
use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use bytes::Bytes;
use fabric_quic::{ChunkSender, IncomingStream};
use fabric_web::{Sha256, fields};
use futures_util::{FutureExt as _, Stream, StreamExt as _, TryStreamExt as _, stream};
use naming::{Digest, NodeId};
use node_budget::{Lane, limit};
use node_part::BoxError;
use node_part::http::Peer;
use opentelemetry::trace::FutureExt as _;
use prost::Message as _;
use tokio::sync::{mpsc, oneshot};

use super::Web;
use super::caller::{ByName, Caller, PeerRequest, Role};
use super::message::fetched::PeerResponse;
use super::message::spelling::Spelling;
use super::origin_client::connections::before_reading;
use super::origins::Target;
use super::request::ClientRequest;
use super::upstream::pipe::{self, Pipe, Side, Window, send_over_tcp};
use super::upstream::tunnel::{RequestHeader, ResponseHeader};
use crate::trace;

/// Spawns a task for each incoming stream, which answers the peer's request on that stream.
pub(crate) async fn serve_requests(mut streams: mpsc::Receiver<IncomingStream>, web: Arc<Web>) {
    let uploads = Lane::new(web.cache.content.budget(), limit::scaled_len(pipe::LANE_SLOTS));
    while let Some(stream) = streams.recv().await {
        tokio::spawn(serve_one(stream, Arc::clone(&web), uploads.clone()));
    }
}

/// Answers the request on one stream. An error resets the stream, so that the other node sees the failure.
async fn serve_one(stream: IncomingStream, web: Arc<Web>, uploads: Lane) -> Result<(), BoxError> {
    let mut header = RequestHeader::decode(stream.opening)?;
    header.hops.push(stream.from.get());
    if stream.sender.is_tcp() {
        return Box::pin(serve_over_tcp(stream.sender, web, header)).await;
    }
    let upload = header.has_body.then(|| fields::decode(header.fields.clone())).flatten();
    let _memory = pipe::reserve(&uploads, upload.as_ref().map_or(0, pipe::memory_for)).await?;
    let (pipe, body) = Pipe::new(stream.sender, stream.receiver);
    let (expects_continue, (reads, is_read)) = (header.expects_continue, oneshot::channel());
    let body =
        if header.has_body { before_reading(body, async move { _ = reads.send(()) }) } else { Body::empty() };
    let window = Window::new(header.is_narrow);
    let mut response =
        Box::pin(respond(Arc::clone(&web), header, body).map(move |response| chunks(web, response)));
    let with_interim = async move {
        tokio::select! {
            biased;
            response = &mut response => response.boxed(),
            Ok(()) = is_read, if expects_continue => {
                let interim = ResponseHeader::encoded(StatusCode::CONTINUE, &Default::default(), &Default::default());
                stream::iter([Ok(interim)]).chain(stream::once(response).flatten()).boxed()
            }
        }
    };
    pipe.run(stream::once(with_interim).flatten().boxed(), Side::Replies, window).await
}

async fn serve_over_tcp(sender: ChunkSender, web: Arc<Web>, header: RequestHeader) -> Result<(), BoxError> {
    let response = tokio::select! {
        biased;
        response = respond(Arc::clone(&web), header, Body::empty()) => response,
        () = sender.closed() => return Ok(()),
    };
    send_over_tcp(sender, chunks(web, response).boxed()).await
}

pub(super) async fn respond(web: Arc<Web>, header: RequestHeader, body: Body) -> PeerResponse {
    // Refuse with 421 rather than 502. The peer would take a 502 for an outage, and serve stale content of an origin that has been removed.
    let unknown = || {
        (StatusCode::MISDIRECTED_REQUEST, "the other node does not have this origin any more\n")
            .into_response()
            .into()
    };
    answer(&web, header, body).await.unwrap_or_else(unknown)
}

/// Returns a response as the chunks of a stream: first the encoded header, then the body, limited to the bandwidth for peers.
pub(super) fn chunks(
    web: Arc<Web>,
    PeerResponse { response, facts }: PeerResponse,
) -> impl Stream<Item = Result<Bytes, axum::Error>> {
    let (head, body) = response.into_parts();
    let body = web.peer_limiter.limit(body);
    let body = body.into_data_stream().inspect_ok(move |data| web.cache.content.count_sent(data.len()));
    stream::iter([Ok(ResponseHeader::encoded(head.status, &head.headers, &facts))]).chain(body)
}

/// Answers the request of another node.
/// Returns `None` if the request is malformed, if this node cannot serve its origin, or if this node has missed a purge that the sender requires.
async fn answer(web: &Web, header: RequestHeader, body: Body) -> Option<PeerResponse> {
    let mut role = Role::try_from(header.role).ok()?;
    if role != Role::Relay && !web.purges.admits_peer(header.last_purge).await {
        if role != Role::Client {
            return None;
        }
        // This node may have missed a purge, so its cache must not answer. Relay to the origin instead of refusing, because the peer uses this node
        // as its gateway and has no other path to the origin.
        role = Role::Relay;
    }
    let origin = web.origins.named(&header.origin)?;
    let is_known = origin.identity.as_bytes()[..] == header.identity
        && (origin.is_own() || matches!(role, Role::Holder | Role::Parent));
    if !is_known || !(header.path.is_empty() || header.path.starts_with('/')) {
        return None;
    }
    // Refuse if the peer demands client certificates for this origin and this node does not. This node would cache the body and serve it to clients
    // without a certificate.
    if header.demands_certificate && origin.client_ca.is_none() {
        return None;
    }
    // Refuse if this node demands client certificates for this origin and the peer does not, because the peer would serve anybody.
    // After the 421 the peer tries another source, or passes the error message on to its client.
    if origin.client_ca.is_some() && !header.demands_certificate {
        return Some((StatusCode::MISDIRECTED_REQUEST, origin.certificate_refusal()).into_response().into());
    }
    let by_name = match header.by_name.as_deref() {
        None => ByName::Never,
        Some([]) => ByName::Any,
        Some(version) => ByName::Version(Digest::from_bytes(version.try_into().ok()?)),
    };
    let caller = Caller::Peer(PeerRequest {
        role,
        hops: header.hops.iter().copied().filter_map(NodeId::new).collect(),
        stripe: header.wanted_stripe(),
        by_name,
        can_fetch_directly: header.can_fetch_directly,
        owner: NodeId::new(header.owner),
    });
    let target = Target { origin, front: header.front, path: header.path, query: header.query };
    let peer = Peer {
        address: header.client.parse().ok()?,
        is_encrypted: header.is_encrypted,
        client_ca: None,
        ends: None,
        connection: None,
    };
    let method = header.method.parse().ok()?;
    let mut request = ClientRequest::new(method, target, fields::decode(header.fields)?, peer, caller)?;
    request.wants_original = header.wants_original;
    // Also allow hedging if the peer names a version. The origin has then answered before, because a peer learns the version only from a response
    // that it is continuing or from a revalidation.
    request.retry_policy.is_answered_elsewhere = header.may_hedge || matches!(by_name, ByName::Version(_));
    web.cache.records.expect(&request.http.key, header.expected.try_into().ok().map(Sha256));
    let context = trace::answer(request.http.key.as_name(), &header.trace);
    request.spelling = Spelling::from_list(&header.spelling).await;
    let mut answer = web.answer_with_facts(request, body).with_context(context.clone()).await;
    answer.response = trace::until_last_byte(answer.response, context);
    Some(answer)
}
