//! `peers_file` in `[fabric]`: a few other nodes, remembered for the next start.
//!
//! Replicas move, and the configured peers may be gone. A node without a replica then needs these to find the directory. The file is a
//! JSON object with an address for each node id.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use fabric_quic::pki::files::{self, Readers};
use naming::NodeId;
use node_part::BoxError;

use crate::{Directory, Nodes};

/// The most nodes in the file. A start asks all of them.
pub const MAX_REMEMBERED_PEERS: usize = 8;
/// The least time between two writes.
const PAUSE: Duration = Duration::from_secs(1);

/// Reads the file. It need not exist.
pub(super) fn read(path: &Path) -> Result<BTreeMap<NodeId, SocketAddr>, String> {
    let parse = |bytes: &[u8]| -> Result<_, BoxError> {
        let peers: BTreeMap<String, SocketAddr> = serde_json::from_slice(bytes)?;
        peers
            .into_iter()
            .take(MAX_REMEMBERED_PEERS)
            .map(|(node, address)| Ok((node.parse()?, address)))
            .collect()
    };
    match std::fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(BTreeMap::new()),
        bytes => bytes
            .map_err(BoxError::from)
            .and_then(|bytes| parse(&bytes))
            .map_err(|error| format!("cannot use the peers in {}: {error}", path.display())),
    }
}

/// Selects the nodes to remember: live ones first, and then by id, so that the choice rarely changes.
pub(super) fn choose(own: NodeId, nodes: &Nodes) -> BTreeMap<String, SocketAddr> {
    let others = nodes.iter().filter(|(node, _)| **node != own);
    let mut peers: Vec<_> =
        others.filter_map(|(node, known)| Some((!known.lives, *node, *known.addresses.first()?))).collect();
    peers.sort_unstable();
    peers
        .into_iter()
        .take(MAX_REMEMBERED_PEERS)
        .map(|(_, node, address)| (node.to_string(), address))
        .collect()
}

/// Keeps the file up to date. Never empties it: with an empty store, a node without peers would start a second directory.
///
/// A node without a lease writes nothing. Its list is outdated, and `smartswitch join` may have put the present peers into the file.
pub(super) async fn keep(directory: Arc<Directory>) {
    let (mut nodes, mut written) = (directory.nodes(), None);
    loop {
        while !directory.has_lease() {
            tokio::time::sleep(PAUSE).await;
        }
        let path = directory.fabric.borrow().as_ref().and_then(|fabric| fabric.peers_file.clone());
        let wanted = path.map(|path| (path, directory.some_peers())).filter(|(_, peers)| !peers.is_empty());
        if let Some((path, peers)) = wanted.filter(|wanted| written.as_ref() != Some(wanted)) {
            let (file, text) = (path.clone(), serde_json::json!(peers).to_string());
            let write = move || {
                files::directory(file.parent().unwrap_or(&file))?;
                files::replace(&file, &text, Readers::All)
            };
            if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
                let fault = format!(
                    "the peers are not saved for the next start: {error}; check `peers_file` in [fabric], and its disk"
                );
                directory.retries.fail("peers file", fault);
                tokio::time::sleep(PAUSE).await;
                continue;
            }
            directory.retries.succeed("peers file");
            written = Some((path, peers));
        }
        tokio::time::sleep(PAUSE).await;
        // The sender lives as long as the directory.
        _ = nodes.changed().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Neighbour;

    #[test]
    fn live_nodes_are_remembered_first() {
        let node = |number: u64| {
            let addresses = vec![SocketAddr::from(([10, 0, 0, number as u8], 6364))];
            let known = Neighbour { rack: naming::Rack::default(), addresses, lives: number != 2, epoch: 1 };
            (NodeId::new(number).unwrap(), known)
        };
        let chosen = |last| {
            let peers = choose(NodeId::FIRST, &(1..=last).map(node).collect());
            peers.keys().map(|id| id.parse::<NodeId>().unwrap().get()).collect::<Vec<_>>()
        };
        assert_eq!(chosen(3), [2, 3]);
        assert_eq!(chosen(20), Vec::from_iter(3..=10));
    }
}
