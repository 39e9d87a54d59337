//! Whether the disk is used. It is bypassed from the first operation that fails or takes too long, until a probe
//! succeeds and nothing hangs any more.
//!
//! Each operation notes its deadline before it starts. So whoever asks sees an operation that hangs, and no thread
//! must watch over the others.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

/// Maximum time by which an operation may exceed its limit while other reads complete. It then waits in the drive's queue.
const MAX_QUEUEING: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Health {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// The folder, for the log.
    path: PathBuf,
    /// The name and the limit of each operation that runs, by deadline.
    running: BTreeMap<(Instant, u64), (&'static str, Duration)>,
    /// When the drive last completed a read.
    progress_at: Option<Instant>,
    /// When the load of the index last made progress.
    loaded_at: Option<Instant>,
    started: u64,
    /// Why the disk is bypassed.
    bypassed: Option<String>,
    /// How often it was bypassed.
    bypasses: u64,
    stopped: bool,
}

/// An operation that runs.
pub(crate) struct Operation<'a> {
    health: &'a Health,
    key: (Instant, u64),
}

impl Health {
    /// Returns the health of a disk that is bypassed until it is [opened](Self::opened).
    pub(crate) fn opening(path: PathBuf) -> Self {
        let state =
            State { path, bypassed: Some("opening it takes too long".to_owned()), ..State::default() };
        Self { state: Mutex::new(state), changed: Condvar::new() }
    }

    /// Notes the result of the first attempt to open the disk.
    pub(crate) fn opened(&self, problem: Option<io::Error>) {
        let mut state = self.state();
        state.bypassed = None;
        if let Some(problem) = problem {
            state.bypass(problem.to_string());
        }
        drop(state);
        self.changed.notify_all();
    }

    /// Notes that the drive has completed a read.
    pub(crate) fn note_progress(&self) {
        let mut state = self.state();
        state.notice_slowness();
        state.progress_at = Some(Instant::now());
    }

    /// Notes that the load of the index has made progress. The operation that opens the disk has its full time again.
    pub(crate) fn note_loading(&self) {
        self.state().loaded_at = Some(Instant::now());
    }

