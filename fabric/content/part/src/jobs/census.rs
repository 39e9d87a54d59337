//! Asks all nodes how much of an object they have, for `smartswitch where`. The same call brings the settings of an origin.
//!
//! The directory has one name for an object, and lists at most 64 holders. So only the nodes know. Asking all of them is fine for an
//! operator's command, and for nothing that a reader causes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fabric_quic::{Calls, IncomingCall};
use fabric_store::Store;
use futures_util::StreamExt as _;
use naming::{Name, NameRef, NodeId};
use prost::Message;
use tokio::sync::mpsc;

use crate::config::Place;
use crate::peer::neighbours::Neighbours;
use crate::peer::wire::Server;
use crate::server::frontend::Frontend;

/// A [`Query`], answered by a [`Holding`], or by a [`Server`]. The number is part of the protocol between nodes.
pub(crate) const CENSUS: Calls = Calls::new(26, "content-census").max_bytes(8 << 10, 8 << 10).concurrent(64);
/// How long a node may take to answer.
const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, PartialEq, Message)]
struct Query {
    /// The components of the object's name, as NDN encodes them.
    #[prost(bytes = "bytes", tag = "1")]
    object: Bytes,
    /// Whether the name is `/files/ORIGIN` instead, and the settings of that origin are wanted.
    #[prost(bool, tag = "2")]
    is_origin: bool,
}

/// The part of an object that one node offers to its peers.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Holding {
    /// Whole chunks.
    #[prost(uint64, tag = "1")]
    pub(crate) chunks: u64,
    /// Whether the node has no disk, so that the chunks are in its memory.
    #[prost(bool, tag = "2")]
    pub(crate) is_in_memory: bool,
}

/// Finds out what the nodes have of an object or of an origin.
pub(crate) struct Census {
    pub(crate) node: NodeId,
    pub(crate) has_disks: bool,
    pub(crate) neighbours: Arc<Neighbours>,
    pub(crate) frontend: Arc<Frontend>,
    pub(crate) store: Store,
}

/// Answers the queries of other nodes.
pub(crate) async fn serve(mut calls: mpsc::Receiver<IncomingCall>, census: Arc<Census>) {
    while let Some(call) = calls.recv().await {
        let census = Arc::clone(&census);
        tokio::spawn(async move {
            let query = Query::decode(call.request().clone()).ok()?;
            let name = NameRef::from_bytes(&query.object).ok()?;
            let answer = match query.is_origin {
                true => census.own_server(name).unwrap_or_default().encode_to_vec(),
                false => census.holding(name).await.encode_to_vec(),
            };
            call.reply(answer.into()).ok()
        });
    }
}

impl Census {
    /// Returns the nodes that have chunks of an object.
    pub(crate) async fn holdings(&self, object: &Name) -> BTreeMap<NodeId, Holding> {
        let mut holdings = self.holdings_of_peers(object).await;
        holdings.insert(self.node, self.holding(object.as_name()).await);
        holdings.retain(|_, holding| holding.chunks > 0);
        holdings
    }

    /// Asks all live peers. The result lacks those that do not answer.
    async fn holdings_of_peers(&self, object: &Name) -> BTreeMap<NodeId, Holding> {
        let mut holdings = BTreeMap::new();
        let Some(directory) = self.neighbours.directory() else { return holdings };
        let peers: Vec<NodeId> =
            self.neighbours.living(self.neighbours.others()).iter().map(|peer| peer.node).collect();
        let query = Query { object: Bytes::copy_from_slice(object.as_bytes()), is_origin: false };
        let mut replies = directory.call_all(peers, CENSUS, query.encode_to_vec().into(), TIMEOUT);
        while let Some((peer, reply)) = replies.next().await {
            if let Ok(bytes) = reply
                && let Ok(holding) = Holding::decode(bytes)
            {
                holdings.insert(peer, holding);
            }
        }
        holdings
    }

    /// Returns the settings of `/files/ORIGIN`, if it is an HTTP origin of this node.
    fn own_server(&self, origin: NameRef<'_>) -> Option<Server> {
        let Some(own) = self.frontend.files.own_origin(origin) else {
            return self
                .frontend
                .web
                .origins
                .describe_registry(std::str::from_utf8(origin.components().nth(1)?.value()).ok()?);
        };
        let Place::Web(web) = &own.place else { return None };
        Some(Server {
            kind: web.kind.unwrap_or_default().to_owned(),
            url: web.place.root() + web.place.path(),
        })
    }

    /// Returns the settings of the HTTP origin `/files/ORIGIN`, from this node or from one that has it.
    pub(super) async fn find_server(&self, origin: NameRef<'_>) -> Option<Server> {
        match self.own_server(origin) {
            Some(server) => Some(server),
            None => self.ask_for_server(origin).await,
        }
    }

    /// Asks the nodes that have `/files/ORIGIN` for its settings, the near ones first.
    async fn ask_for_server(&self, origin: NameRef<'_>) -> Option<Server> {
        let query = |_| Query { object: Bytes::copy_from_slice(origin.as_bytes()), is_origin: true };
        for peer in self.frontend.files.nodes_with_origin(origin)? {
            let answer = self.neighbours.call(peer.node, &CENSUS, query, TIMEOUT).await.ok();
            if let Some(server) = answer.and_then(|answer| Server::decode(answer).ok()) {
                return Some(server);
            }
        }
        None
    }

    /// Counts the chunks of an object at this node. In a fleet, those on disk count once they are published, because peers find them only
    /// then. A node without a directory publishes nothing.
    async fn holding(&self, object: NameRef<'_>) -> Holding {
        let is_in_memory = !self.has_disks;
        let names = if is_in_memory {
            self.store.names_below(object).await
        } else if self.neighbours.directory().is_some() {
            self.store.published_below(object).await
        } else {
            let stored = self.store.try_list(object, usize::MAX).await;
            stored.map(|stored| stored.into_iter().map(|chunk| chunk.name).collect())
        };
        let chunks = names.iter().flatten().filter(|name| is_chunk(name, object)).count() as u64;
        Holding { chunks, is_in_memory }
    }
}

/// Whether a name is that of a whole chunk. Deeper names belong to single ranges of the object.
fn is_chunk(name: &Name, object: NameRef<'_>) -> bool {
    name.as_name().parent() == Some(object)
}
