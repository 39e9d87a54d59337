//! Which nodes live and where they are, as they registered in the directory.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use naming::{Location, NodeId, Rack, space};
use naming_directory::catalog::{Change, Event};
use naming_directory_client::watch::Seen;
use naming_directory_transport::wire::{self, Freshness, event_of, event_to};
use tokio::time::{Instant, sleep, timeout};

use crate::{Directory, peers};

/// The shortest and the longest time between two lists of live nodes for the server.
const MIN_REPORT: Duration = Duration::from_millis(200);
const MAX_REPORT: Duration = Duration::from_secs(5);

/// The registered nodes by their id: those that live, and those that are down and have not been removed.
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

/// Counts the other nodes for `smartswitch status`. `None` if the directory knows none.
pub(super) fn describe_peers(nodes: &Nodes, this: NodeId) -> Option<String> {
    let peers = || nodes.iter().filter(|(node, _)| **node != this);
    let all = peers().count();
    if all == 0 {
        return None;
    }
    let up = peers().filter(|(_, peer)| peer.lives).count();
    Some(format!("peers: {up} of {all} up; `smartswitch status --all` lists them"))
}

/// Watches the registrations of nodes.
pub(super) async fn watch(directory: Arc<Directory>) {
    let (client, began) = (&directory.client, Instant::now());
    loop {
        // What this node's own replica knows, before there is a leader: members need the addresses to elect one.
        if let Ok(events) = client.registrations(Freshness::Local).await {
            directory.nodes.send_modify(|nodes| events.iter().for_each(|event| _ = note(nodes, event)));
        }
        let nodes = directory.nodes.clone();
        let seen = move |seen: Seen| {
            nodes.send_if_modified(|nodes| apply(nodes, &seen));
            true
        };
        match client.watch_registrations(seen).await {
            Ok(()) => return,
            Err(error) => {
                tracing::warn!(%error, "the addresses of nodes cannot be read from the directory yet")
            }
        }
        locate_members(&directory).await;
        sleep(client.backoff(began)).await;
    }
}

/// Asks the configured and remembered peers for the addresses of the members. Replicas move, so none of the peers may be a member.
async fn locate_members(directory: &Directory) {
    let peers = peers(directory.fabric.borrow().as_ref());
    let answers = directory.client.describe_all(peers).await;
    let hints = answers.into_iter().flat_map(|(_, answer)| answer.elsewhere);
    let events = hints.flat_map(|shard| shard.registrations).filter_map(|event| event_of(event).ok());
    directory.nodes.send_modify(|nodes| events.for_each(|event| _ = note(nodes, &event)));
}

/// Adds the registrations of a shard's members to a hint for another node.
pub(super) fn with_registrations(hint: wire::Shard, nodes: &Nodes) -> wire::Shard {
    let registration = |node| {
        let Neighbour { rack, addresses, epoch, .. } = nodes.get(&node).filter(|known| known.lives)?.clone();
        let change = Change::NodeUp { location: Location { node, rack, addresses }, epoch };
        Some(event_to(&Event { name: space::node(node), change }))
    };
    wire::Shard { registrations: hint.members().filter_map(registration).collect(), ..hint }
}

/// Applies a message of the watch. Returns whether the list may have changed.
fn apply(nodes: &mut Nodes, seen: &Seen) -> bool {
    let (Seen::Listing { events, .. } | Seen::Changes { events, .. }) = seen;
    let mut changed = false;
    if let Seen::Listing { from, until, .. } = seen {
        // A listing replaces all known nodes in its range of names. A node that it lacks has been removed from the directory.
        let range = |name| *from <= name && until.as_ref().is_none_or(|until| name < *until);
        nodes.retain(|node, _| !range(space::node(*node)));
        changed = true;
    }
    events.iter().fold(changed, |changed, event| note(nodes, event) | changed)
}

/// Returns whether the event is about a node.
fn note(nodes: &mut Nodes, event: &Event) -> bool {
    match &event.change {
        Change::NodeUp { location: Location { node, rack, addresses }, epoch } => {
            let neighbour =
                Neighbour { rack: rack.clone(), addresses: addresses.clone(), lives: true, epoch: *epoch };
            nodes.insert(*node, neighbour);
        }
        // A lease expires once, and only a node that is down is removed. So the second event is the removal.
        Change::NodeDown { node, .. } => match nodes.get_mut(node) {
            Some(neighbour) if neighbour.lives => neighbour.lives = false,
            _ => drop(nodes.remove(node)),
        },
        _ => return false,
    }
    true
}

/// Tells this node's server which nodes live, if it has replicas.
pub(super) async fn report_to_server(directory: Arc<Directory>) {
    let mut nodes = directory.nodes.subscribe();
    loop {
        _ = timeout(MAX_REPORT, nodes.changed()).await;
        sleep(MIN_REPORT).await;
        let nodes = nodes.borrow_and_update();
        // The list is complete only once it has this node.
        if nodes.contains_key(&directory.node) && !directory.replicas.borrow().is_empty() {
            let live = nodes.iter().filter(|(_, neighbour)| neighbour.lives);
            directory.server.set_live_nodes(live.map(|(node, neighbour)| (*node, neighbour.epoch)).collect());
        }
    }
}

/// Keeps the endpoint's addresses of other nodes up to date, once there is an endpoint: first those that a node registered, then
/// the one in the configuration.
pub(super) async fn keep_addresses(directory: Arc<Directory>) {
    let (mut resolved, mut nodes) = (directory.addresses.subscribe(), directory.nodes.subscribe());
    directory.connected().await;
    let Some(endpoint) = directory.endpoint().cloned() else { return };
    loop {
        let known = nodes.borrow_and_update().clone();
        let mut addresses: BTreeMap<NodeId, Vec<SocketAddr>> =
            known.into_iter().map(|(node, neighbour)| (node, neighbour.addresses)).collect();
        for (peer, mut configured) in resolved.borrow_and_update().peers.clone() {
            let addresses = addresses.entry(peer).or_default();
            configured.retain(|address| !addresses.contains(address));
            addresses.append(&mut configured);
        }
        addresses.remove(&directory.node);
        for (node, addresses) in addresses {
            if let Err(error) = endpoint.set_addresses(node, &addresses) {
                tracing::warn!(%error, %node, "a node's addresses cannot be recorded");
            }
        }
        let changed = tokio::select! {
            changed = resolved.changed() => changed,
            changed = nodes.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use naming::Name;

    use super::*;

    #[test]
    fn a_node_that_is_down_stays_until_it_is_removed() {
        let node = NodeId::new(3).unwrap();
        let event = |change| vec![Event { name: space::node(node), change }];
        let location = Location { node, rack: Rack::default(), addresses: Vec::new() };
        let changes = |events| Seen::Changes { from: Name::root(), events };
        let up = changes(event(Change::NodeUp { location, epoch: 1 }));
        let down = changes(event(Change::NodeDown { node, epoch: 1, down_ms: 0 }));
        let listing = Seen::Listing { from: space::nodes(), until: None, events: Vec::new() };
        let mut nodes = Nodes::new();
        let mut lives = |seen| apply(&mut nodes, seen).then(|| nodes.get(&node).map(|known| known.lives));
        let (lived, went_down, gone) = (Some(Some(true)), Some(Some(false)), Some(None));
        assert_eq!(
            [&up, &down, &up, &down, &down].map(&mut lives),
            [lived, went_down, lived, went_down, gone]
        );
        assert_eq!([&up, &down, &listing].map(&mut lives), [lived, went_down, gone]);
        assert!(!apply(&mut nodes, &changes(Vec::new())), "a progress message wakes nobody");
    }
}
