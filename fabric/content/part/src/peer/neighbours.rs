//! Other nodes and the directory, as the content of this node uses them.

mod addresses;
mod outage;
mod run;

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use fabric_content::claim::{Assignment, Claim, decode_sources};
use fabric_content::outside::{DirectoryError, PeerError, PeerRead};
use fabric_content::read::Frames;
use fabric_content::span::{Location, Query};
use fabric_content::topology::closeness;
use fabric_content::{Directory, Fabric, Peers};
use fabric_dataplane::packet::MacAddr;
use fabric_quic::{
    CallFailure, Calls, ChunkReceiver, ChunkSender, Endpoint, Refusal, StreamError, Streams, TcpReply,
};
use fabric_store::{Buffer, Stored};
use futures_util::future::{BoxFuture, join_all, try_join_all};
use naming::component::ComponentType;
use naming::{Digest, Name, NameRef, NodeId, Rack};
use naming_directory::catalog::{Change, Event};
use naming_directory::proto::CopyRefusal;
use naming_directory::proto::refused::Reason;
use naming_directory_client::cache::Size;
use naming_directory_client::client::Copy;
use naming_directory_client::{Cache, Client, Error};
use naming_directory_part::Directory as DirectoryPart;
use naming_directory_transport::wire::Freshness;
use node_budget::Budget;
use node_part::BoxError;
use opentelemetry::trace::{FutureExt as _, WithContext};
use parking_lot::Mutex;
use prost::Message;
use tokio::time::timeout;

use super::wire::{DISCARDS, SPANS, STATIONS, Serves, TREES};
use crate::trace;
use addresses::Addresses;
use outage::Outage;

/// Origins that the node knows without asking: a thousand on each of a thousand nodes.
const KNOWN_ORIGINS: Size = Size { names: 1 << 20, bytes: 256 << 20 };
/// Pause between two attempts to get the directory's list of origins.
const PAUSE: Duration = Duration::from_secs(1);
/// The pause between attempts to reach a node that is being upgraded.
const UPGRADE_PAUSE: Duration = Duration::from_millis(200);
/// The estimate for a node without a connection. It allows for the handshake.
const UNKNOWN_ROUND_TRIP: Duration = Duration::from_millis(50);
/// How long an owner may take to remove an object.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a node may take to tell its MAC address, and how long that is used.
const STATION: Duration = Duration::from_secs(1);
const STATION_LIFETIME: Duration = Duration::from_secs(60);

/// A node whose workers answer Interests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Station {
    pub(crate) mac: MacAddr,
    /// Digest of its network and its clients. Neighbours pass Interests on only if theirs is the same, because a node does not tell them
    /// that it refuses a client.
    pub(crate) serves: Digest,
}

/// Another node that lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Holder {
    pub(crate) node: NodeId,
    /// Whether it is in the rack of this node.
    pub(crate) near: bool,
}

/// A node without a directory is alone: it knows no copies and publishes none.
pub(crate) struct Neighbours {
    directory: Option<Arc<DirectoryPart>>,
    addresses: Option<Addresses>,
    rack: Rack,
    /// The origins of all nodes, once they are listed. Copies are looked up only when they are wanted.
    origins: OnceLock<Cache>,
    outage: Outage,
    /// The time at which each peer last gave no run.
    run_refused_at: Mutex<HashMap<NodeId, Instant>>,
    /// MAC addresses at which nodes answer Interests, with the time of their answer.
    stations: Mutex<HashMap<NodeId, (Instant, Option<MacAddr>)>>,
}

impl Neighbours {
    pub(crate) fn new(directory: Option<Arc<DirectoryPart>>, rack: Rack) -> Arc<Self> {
        Arc::new(Self {
            addresses: directory.as_ref().map(|directory| Addresses::new(directory.nodes())),
            directory,
            rack,
            outage: Outage::default(),
            origins: OnceLock::new(),
            stations: Mutex::default(),
            run_refused_at: Mutex::default(),
        })
    }

