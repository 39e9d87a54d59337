//! The IP addresses that nodes have registered.

use std::collections::HashSet;
use std::net::IpAddr;

use naming_directory_part::Nodes;
use parking_lot::Mutex;
use tokio::sync::watch;

/// An index of the nodes' addresses. The first lookup after a change of the nodes builds it anew.
pub(super) struct Addresses(Mutex<(watch::Receiver<Nodes>, HashSet<IpAddr>)>);

impl Addresses {
    pub(super) fn new(mut nodes: watch::Receiver<Nodes>) -> Self {
        nodes.mark_changed();
        Self(Mutex::new((nodes, HashSet::new())))
    }

    pub(super) fn contains(&self, address: IpAddr) -> bool {
        let (nodes, index) = &mut *self.0.lock();
        if nodes.has_changed().unwrap_or(false) {
            let nodes = nodes.borrow_and_update();
            *index = nodes
                .values()
                .flat_map(|node| &node.addresses)
                .map(|known| known.ip().to_canonical())
                .collect();
        }
        index.contains(&address)
    }
}

#[cfg(test)]
mod tests {
    use naming::{NodeId, Rack};
    use naming_directory_part::Neighbour;

    use super::*;

    #[test]
    fn the_index_follows_the_registrations() {
        let nodes_at = |address: &str| {
            let addresses = vec![address.parse().unwrap()];
            Nodes::from([(
                NodeId::FIRST,
                Neighbour { rack: Rack::default(), addresses, lives: true, epoch: 1 },
            )])
        };
        let (sender, nodes) = watch::channel(nodes_at("10.0.0.1:6364"));
        let addresses = Addresses::new(nodes);
        let known = || ["10.0.0.1", "10.0.0.2"].map(|address| addresses.contains(address.parse().unwrap()));
        assert_eq!(known(), [true, false]);
        sender.send_replace(nodes_at("[::ffff:10.0.0.2]:6364"));
        assert_eq!(known(), [false, true]);
    }
}
