//! Applies the [`DiskPolicy`] of each origin, and keeps the members of its [pool](fabric_content::pool) up to date.
//!
//! A member publishes its capacity in the directory, as an [`Offer`]. A node without an offer owns nothing.
//! Only one node has the section of a folder, so that node publishes the policy for the others.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use fabric_content::outside::DirectoryError;
use fabric_content::pool::Members;
use fabric_content::pool::offer::{Offer, ROOT};
use fabric_content::topology::Zone;
use fabric_content::{Content, Directory as _, Peers as _};
use fabric_store::Store;
use naming::{Component, Digest, Name, NodeId};
use naming_directory_client::client::Copy;
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use tokio::time::{sleep, timeout};

use crate::config::{Config, DiskPolicy, Place};
use crate::peer::neighbours::{Neighbours, copies};

/// The polling interval for this node's capacity and for the cached entries of the directory.
const PAUSE: Duration = Duration::from_millis(500);
/// How long the directory may take to change this node's entries.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the policy of a folder, if the offer has one.
fn folder_policy(offer: &Offer) -> Option<DiskPolicy> {
    let pool = offer.pool.and_then(|zone| zone.try_into().ok());
    let policy = DiskPolicy { pool, share: offer.share.and_then(|share| share.try_into().ok()) };
    (policy != DiskPolicy::default()).then_some(policy)
}

/// An origin with a policy.
#[derive(Clone)]
struct OriginPolicy {
    /// Its name for people.
    label: String,
    policy: DiskPolicy,
    is_own_folder: bool,
}

#[derive(Default)]
struct State {
    /// The origins of this node's `[[origin]]` sections, by the prefix of their objects.
    configured: BTreeMap<Name, OriginPolicy>,
    /// The origins of other parts.
    added: BTreeMap<Name, OriginPolicy>,
    /// The entries of all nodes, each with the prefix of its origin's objects.
    offers: Vec<(Name, Offer)>,
}

impl State {
    /// Returns the origins of this node, and the folders of the others.
    fn origins(&self, this: Option<NodeId>) -> BTreeMap<Name, OriginPolicy> {
        let others = self.offers.iter().filter(|(_, offer)| NodeId::new(offer.node) != this);
        let folders = others.filter_map(|(prefix, offer)| {
            let policy = folder_policy(offer)?;
            let label = prefix.as_name().components().last()?.value().escape_ascii().to_string();
            Some((prefix.clone(), OriginPolicy { label, policy, is_own_folder: false }))
        });
        folders.chain(self.configured.clone()).chain(self.added.clone()).collect()
    }
}

/// A pool in `/api/status`.
#[derive(Serialize)]
pub(crate) struct PoolStatus {
    pub(crate) origin: String,
    /// The owners in this node's zone.
    pub(crate) nodes: usize,
    /// The bytes of their healthy drives.
    pub(crate) capacity: u64,
}

pub(crate) struct Pools {
    content: Content,
    store: Store,
    neighbours: Arc<Neighbours>,
    state: Mutex<State>,
}

