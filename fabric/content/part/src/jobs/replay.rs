//! Executes the purges of the fleet's [`JobLog`] that this node has not got as orders, and opens the
//! [purge barrier](crate::peer::purge_barrier).

use std::time::Duration;

use fabric_content::job_log::{Cursor, EVERYTHING, JobLog};
use fabric_web::purge::PurgeTiming;
use node_part::barrier::Barrier;
use node_part::right::private;
use tokio::sync::{SetOnce, watch};
use tokio::time::{sleep, timeout};

use super::outside::Log;
use super::{Jobs, log};

/// Maximum time for which requests wait for the replay, once the directory has answered.
const REPLAY_WAIT: Duration = Duration::from_secs(30);
/// The pause before a failed purge is repeated.
const RETRY: Duration = Duration::from_secs(2);
/// The polling interval for the directory's list of origins.
const POLL: Duration = Duration::from_millis(20);

pub(super) struct Replay {
    barrier: Barrier,
    /// Set when the purges of a current log have been executed for the first time, or when purges are deferred.
    caught_up: SetOnce<()>,
    /// The latest current log whose purges are executed. Pins are taken from it, so that no earlier purge removes them.
    pub(super) replayed: watch::Sender<JobLog>,
    purge_fault: watch::Sender<Option<String>>,
    pub(super) pin_fault: watch::Sender<Option<String>>,
}

impl Replay {
    pub(super) fn new(barrier: Barrier) -> Self {
        let (replayed, purge_fault, pin_fault) = Default::default();
        Self { barrier, caught_up: SetOnce::new(), replayed, purge_fault, pin_fault }
    }
}

impl Jobs {
    /// Returns the reasons why a missed purge or pin is not executed.
    pub(crate) fn faults(&self) -> impl Iterator<Item = String> {
        let Replay { purge_fault, pin_fault, .. } = &self.replay;
        [purge_fault, pin_fault].into_iter().filter_map(|fault| fault.borrow().clone())
    }

    /// Executes the purges of the log, and lets requests pass. Returns only if the node has no directory.
    pub(super) async fn follow_log(&self, has_disks: bool) {
        let Some(records) = self.outside.log.as_deref() else { return self.web.purges.open() };
        tokio::join!(self.admit_requests(records, has_disks), self.replay_purges(records));
    }

    /// Lets requests pass when the node's barrier has opened, and the replay is done, needless, impossible or too slow.
    async fn admit_requests(&self, records: &dyn Log, has_disks: bool) {
        let Replay { barrier, caught_up, .. } = &self.replay;
        barrier.for_lists(&["origin"]).opened().await;
        let may_have_missed_purges = has_disks && records.has_fabric();
        if may_have_missed_purges {
            barrier.opened().await;
            if *records.is_current().borrow() {
                _ = timeout(REPLAY_WAIT, caught_up.wait()).await;
            }
        }
        self.web.purges.open();
    }

    async fn replay_purges(&self, records: &dyn Log) {
        let (mut all, mut is_current) = (records.watch(), records.is_current());
        let mut cursor = records.load_cursor().await;
        loop {
            let is_behind = |log: JobLog| !log.purges_after(&cursor, self.node).is_empty();
            let has_purges = !cursor.failed.is_empty() || log::read(&all.borrow()).is_ok_and(is_behind);
            let timing =
                if self.replay.caught_up.initialized() { PurgeTiming::Live } else { PurgeTiming::Replayed };
            let mut deferral = None;
            if has_purges && self.outside.store.is_loading() {
                // Requests wait only for purges that the node has missed before its start. The command of a later purge waits itself.
                if !self.replay.caught_up.initialized() {
                    deferral = Some(self.web.purges.defer());
                    _ = self.replay.caught_up.set(());
                }
                self.await_drives().await;
            }
            // The flag is read first, so the log is at least as recent.
            let was_current = *is_current.borrow_and_update();
            let log = log::read(&all.borrow_and_update());
            let fault = match log {
                Ok(log) => {
                    self.catch_up(records, &log, &mut cursor, timing).await;
                    if was_current && *self.replay.replayed.borrow() != log {
                        self.replay.replayed.send_replace(log);
                    }
                    let fault = |path: &String| {
                        format!(
                            "the purge of {} waits for a drive; repair it, or remove it from `disk`",
                            private(path.escape_debug())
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
    async fn catch_up(&self, records: &dyn Log, log: &JobLog, cursor: &mut Cursor, timing: PurgeTiming) {
        if timing == PurgeTiming::Replayed {
            self.web.purges.require(log.last());
        }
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
        if self.outside.store.all_drives_work() {
            due.extend(cursor.failed.drain(..).map(|path| (0, path)));
        }
        // The cache keys of another node's origin follow from the directory's list of origins.
        while !due.is_empty() && self.outside.origins.awaits_list() {
            sleep(POLL).await;
        }
        for (id, path) in due {
            let is_done = match path.as_str() {
                EVERYTHING => self.purge_everything(timing).await,
                path => self.purge_once(id, path, timing).await.is_ok(),
            };
            if !is_done {
                cursor.note_failure(path);
            }
        }
        cursor.advance(log);
        self.web.purges.set_executed(log.last());
        if *cursor != before
            && let Err(error) = records.save_cursor(cursor).await
        {
            tracing::warn!(%error, "the position in the log of purges is not saved; the next start repeats these purges");
        }
    }
}