    /// Returns the connection to other nodes for the fetch engine, if this node has a directory.
    pub(crate) fn fabric(self: &Arc<Self>) -> Option<Fabric> {
        Some(Fabric { this: self.this()?, peers: Arc::clone(self) as _, directory: Arc::clone(self) as _ })
    }

    /// Gets the directory's list of origins, and keeps it up to date from then on.
    pub(crate) async fn follow(&self, origins: &Name) {
        if let Some(known) = self.mirror(origins).await {
            _ = self.origins.set(known);
        }
    }

    /// Notices the outages of the directory and their ends, with lookups of `probe`.
    pub(crate) async fn watch_outages(&self, probe: &Name) {
        let Some(directory) = &self.directory else { return };
        let registration = directory.registration();
        let has_lapsed = || registration.borrow().is_some_and(|lease| !lease.until.elapsed().is_zero());
        self.outage.watch(has_lapsed, || self.look_up(directory.client(), probe)).await;
    }

    /// Waits for a copy of the directory's names below `prefix`, which stays up to date. `None` without a directory.
    pub(crate) async fn mirror(&self, prefix: &Name) -> Option<Cache> {
        loop {
            match self.directory.as_ref()?.client().cache(prefix.clone(), KNOWN_ORIGINS).await {
                Ok(known) => return Some(known),
                Err(error) => {
                    tracing::debug!(%error, %prefix, "the directory does not list these names yet");
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }

    /// Returns whether a node has registered this address.
    pub(crate) fn has_address(&self, address: IpAddr) -> bool {
        self.addresses.as_ref().is_some_and(|addresses| addresses.contains(address))
    }

    pub(crate) fn endpoint(&self) -> Result<&Endpoint, PeerError> {
        let endpoint = self.directory.as_ref().and_then(|directory| directory.endpoint());
        endpoint.ok_or_else(|| PeerError::Unreachable("this node has no [fabric]".to_owned()))
    }

    /// Returns whether an upgrade explains the failure of a request to `node`. If so, this pauses for the caller's next attempt.
    pub(crate) async fn awaits_upgrade(&self, node: NodeId) -> bool {
        let is_upgrading = self.endpoint().is_ok_and(|endpoint| endpoint.is_upgrading(node));
        if is_upgrading {
            tokio::time::sleep(UPGRADE_PAUSE).await;
        }
        is_upgrading
    }

    /// Asks a node. `request` gets the place in the [trace] of this read.
    pub(crate) async fn call<M: Message>(
        &self,
        node: NodeId,
        channel: &Calls,
        request: impl FnOnce(Vec<u8>) -> M,
        within: Duration,
    ) -> Result<Bytes, PeerError> {
        traced(node, request, |request| self.call_encoded(node, channel, request, within)).await
    }

    async fn call_encoded(
        &self,
        node: NodeId,
        channel: &Calls,
        request: Vec<u8>,
        within: Duration,
    ) -> Result<Bytes, PeerError> {
        self.endpoint()?.call(node, channel, request.into(), within).await.map_err(|error| {
            match error.reason {
                CallFailure::Stream(StreamError::Refused(Refusal::Channel)) => PeerError::Unsupported,
                _ => PeerError::Unreachable(error.to_string()),
            }
        })
    }

    /// The same as [`call`](Self::call), for a reply that is a chunk.
    pub(crate) async fn download<M: Message>(
        &self,
        node: NodeId,
        channel: &Calls,
        request: impl FnOnce(Vec<u8>) -> M,
        within: Duration,
    ) -> Result<Bytes, PeerError> {
        let endpoint = self.endpoint()?;
        let download = |request: Vec<u8>| endpoint.download(node, channel, request.into(), Buffer::with_len);
        let chunks = timeout(within, traced(node, request, download)).await;
        let chunks = chunks.map_err(|_| PeerError::Unreachable(format!("no reply within {within:?}")))?;
        let chunk = chunks.and_then(|mut chunks| chunks.pop().ok_or(StreamError::CutOff));
        chunk.map(Buffer::freeze).map_err(|error| PeerError::Unreachable(error.to_string()))
    }

    /// Sends a request over TCP. `None`: [open](Self::open) a stream in its place.
    pub(crate) async fn request_over_tcp(
        &self,
        node: NodeId,
        channel: &Streams,
        request: &impl Message,
    ) -> Result<Option<TcpReply>, BoxError> {
        Ok(self.endpoint()?.request_over_tcp(node, channel, &request.encode_to_vec()).await?)
    }

    /// Opens a stream to a node.
    pub(crate) async fn open(
        &self,
        node: NodeId,
        channel: &Streams,
        opening: &impl Message,
    ) -> Result<(ChunkSender, ChunkReceiver), BoxError> {
        Ok(self.endpoint()?.open(node, channel, opening.encode_to_vec().into()).await?)
    }

    /// Has nodes remove an object.
    pub(crate) async fn discard(&self, nodes: Vec<NodeId>, object: &Name) {
        join_all(
            nodes
                .into_iter()
                .map(|node| self.call_encoded(node, &DISCARDS, object.as_bytes().to_vec(), DISCARD_TIMEOUT)),
        )
        .await;
    }

    async fn list(&self, prefix: NameRef<'_>) -> Result<Vec<(Name, NodeId)>, Error> {
        let Some(directory) = &self.directory else { return Ok(Vec::new()) };
        Ok(copies(directory.client().list(prefix, Freshness::Local).await?.0))
    }

    /// Returns the nodes with a record of a URL, or with chunks of another object.
    async fn look_up(&self, client: &Client, object: &Name) -> Result<Vec<NodeId>, BoxError> {
        if fabric_web::name::is_web(object.as_name()) {
            let records = self.list(fabric_web::record::prefix(object)?.as_name()).await?;
            return Ok(records.into_iter().map(|(_, node)| node).collect());
        }
        let first = object.as_name().numbered(ComponentType::SEGMENT, 0)?;
        let found = client.resolve(&[object.as_name(), first.as_name()], Freshness::Local).await?;
        Ok(found.into_iter().flatten().flat_map(|copies| copies.holders).collect())
    }

    /// Returns all other nodes that the directory knows, also those that are down.
    pub(crate) fn others(&self) -> Vec<NodeId> {
        let Some(directory) = &self.directory else { return Vec::new() };
        directory.nodes().borrow().keys().copied().filter(|node| *node != directory.node()).collect()
    }

    /// Returns those of `nodes` that live, without this one. The nearest come first.
    pub(crate) fn living(&self, nodes: impl IntoIterator<Item = NodeId>) -> Vec<Holder> {
        let Some(directory) = &self.directory else { return Vec::new() };
        let known = directory.nodes();
        let known = known.borrow();
        let with_distance = |node: NodeId| {
            let neighbour =
                known.get(&node).filter(|neighbour| neighbour.lives && node != directory.node())?;
            Some((Reverse(closeness(&self.rack, &neighbour.rack)), node))
        };
        let mut nodes: Vec<_> = nodes.into_iter().filter_map(with_distance).collect();
        nodes.sort_unstable();
        nodes.dedup();
        nodes
            .into_iter()
            .map(|(Reverse(closeness), node)| Holder { node, near: closeness == u8::MAX })
            .collect()
    }

    /// Returns the MAC address at which a node answers Interests, if it does so for the clients of this one.
    pub(crate) async fn station(&self, node: NodeId, own: &Station) -> Option<MacAddr> {
        let stations = || self.stations.lock();
        let known = stations().get(&node).copied();
        if let Some((_, station)) = known.filter(|(at, _)| at.elapsed() < STATION_LIFETIME) {
            return station;
        }
        let answer = self
            .call(node, &STATIONS, |_| Serves { digest: own.serves.as_bytes().to_vec() }, STATION)
            .await
            .ok()?;
        let station = answer.as_ref().try_into().ok().map(MacAddr);
        stations().insert(node, (Instant::now(), station));
        station
    }

    /// Returns the names below `prefix` that nodes have published for their origins, each with its node. `None` if the directory has
    /// not listed them yet.
    pub(crate) fn origins(&self, prefix: NameRef<'_>) -> Option<Vec<(Name, NodeId)>> {
        Some(copies(self.origins.get()?.list(prefix).ok()?))
    }

    /// Whether the directory has not told yet what it knows.
    pub(crate) fn is_waiting(&self) -> bool {
        self.directory.is_some() && self.origins.get().is_none()
    }

    pub(crate) fn directory(&self) -> Option<&Arc<DirectoryPart>> {
        self.directory.as_ref()
    }

    /// Whether the directory has listed both the origins and the nodes, or there is no directory.
    pub(crate) fn knows_fleet(&self) -> bool {
        !self.is_waiting() && self.directory.iter().all(|directory| !directory.nodes().borrow().is_empty())
    }

    /// Returns the id of this node, if it has a directory.
    pub(crate) fn this(&self) -> Option<NodeId> {
        self.directory.as_ref().map(|directory| directory.node())
    }

    /// The directory's client, and this node with its epoch.
    pub(crate) fn registered(&self) -> Result<(&Client, NodeId, u64), DirectoryError> {
        let directory = self.directory.as_ref();
        let directory = directory.ok_or_else(|| DirectoryError("this node has no [directory]".to_owned()))?;
        let epoch = *directory.epoch().borrow();
        let epoch = epoch.ok_or_else(|| DirectoryError("this node is not registered yet".to_owned()))?;
        Ok((directory.client(), directory.node(), epoch))
    }

    /// Whether this is the node's own id.
    pub(crate) fn is_this(&self, node: NodeId) -> bool {
        self.this() == Some(node)
    }

    /// Publishes copies of this node. Returns the names that another node has with other content.
    pub(crate) async fn announce(&self, copies: Vec<Copy>) -> Result<Vec<Name>, DirectoryError> {
        let (client, node, epoch) = self.registered()?;
        let published = client.publish(node, epoch, copies).await;
        let published = published.map_err(|error| DirectoryError(error.to_string()))?;
        let conflicts =
            published.refusals.into_iter().filter(|refused| refused.reason == CopyRefusal::OtherContent);
        Ok(conflicts.map(|refused| refused.name).collect())
    }
}

/// Encodes a request with its place in the [trace], and sends it within that span.
fn traced<M: Message, F: Future>(
    node: NodeId,
    request: impl FnOnce(Vec<u8>) -> M,
    send: impl FnOnce(Vec<u8>) -> F,
) -> WithContext<F> {
    let context = trace::question(node);
    send(request(trace::place(&context)).encode_to_vec()).with_context(context)
}

/// Returns the copies in a listing, each with its node.
pub(crate) fn copies(events: Vec<Event>) -> Vec<(Name, NodeId)> {
    let copy = |event: Event| match event.change {
        Change::Copy { node, .. } => Some((event.name, node)),
        _ => None,
    };
    events.into_iter().filter_map(copy).collect()
}

impl Peers for Neighbours {
    fn exist(&self) -> bool {
        let has_others = |directory: &Arc<DirectoryPart>| {
            directory.nodes().borrow().keys().any(|node| !self.is_this(*node))
        };
        self.directory.as_ref().is_some_and(has_others)
    }

    fn epochs(&self) -> Vec<(NodeId, u64)> {
        let Some(directory) = &self.directory else { return Vec::new() };
        let nodes = directory.nodes();
        let nodes = nodes.borrow();
        let others = nodes.iter().filter(|(node, neighbour)| neighbour.lives && **node != directory.node());
        others.map(|(node, neighbour)| (*node, neighbour.epoch)).collect()
    }

    fn rack(&self, node: NodeId) -> Option<Rack> {
        if self.is_this(node) {
            return Some(self.rack.clone());
        }
        let nodes = self.directory.as_ref()?.nodes();
        nodes.borrow().get(&node).filter(|neighbour| neighbour.lives).map(|neighbour| neighbour.rack.clone())
    }

    fn round_trip(&self, node: NodeId) -> Duration {
        self.endpoint().ok().and_then(|endpoint| endpoint.round_trip(node)).unwrap_or(UNKNOWN_ROUND_TRIP)
    }

    fn ping(&self, node: NodeId, within: Duration) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let Ok(endpoint) = self.endpoint() else { return false };
            let answer = endpoint.call(node, &STATIONS, Bytes::new(), within).await;
            answer
                .err()
                .is_none_or(|error| matches!(error.reason, CallFailure::Stream(StreamError::Refused(_))))
        })
    }

