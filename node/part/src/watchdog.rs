//! Feeds the watchdog of systemd while all watched threads make progress. systemd restarts a node that is frozen or stuck.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{env, io, process, thread};

use parking_lot::Mutex;

use crate::systemd;

/// Checks of the heartbeats within one timeout of the watchdog.
const CHECKS: u32 = 10;
/// Time between two heartbeats of a runtime.
const INTERVAL: Duration = Duration::from_secs(1);

static WATCHED: Mutex<Vec<Weak<Heartbeat>>> = Mutex::new(Vec::new());

/// The sign of life of a thread or a runtime. It is watched until it is dropped.
#[derive(Debug)]
pub struct Heartbeat {
    name: &'static str,
    has_beaten: AtomicBool,
}

impl Heartbeat {
    /// Begins to watch a thread. The log has its `name` if it is stuck.
    pub fn new(name: &'static str) -> Arc<Self> {
        let heartbeat = Arc::new(Self { name, has_beaten: true.into() });
        let mut watched = WATCHED.lock();
        watched.retain(|other| other.strong_count() > 0);
        watched.push(Arc::downgrade(&heartbeat));
        heartbeat
    }

    /// Records progress. Call it about once a second.
    pub fn beat(&self) {
        self.has_beaten.store(true, Relaxed);
    }
}

/// Watches the runtime on which this is spawned. Never returns.
pub async fn watch_runtime(name: &'static str) {
    let heartbeat = Heartbeat::new(name);
    loop {
        tokio::time::sleep(INTERVAL).await;
        heartbeat.beat();
    }
}

/// Starts the thread that feeds the watchdog, if the service has one: see sd_watchdog_enabled(3).
///
/// # Errors
/// If the system has no thread for it.
pub fn start() -> io::Result<()> {
    let number = |name| env::var(name).ok()?.parse::<u64>().ok();
    let is_ours = number("WATCHDOG_PID").is_none_or(|id| id == u64::from(process::id()));
    let Some(timeout @ 1..) = number("WATCHDOG_USEC").filter(|_| is_ours) else { return Ok(()) };
    thread::Builder::new()
        .name("watchdog".to_owned())
        .spawn(move || feed(Duration::from_micros(timeout)))
        .map(drop)
}

fn feed(timeout: Duration) {
    let mut missed = 0;
    loop {
        match end_round() {
            Ok(()) => {
                missed = 0;
                systemd::notify("WATCHDOG=1");
            }
            Err(thread) => {
                missed += 1;
                if missed == CHECKS / 2 {
                    tracing::error!(thread, "a thread makes no progress; systemd will restart the node");
                }
            }
        }
        thread::sleep(timeout / CHECKS);
    }
}

/// Begins a new round if all heartbeats have beaten in this one. Otherwise returns the name of one that has not.
fn end_round() -> Result<(), &'static str> {
    let watched = WATCHED.lock();
    let all = || watched.iter().filter_map(Weak::upgrade);
    if let Some(stuck) = all().find(|heartbeat| !heartbeat.has_beaten.load(Relaxed)) {
        return Err(stuck.name);
    }
    all().for_each(|heartbeat| heartbeat.has_beaten.store(false, Relaxed));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_stuck_thread_starves_the_watchdog_until_it_beats_or_ends() {
        let [runtime, worker] = ["runtime", "worker"].map(Heartbeat::new);
        assert_eq!(end_round(), Ok(()));
        runtime.beat();
        assert_eq!(end_round(), Err("worker"));
        worker.beat();
        assert_eq!([end_round(), end_round()], [Ok(()), Err("runtime")]);
        runtime.beat();
        drop(worker);
        assert_eq!(end_round(), Ok(()));
    }
}
