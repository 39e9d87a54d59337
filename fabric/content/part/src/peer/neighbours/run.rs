//! Reads a range of a file or a block from a peer.

use std::sync::Arc;
use std::time::{Duration, Instant};

use fabric_content::Fault;
use fabric_content::outside::PeerRead;
use fabric_content::read::wire::{FrameHeader, encode_read};
use fabric_content::read::{Frame, Frames, RunError};
use fabric_quic::TcpReply;
use fabric_store::Buffer;
use futures_util::TryFutureExt as _;
use futures_util::future::BoxFuture;
use naming::NodeId;
use node_budget::Budget;
use opentelemetry::Context;

use super::Neighbours;
use crate::peer::chunks;
use crate::peer::wire::RUNS;
use crate::trace;

/// How long a peer that has given no run is asked for chunks alone. Each refusal costs a TLS connection.
const BACKOFF: Duration = Duration::from_secs(10);

pub(super) enum PeerRun {
    /// The request is not sent yet.
    New { neighbours: Arc<Neighbours>, node: NodeId, read: PeerRead, budget: Budget },
    /// `header` is that of the next frame, once it has come. The context keeps the request's span open.
    Stream { reply: Box<TcpReply>, header: Option<FrameHeader>, _context: Context },
    /// TCP does not reach the peer.
    Chunks(Box<dyn Frames>),
}

impl PeerRun {
    async fn open(neighbours: &Neighbours, node: NodeId, read: &PeerRead, budget: &Budget) -> Option<Self> {
        let endpoint = neighbours.endpoint().ok()?;
        let refused_at = || neighbours.run_refused_at.lock();
        if refused_at().get(&node).is_none_or(|at| at.elapsed() >= BACKOFF) {
            let context = trace::question(node);
            let request = encode_read(read, trace::place(&context));
            if let Some(reply) = endpoint.try_over_tcp(node, &RUNS, &request).await.ok()? {
                return Some(Self::Stream { reply: Box::new(reply), header: None, _context: context });
            }
            refused_at().insert(node, Instant::now());
        }
        Some(Self::Chunks(chunks::run(endpoint.clone(), node, read.clone(), budget)))
    }

    async fn await_header(&mut self) -> Result<(), Fault> {
        if let Self::New { neighbours, node, read, budget } = self {
            *self = Self::open(neighbours, *node, read, budget).await.ok_or(Fault::Failed)?;
        }
        if let Self::Stream { reply, header, .. } = self {
            let bytes = reply.next(|len| vec![0; len]).await.or(Err(Fault::Failed))?;
            *header = FrameHeader::decode(&bytes.ok_or(Fault::Lacking)?);
        }
        Ok(())
    }

    async fn receive(&mut self) -> Result<Frame, Fault> {
        let Self::Stream { reply, header, .. } = self else { return Err(Fault::Failed) };
        let FrameHeader { start, len, digest } = header.take().ok_or(Fault::Failed)?;
        let mut buffer = Buffer::with_len(len);
        let mut rest = buffer.as_mut();
        while !rest.is_empty() {
            reply.read(&mut rest).await.ok().filter(|len| *len > 0).ok_or(Fault::Failed)?;
        }
        Ok(Frame { start, bytes: buffer.freeze(), digest: Some(digest) })
    }
}

impl Frames for PeerRun {
    fn ready(&mut self) -> BoxFuture<'_, Result<(), RunError>> {
        Box::pin(self.await_header().map_err(RunError::Broken))
    }

    fn next(&mut self, horizon: u64) -> BoxFuture<'_, Result<Frame, RunError>> {
        match self {
            Self::Chunks(chunks) => chunks.next(horizon),
            stream => Box::pin(stream.receive().map_err(RunError::Broken)),
        }
    }

    fn in_flight(&self) -> u64 {
        if let Self::Chunks(chunks) = self { chunks.in_flight() } else { 0 }
    }
}
