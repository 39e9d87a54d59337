//! Requests for single chunks of files and blocks, in both directions.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fabric_content::chunk::CHUNK_LEN;
use fabric_content::outside::PeerRead;
use fabric_content::read::{Frame, Frames, RunError, pipeline};
use fabric_content::{Content, Fault};
use fabric_quic::{Endpoint, IncomingStream, Streams};
use fabric_store::{Buffer, Chunk};
use naming::component::ComponentType;
use naming::{Digest, Name, NameRef, NodeId};
use node_budget::{Budget, Lane, Priority, guarded};
use opentelemetry::trace::FutureExt as _;
use prost::Message;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::wire::MAX_CHUNK;
use crate::bandwidth::Limiter;
use crate::trace;

/// Answers [`ChunkRequest`] with the chunk's digest and then the chunk, or with nothing. The number is part of the protocol between nodes.
pub(crate) const CHECKED_CHUNKS: Streams =
    Streams::new(25, "content-checked-chunks").max_chunk_bytes(MAX_CHUNK).concurrent(1024);
/// Timeout for fetching a chunk that a peer has requested.
const FETCH_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for reserving a buffer for a peer's request. The peer then tries another source, so two nodes cannot deadlock.
const LANE_TIMEOUT: Duration = Duration::from_secs(2);

/// Asks for a chunk.
#[derive(Clone, PartialEq, Message)]
struct ChunkRequest {
    /// The components of the chunk's name, as NDN encodes them.
    #[prost(bytes = "bytes", tag = "1")]
    name: Bytes,
    /// The place in a [trace], if there is one.
    #[prost(bytes = "vec", tag = "2")]
    trace: Vec<u8>,
    #[prost(enumeration = "OnMiss", tag = "3")]
    on_miss: i32,
}

/// The action of a node that lacks a wanted chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
enum OnMiss {
    /// It says so.
    Refuse = 0,
    /// It fetches the chunk, if it is reading the object.
    Fetch = 1,
    /// Like `Fetch`, for a reader of one stripe.
    FetchStripe = 2,
}

/// Returns a run of the whole chunks that a read touches.
pub(crate) fn run(endpoint: Endpoint, node: NodeId, read: PeerRead, budget: &Budget) -> Box<dyn Frames> {
    let on_miss = match (read.may_fetch, read.stripe) {
        (false, _) => OnMiss::Refuse,
        (true, None) => OnMiss::Fetch,
        (true, Some(_)) => OnMiss::FetchStripe,
    };
    pipeline(budget, read.range, read.stripe, endpoint.round_trip(node).unwrap_or_default(), move |index| {
        let (endpoint, name) = (endpoint.clone(), read.object.chunk(index));
        async move {
            let name = name.or(Err(RunError::Broken(Fault::Lacking)))?;
            let (bytes, digest) = fetch(&endpoint, node, &name, on_miss).await.map_err(RunError::Broken)?;
            Ok(Frame { start: index * CHUNK_LEN, bytes, digest: Some(digest) })
        }
    })
}

async fn fetch(
    endpoint: &Endpoint,
    node: NodeId,
    name: &Name,
    on_miss: OnMiss,
) -> Result<(Bytes, Digest), Fault> {
    let (context, name) = (trace::question(node), Bytes::copy_from_slice(name.as_bytes()));
    let wanted = Bytes::from(
        ChunkRequest { name, trace: trace::place(&context), on_miss: on_miss.into() }.encode_to_vec(),
    );
    let reply = endpoint.download(node, &CHECKED_CHUNKS, wanted, Buffer::with_len).await;
    let mut reply = reply.or(Err(Fault::Failed))?.into_iter();
    let digest = reply.next().ok_or(Fault::Lacking)?[..].try_into().or(Err(Fault::Failed))?;
    Ok((reply.next().ok_or(Fault::Failed)?.freeze(), Digest::from_bytes(digest)))
}

pub(crate) async fn serve(mut streams: mpsc::Receiver<IncomingStream>, giver: Giver, limiter: Arc<Limiter>) {
    while let Some(IncomingStream { opening, mut sender, receiver, .. }) = streams.recv().await {
        let (giver, limiter) = (giver.clone(), Arc::clone(&limiter));
        tokio::spawn(async move {
            let _receiver = receiver;
            let in_turn = async {
                let chunk = giver.give(opening).await?;
                limiter.acquire(chunk.bytes.len()).await;
                Some(chunk)
            };
            let chunk = tokio::select! {
                chunk = in_turn => chunk,
                () = sender.closed() => None,
            };
            if let Some(chunk) = chunk {
                sender.send(Bytes::copy_from_slice(chunk.digest().as_bytes())).await?;
                sender.send(chunk.bytes).await?;
            }
            sender.finish()
        });
    }
}

/// Gives chunks to other nodes.
#[derive(Clone)]
pub(crate) struct Giver {
    pub(crate) content: Content,
    pub(crate) lane: Lane,
}

impl Giver {
    /// Returns a chunk whose bytes count in the budget. Chunks of HTTP origins need a reader's permission, so they leave by the tunnel
    /// only.
    async fn give(&self, wanted: Bytes) -> Option<Chunk> {
        let wanted = ChunkRequest::decode(wanted).ok()?;
        let name = NameRef::from_bytes(&wanted.name).ok().filter(|name| !fabric_web::name::is_web(*name))?;
        let permit = timeout(LANE_TIMEOUT, self.lane.acquire(CHUNK_LEN)).await.ok()?;
        let Some(mut chunk) =
            self.find(name, wanted.on_miss()).with_context(trace::answer(name, &wanted.trace)).await
        else {
            self.content.note_missing(name.to_name());
            return None;
        };
        self.content.count_sent(chunk.bytes.len());
        chunk.bytes = guarded(chunk.bytes, permit);
        Some(chunk)
    }

    async fn find(&self, name: NameRef<'_>, on_miss: OnMiss) -> Option<Chunk> {
        if let Some((chunk, _)) = self.content.store().get(name).await {
            return Some(chunk);
        }
        let origin = self.content.origin_of(name.parent()?).filter(|_| on_miss != OnMiss::Refuse)?;
        let chunk =
            self.content.read_chunk(&origin, name.components().last()?.number(ComponentType::SEGMENT)?);
        let may_queue = self.content.budget().available(Priority::Transfer) < CHUNK_LEN;
        timeout(if may_queue { LANE_TIMEOUT } else { FETCH_TIMEOUT }, chunk).await.ok()?.ok()
    }
}

#[cfg(test)]
mod tests {
    use fabric_store::{Keep, Settings, Store};

    use super::*;

    #[tokio::test]
    async fn a_name_is_not_enough_to_get_a_chunk_of_an_http_origin() {
        let store = Store::open(Settings { memory: 64 << 20, disks: Vec::new() }).await.unwrap();
        let content = Content::new(Arc::new(store.clone()), None, node_budget::Budget::new(u64::MAX));
        let giver = Giver { lane: Lane::new(content.budget(), 1), content };
        for (name, is_given) in [("/files/a/b/v=1/seg=0", true), ("/web/a/b/c/v=1/seg=0", false)] {
            let name: Name = name.parse().unwrap();
            store.put(name.clone(), Chunk::of(Bytes::from_static(b"bytes")), Keep::Memory);
            let wanted = ChunkRequest { name: name.as_bytes().to_vec().into(), ..ChunkRequest::default() };
            assert_eq!(giver.give(wanted.encode_to_vec().into()).await.is_some(), is_given);
        }
    }
}
