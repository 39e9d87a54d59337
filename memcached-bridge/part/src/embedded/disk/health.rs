//! Whether the disk works.
//!
//! Writes go to the page cache, and succeed even if the drive is dead. So a thread syncs the file every few seconds.

use std::fmt::Display;
use std::fs::File;
use std::path::PathBuf;
use std::sync::Weak;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

/// The pause between two probes.
const PERIOD: Duration = Duration::from_secs(5);
/// A probe that takes longer counts as a failure.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The failures of a disk.
pub(crate) struct Health {
    folder: PathBuf,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The last failure, until a whole period has none.
    failure: Option<String>,
    errors: u64,
    /// The start of the probe that runs.
    probing: Option<Instant>,
}

impl Health {
    pub(super) fn new(folder: PathBuf) -> Self {
        Self { folder, state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Notes an operation that has failed or timed out.
    pub(super) fn fail(&self, problem: impl Display) {
        let mut state = self.state();
        state.errors += 1;
        if state.failure.replace(problem.to_string()).is_none() {
            tracing::warn!("{} fails, and items there count as missing: {problem}", self.folder.display());
        }
    }

    /// Returns the number of failed operations.
    pub(crate) fn errors(&self) -> u64 {
        self.state().errors
    }

    /// Says what is wrong with the disk, with a remedy.
    pub(crate) fn fault(&self) -> Option<String> {
        let state = self.state();
        let hangs = state.probing.is_some_and(|start| start.elapsed() > TIMEOUT);
        let failure = state.failure.as_deref().or(hangs.then_some("syncing takes too long"))?;
        Some(format!(
            "the disk {} fails, and items that leave memory are lost: {failure}; check `dmesg`, `df`, the folder's owner, and `ReadWritePaths` of the service",
            self.folder.display()
        ))
    }
}

/// Probes the disk until `health` is dropped. `file` must be opened for this alone: Linux reports a failed write once to each open file,
/// and the last sync before a stop must see it too.
pub(super) fn watch(health: &Weak<Health>, file: &File) {
    let mut errors = 0;
    loop {
        thread::sleep(PERIOD);
        let Some(health) = health.upgrade() else { return };
        health.state().probing = Some(Instant::now());
        if let Err(error) = file.sync_data() {
            health.fail(error);
        }
        let mut state = health.state();
        state.probing = None;
        if std::mem::replace(&mut errors, state.errors) == state.errors && state.failure.take().is_some() {
            tracing::info!("{} works again", health.folder.display());
        }
    }
}
