//! Keeps the store in step with the directory that the node follows. [`naming_directory_transport::identity`] has the rules.

use std::collections::BTreeMap;

use naming_directory::{DirectoryId, ShardId};
use naming_directory_transport::identity::{Fence, Membership};

use super::{Driver, End, Shared};
use crate::store::{Loaded, Store, StoreError, replace};

/// Compares a store that was just loaded with the followed directory. Removes the shards that must not run from `loaded`.
pub(super) fn open(
    store: &Store,
    fence: &Fence,
    loaded: &mut BTreeMap<ShardId, Loaded>,
) -> Result<Membership, StoreError> {
    let identity = store.identity();
    let stored = identity.directory.or(identity.begun.then_some(DirectoryId::LEGACY));
    let replicas = stored.filter(|_| loaded.values().any(|shard| shard.state.is_some()));
    let membership = fence.open_store(Membership { followed: identity.successor.or(stored), replicas });
    if membership.is_superseded() {
        loaded.clear();
    } else if replicas.is_none() && stored.is_some() && stored != membership.followed {
        // The store has no names. The terms of its former replicas mean nothing in another directory.
        for shard in std::mem::take(loaded).into_keys().chain(store.retired()?.into_keys()) {
            store.forget(shard, None)?;
        }
        if identity.begun {
            store.record_founders(&BTreeMap::new())?;
        }
    }
    store.record_membership(membership)?;
    Ok(membership)
}

/// Renames the closed store, so that the node can vote in `successor`. After a failure its replicas stay stopped, which the fence reports.
pub(super) fn set_aside(shared: &Shared, successor: DirectoryId) {
    match replace::set_aside(&shared.settings.path, shared.settings.node, successor) {
        Ok(kept) => {
            tracing::warn!(directory = %successor, ?kept, "this node's replicas have been superseded, and are set aside");
            shared.kept_store.send_replace(kept);
        }
        Err(error) => tracing::error!(%error, "cannot set this node's superseded replicas aside"),
    }
}

impl Driver {
    /// Returns the followed directory, if it is a later generation than that of the store's replicas.
    pub(super) fn successor(&self) -> Option<DirectoryId> {
        let replicas = self.membership.replicas?;
        self.membership.followed.filter(|followed| followed.supersedes(replicas))
    }

    /// Returns [`End::Moved`], which restarts the driver, if the node now follows another directory. Waits for the disk only when it
    /// stores the node's first directory id.
    pub(super) fn check_membership(&mut self) -> Result<(), End> {
        let has_replicas = self.replicas.values().any(|replica| !replica.is_empty());
        let membership = self.shared.fence.report(has_replicas).ok_or(End::Moved)?;
        if std::mem::replace(&mut self.membership, membership) != membership {
            self.store.record_membership(membership).map_err(End::Failed)?;
        }
        Ok(())
    }
}
