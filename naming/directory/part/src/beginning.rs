//! Whether a node with a new store may take part: it asks others what they know of it, and its server decides.
//!
//! Why it must ask, and what the answers mean, is in [`naming_directory_server::beginning`].

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use naming::NodeId;
use naming_directory_server::{Begin, Waiting};

use crate::config::Config;
use crate::{Directory, members, peers};

/// Pause before a new node asks the others again what they know of it.
const PAUSE: Duration = Duration::from_millis(500);
/// The same for a node that waits to be added, perhaps for days.
const JOINING: Duration = Duration::from_secs(2);
/// How many nodes that have answered before such a node asks again in a round. A large directory has hundreds of members.
const ASKED_AGAIN: usize = 4;

/// What a node does that has a new store. With nobody to ask it founds: `smartswitch check` warns if others may know it all the
/// same.
pub(super) fn begin(node: NodeId, config: &Config) -> Begin {
    let fabric = config.fabric.as_ref();
    let (founders, peers) = (config.found(node), peers(fabric));
    match founders {
        Some(founders) if peers.is_empty() => Begin::Found(founders),
        founders => Begin::Ask { founders: founders.into_iter().flatten().collect(), peers },
    }
}

/// Asks for each new store: at the start, and whenever the server has set a superseded store aside.
pub(super) async fn keep(directory: Arc<Directory>) {
    let mut kept_store = directory.server.kept_store();
    loop {
        if kept_store.borrow_and_update().is_some() {
            // The server's first reply says whom to ask.
            directory.waiting.send_replace(Some(Waiting { joins: true, ..Waiting::default() }));
        }
        ask(&directory).await;
        if kept_store.changed().await.is_err() {
            return;
        }
    }
}

/// Asks until the node takes part. A refused node keeps asking too, because the refusal may be lifted.
async fn ask(directory: &Directory) {
    let (mut said, mut answered) = (None, VecDeque::new());
    loop {
        let Some(waiting) = directory.waiting.borrow().clone() else { break };
        // A single founder would take its peers for silent, and found a second directory.
        if !waiting.ask.is_empty() && directory.unconnected().is_some() {
            tokio::time::sleep(PAUSE).await;
            continue;
        }
        let is_founding = directory.health.is_founder && !waiting.joins;
        if is_founding && !waiting.text.is_empty() && said.as_ref() != Some(&waiting.text) {
            tracing::warn!("the node has not joined the directory yet: {}", waiting.text);
            said = Some(waiting.text);
        }
        directory.looked_up().await;
        let ask = if waiting.joins { in_turn(waiting.ask, &mut answered) } else { waiting.ask };
        let answers = directory.client.describe_all(ask).await;
        answered.retain(|node| answers.iter().all(|(other, _)| other != node));
        answered.extend(answers.iter().map(|(node, _)| *node));
        let server = Arc::clone(&directory.server);
        let Ok(waiting) = tokio::task::spawn_blocking(move || server.take_answers(answers)).await else {
            return;
        };
        let pause = if waiting.as_ref().is_some_and(|waiting| waiting.joins) { JOINING } else { PAUSE };
        if waiting != Some(Waiting::default()) {
            directory.waiting.send_replace(waiting);
        }
        tokio::time::sleep(pause).await;
    }
    if said.is_some() {
        tracing::info!("the node takes part in the directory");
    }
}

/// Selects the nodes of `ask` that have not `answered`, and the few whose answers are oldest.
fn in_turn(mut ask: BTreeSet<NodeId>, answered: &mut VecDeque<NodeId>) -> BTreeSet<NodeId> {
    answered.drain(..ASKED_AGAIN.min(answered.len()));
    answered.iter().for_each(|node| _ = ask.remove(node));
    ask
}

/// Waits until the node may register. Others must not take it for a live node before it takes part, may be added, or has no server.
pub(super) async fn known(directory: &Directory) {
    let mut waiting = directory.waiting.subscribe();
    tokio::select! {
        // The sender lives as long as the directory.
        _ = waiting.wait_for(|waiting| waiting.as_ref().is_none_or(|waiting| waiting.joins)) => {}
        () = unique_without_server(directory) => {}
    }
}

/// Waits until the node is refused or cannot open its store, and no process has a lease with its id. A clone must not take the
/// registration of its original.
async fn unique_without_server(directory: &Directory) {
    loop {
        let has_no_server = directory.server.end().is_some() || directory.server.disk_failure().is_some();
        if has_no_server && matches!(members::down_at(&directory.client, directory.node).await, Ok(Some(_))) {
            return;
        }
        tokio::time::sleep(JOINING).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_waiting_node_asks_few_of_many_members_again() {
        let nodes = |numbers: std::ops::Range<u64>| numbers.filter_map(NodeId::new);
        let mut answered = nodes(1..100).collect();
        let asked = in_turn(nodes(1..101).collect(), &mut answered);
        assert_eq!(asked, nodes(1..5).chain(nodes(100..101)).collect());
    }
}
