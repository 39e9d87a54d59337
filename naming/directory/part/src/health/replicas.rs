//! Finds out why this node's own replicas do not work. The node goes on as a client of the directory meanwhile.

use std::sync::Arc;

use naming_directory_client::ShardId;
use naming_directory_server::Ended;
use tokio::time::sleep;

use super::PAUSE;
use super::diagnosis::{Cause, Fault};
use crate::Directory;

impl Directory {
    /// Returns a fault while the node's server does not run.
    pub(super) fn server_fault(&self) -> Option<Fault> {
        match self.server.end() {
            Some(Ended::Refused(refused)) => Some(Cause::Barred.fault(refused.to_string())),
            Some(Ended::Panicked(panicked)) => Some(Cause::Store.fault(panicked.to_string())),
            None => self.server.disk_failure().map(|failure| Cause::Store.fault(failure)),
        }
    }

    /// Returns a fault for the first replica that has stopped while the others run.
    pub(crate) fn failed_replica_fault(&self) -> Option<String> {
        let replicas = self.replicas.borrow();
        let failed = replicas.iter().find(|replica| !replica.failure.is_empty())?;
        Some(format!(
            "this node's replica of shard {} has stopped: {}; `smartswitch directory remove-node {}` removes its replicas",
            ShardId(failed.shard),
            failed.failure,
            self.node
        ))
    }

    /// Names the disk of the node's replicas while its syncs are slow.
    pub(crate) fn slow_disk_note(&self) -> Option<String> {
        if self.replicas.borrow().is_empty() {
            return None;
        }
        Some(format!(
            "a sync of {} takes {} ms, which delays elections and each change of the directory; give `data` in [node] a faster or \
             less busy disk",
            self.server.path().display(),
            self.server.slow_sync()?.as_millis()
        ))
    }
}

/// Turns failures that the server retries by itself into faults, if they recur. Runs for as long as the node does.
pub(crate) async fn keep(directory: Arc<Directory>) {
    let counters = directory.server.counters();
    let read = || {
        let transferred = counters.snapshots_sent.get() + counters.snapshots_received.get();
        [counters.lives_failed.get(), counters.snapshots_failed.get(), transferred]
    };
    let mut before = read();
    loop {
        sleep(PAUSE).await;
        let now = read();
        let [has_store_failed, has_transfer_failed, has_transferred] =
            [0, 1, 2].map(|index| now[index] > before[index]);
        before = now;
        if has_store_failed {
            let path = directory.server.path().display();
            let fault =
                format!("writing to {path} fails; check `df` and `dmesg`, and the error in this node's log");
            directory.retries.fail("store", fault);
        }
        if has_transferred {
            directory.retries.succeed("snapshots");
        } else if has_transfer_failed {
            let fault = "snapshots of the directory do not arrive, so a replica stays behind; the log names the reason; check \
                         the network between the members, and their disks";
            directory.retries.fail("snapshots", fault.to_owned());
        }
    }
}
