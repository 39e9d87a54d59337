//! Executes the purges and pins of the fleet's [`JobLog`] that this node has not got as orders.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use fabric_content::job_log::{Cursor, EVERYTHING, JobLog, MissedPin};
use fabric_quic::pki::files::{self, Readers};
use naming_directory_part::Records;
use node_part::BoxError;
use node_part::barrier::Barrier;
use prost::Message as _;
use tokio::sync::{SetOnce, mpsc, watch};
use tokio::time::{sleep, timeout};

use super::{Order, Report, log};
use crate::ContentPart;

/// Maximum time for which requests wait for the replay, once the directory has answered.
const REPLAY_WAIT: Duration = Duration::from_secs(30);
/// The pause before a failed purge is repeated, and the first such pause for a pin.
const RETRY: Duration = Duration::from_secs(2);
/// The polling interval for the directory's list of origins.
const POLL: Duration = Duration::from_millis(20);
/// The longest pause before a failed pin is repeated.
const MAX_PIN_RETRY: Duration = Duration::from_secs(600);

pub(crate) struct Replay {
    /// The file with the node's [`Cursor`].
    path: PathBuf,
    barrier: Barrier,
    /// Set when the purges of a current log have been executed for the first time, or when purges are deferred.
    caught_up: SetOnce<()>,
    /// The latest current log whose purges are executed. Pins are taken from it, so that no earlier purge removes them.
    replayed: watch::Sender<JobLog>,
    purge_fault: watch::Sender<Option<String>>,
    pin_fault: watch::Sender<Option<String>>,
}

impl Replay {
    /// A node without `data` has no directory, and so replays nothing.
    pub(crate) fn new(data: Option<PathBuf>, barrier: Barrier) -> Self {
        let (replayed, purge_fault, pin_fault) = Default::default();
        let path = data.unwrap_or_default().join("purged");
        Self { path, barrier, caught_up: SetOnce::new(), replayed, purge_fault, pin_fault }
    }

    pub(crate) fn faults(&self) -> impl Iterator<Item = String> {
        [&self.purge_fault, &self.pin_fault].into_iter().filter_map(|fault| fault.borrow().clone())
    }

    /// Reads the cursor. Without a valid one the node replays the whole log, which costs only cached files.
    async fn load(&self) -> Cursor {
        let path = self.path.clone();
        let read = move || Cursor::decode(&std::fs::read(path).ok()?[..]).ok();
        tokio::task::spawn_blocking(read).await.ok().flatten().unwrap_or_default()
    }

    async fn save(&self, cursor: &Cursor) -> Result<(), BoxError> {
        let (path, bytes) = (self.path.clone(), cursor.encode_to_vec());
        Ok(tokio::task::spawn_blocking(move || files::replace(&path, &bytes, Readers::Owner)).await??)
    }
}

impl ContentPart {
    /// Follows the log for as long as the part runs.
    pub(crate) async fn follow_log(self: Arc<Self>) {
        let Some(directory) = &self.directory else { return self.neighbours.purges.open() };
        let records = directory.records();
        tokio::join!(self.admit_requests(records), self.replay_purges(records), self.replay_pins());
    }

    /// Lets requests pass when the node's barrier has opened, and the replay is done, needless, impossible or too slow.
    async fn admit_requests(&self, records: &Records) {
        let Replay { barrier, caught_up, .. } = &self.replay;
        barrier.for_lists(&["origin"]).opened().await;
        let may_have_missed_purges = !self.config.disks.is_empty() && self.neighbours.endpoint().is_ok();
        if may_have_missed_purges {
            barrier.opened().await;
            if *records.is_current().borrow() {
                _ = timeout(REPLAY_WAIT, caught_up.wait()).await;
            }
        }
        self.neighbours.purges.open();
    }

