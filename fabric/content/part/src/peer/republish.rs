//! Publishes the disk again if the directory has lost this node's copies.
//!
//! The node publishes one *marker* beside its copies: `/published/NODE/DIRECTORY/NUMBER`, with a random number. Each drive remembers the
//! marker under which its chunks were published. A new or restored directory has no marker with its own identity, and the removal of a
//! node retires the marker with the copies. The node then draws a new marker, which matches no drive.

use std::sync::Arc;
use std::time::Duration;

use fabric_content::Content;
use fabric_store::Store;
use naming::{Component, Digest, Name};
use naming_directory_client::client::Copy;
use naming_directory_part::Directory;
use naming_directory_transport::wire::Freshness;
use node_part::BoxError;
use tokio::time::{sleep, timeout};

use super::neighbours::copies;

/// The time between two checks while the registration lasts. A drive may have been bypassed at the last check.
const CHECK: Duration = Duration::from_secs(60);
/// Minimum delay before a check. A batch that the old directory has acknowledged is marked on the disk within this time.
const MIN_DELAY: Duration = Duration::from_secs(1);
/// Each known node adds this much to the range of the random delay, so that a fleet does not publish all at once.
const JITTER_PER_NODE: Duration = Duration::from_millis(100);

/// Checks the marker after each registration. Never returns.
pub(crate) async fn keep(directory: Arc<Directory>, content: Content, store: Store) {
    content.may_publish().await;
    store.loaded().await;
    let mut registrations = directory.epoch();
    // A new disk has nothing that was published before this run's first registration.
    let mut is_published = store.is_new();
    while let Some(epoch) = registrations.wait_for(Option::is_some).await.ok().and_then(|epoch| *epoch) {
        let jitter = CHECK.min(JITTER_PER_NODE * directory.nodes().borrow().len() as u32);
        match marker(&directory, epoch).await {
            Ok(marker) => {
                if is_published {
                    store.set_publication(&marker).await;
                } else {
                    sleep(MIN_DELAY + jitter.mul_f64(fastrand::f64())).await;
                    store.republish_under(&marker).await;
                }
                _ = timeout(CHECK, registrations.changed()).await;
            }
            Err(error) => {
                tracing::debug!(%error, "the directory does not report whether it has this node's copies");
                sleep(MIN_DELAY + jitter).await;
            }
        }
        is_published = false;
    }
}

/// Returns this node's marker in the directory, and publishes one if there is none.
async fn marker(directory: &Directory, epoch: u64) -> Result<Name, BoxError> {
    let (client, node) = (directory.client(), directory.node());
    let identity = directory.identity().borrow().ok_or("the node has reached no directory yet")?;
    let parts =
        ["published".to_owned(), node.to_string(), identity.to_string(), fastrand::u64(..).to_string()];
    let new = Name::of(parts.iter().map(|part| Component::generic(part.as_bytes())))?;
    let listed = copies(client.list(new.as_name().prefix(2), Freshness::Linearizable).await?.0);
    let listed: Vec<Name> = listed.into_iter().map(|(name, _)| name).collect();
    if let Some(current) = listed.iter().find(|name| name.as_name().starts_with(new.as_name().prefix(3))) {
        return Ok(current.clone());
    }
    client.withdraw(node, listed).await?;
    let copy = Copy { name: new.clone(), digest: Digest::of(&[]), length: 0 };
    if client.publish(node, epoch, vec![copy]).await?.refused > 0 {
        return Err("the directory is full".into());
    }
    Ok(new)
}