    fn claim<'a>(
        &'a self,
        node: NodeId,
        claim: &'a Claim,
        within: Duration,
    ) -> BoxFuture<'a, Result<Assignment, PeerError>> {
        Box::pin(async move {
            let answer = self.call_encoded(node, &TREES, claim.encode(), within).await?;
            decode_sources(&answer).map_err(|error| PeerError::Unreachable(error.to_string()))
        })
    }

    fn locate<'a>(
        &'a self,
        node: NodeId,
        query: &'a Query,
        within: Duration,
    ) -> BoxFuture<'a, Result<Location, PeerError>> {
        Box::pin(async move {
            let answer = self.call_encoded(node, &SPANS, query.encode(), within).await?;
            Location::decode(&answer).map_err(|error| PeerError::Unreachable(error.to_string()))
        })
    }

    fn read(self: Arc<Self>, node: NodeId, read: PeerRead, budget: &Budget) -> Box<dyn Frames> {
        Box::new(run::PeerRun::New { neighbours: self, node, read, budget: budget.clone() })
    }
}

impl Directory for Neighbours {
    fn holders<'a>(&'a self, objects: &'a [Name]) -> BoxFuture<'a, Result<Vec<NodeId>, DirectoryError>> {
        Box::pin(async move {
            let Some(directory) = self.directory.as_ref().filter(|_| self.exist()) else {
                return Ok(Vec::new());
            };
            let lookups = objects.iter().map(|object| self.look_up(directory.client(), object));
            match self.outage.attempt(try_join_all(lookups)).await {
                Some(Ok(found)) => Ok(found.concat()),
                Some(Err(error)) => Err(DirectoryError(error.to_string())),
                None => Err(DirectoryError("the directory does not answer".to_owned())),
            }
        })
    }