    async fn replay_purges(&self, records: &Records) {
        let (mut all, mut is_current) = (records.watch(), records.is_current());
        let mut cursor = self.replay.load().await;
        loop {
            let is_behind = |log: JobLog| !log.purges_after(&cursor, self.node).is_empty();
            let has_purges = !cursor.failed.is_empty() || log::read(&all.borrow()).is_ok_and(is_behind);
            let mut deferral = None;
            if has_purges && self.store.is_loading() {
                // Requests wait only for purges that the node has missed before its start. The command of a later purge waits itself.
                if !self.replay.caught_up.initialized() {
                    deferral = Some(self.neighbours.purges.defer());
                    _ = self.replay.caught_up.set(());
                }
                self.await_drives().await;
            }
            // The flag is read first, so the log is at least as recent.
            let was_current = *is_current.borrow_and_update();
            let log = log::read(&all.borrow_and_update());
            let fault = match log {
                Ok(log) => {
                    self.catch_up(&log, &mut cursor).await;
                    if was_current && *self.replay.replayed.borrow() != log {
                        self.replay.replayed.send_replace(log);
                    }
                    let fault = |path: &String| {
                        format!(
                            "the purge of {} waits for a drive; repair it, or remove it from `disk`",
                            path.escape_debug()
                        )
                    };
                    cursor.failed.first().map(fault)
                }
                Err(fault) => Some(fault.to_owned()),
            };
            drop(deferral);
            self.replay.purge_fault.send_replace(fault);
            if was_current {
                _ = self.replay.caught_up.set(());
            }
            tokio::select! {
                _ = all.changed() => {}
                _ = is_current.changed() => {}
                () = sleep(RETRY), if !cursor.failed.is_empty() => {}
            }
        }
    }

    /// Executes the purges behind the cursor, and repeats failed ones once all drives work.
    async fn catch_up(&self, log: &JobLog, cursor: &mut Cursor) {
        let before = cursor.clone();
        let mut due = Vec::from_iter(
            log.purges_after(cursor, self.node).into_iter().map(|purge| (purge.id, purge.path)),
        );
        for (_, path) in due.iter().filter(|(id, _)| *id == 0) {
            tracing::info!(
                path,
                "this node has missed more purges than the log keeps, so it drops all files below this path"
            );
        }
        if self.store.status().drives.iter().all(|drive| drive.bypassed.is_none()) {
            due.extend(cursor.failed.drain(..).map(|path| (0, path)));
        }
        // The cache keys of another node's origin follow from the directory's list of origins.
        while !due.is_empty() && self.neighbours.is_waiting() && !self.files.is_cut_off() {
            sleep(POLL).await;
        }
        for (id, path) in due {
            let is_done = match path.as_str() {
                EVERYTHING => self.purge_everything().await,
                path => self.purge_once(id, path).await.is_ok(),
            };
            if !is_done {
                cursor.note_failure(path);
            }
        }
        cursor.advance(log);
        self.neighbours.purges.set_executed(log.last());
        if *cursor != before
            && let Err(error) = self.replay.save(cursor).await
        {
            tracing::warn!(%error, "the position in the log of purges is not saved; the next start repeats these purges");
        }
    }

    /// Fetches and pins the files that wait for this node, one at a time, and then takes the node off their entries.
    async fn replay_pins(&self) {
        let (mut replayed, mut pause) = (self.replay.replayed.subscribe(), RETRY);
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
            self.replay.pin_fault.send_replace(fault.filter(|_| pause > RETRY));
            let acknowledge = |log: &mut JobLog| {
                log.remove_pins(|pin, node| node == self.node.get() && done.contains(&pin.id));
                Ok(())
            };
            if !done.is_empty()
                && let Err(error) = self.update_log(acknowledge).await
            {
                tracing::debug!(%error, "executed pins stay in the log for now");
            }
            let tried = own(&log);
            let has_changed = timeout(pause, replayed.wait_for(|log| own(log) != tried)).await.is_ok();
            pause = if has_changed { RETRY } else { MAX_PIN_RETRY.min(pause * 2) };
        }
    }

    /// Executes a pin for the rest of its time. A purge that cancels it meanwhile stops the download.
    async fn replay_pin(&self, pin: &MissedPin) -> Result<(), BoxError> {
        let pin_s = pin.until_s.saturating_sub(log::now_s());
        if pin_s == 0 || self.config.disks.is_empty() {
            return Ok(());
        }
        let order = Order { path: pin.path.clone(), headers: pin.headers.clone(), pin_s, ..Order::default() };
        let (mut report, (reports, mut unread)) = (Report::default(), mpsc::channel(1));
        let mut replayed = self.replay.replayed.subscribe();
        let cancelled =
            async { _ = replayed.wait_for(|log| log.pins_for(self.node).all(|own| own.id != pin.id)).await };
        tokio::select! {
            biased;
            () = cancelled => Ok(()),
            outcome = self.prefetch(&order, &mut report, &reports) => outcome,
            () = async { while unread.recv().await.is_some() {} } => Ok(()),
        }
    }

    fn pin_fault(&self, pin: &MissedPin, error: &BoxError) -> String {
        let (path, node) = (pin.path.escape_debug(), self.node);
        format!(
            "the missed pin of {path} fails: {error}; correct that, or cancel it with `smartswitch forget PATH --nodes {node}`"
        )
    }
}
