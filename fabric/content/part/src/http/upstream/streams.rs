//! Implements [`Tunnel`] on the TCP and QUIC connections between nodes.
//!
//! A request with a safe method and no body uses TCP, if the peer is reachable over TCP. All other requests use a [`Pipe`] on QUIC.

use std::sync::Arc;

use axum::body::Body;
use axum::http::{Method, StatusCode};
use bytes::Bytes;
use fabric_quic::TcpReply;
use futures_util::future::BoxFuture;
use futures_util::{TryFutureExt as _, TryStreamExt as _};
use naming::{Name, NodeId};
use node_budget::{Budget, Lane, limit};
use node_part::BoxError;
use prost::Message as _;

use super::pipe::{self, Pipe, Side, Window};
use super::tunnel::{OutgoingRequest, RequestHeader, ResponseHeader, Tunnel, WEB};
use crate::http::message::error::UpstreamError;
use crate::http::message::feed;
use crate::http::message::fetched::PeerResponse;
use crate::http::message::response::counted;
use crate::http::origin_client::connections::after_continue;
use crate::peer::neighbours::Neighbours;

pub(crate) struct FabricStreams {
    neighbours: Arc<Neighbours>,
    /// Requests that go to peers over QUIC reserve their memory here.
    pipes: Lane,
}

impl Tunnel for FabricStreams {
    fn exchange<'a>(
        &'a self,
        node: NodeId,
        request: &'a OutgoingRequest<'a>,
        header: RequestHeader,
        body: Body,
    ) -> BoxFuture<'a, Result<PeerResponse, UpstreamError>> {
        Box::pin(self.send(node, request, header, body))
    }

    fn discard<'a>(&'a self, nodes: Vec<NodeId>, object: &'a Name) -> BoxFuture<'a, ()> {
        Box::pin(self.neighbours.discard(nodes, object))
    }

    fn awaits_upgrade(&self, node: NodeId) -> BoxFuture<'_, bool> {
        Box::pin(self.neighbours.awaits_upgrade(node))
    }
}

impl FabricStreams {
    pub(crate) fn new(neighbours: Arc<Neighbours>, budget: &Budget) -> Self {
        Self { neighbours, pipes: Lane::new(budget, limit::scaled_len(pipe::LANE_SLOTS)) }
    }

    async fn send(
        &self,
        node: NodeId,
        request: &OutgoingRequest<'_>,
        header: RequestHeader,
        body: Body,
    ) -> Result<PeerResponse, UpstreamError> {
        let Self { neighbours, pipes } = self;
        let OutgoingRequest { method, headers, .. } = *request;
        let failed = |error| UpstreamError::Peer { node, error };
        let exchange = |header, body| exchange_over_quic(neighbours, node, header, body).map_err(failed);
        let hold = |answer: PeerResponse, memory| PeerResponse {
            response: answer.response.map(|body| counted(body, memory)),
            facts: answer.facts,
        };
        if !method.is_safe() || header.has_body {
            let bytes = if header.has_body { pipe::memory_for(headers) } else { 0 };
            let memory = pipe::reserve(pipes, bytes).await?;
            return Ok(hold(exchange(header, body).await?, memory));
        }
        if let Some(reply) = neighbours.request_over_tcp(node, &WEB, &header).await.map_err(failed)? {
            return receive(reply, &header).await.map_err(failed);
        }
        // Reserve memory only once the response's length is known, because waiting for the largest possible amount would delay short responses.
        // If the memory is not available, repeat the request with the narrow window, which needs no reservation.
        let exchanged = exchange(header.clone(), body).await?;
        let has_body = method != Method::HEAD && exchanged.response.status() != StatusCode::NOT_MODIFIED;
        let bytes = if has_body { pipe::memory_for(exchanged.response.headers()) } else { 0 };
        if let Some(memory) = pipes.try_acquire(bytes) {
            return Ok(hold(exchanged, memory));
        }
        drop(exchanged);
        exchange(RequestHeader { is_narrow: true, ..header }, Body::empty()).await
    }
}

async fn receive(mut reply: TcpReply, request: &RequestHeader) -> Result<PeerResponse, BoxError> {
    let header = reply.next(|len| vec![0; len]).await?.ok_or("it sent no response")?;
    let mut answer = ResponseHeader::decode(Bytes::from(header))?.into_response(request)?;
    feed::attach(&mut answer.response, reply);
    Ok(answer)
}

async fn exchange_over_quic(
    neighbours: &Neighbours,
    node: NodeId,
    header: RequestHeader,
    body: Body,
) -> Result<PeerResponse, BoxError> {
    let (sender, receiver) = neighbours.open(node, &WEB, &header).await?;
    let (pipe, incoming) = Pipe::new(sender, receiver);
    let (body, go_on) = after_continue(body, header.expects_continue);
    tokio::spawn(pipe.run(body.into_data_stream(), Side::Asks, Window::new(header.is_narrow)));
    let mut incoming = incoming.into_data_stream();
    loop {
        let head = ResponseHeader::decode(incoming.try_next().await?.ok_or("it sent no response")?)?;
        let mut answer = head.into_response(&header)?;
        if answer.response.status() != StatusCode::CONTINUE {
            *answer.response.body_mut() = Body::from_stream(incoming);
            return Ok(answer);
        }
        go_on.notify_one();
    }
}
