//! Carries the requests and responses of the HTTP cache between simulated nodes.

use std::cmp::Reverse;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use content_simulation::network::{Network, PIECE_LEN, PIECES, carry_piece};
use content_simulation::world::id;
use fabric_content::topology::closeness;
use fabric_content::{Peers as _, Store as _};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, TryFutureExt as _, TryStreamExt as _, stream};
use naming::{Name, NameRef, NodeId};
use node_part::BoxError;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::http::members::Members;
use crate::http::message::error::UpstreamError;
use crate::http::message::fetched::PeerResponse;
use crate::http::upstream::tunnel::{OutgoingRequest, RequestHeader, ResponseHeader, Tunnel};
use crate::http::{Web, peers};

/// Returns a body whose sender is some pieces ahead, as with the buffers of TCP. It breaks off if the sender returns `None`.
pub(super) fn socket<F>(send: impl FnOnce(mpsc::Sender<Bytes>) -> F) -> Body
where
    F: Future<Output = Option<()>> + Send + 'static,
{
    let (sender, pieces) = mpsc::channel(PIECES as usize);
    let task = JoinSet::from_iter([send(sender)]);
    Body::from_stream(stream::try_unfold((pieces, task), async |(mut pieces, mut task)| {
        match pieces.recv().await {
            Some(piece) => Ok(Some((piece, (pieces, task)))),
            None => task.join_next().await.unwrap().unwrap().map(|()| None).ok_or("connection reset"),
        }
    }))
}

fn index_of(node: NodeId) -> usize {
    node.get() as usize - 1
}

/// The paths from one node to the others.
pub(super) struct PeerPaths {
    pub(super) network: Arc<Network>,
    pub(super) caches: Arc<Mutex<Vec<Weak<Web>>>>,
}

impl PeerPaths {
    async fn request(
        &self,
        peer: usize,
        mut header: RequestHeader,
        body: Body,
    ) -> Result<PeerResponse, BoxError> {
        let world = self.network.world.clone();
        let this = self.network.node;
        let web = self.caches.lock()[peer].upgrade().unwrap();
        header.hops.push(id(this).get());
        // The peer has a task of its own, which ends if this node gives up.
        let response = peers::respond(Arc::clone(&web), header.clone(), body);
        let response = async { JoinSet::from_iter([response]).join_next().await.unwrap().unwrap() };
        let response = self.network.call(&world.nodes()[peer], Duration::MAX, Box::pin(response)).await?;
        let mut chunks = peers::chunks(web, response).boxed();
        let reply = socket(|pieces| async move {
            let [sender, receiver] = [peer, this].map(|node| &world.nodes()[node]);
            while let Some(bytes) = chunks.try_next().await.ok()? {
                for piece in bytes.chunks(PIECE_LEN as usize) {
                    carry_piece(&[&sender.up, &receiver.down], &[sender, receiver], piece.len() as u64).await;
                    pieces.send(bytes.slice_ref(piece)).await.ok()?;
                }
            }
            Some(())
        });
        let mut reply = reply.into_data_stream();
        let mut answer = ResponseHeader::decode(reply.try_next().await?.unwrap())?.into_response(&header)?;
        *answer.response.body_mut() = Body::from_stream(reply);
        Ok(answer)
    }
}

impl Tunnel for PeerPaths {
    fn exchange<'a>(
        &'a self,
        node: NodeId,
        _: &'a OutgoingRequest<'a>,
        header: RequestHeader,
        body: Body,
    ) -> BoxFuture<'a, Result<PeerResponse, UpstreamError>> {
        Box::pin(
            self.request(index_of(node), header, body)
                .map_err(move |error| UpstreamError::Peer { node, error }),
        )
    }

    fn discard<'a>(&'a self, nodes: Vec<NodeId>, object: &'a Name) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            for node in nodes {
                self.network.world.nodes()[index_of(node)].disk.remove_below(object.as_name()).await;
            }
        })
    }

    fn awaits_upgrade(&self, _: NodeId) -> BoxFuture<'_, bool> {
        Box::pin(async { false })
    }
}

impl Members for Network {
    fn is_this(&self, node: NodeId) -> bool {
        node == id(self.node)
    }

    fn living(&self, nodes: &[NodeId]) -> Vec<NodeId> {
        let own_rack = &self.world.nodes()[self.node].rack;
        let others = self.epochs().into_iter().map(|(node, _)| node);
        let mut living = Vec::from_iter(others.filter(|node| nodes.contains(node)));
        living.sort_by_key(|node| Reverse(closeness(own_rack, &self.rack(*node).unwrap())));
        living
    }

    /// Each simulated node has the origin in its own configuration.
    fn origins(&self, _: NameRef<'_>) -> Vec<(Name, NodeId)> {
        Vec::new()
    }

    fn awaits_origins(&self) -> bool {
        false
    }
}