    fn publish<'a>(&'a self, copies: &'a [Stored]) -> BoxFuture<'a, Result<Vec<Name>, DirectoryError>> {
        let copy = |stored: &Stored| Copy {
            name: stored.name.clone(),
            // The entry of a whole object has no content, so all nodes give it the digest of its name.
            digest: stored.digest.unwrap_or_else(|| Digest::of(stored.name.as_bytes())),
            length: stored.length.into(),
        };
        Box::pin(self.announce(copies.iter().map(copy).collect()))
    }

    fn withdraw<'a>(&'a self, names: &'a [Name]) -> BoxFuture<'a, Result<(), DirectoryError>> {
        Box::pin(async move {
            let (client, node, _) = self.registered()?;
            let withdrawn = client.withdraw(node, names.to_vec()).await;
            withdrawn.map(drop).map_err(|error| DirectoryError(error.to_string()))
        })
    }

    fn retire(&self) -> BoxFuture<'_, Result<(), DirectoryError>> {
        Box::pin(async move {
            let (client, node, epoch) = self.registered()?;
            match client.retire_holder(node, epoch.saturating_sub(1)).await {
                Ok(()) | Err(Error::Refused(Reason::StaleEpoch(_))) => Ok(()),
                Err(error) => Err(DirectoryError(error.to_string())),
            }
        })
    }
}
