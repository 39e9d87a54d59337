//! A changed configuration for a running node.
//!
//! Reads the file that the node was started with again, and gives it to all parts. Each part takes on what it can without losing a
//! request; other changes wait for a restart, and the report says so. A file with errors changes nothing.

pub mod ask;
mod freeze;
mod shared;
pub(crate) mod socket;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use naming_directory_part::Directory;
use node_part::barrier::Barrier;
use node_part::config::difference::{self, Change, TakesEffect, first_key};
use node_part::config::{Document, File, Problem, Severity, Unreadable};
use node_part::{BoxError, tls};
use node_sharing::{Merged, State};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::admin::rights::Rights;
use crate::certificates;
use crate::config::{self, Config};
use crate::sharing;
use crate::starter::Starter;
use crate::status::Registry;
use crate::telemetry::Log;
pub(crate) use freeze::Frozen;
use shared::Sharing;

/// The keys of the node itself that a reload takes on.
const OWN_KEYS: [&str; 2] = ["admin.token_file", "telemetry.log"];

/// The parts that a reload changes last, because it cannot undo that. Keys that move back to their old servers would have stale values,
/// and a new `[fabric]` cannot be closed.
const IRREVERSIBLE: [&str; 2] = ["memcached", "directory"];

/// The outcome of a reload.
#[derive(Debug, Deserialize, Serialize)]
pub struct Report {
    /// Whether the parts have taken on the new configuration. False for a dry run, and if the file has errors.
    pub applied: bool,
    /// Differences from the configuration in force. For keys that need a restart: from the one that the node was started with.
    pub changes: Vec<Change>,
    /// Errors and warnings of the file.
    pub problems: Vec<Problem>,
    /// How the file differs from the shared configuration, and which effects of applied changes still need a restart.
    #[serde(default)]
    pub notes: Vec<String>,
}

impl Report {
    /// Returns whether the file has no errors.
    pub fn is_good(&self) -> bool {
        !config::has_errors(&self.problems)
    }
}

/// Why nothing was reloaded.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum ReloadError {
    #[error(
        "the node runs without a configuration; start it with `smartswitch run --config FILE` to reload it"
    )]
    NoFile,
    #[error(transparent)]
    Unreadable(#[from] Unreadable),
    #[error("{0}; the node keeps its previous configuration")]
    Part(BoxError),
    #[error("{0}; some other changes may be in force, so reload again once this is fixed")]
    Incomplete(BoxError),
    #[error("an upgrade or a stop is under way, so nothing has changed; reload again after it")]
    Ending,
    #[error("the reload panicked")]
    Panicked,
}

/// Has the configuration in force, and gives it to the parts. Its methods block, and have to be called inside a tokio runtime.
pub(crate) struct Reloader {
    pub(crate) registry: Registry,
    pub(crate) rights: Rights,
    pub(crate) barrier: Barrier,
    /// Changes with each reload.
    pub(crate) reloaded: watch::Sender<()>,
    directory: watch::Receiver<Option<Arc<Directory>>>,
    log: Log,
    path: Option<PathBuf>,
    /// The configuration that the node was started with.
    started: File,
    /// The problems that the start has found.
    first_problems: Vec<Problem>,
    /// Locked during a reload and while a part opens, so that no part misses a change.
    current: Mutex<Current>,
    /// Whether a [`Frozen`] exists.
    is_frozen: AtomicBool,
}

struct Current {
    file: File,
    starter: Starter,
    sharing: Sharing,
}

impl Reloader {
    /// `path` is where `file` was read, unless the node runs without one.
    pub(crate) fn new(
        path: Option<PathBuf>,
        file: File,
        first_problems: Vec<Problem>,
        mut starter: Starter,
        registry: Registry,
        log: Log,
    ) -> Self {
        let sharing =
            Sharing::new(if path.is_some() { sharing::state::load(&file) } else { State::default() });
        let directory = starter.directory();
        let barrier = starter.barrier();
        let current = Mutex::new(Current { file: file.clone(), starter, sharing });
        Self {
            registry,
            rights: Rights::default(),
            barrier,
            reloaded: watch::Sender::default(),
            directory,
            log,
            path,
            started: file,
            first_problems,
            current,
            is_frozen: AtomicBool::new(false),
        }
    }