    /// Whether the first attempt to open the disk reads the index, and makes progress.
    pub(crate) fn is_loading(&self) -> bool {
        let state = self.state();
        let is_opening = state.bypassed.is_some() && state.bypasses == 0 && !state.stopped;
        is_opening && state.loaded_at.is_some() && state.overdue().is_none()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Notes that an operation starts, for example "reading a chunk".
    pub(crate) fn start(&self, what: &'static str, limit: Duration) -> Operation<'_> {
        let mut state = self.state();
        state.started += 1;
        let key = (Instant::now() + limit, state.started);
        state.running.insert(key, (what, limit));
        Operation { health: self, key }
    }

    /// Returns why the disk is bypassed, or `None` if it is well.
    pub(crate) fn bypassed(&self) -> Option<String> {
        let mut state = self.state();
        state.notice_slowness();
        state.bypassed.clone()
    }

    pub(crate) fn is_well(&self) -> bool {
        let mut state = self.state();
        state.notice_slowness();
        state.bypassed.is_none()
    }

    /// Whether an operation is past its deadline.
    pub(crate) fn hangs(&self) -> bool {
        self.state().overdue().is_some()
    }

    /// Returns the number of operations so far.
    #[cfg(test)]
    pub(crate) fn operations(&self) -> u64 {
        self.state().started
    }

    pub(crate) fn bypasses(&self) -> u64 {
        self.state().bypasses
    }

    /// Returns a number that grows whenever the disk is bypassed or comes into use, and whether it is in use.
    pub(crate) fn changes(&self) -> (u64, bool) {
        let mut state = self.state();
        state.notice_slowness();
        let is_well = state.bypassed.is_none();
        (2 * state.bypasses + u64::from(is_well), is_well)
    }

    /// Bypasses the disk after an error.
    pub(crate) fn fail(&self, problem: &io::Error) {
        self.state().bypass(problem.to_string());
    }

    /// Uses the disk again after a probe, unless an operation still hangs.
    pub(crate) fn recover(&self) {
        let mut state = self.state();
        if state.overdue().is_none() && state.bypassed.take().is_some() {
            tracing::info!(path = %state.path.display(), "the store's disk is healthy, and in use again");
        }
        drop(state);
        self.changed.notify_all();
    }

    /// Waits until the disk is well. Returns `false` if the store was closed before.
    pub(crate) fn wait(&self) -> bool {
        let mut state = self.state();
        let ill = |state: &mut State| !state.stopped && state.bypassed.is_some();
        self.changed.wait_while(&mut state, ill);
        state.bypassed.is_none()
    }

    /// Waits for some time. Returns `false` if the store was closed.
    pub(crate) fn pause(&self, time: Duration) -> bool {
        let deadline = Instant::now() + time;
        let mut state = self.state();
        while !state.stopped
            && let Some(left) = deadline.checked_duration_since(Instant::now())
        {
            self.changed.wait_for(&mut state, left);
        }
        !state.stopped
    }

    /// Lets nobody wait any more.
    pub(crate) fn stop(&self) {
        self.state().stopped = true;
        self.changed.notify_all();
    }
}

impl State {
    fn overdue(&self) -> Option<&'static str> {
        let now = Instant::now();
        self.running.range(..(now, 0)).find_map(|(&(deadline, _), &(what, limit))| {
            let is_queued =
                now < deadline + MAX_QUEUEING && self.progress_at.is_some_and(|at| now < at + limit);
            let is_loading = self.loaded_at.is_some_and(|at| now < at + limit);
            (!is_queued && !is_loading).then_some(what)
        })
    }

    fn notice_slowness(&mut self) {
        if self.bypassed.is_none()
            && let Some(what) = self.overdue()
        {
            self.bypass(format!("{what} takes too long"));
        }
    }

    fn bypass(&mut self, why: String) {
        if self.bypassed.is_none() {
            tracing::warn!(path = %self.path.display(), "the store's disk is bypassed: {why}; it is probed every second");
            self.bypasses += 1;
        }
        self.bypassed.get_or_insert(why);
    }
}

impl Drop for Operation<'_> {
    fn drop(&mut self) {
        let mut state = self.health.state();
        state.notice_slowness();
        state.running.remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_bypassed_while_an_operation_hangs() {
        let health = Health::default();
        let quick = health.start("reading", Duration::from_secs(3600));
        assert!(health.is_well());
        let hanging = health.start("writing", Duration::ZERO);
        while health.is_well() {}
        assert_eq!(health.bypassed().unwrap(), "writing takes too long");
        health.recover();
        assert!(!health.is_well(), "it still hangs");
        drop((hanging, quick));
        health.recover();
        assert!(health.is_well() && health.bypasses() == 1);
        drop(health.start("reading", Duration::ZERO));
        assert!(!health.is_well(), "a slow operation that nobody saw");
    }

    #[test]
    fn a_load_hangs_only_without_progress() {
        let health = Health::opening(PathBuf::new());
        let limit = Duration::from_secs(3600);
        health.state().running.insert((Instant::now(), 0), ("opening", limit));
        while !health.hangs() {}
        assert!(!health.is_loading());
        health.note_loading();
        assert!(health.is_loading() && !health.hangs() && !health.is_well());
        health.opened(None);
        assert!(health.is_well() && !health.is_loading());
        health.fail(&io::Error::other("no such device"));
        assert!(!health.is_loading());
    }

    #[test]
    fn each_change_of_use_counts() {
        let health = Health::opening(PathBuf::new());
        assert_eq!(health.changes(), (0, false));
        health.opened(None);
        assert_eq!(health.changes(), (1, true));
        health.fail(&io::Error::other("no such device"));
        assert_eq!(health.changes(), (2, false));
        health.recover();
        assert_eq!(health.changes(), (3, true));
    }

    #[test]
    fn a_disk_is_bypassed_after_an_error() {
        let health = Health::default();
        health.fail(&io::Error::other("no such device"));
        assert_eq!(health.bypassed().unwrap(), "no such device");
        health.recover();
        assert!(health.wait() && health.is_well());
    }
}
