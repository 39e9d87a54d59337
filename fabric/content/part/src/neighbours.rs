//! Other nodes and the directory, as the content of this node uses them.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use fabric_content::outside::{DirectoryError, Holder, PeerError};
use fabric_content::{Copies, Directory, Peers};
use fabric_dataplane::packet::MacAddr;
use fabric_quic::{Calls, ChunkReceiver, ChunkSender, Streams};
use fabric_store::Stored;
use futures_util::future::BoxFuture;
use naming::{Digest, Name, NameRef, NodeId, Rack};
use naming_directory::catalog::{Change, Event};
use naming_directory::proto::CopyRefusal;
use naming_directory::proto::refused::Reason;
use naming_directory_client::cache::Size;
use naming_directory_client::client::Copy;
use naming_directory_client::{Cache, Client, Error};
use naming_directory_part::Directory as DirectoryPart;
use node_part::BoxError;
use opentelemetry::trace::FutureExt as _;
use prost::Message;

use crate::interests::Station;
use crate::trace;
use crate::wire::{CHUNKS, STATIONS, Serves, Wanted};

/// Copies that the node knows without asking: 16 million chunks, which is 16 TB of content.
const KNOWN: Size = Size { names: 1 << 24, bytes: 1 << 30 };
const KNOWN_ORIGINS: Size = Size { names: 1 << 16, bytes: 16 << 20 };
/// Pause between two attempts to get the directory's list of copies.
const PAUSE: Duration = Duration::from_secs(1);
/// How long a node may take to send a chunk. Others are asked much earlier.
const FETCH: Duration = Duration::from_secs(10);

/// How long a node may take to tell its MAC address, and how long that is used.
const STATION: Duration = Duration::from_secs(1);
const STATION_LIFETIME: Duration = Duration::from_secs(60);

/// A node without a directory is alone: it knows no copies and publishes none.
pub(crate) struct Neighbours {
    directory: Option<Arc<DirectoryPart>>,
    rack: Rack,
    /// Everything that the directory knows, once it is listed.
    copies: OnceLock<Cache>,
    /// The origins in a list of their own, so that they have room however many copies there are.
    origins: OnceLock<Cache>,
    /// MAC addresses at which nodes answer Interests, with the time of their answer.
    stations: Mutex<HashMap<NodeId, (Instant, Option<MacAddr>)>>,
}

impl Neighbours {
    pub(crate) fn new(directory: Option<Arc<DirectoryPart>>, rack: Rack) -> Arc<Self> {
        Arc::new(Self {
            directory,
            rack,
            copies: OnceLock::new(),
            origins: OnceLock::new(),
            stations: Mutex::default(),
        })
    }

    /// Gets the directory's lists of origins and copies, and keeps them up to date from then on.
    pub(crate) async fn follow(&self, origins: &Name) {
        let Some(directory) = &self.directory else { return };
        for (list, prefix, size) in
            [(&self.origins, origins, KNOWN_ORIGINS), (&self.copies, &Name::root(), KNOWN)]
        {
            while list.get().is_none() {
                match directory.client().cache(prefix.clone(), size).await {
                    Ok(known) => _ = list.set(known),
                    Err(error) => {
                        tracing::debug!(%error, "the directory does not tell yet where copies are");
                        tokio::time::sleep(PAUSE).await;
                    }
                }
            }
        }
    }

    /// Asks a node. `request` gets the place in the [trace] of this read.
    pub(crate) async fn call<M: Message>(
        &self,
        node: NodeId,
        channel: &Calls,
        request: impl FnOnce(Vec<u8>) -> M,
        within: Duration,
    ) -> Result<Bytes, PeerError> {
        let endpoint = self.directory.as_ref().and_then(|directory| directory.endpoint());
        let endpoint = endpoint.ok_or_else(|| PeerError("this node has no [fabric]".to_owned()))?;
        let context = trace::question(node);
        let request = request(trace::place(&context)).encode_to_vec().into();
        let answer = endpoint.call(node, channel, request, within).with_context(context).await;
        answer.map_err(|error| PeerError(error.to_string()))
    }

