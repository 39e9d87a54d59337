//! Applies the newest shared configuration, and shows the result in the node's status.
//!
//! After a start, it opens the [barrier](node_part::barrier) for clients when that configuration is current, or the directory has timed out.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use naming_directory_part::Record;
use node_part::metrics::Metrics;
use node_part::report::{Report, SharedConfig};
use node_part::right::private;
use node_part::status::Status;
use node_part::{BoxError, Draining, Part};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};

use super::{PART, RECORD, history_in, notes};
use crate::reload::Reloader;

/// The pause between two attempts to apply a version that has failed.
const RETRY: Duration = Duration::from_secs(3);
/// Maximum time after the start for which the barrier waits for the directory.
const DIRECTORY_TIMEOUT: Duration = Duration::from_secs(3);

/// The version that a node runs, and how its files differ from it.
pub(crate) struct Standing {
    pub(crate) version: u64,
    /// See [`node_sharing::Merged::overrides`].
    pub(crate) overrides: Vec<String>,
    /// See [`node_sharing::Merged::unapplied`].
    pub(crate) unapplied: Vec<String>,
    pub(crate) failure: Option<Failure>,
}

/// The reason why a node does not have the newest version.
#[derive(PartialEq)]
pub(crate) struct Failure {
    /// The number of that version, if the record could be read.
    pub(crate) version: Option<u64>,
    /// The text for the status, with a remedy.
    pub(crate) fault: String,
    /// False if the attempt had to be undone. Clients would notice each repetition, so the next one waits for a reload.
    pub(crate) may_retry: bool,
}

impl Failure {
    pub(crate) fn unapplied(version: u64, reason: impl Display) -> Self {
        let reason = private(reason);
        let remedy = "Fix that and run `smartswitch reload`, or run `smartswitch config rollback`";
        let fault =
            format!("cannot apply shared version {version}, and keeps its configuration: {reason}. {remedy}");
        Self { version: Some(version), fault, may_retry: true }
    }

    pub(crate) fn unsaved(version: u64, reason: impl Display) -> Self {
        let fault = format!(
            "cannot store shared version {version} for the next start: {reason}. Check the data folder's disk"
        );
        Self { version: Some(version), fault, may_retry: true }
    }
}

/// Adds the shared configuration to the status. Returns the task that follows the record.
pub(crate) fn start(reloader: Arc<Reloader>) -> impl Future<Output = ()> {
    let (standing, shown) = watch::channel(reloader.standing(None));
    reloader.registry.add(PART, &(Arc::new(StandingPart(shown)) as Arc<dyn Part>));
    follow(reloader, standing)
}

async fn follow(reloader: Arc<Reloader>, standing: watch::Sender<Standing>) {
    if !reloader.has_file() {
        return reloader.barrier.open();
    }
    let Some(directory) = reloader.directory() else {
        return reloader.barrier.open();
    };
    let (mut records, mut reloaded) = (directory.records().watch(), reloader.reloaded.subscribe());
    let mut is_current = directory.records().is_current();
    let deadline = Instant::now() + DIRECTORY_TIMEOUT;
    loop {
        // The flag is read first, so the record is at least as recent.
        let may_open = *is_current.borrow() || Instant::now() >= deadline;
        let record = records.borrow_and_update().get(RECORD).cloned();
        let (node, newest) = (Arc::clone(&reloader), record.clone());
        // After a panic, which is in the log, the next version may still succeed.
        if let Ok(new) = spawn_blocking(move || node.standing(apply(&node, newest.as_ref()).err())).await {
            if let Some(failure) = new.failure.as_ref().filter(|_| new.failure != standing.borrow().failure) {
                tracing::error!(part = PART, "{}", failure.fault);
            }
            standing.send_replace(new);
        }
        if may_open {
            reloader.barrier.open();
        }
        let may_retry = standing.borrow().failure.as_ref().is_some_and(|failure| failure.may_retry);
        tokio::select! {
            Ok(_) = records.wait_for(|records| records.get(RECORD) != record.as_ref()) => {}
            _ = reloaded.changed() => {}
            _ = timeout_at(deadline, is_current.wait_for(|is_current| *is_current)), if !reloader.barrier.is_open() => {}
            () = tokio::time::sleep(RETRY), if may_retry => {}
        }
    }
}

/// Applies the newest version. Without a record the node keeps what it has, because its mirror may only have been lost.
fn apply(reloader: &Reloader, record: Option<&Record>) -> Result<(), Failure> {
    if record.is_none() {
        return Ok(());
    }
    match history_in(record) {
        Ok(history) => reloader.apply_shared(history.newest()),
        Err(refusal) => Err(Failure { version: None, fault: refusal.to_string(), may_retry: false }),
    }
}

/// Shows a [`Standing`] among the node's parts.
struct StandingPart(watch::Receiver<Standing>);

impl StandingPart {
    fn summary(&self) -> SharedConfig {
        let Standing { version, overrides, failure, .. } = &*self.0.borrow();
        let failed = failure.as_ref().and_then(|failure| failure.version);
        SharedConfig { version: *version, failed, overrides: overrides.clone() }
    }
}

impl Part for StandingPart {
    fn serves(&self) -> Vec<String> {
        let Standing { version, unapplied, .. } = &*self.0.borrow();
        Vec::from_iter((*version > 0 || !unapplied.is_empty()).then(|| format!("shared version {version}")))
    }

    fn status(&self, status: &mut Status) {
        status.set(PART, &self.summary());
    }

    fn metrics(&self, _: &mut Metrics) {}

    fn report(&self, report: &mut Report) {
        report.config = Some(self.summary());
    }

    fn faults(&self) -> Vec<String> {
        self.0.borrow().failure.iter().map(|failure| failure.fault.clone()).collect()
    }

    fn notes(&self) -> Vec<String> {
        let Standing { overrides, unapplied, .. } = &*self.0.borrow();
        notes(overrides, unapplied)
    }

    fn run(self: Arc<Self>, _: Draining) -> BoxFuture<'static, Result<(), BoxError>> {
        Box::pin(std::future::ready(Ok(())))
    }
}
