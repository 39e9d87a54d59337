//! The thread of a worker: rounds over its queues, and sleep between them while nothing arrives.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use fabric_dataplane::function::WorkerId;
use fabric_dataplane::time::Nanos;
use fabric_dataplane::worker::{Backoff, Idle, Mailboxes, Patience, Rest, Worker};
use fabric_dpdk::beside::DiversionState;
use fabric_dpdk::{Clock, Doorbell, Events, Mbuf, WorkerIo};
use nix::sys::prctl;
use node_part::watchdog::Heartbeat;

/// Maximum number of rounds between two checks of the stop flag. A worker also checks it after each sleep.
const ROUNDS: u64 = 64;
/// How late the kernel may wake a worker. Its default of 50 µs would be half of the longest sleep.
const TIMER_SLACK_NS: u64 = 1_000;

/// How busy a worker is.
#[derive(Debug)]
pub(crate) struct Activity {
    /// It outlives the thread, so the watchdog also notices a worker that has ended.
    heartbeat: Arc<Heartbeat>,
    busy: AtomicU64,
    rounds: AtomicU64,
    /// Thousandths of the last period's time spent in rounds that found work.
    busy_permille: AtomicU64,
}

impl Activity {
    pub(crate) fn new() -> Self {
        Self {
            heartbeat: Heartbeat::new("packet worker"),
            busy: 0.into(),
            rounds: 0.into(),
            busy_permille: 0.into(),
        }
    }

    /// Returns the rounds that found work, and all rounds, since the start.
    pub(crate) fn read(&self) -> (u64, u64) {
        (self.busy.load(Ordering::Relaxed), self.rounds.load(Ordering::Relaxed))
    }

    /// Returns the share of the last second that was spent in rounds that found work, in percent.
    pub(crate) fn busy_percent(&self) -> f64 {
        self.busy_permille.load(Ordering::Relaxed) as f64 / 10.0
    }
}

/// Time spent in rounds that found work, in the current period.
struct Load {
    period_began: Nanos,
    busy: Duration,
}

/// How long the load is measured before it is published.
const PERIOD: Duration = Duration::from_secs(1);

impl Load {
    /// Counts a round from `began` to `ended`. The clock is read once a round: its end is the next one's beginning.
    fn count(&mut self, worked: bool, began: Nanos, ended: Nanos, activity: &Activity) {
        if worked {
            self.busy += ended.since(began);
        }
        let period = ended.since(self.period_began);
        if period >= PERIOD {
            activity.heartbeat.beat();
            let permille = self.busy.as_nanos() * 1000 / period.as_nanos().max(1);
            activity.busy_permille.store(permille as u64, Ordering::Relaxed);
            *self = Self { period_began: ended, busy: Duration::ZERO };
        }
    }
}

/// How a worker rests while nothing arrives.
pub(crate) enum Sleep {
    /// Its ports wake it.
    UntilPacket(Events),
    /// It looks again after a while, or at once.
    Timed(Idle),
}

impl Sleep {
    fn events(&self) -> Option<&Events> {
        match self {
            Self::UntilPacket(events) => Some(events),
            Self::Timed(_) => None,
        }
    }
}

/// Wakes workers that have got packets from another one.
pub(crate) struct Wake<P> {
    /// The worker that wakes the others.
    pub(crate) own: WorkerId,
    pub(crate) mailboxes: Mailboxes<P>,
    /// By worker. Empty if there is only one, or if workers do not sleep until a packet comes.
    pub(crate) doorbells: Arc<[Doorbell]>,
}

impl<P> Wake<P> {
    fn others(&self) {
        if !self.doorbells.is_empty() {
            self.mailboxes.sleepers().for_each(|worker| self.doorbells[usize::from(worker.0)].ring());
        }
    }
}

/// Runs `worker` until `stop` is set. Beside the kernel, it keeps the backlog in `diversion` up to date.
pub(crate) fn run(
    mut worker: Worker<WorkerIo>,
    diversion: Option<DiversionState>,
    clock: Clock,
    sleep: Sleep,
    wake: &Wake<Mbuf>,
    stop: &AtomicBool,
    activity: &Activity,
) {
    if let Err(error) = prctl::set_timerslack(TIMER_SLACK_NS) {
        tracing::warn!(%error, "setting the timer slack failed; an idle worker wakes up to 50 µs late");
    }
    let (mut busy, mut rounds) = (0, 0);
    let mut now = clock.now();
    let mut patience = Patience::new(now);
    let mut backoff = Backoff::new(if let Sleep::Timed(idle) = sleep { idle } else { Idle::Poll });
    let mut load = Load { period_began: now, busy: Duration::ZERO };
    let mut guests_notify = false;
    while !stop.load(Ordering::Acquire) {
        worker.io().follow_ports(sleep.events());
        for _ in 0..ROUNDS {
            worker.io().set_time(now);
            let work = match diversion {
                Some(diversion) => diversion.track_backlog(|| worker.step(now)),
                None => worker.step(now),
            };
            let worked = work.found_any();
            let ended = clock.now();
            load.count(worked, now, ended, activity);
            now = ended;
            rounds += 1;
            busy += u64::from(worked);
            if worked {
                wake.others();
            }
            match &sleep {
                Sleep::UntilPacket(events) => {
                    let is_tired = patience.is_over(worked, now);
                    if is_tired && !guests_notify && worker.io().ask_guests_to_notify(true) {
                        // One more round finds the packets that came before the request.
                        guests_notify = true;
                        continue;
                    }
                    let sleeps = is_tired && wake.mailboxes.falls_asleep(wake.own);
                    if sleeps {
                        let is_woken = events.wait(patience.sleep_timeout(now));
                        wake.mailboxes.wakes_up(wake.own);
                        now = clock.now();
                        if is_woken {
                            worker.io().expect_packets();
                            patience.poll_on(now);
                        }
                    }
                    if std::mem::take(&mut guests_notify) {
                        worker.io().ask_guests_to_notify(false);
                    }
                    if sleeps {
                        break;
                    }
                }
                Sleep::Timed(_) => match backoff.after(worked) {
                    Rest::None => {}
                    Rest::Spin => std::hint::spin_loop(),
                    Rest::Yield => thread::yield_now(),
                    Rest::Sleep(time) => {
                        thread::sleep(time);
                        now = clock.now();
                    }
                },
            }
        }
        activity.busy.store(busy, Ordering::Relaxed);
        activity.rounds.store(rounds, Ordering::Relaxed);
    }
    // Drain the receive queues before stopping. The number of rounds is limited, so that a flood cannot delay the stop.
    for _ in 0..ROUNDS {
        if !worker.step(clock.now()).found_any() {
            break;
        }
    }
    worker.publish();
}