impl Pools {
    pub(crate) fn new(content: Content, store: Store, neighbours: Arc<Neighbours>) -> Self {
        Self { content, store, neighbours, state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn origins(&self) -> BTreeMap<Name, OriginPolicy> {
        self.state().origins(self.neighbours.this())
    }

    /// Replaces the policies of the `[[origin]]` sections.
    pub(crate) fn configure(&self, config: &Config) {
        let origins = config.policies.iter().filter_map(|(name, &policy)| {
            let (prefix, is_own_folder) = match config.origins.get(name)? {
                Place::Folder(_) => (crate::folder::origin::name(name), true),
                Place::Web(web) => (fabric_web::name::prefix_of(&web.identity(name)), false),
            };
            Some((prefix.ok()?, OriginPolicy { label: name.clone(), policy, is_own_folder }))
        });
        self.state().configured = origins.collect();
        self.apply();
    }

    /// Sets the policy for the objects of another part.
    pub(crate) fn add(&self, prefix: Name, policy: DiskPolicy) {
        let origin = OriginPolicy { label: prefix.to_string(), policy, is_own_folder: false };
        self.state().added.insert(prefix, origin);
        self.apply();
    }

    /// Follows the directory and this node's drives. Returns only if the node has no directory.
    pub(crate) async fn run(&self) {
        let root = Name::of([Component::generic(ROOT)]).unwrap_or_default();
        let Some(mirror) = self.neighbours.mirror(&root).await else { return };
        self.content.may_publish().await;
        loop {
            if let Ok(entries) = mirror.list(root.as_name()).map(copies) {
                self.state().offers =
                    entries.iter().filter_map(|(name, _)| Offer::parse(name.as_name())).collect();
                self.apply();
                let own = entries.into_iter().filter(|(_, node)| self.neighbours.is_this(*node));
                if let Ok(Err(error)) =
                    timeout(TIMEOUT, self.publish(own.map(|(name, _)| name).collect())).await
                {
                    tracing::debug!(%error, "the directory does not know this node's capacity yet");
                }
            }
            sleep(PAUSE).await;
        }
    }

    fn apply(&self) {
        let origins = self.origins();
        let shares =
            origins.iter().filter_map(|(prefix, origin)| Some((prefix.clone(), origin.policy.share?)));
        self.store.set_shares(&shares.collect());
        let Some((routes, this)) = self.content.routes().zip(self.neighbours.this()) else { return };
        let pools = origins.into_iter().filter_map(|(prefix, origin)| {
            let members = self.members(&prefix, origin.policy.pool?, &[this].into());
            // A node that is alone in its zone gains more from the copies of other zones.
            members.iter().any(|(node, _)| *node != this).then_some((prefix, members))
        });
        routes.set_pools(pools.collect());
    }

    /// Returns the owners for an origin that share a zone with one of `nodes`.
    fn members(&self, prefix: &Name, zone: Zone, nodes: &BTreeSet<NodeId>) -> Members {
        let zone_of = |node| Some(zone.of(&self.neighbours.rack(node)?).to_owned());
        let zones: BTreeSet<_> = nodes.iter().copied().filter_map(zone_of).collect();
        let own = self.neighbours.registered().map(|(_, node, epoch)| (node, epoch));
        let epochs: HashMap<_, _> = self.neighbours.epochs().into_iter().chain(own).collect();
        let member = |(origin, offer): &(Name, Offer)| {
            let node = NodeId::new(offer.node)?;
            let is_current =
                origin == prefix && offer.capacity > 0 && epochs.get(&node) == Some(&offer.epoch);
            (is_current && zones.contains(&zone_of(node)?)).then_some((node, offer.capacity))
        };
        // A node has two entries while its capacity changes.
        BTreeMap::from_iter(self.state().offers.iter().filter_map(member)).into_iter().collect()
    }

    /// Returns the owners from which `nodes` read the origin with this name.
    pub(crate) fn owners_for(&self, label: &str, nodes: &BTreeSet<NodeId>) -> Vec<NodeId> {
        let found = self.origins().into_iter().find(|(_, origin)| origin.label == label);
        let members =
            found.and_then(|(prefix, origin)| Some(self.members(&prefix, origin.policy.pool?, nodes)));
        members.unwrap_or_default().iter().map(|(node, _)| *node).collect()
    }

    /// Replaces this node's `listed` entries with the current ones.
    async fn publish(&self, listed: BTreeSet<Name>) -> Result<(), DirectoryError> {
        let (_, node, epoch) = self.neighbours.registered()?;
        let base = Offer { node: node.get(), epoch, ..Offer::default() };
        let entry = |(prefix, OriginPolicy { policy, is_own_folder, .. })| {
            let offer = match is_own_folder {
                true => {
                    Offer { pool: policy.pool.map(Into::into), share: policy.share.map(Into::into), ..base }
                }
                false => policy.pool.map(|_| Offer { capacity: self.store.healthy_capacity(), ..base })?,
            };
            offer.name(&prefix)
        };
        let wanted: BTreeSet<Name> = self.origins().into_iter().filter_map(entry).collect();
        if wanted == listed {
            return Ok(());
        }
        let copy = |name: &Name| Copy { name: name.clone(), digest: Digest::of(ROOT), length: 0 };
        self.neighbours.announce(wanted.difference(&listed).map(copy).collect()).await?;
        self.neighbours.withdraw(&Vec::from_iter(&listed - &wanted)).await
    }

    pub(crate) fn status(&self) -> Vec<PoolStatus> {
        let describe = |(prefix, OriginPolicy { label, policy, .. })| {
            let members = self.members(&prefix, policy.pool?, &self.neighbours.this().into_iter().collect());
            let capacity = members.iter().map(|(_, capacity)| *capacity).fold(0, u64::saturating_add);
            Some(PoolStatus { origin: label, nodes: members.len(), capacity })
        };
        self.origins().into_iter().filter_map(describe).collect()
    }
}
