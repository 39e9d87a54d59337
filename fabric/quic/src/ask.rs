//! Calls and streams that this node makes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use naming::NodeId;

use crate::channel::{Bulk, Calls, Streams};
use crate::chunks::{Bounds, ChunkReceiver, ChunkSender};
use crate::counters::one;
use crate::error::{CallError, CallFailure, Refusal, StreamError, Unreachable};
use crate::shared::Shared;
use crate::tcp::reply::{self, TcpReply};

/// Calls go before streams, and after messages.
const CALLS: i32 = 1;
const STREAMS: i32 = 0;
/// Chunks of a download. All of them are in memory at once.
const MAX_DOWNLOAD_CHUNKS: usize = 4;

/// A call: one request, one reply.
pub(crate) async fn call(
    shared: &Arc<Shared>,
    node: NodeId,
    channel: &Calls,
    request: Bytes,
    within: Duration,
) -> Result<Bytes, CallError> {
    one(&shared.counters.calls_made);
    let outcome = match tokio::time::timeout(within, exchange(shared, node, channel, request)).await {
        Ok(outcome) => outcome.map_err(CallFailure::Stream),
        Err(_) => Err(CallFailure::Deadline(within)),
    };
    outcome.map_err(|reason| {
        one(&shared.counters.calls_failed);
        CallError { channel: channel.name, node, reason }
    })
}

async fn exchange(
    shared: &Arc<Shared>,
    node: NodeId,
    channel: &Calls,
    request: Bytes,
) -> Result<Bytes, StreamError> {
    let mut receiver = request_over_quic(shared, node, &channel.into(), request, CALLS).await?;
    receiver.next().await?.ok_or(StreamError::Refused(Refusal::Cancelled))
}

async fn request_over_quic(
    shared: &Arc<Shared>,
    node: NodeId,
    channel: &Bulk,
    request: Bytes,
    priority: i32,
) -> Result<ChunkReceiver, StreamError> {
    let (mut sender, receiver) =
        open(shared, node, channel.number, [channel.request, channel.reply], priority).await?;
    sender.send(request).await?;
    sender.finish()?;
    Ok(receiver)
}

pub(crate) async fn request_over_tcp(
    shared: &Arc<Shared>,
    node: NodeId,
    channel: &Bulk,
    request: &[u8],
) -> Result<Option<TcpReply>, Unreachable> {
    let reply = try_over_tcp(shared, node, channel, request).await?;
    if reply.is_none() {
        one(&shared.counters.bulk_over_quic);
    }
    Ok(reply)
}

/// Like [`request_over_tcp`], but counts no fallback to QUIC.
pub(crate) async fn try_over_tcp(
    shared: &Arc<Shared>,
    node: NodeId,
    channel: &Bulk,
    request: &[u8],
) -> Result<Option<TcpReply>, Unreachable> {
    let peer = shared.peer(node).ok_or(Unreachable::UnknownPeer(node))?;
    // The new process relays only QUIC.
    if shared.successor.get().is_some() {
        return Ok(None);
    }
    let reply = reply::request(shared, shared.connection(&peer).await?, channel, request).await;
    Ok(reply.inspect(|_| one(&shared.counters.bulk_over_tcp)))
}

/// Returns all chunks of a reply, over TCP or else over QUIC.
pub(crate) async fn download<B: AsMut<[u8]>>(
    shared: &Arc<Shared>,
    node: NodeId,
    channel: &Bulk,
    request: Bytes,
    allocate: impl Fn(usize) -> B,
) -> Result<Vec<B>, StreamError> {
    let mut chunks = Vec::new();
    let mut push = |chunk| {
        chunks.push(chunk);
        if chunks.len() <= MAX_DOWNLOAD_CHUNKS {
            Ok(())
        } else {
            Err(StreamError::Refused(Refusal::Malformed))
        }
    };
    if let Some(mut reply) = request_over_tcp(shared, node, channel, &request).await? {
        while let Some(chunk) = reply.next(&allocate).await? {
            push(chunk)?;
        }
    } else {
        let mut reply = request_over_quic(shared, node, channel, request, STREAMS).await?;
        while let Some(bytes) = reply.next().await? {
            let mut chunk = allocate(bytes.len());
            chunk.as_mut().copy_from_slice(&bytes);
            push(chunk)?;
        }
    }
    Ok(chunks)
}

/// A stream, opened with a first chunk.
pub(crate) async fn stream(
    shared: &Arc<Shared>,
    node: NodeId,
    channel: &Streams,
    opening: Bytes,
) -> Result<(ChunkSender, ChunkReceiver), StreamError> {
    let bounds = [Bounds::from(channel); 2];
    let (mut sender, receiver) = open(shared, node, channel.number, bounds, STREAMS).await?;
    sender.send(opening).await?;
    one(&shared.counters.streams_opened);
    Ok((sender, receiver))
}

async fn open(
    shared: &Arc<Shared>,
    node: NodeId,
    number: u8,
    [outbound, inbound]: [Bounds; 2],
    priority: i32,
) -> Result<(ChunkSender, ChunkReceiver), StreamError> {
    let peer = shared.peer(node).ok_or(Unreachable::UnknownPeer(node))?;
    let connection = shared.connection(&peer).await?;
    let (send, recv) = connection.quic.open_bi().await.map_err(|error| StreamError::lost(&error))?;
    let hold = connection.hold(None);
    let _ = send.set_priority(priority);
    let sender = ChunkSender::new(send, Some(number), outbound, Arc::clone(&hold));
    Ok((sender, ChunkReceiver::new(recv, inbound, hold)))
}