    fn current(&self) -> MutexGuard<'_, Current> {
        self.current.lock()
    }

    /// Opens the parts for the first time.
    pub(crate) fn start(&self) -> Result<(), BoxError> {
        self.read_files(&self.started);
        self.current().starter.start(&self.started, &self.registry)
    }

    /// Tries again to open the parts that wait.
    pub(crate) fn retry(&self) {
        let current = &mut *self.current();
        if !self.is_ending(current) {
            current.starter.retry(&current.file, &self.registry);
        }
    }

    /// Reads the certificates and the token of the configuration in force again.
    pub(crate) fn renew(&self) {
        self.read_files(&self.current().file);
    }

    fn read_files(&self, file: &File) {
        let document = file.document();
        self.rights.read_token(Config::read(&document).admin.token_file.as_deref());
        for error in tls::renew_all() {
            tracing::warn!(%error, "reloading a certificate failed; the old one stays in use");
        }
        let certificates = certificates::read(&document);
        *self.registry.certificates() = certificates;
    }

    /// Reads the file again and, unless it is a `dry_run`, gives it to the parts.
    pub(crate) async fn reload(self: Arc<Self>, dry_run: bool) -> Result<Report, ReloadError> {
        tokio::task::spawn_blocking(move || self.reload_now(dry_run))
            .await
            .map_err(|_| ReloadError::Panicked)?
    }

    fn reload_now(&self, dry_run: bool) -> Result<Report, ReloadError> {
        let mut current = self.current();
        if self.is_ending(&current) {
            return Err(ReloadError::Ending);
        }
        let Merged { file, overrides, unapplied } = current.sharing.state.merge(&self.read_local()?, None);
        let mut notes = sharing::notes(&overrides, &unapplied);
        let problems = self.check(&file);
        if config::has_errors(&problems) {
            return Ok(Report { applied: false, changes: Vec::new(), problems, notes });
        }
        let document = file.document();
        let changes = self.changes(&current, &document);
        notes.extend(self.registry.parts().iter().flat_map(|part| part.reload_notes(&document)));
        if !dry_run {
            self.reload_parts(&current.file.document(), &document)?;
            self.read_files(&file);
            if changes.iter().any(|change| change.path == "telemetry.log") {
                self.log.set(&Config::read(&document).telemetry.log);
            }
            current.file = file.clone();
            current.sharing.marked = None;
            current.starter.retry(&file, &self.registry);
            self.reloaded.send_replace(());
            changes.iter().for_each(|change| tracing::info!("{change}"));
            notes.iter().for_each(|note| tracing::info!("{note}"));
            tracing::info!(changes = changes.len(), "the configuration is reloaded");
        }
        Ok(Report { applied: !dry_run, changes, problems, notes })
    }

    /// Gives the parts a new configuration. If one fails, those before it get the old one back.
    fn reload_parts(&self, old: &Document<'_>, new: &Document<'_>) -> Result<(), ReloadError> {
        let mut parts = self.registry.named_parts();
        parts.sort_by_key(|(name, _)| IRREVERSIBLE.contains(name));
        for (done, (_, part)) in parts.iter().enumerate() {
            let Err(error) = part.reload(new) else { continue };
            let mut is_undone = true;
            for (name, earlier) in &parts[..done] {
                if IRREVERSIBLE.contains(name) {
                    is_undone = false;
                } else if let Err(error) = earlier.reload(old) {
                    tracing::error!(%error, "a part cannot return to its previous configuration");
                    is_undone = false;
                }
            }
            return Err(if is_undone { ReloadError::Part(error) } else { ReloadError::Incomplete(error) });
        }
        Ok(())
    }

    /// Returns the configuration in force.
    pub(crate) fn file_in_force(&self) -> File {
        self.current().file.clone()
    }

    /// Returns the messages of the problems that parts have already.
    pub(crate) fn known_problems(&self) -> Vec<String> {
        let mut troubles: Vec<String> = self
            .registry
            .describe()
            .into_iter()
            .filter(|part| part.name != sharing::PART)
            .flat_map(|part| part.troubles.into_iter().chain(part.faults))
            .collect();
        if !troubles.is_empty() {
            // A part may name a problem of the start in other words than the check does.
            troubles.extend(self.first_problems.iter().map(|first| first.message.clone()));
        }
        troubles
    }

    /// Returns the problems of a file. An error that a part already waits with is only a warning: it must not hold up other changes.
    fn check(&self, file: &File) -> Vec<Problem> {
        let known = self.known_problems();
        let mut problems = config::check(file);
        for problem in &mut problems {
            if known.iter().any(|known| known.contains(&problem.message)) {
                problem.severity = Severity::Warning;
            }
        }
        problems
    }

    fn changes(&self, Current { file, starter, .. }: &Current, new: &Document<'_>) -> Vec<Change> {
        let parts = self.registry.parts();
        let effect = |path: &str| {
            let is_taken = OWN_KEYS.contains(&path)
                || starter.waits(&first_key(path))
                || parts.iter().any(|part| part.reloads(path, new));
            if is_taken { TakesEffect::Reload } else { TakesEffect::Restart }
        };
        let since = |before: &File, wanted: TakesEffect| {
            // Both were read as configurations: they are TOML.
            let changes = difference::between(&before.document(), new, effect).unwrap_or_default();
            changes.into_iter().filter(move |change| change.takes_effect == wanted)
        };
        let mut waiting: Vec<Change> = since(&self.started, TakesEffect::Restart).collect();
        for (section, started) in starter.late() {
            let is_in_section = |change: &Change| first_key(&change.path) == *section;
            waiting.retain(|change| !is_in_section(change));
            waiting.extend(since(started, TakesEffect::Restart).filter(is_in_section));
        }
        // Packets visit the functions in the order of the file.
        waiting.extend(difference::reordering(&self.started.document(), new, "function"));
        since(file, TakesEffect::Reload).chain(waiting).collect()
    }

    /// Reloads and writes the outcome to the log, as SIGHUP asks for.
    pub(crate) async fn log_reload(self: Arc<Self>) {
        match self.reload(false).await {
            Ok(report) => {
                report.problems.iter().for_each(|problem| tracing::warn!("{problem:#}"));
                if !report.applied {
                    tracing::error!("the configuration has errors; the node keeps its current one");
                }
            }
            Err(error) => tracing::error!(%error, "the configuration is not reloaded"),
        }
    }
}
