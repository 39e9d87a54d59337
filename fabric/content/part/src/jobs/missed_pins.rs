//! Executes the pins of the fleet's [`JobLog`] that this node has not got as orders.

use std::collections::BTreeSet;
use std::time::Duration;

use fabric_content::job_log::{JobLog, MissedPin};
use node_part::BoxError;
use node_part::right::private;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::order::FileRequest;
use super::{Dispatcher, Report, log};

/// The first pause before a failed pin is repeated.
const FIRST_RETRY: Duration = Duration::from_secs(2);
/// The longest pause before a failed pin is repeated.
const MAX_RETRY: Duration = Duration::from_secs(600);

impl Dispatcher {
    /// Fetches and pins the files that wait for this node, one at a time, and then takes the node off their entries.
    pub(super) async fn replay_pins(&self) {
        if self.directory.is_none() {
            return;
        }
        let (mut replayed, mut pause) = (self.jobs.replay.replayed.subscribe(), FIRST_RETRY);
        let own = |log: &JobLog| Vec::from_iter(log.pins_for(self.node).map(|pin| pin.id));
        loop {
            let log = replayed.borrow().clone();
            let (mut done, mut fault) = (BTreeSet::new(), None);
            for pin in log.pins_for(self.node) {
                match self.replay_pin(pin).await {
                    Ok(()) => _ = done.insert(pin.id),
                    Err(error) => fault = Some(self.pin_fault(pin, &error)),
                }
            }
            // The first attempt may come before the node knows its peers and their origins.
            self.jobs.replay.pin_fault.send_replace(fault.filter(|_| pause > FIRST_RETRY));
            let acknowledge = |log: &mut JobLog| {
                log.remove_pins(|pin, node| node == self.node.get() && done.contains(&pin.id));
                Ok(())
            };
            if !done.is_empty()
                && let Err(error) = self.jobs.update_log(acknowledge).await
            {
                tracing::debug!(%error, "executed pins stay in the log for now");
            }
            let tried = own(&log);
            let has_changed = timeout(pause, replayed.wait_for(|log| own(log) != tried)).await.is_ok();
            pause = if has_changed { FIRST_RETRY } else { MAX_RETRY.min(pause * 2) };
        }
    }

    /// Executes a pin for the rest of its time. A purge that cancels it meanwhile stops the download.
    async fn replay_pin(&self, pin: &MissedPin) -> Result<(), BoxError> {
        let pin_s = pin.until_s.saturating_sub(log::now_s());
        if pin_s == 0 || !self.has_disks {
            return Ok(());
        }
        let file = FileRequest { path: pin.path.clone(), headers: pin.headers.clone() };
        let (mut report, (reports, mut unread)) = (Report::default(), mpsc::channel(1));
        let mut replayed = self.jobs.replay.replayed.subscribe();
        let cancelled =
            async { _ = replayed.wait_for(|log| log.pins_for(self.node).all(|own| own.id != pin.id)).await };
        tokio::select! {
            biased;
            () = cancelled => Ok(()),
            outcome = self.prefetcher.prefetch(&file, Some(Duration::from_secs(pin_s)), &mut report, &reports) => outcome,
            () = async { while unread.recv().await.is_some() {} } => Ok(()),
        }
    }

    fn pin_fault(&self, pin: &MissedPin, error: &BoxError) -> String {
        let path = private(pin.path.escape_debug());
        let error = private(error);
        let node = self.node;
        format!(
            "the missed pin of {path} fails: {error}; correct that, or cancel it with `smartswitch forget PATH --nodes {node}`"
        )
    }
}