    /// Opens a stream to a node.
    pub(crate) async fn open(
        &self,
        node: NodeId,
        channel: &Streams,
        opening: &impl Message,
    ) -> Result<(ChunkSender, ChunkReceiver), BoxError> {
        let endpoint = self.directory.as_ref().and_then(|directory| directory.endpoint());
        let endpoint = endpoint.ok_or("this node has no [fabric]")?;
        Ok(endpoint.open(node, channel, opening.encode_to_vec().into()).await?)
    }

    /// Returns the copies below `prefix` that the directory knows, each with its node.
    pub(crate) fn copies_below(&self, prefix: NameRef<'_>) -> Vec<(Name, NodeId)> {
        listed(&self.copies, prefix).unwrap_or_default()
    }

    /// Returns all other nodes that the directory knows, also those that are down.
    pub(crate) fn others(&self) -> Vec<NodeId> {
        let Some(directory) = &self.directory else { return Vec::new() };
        directory.nodes().borrow().keys().copied().filter(|node| *node != directory.node()).collect()
    }

    /// Returns the digest of a name and the other nodes that live and have a copy, the near ones first.
    pub(crate) fn holders(&self, name: NameRef<'_>) -> Option<(Digest, Vec<Holder>)> {
        let known = self.copies.get()?.resolve(name).ok()??;
        Some((known.digest, self.living(known.holders)))
    }

    /// Returns those of `nodes` that live, without this one. The near ones come first.
    pub(crate) fn living(&self, nodes: impl IntoIterator<Item = NodeId>) -> Vec<Holder> {
        let Some(directory) = &self.directory else { return Vec::new() };
        let known = directory.nodes();
        let known = known.borrow();
        let holder = |node: NodeId| {
            let neighbour = known.get(&node).filter(|neighbour| neighbour.lives)?;
            (node != directory.node()).then(|| Holder { node, near: neighbour.rack == self.rack })
        };
        let mut holders: Vec<Holder> = nodes.into_iter().filter_map(holder).collect();
        holders.sort_by_key(|holder| !holder.near);
        holders
    }

    /// Returns the MAC address at which a node answers Interests, if it does so for the clients of this one.
    pub(crate) async fn station(&self, node: NodeId, own: &Station) -> Option<MacAddr> {
        let stations = || self.stations.lock().unwrap_or_else(PoisonError::into_inner);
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
        listed(&self.origins, prefix)
    }

    /// Whether the directory has not told yet what it knows.
    pub(crate) fn is_waiting(&self) -> bool {
        self.directory.is_some() && self.origins.get().is_none()
    }

    /// Returns the id of this node, if it has a directory.
    pub(crate) fn this(&self) -> Option<NodeId> {
        self.directory.as_ref().map(|directory| directory.node())
    }

    /// The directory's client, and this node with its epoch.
    fn registered(&self) -> Result<(&Client, NodeId, u64), DirectoryError> {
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

/// Returns the copies below `prefix`, each with its node.
fn listed(list: &OnceLock<Cache>, prefix: NameRef<'_>) -> Option<Vec<(Name, NodeId)>> {
    let copy = |event: Event| match event.change {
        Change::Copy { node, .. } => Some((event.name, node)),
        _ => None,
    };
    Some(list.get()?.list(prefix).ok()?.into_iter().filter_map(copy).collect())
}

impl Peers for Neighbours {
    fn fetch<'a>(
        &'a self,
        node: NodeId,
        name: NameRef<'a>,
    ) -> BoxFuture<'a, Result<Option<Bytes>, PeerError>> {
        Box::pin(async move {
            let name = Bytes::copy_from_slice(name.as_bytes());
            let chunk = self.call(node, &CHUNKS, |trace| Wanted { name, trace }, FETCH).await?;
            Ok((!chunk.is_empty()).then_some(chunk))
        })
    }
}

impl Directory for Neighbours {
    fn copies(&self, name: NameRef<'_>) -> Option<Copies> {
        let (digest, holders) = self.holders(name)?;
        // No node gives a chunk of an HTTP origin for its name alone.
        Some(Copies { digest, holders: if fabric_web::name::is_web(name) { Vec::new() } else { holders } })
    }

    fn publish<'a>(&'a self, copies: &'a [Stored]) -> BoxFuture<'a, Result<Vec<Name>, DirectoryError>> {
        let copy = |stored: &Stored| Copy {
            name: stored.name.clone(),
            digest: stored.digest,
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
