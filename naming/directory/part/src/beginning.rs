//! Whether a node with a new store may take part: it asks others what they know of it, and its server decides.
//!
//! Why it must ask, and what the answers mean, is in [`naming_directory_server::beginning`].

use std::sync::Arc;
use std::time::Duration;

use naming::NodeId;
use naming_directory_server::{Begin, Waiting};

use crate::config::Config;
use crate::{Directory, peers};

/// Between two rounds of questions.
const PAUSE: Duration = Duration::from_millis(500);
/// The same for a node that waits to be added, perhaps for days.
const JOINING: Duration = Duration::from_secs(2);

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

/// Asks until the node takes part. If it must not, its server ends.
pub(super) async fn keep(directory: Arc<Directory>) {
    let mut said = None;
    loop {
        let Some(waiting) = directory.waiting.borrow().clone() else { break };
        // A single founder would take its peers for silent, and found a second directory.
        if !waiting.ask.is_empty() && directory.unconnected().is_some() {
            tokio::time::sleep(PAUSE).await;
            continue;
        }
        if !waiting.text.is_empty() && said.as_ref() != Some(&waiting.text) {
            tracing::warn!("the node has no part in the directory yet: {}", waiting.text);
            said = Some(waiting.text);
        }
        let answers = directory.client.describe_all(waiting.ask).await;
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

/// Waits until the node takes part, or may be added: before that, others are not to take it for one that lives.
pub(super) async fn known(directory: &Directory) {
    let known = |waiting: &Option<Waiting>| waiting.as_ref().is_none_or(|waiting| waiting.joins);
    // The sender lives as long as the directory.
    _ = directory.waiting.subscribe().wait_for(known).await;
}
