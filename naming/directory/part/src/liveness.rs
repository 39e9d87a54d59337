//! The node's own registration, kept alive: by it others know where the node is, and that it lives.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use naming::Location;
use naming_directory::catalog;
pub(super) use naming_directory_client::client::LEASE;
use naming_directory_client::client::Liveness;
use node_budget::unix_time;
use tokio::time::Instant;

use crate::{Directory, DirectoryId, beginning};

/// How long the first registration waits for DNS.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// A node's own registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Registration {
    /// The directory in which the node is registered.
    pub directory: Option<DirectoryId>,
    /// The number of the registration. Rises with each start, but may fall in a new directory.
    pub epoch: u64,
    /// The time before which the directory does not give the node up.
    pub until: Instant,
    /// The time by which all registrations have ended in a directory that this one may have replaced.
    pub exclusive_from: Instant,
}

/// Registers, renews, and registers again if that was lost or the node has another address, for as long as it runs.
pub(super) async fn keep(directory: Arc<Directory>) {
    beginning::known(&directory).await;
    _ = tokio::time::timeout(LOOKUP_TIMEOUT, directory.looked_up()).await;
    let (client, mut resolved) = (&directory.client, directory.addresses.subscribe());
    // What no other start of the node has.
    let incarnation = catalog::incarnation(RandomState::new().build_hasher().finish());
    let first_registration = OnceLock::new();
    loop {
        let addresses = resolved.borrow_and_update().own.clone();
        let location = Location { node: directory.node, rack: directory.rack.clone(), addresses };
        let registered = |epoch| {
            tracing::info!(node = %location.node, epoch, "registered in the directory");
            directory.epoch.send_replace(Some(epoch));
        };
        let exclusive_from = OnceLock::new();
        let extended = |liveness: &Liveness| {
            let followed = directory.server.fence().followed();
            let registered_for = first_registration.get_or_init(Instant::now).elapsed();
            let age = match followed {
                Some(id) if id.is_restored() => time_since_restore(id),
                _ if directory.may_found => registered_for,
                _ => Duration::MAX,
            };
            directory.registration.send_replace(Some(Registration {
                directory: followed,
                epoch: liveness.epoch(),
                until: liveness.until(),
                exclusive_from: *exclusive_from.get_or_init(|| Instant::now() + LEASE.saturating_sub(age)),
            }));
        };
        tokio::select! {
            biased;
            // The epoch and the lease mean nothing in another directory.
            () = client.replaced() => {
                directory.epoch.send_replace(None);
                directory.registration.send_replace(None);
            }
            () = client.stay_registered(&location, incarnation, LEASE, registered, extended) => {}
            Ok(()) = resolved.changed() => {}
        }
    }
}

/// Returns the age of a restored directory, whose generation is the time of the restore.
fn time_since_restore(directory: DirectoryId) -> Duration {
    unix_time(SystemTime::now()).saturating_sub(Duration::from_millis(directory.generation))
}
