//! Finds stuck threads, and feeds the watchdog of systemd while there are none. systemd restarts a node that is frozen or stuck.
//!
//! The restart of a switch takes its rack off the network. So a switch only reports the stuck thread of a part, and goes on forwarding.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, LazyLock, Weak};
use std::time::{Duration, Instant};
use std::{env, io, process, thread};

use parking_lot::Mutex;

use crate::systemd;

/// Checks of the heartbeats within one timeout of the watchdog.
const CHECKS: u32 = 10;
/// Time between two heartbeats of a runtime.
const INTERVAL: Duration = Duration::from_secs(1);
/// The status names a thread of a part that has made no progress for this long.
const STALL: Duration = Duration::from_secs(20);

static WATCHED: Mutex<Vec<Weak<Heartbeat>>> = Mutex::new(Vec::new());

/// The threads whose stall has systemd restart the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// All threads.
    All,
    /// The threads that belong to no part: packet workers, and the main runtime, without which the node could report nothing.
    Vital,
}

/// The sign of life of a thread or a runtime. It is watched until it is dropped.
#[derive(Debug)]
pub struct Heartbeat {
    name: &'static str,
    /// The part that needs the thread. `None` if the thread is [vital](Scope::Vital).
    part: Option<&'static str>,
    /// The time of the last beat, by [`now_ms`].
    last_ms: AtomicU64,
}

impl Heartbeat {
    /// Begins to watch a [vital](Scope::Vital) thread. The log has its `name` if it is stuck.
    pub fn new(name: &'static str) -> Arc<Self> {
        Self::watch(name, None)
    }

    /// Begins to watch a thread that only `part` needs.
    pub fn of_part(part: &'static str, name: &'static str) -> Arc<Self> {
        Self::watch(name, Some(part))
    }

    fn watch(name: &'static str, part: Option<&'static str>) -> Arc<Self> {
        let heartbeat = Arc::new(Self { name, part, last_ms: now_ms().into() });
        let mut watched = WATCHED.lock();
        watched.retain(|other| other.strong_count() > 0);
        watched.push(Arc::downgrade(&heartbeat));
        heartbeat
    }

    /// Records progress. Call it about once a second.
    pub fn beat(&self) {
        self.last_ms.store(now_ms(), Relaxed);
    }

    /// Beats for the runtime on which this is spawned. Never returns.
    pub async fn beat_forever(self: Arc<Self>) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            self.beat();
        }
    }
}

/// Returns a trouble with its remedy if a thread of `part` is stuck.
pub fn trouble(part: &str) -> Option<String> {
    let since_ms = now_ms().saturating_sub(STALL.as_millis() as u64);
    let thread = find_silent(since_ms, |heartbeat| heartbeat.part == Some(part))?;
    Some(format!("the thread `{thread}` makes no progress; restart the node"))
}

/// Starts the thread that feeds the watchdog, if the service has one: see sd_watchdog_enabled(3).
///
/// # Errors
/// If the system has no thread for it.
pub fn start(scope: Scope) -> io::Result<()> {
    let number = |name| env::var(name).ok()?.parse::<u64>().ok();
    let is_ours = number("WATCHDOG_PID").is_none_or(|id| id == u64::from(process::id()));
    let Some(timeout @ 1..) = number("WATCHDOG_USEC").filter(|_| is_ours) else { return Ok(()) };
    thread::Builder::new()
        .name("watchdog".to_owned())
        .spawn(move || feed(Duration::from_micros(timeout), scope))
        .map(drop)
}

/// Feeds the watchdog whenever all threads in `scope` have beaten since it was last fed.
fn feed(timeout: Duration, scope: Scope) {
    let mut fed_ms = 0;
    let mut missed = 0;
    loop {
        if let Some(thread) = find_silent(fed_ms, |heartbeat| scope.contains(heartbeat)) {
            missed += 1;
            if missed == CHECKS / 2 {
                tracing::error!(thread, "a thread makes no progress; systemd will restart the node");
            }
        } else {
            fed_ms = now_ms();
            missed = 0;
            systemd::notify("WATCHDOG=1");
        }
        thread::sleep(timeout / CHECKS);
    }
}

impl Scope {
    fn contains(self, heartbeat: &Heartbeat) -> bool {
        self == Self::All || heartbeat.part.is_none()
    }
}

/// Returns the name of a selected thread whose last beat was before `since_ms`.
fn find_silent(since_ms: u64, select: impl Fn(&Heartbeat) -> bool) -> Option<&'static str> {
    let watched = WATCHED.lock();
    let mut selected = watched.iter().filter_map(Weak::upgrade).filter(|heartbeat| select(heartbeat));
    selected.find(|heartbeat| heartbeat.last_ms.load(Relaxed) < since_ms).map(|heartbeat| heartbeat.name)
}

/// Returns the milliseconds since the first call.
fn now_ms() -> u64 {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed().as_millis() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stuck_thread_starves_the_watchdog_until_it_beats_or_ends_but_a_switch_ignores_those_of_parts() {
        let worker = Heartbeat::new("worker");
        let proxy = Heartbeat::of_part("memcached", "proxy");
        let fed_ms = now_ms() + 1;
        let stuck = || [Scope::All, Scope::Vital].map(|scope| find_silent(fed_ms, |one| scope.contains(one)));
        assert_eq!(stuck(), [Some("worker"); 2]);
        worker.last_ms.store(fed_ms, Relaxed);
        assert_eq!(stuck(), [Some("proxy"), None]);
        drop(proxy);
        assert_eq!(stuck(), [None; 2]);
    }
}
