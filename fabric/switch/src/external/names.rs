//! Functions in the directory. A node that runs one publishes a copy of the name `/functions/NAME/RACK`.

use std::time::Duration;

use naming::{Component, Digest, Name, NodeId};
use naming_directory::catalog::{Change, Event};
use naming_directory_client::Cache;
use naming_directory_client::cache::Size;
use naming_directory_client::client::Copy;
use naming_directory_part::Directory;
use node_part::BoxError;

use super::ExternalFunctions;

const PREFIX: &str = "functions";
/// Names that the node knows at most: 16 functions in each of 4096 racks.
const KNOWN: Size = Size { names: 1 << 16, bytes: 16 << 20 };
/// The time between two comparisons of the directory with what runs here.
const PAUSE: Duration = Duration::from_millis(500);

/// A node that runs a function, as the directory lists it.
#[derive(Clone, PartialEq)]
pub(super) struct Place {
    pub(super) function: String,
    pub(super) rack: String,
    pub(super) node: NodeId,
}

impl Place {
    fn of(event: Event) -> Option<Self> {
        let Change::Copy { node, .. } = event.change else { return None };
        let mut parts = event
            .name
            .as_name()
            .components()
            .skip(1)
            .map(|part| String::from_utf8_lossy(part.value()).into_owned());
        Some(Self { function: parts.next()?, rack: parts.next()?, node })
    }

    fn name(&self) -> Result<Name, BoxError> {
        name(&[PREFIX, &self.function, &self.rack])
    }
}

fn name(parts: &[&str]) -> Result<Name, BoxError> {
    Ok(Name::of(parts.iter().map(|part| Component::generic(part.as_bytes())))?)
}

/// Publishes the functions that answer on this node, and follows those of all nodes. Never ends.
pub(super) async fn keep(part: &ExternalFunctions, directory: &Directory) {
    let mut cache = None;
    loop {
        if let Err(error) = compare(part, directory, &mut cache).await {
            tracing::debug!(%error, "the directory does not report where functions run");
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn compare(
    part: &ExternalFunctions,
    directory: &Directory,
    cache: &mut Option<Cache>,
) -> Result<(), BoxError> {
    let (client, node, prefix) = (directory.client(), directory.node(), name(&[PREFIX])?);
    let cache = match cache {
        Some(cache) => cache,
        None => cache.insert(client.cache(prefix.clone(), KNOWN).await?),
    };
    let listed: Vec<Place> = cache.list(prefix.as_name())?.into_iter().filter_map(Place::of).collect();
    let lives = |place: &&Place| directory.nodes().borrow().get(&place.node).is_some_and(|node| node.lives);
    part.others().places = listed.iter().filter(lives).cloned().collect();

    let running = part.workers.chain.functions.iter().filter(|function| function.runs_here());
    let own: Vec<Place> = running
        .map(|function| Place { function: function.name.clone(), rack: part.rack.clone(), node })
        .collect();
    let epoch = directory.epoch().borrow().ok_or("this node is not registered yet")?;
    for new in own.iter().filter(|place| !listed.contains(place)) {
        client
            .publish(node, epoch, vec![Copy { name: new.name()?, digest: Digest::of(&[]), length: 0 }])
            .await?;
    }
    for gone in listed.iter().filter(|place| place.node == node && !own.contains(place)) {
        client.withdraw(node, vec![gone.name()?]).await?;
    }
    Ok(())
}
