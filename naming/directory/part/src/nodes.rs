//! Which nodes live and where they are, as they registered in the directory.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use naming::{Location, Name, NodeId, Rack, space};
use naming_directory::catalog::{Change, Event};
use naming_directory_client::watch::Seen;
use naming_directory_transport::wire::Freshness;

use crate::Directory;

/// Pause between two attempts to begin a watch.
const PAUSE: Duration = Duration::from_secs(1);

/// The registered nodes by their id.
pub type Nodes = BTreeMap<NodeId, Neighbour>;

/// A registered node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Neighbour {
    /// The node's rack.
    pub rack: Rack,
    /// Where other nodes reach it, the best address first.
    pub addresses: Vec<SocketAddr>,
    /// Whether its lease runs. A node that went down keeps its addresses: it may come back there.
    pub lives: bool,
    /// The number of its registration. Rises with each start.
    pub epoch: u64,
}

/// Watches the registrations of nodes.
pub(super) async fn watch(directory: Arc<Directory>) {
    let prefix = space::nodes();
    // What this node's own replica knows, before there is a leader: members need the addresses to elect one.
    if let Ok((events, _)) = directory.client.list(prefix.as_name(), Freshness::Local).await {
        directory.nodes.send_modify(|nodes| events.iter().for_each(|event| note(nodes, event)));
    }
    loop {
        let nodes = directory.nodes.clone();
        let seen = move |seen: Seen| {
            let listed = |node| matches!(&seen, Seen::Listing { from, until, .. } if is_within(node, from, until.as_ref()));
            let (Seen::Listing { events, .. } | Seen::Changes { events, .. }) = &seen;
            nodes.send_if_modified(|nodes| {
                let before = nodes.clone();
                // A listing has all nodes of its range that live.
                nodes.iter_mut().filter(|(node, _)| listed(**node)).for_each(|(_, gone)| gone.lives = false);
                events.iter().for_each(|event| note(nodes, event));
                *nodes != before
            });
            true
        };
        match directory.client.watch(prefix.clone(), seen).await {
            Ok(()) => return,
            Err(error) => tracing::warn!(%error, "the directory does not tell yet where nodes are"),
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Whether the registration of `node` is among the names from `from` to `until`.
fn is_within(node: NodeId, from: &Name, until: Option<&Name>) -> bool {
    let name = space::node(node);
    *from <= name && until.is_none_or(|until| name < *until)
}

fn note(nodes: &mut Nodes, event: &Event) {
    match &event.change {
        Change::NodeUp { location: Location { node, rack, addresses }, epoch } => {
            let neighbour =
                Neighbour { rack: rack.clone(), addresses: addresses.clone(), lives: true, epoch: *epoch };
            nodes.insert(*node, neighbour);
        }
        Change::NodeDown { node, .. } => {
            if let Some(neighbour) = nodes.get_mut(node) {
                neighbour.lives = false;
            }
        }
        _ => {}
    }
}

/// Keeps the endpoint's addresses of other nodes up to date, once there is an endpoint: first those that a node registered, then
/// the one in the configuration.
pub(super) async fn keep_addresses(directory: Arc<Directory>) {
    let (mut fabric, mut nodes) = (directory.fabric.subscribe(), directory.nodes.subscribe());
    if fabric.wait_for(Option::is_some).await.is_err() {
        return;
    }
    let Some(endpoint) = directory.endpoint().cloned() else { return };
    loop {
        let known = nodes.borrow_and_update().clone();
        let mut addresses: BTreeMap<NodeId, Vec<SocketAddr>> =
            known.into_iter().map(|(node, neighbour)| (node, neighbour.addresses)).collect();
        let peers = fabric.borrow_and_update().as_ref().map(|fabric| fabric.place.peers.clone());
        for (peer, address) in peers.into_iter().flatten() {
            let addresses = addresses.entry(peer).or_default();
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        addresses.remove(&directory.node);
        for (node, addresses) in addresses {
            if let Err(error) = endpoint.set_addresses(node, &addresses) {
                tracing::warn!(%error, %node, "a node's addresses are not noted");
            }
        }
        let changed = tokio::select! {
            changed = fabric.changed() => changed,
            changed = nodes.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}
