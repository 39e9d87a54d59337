//! The thread that tells clients of a reset, until each has confirmed it.
//!
//! TCP sends a reset only once, and a client that waits for a reply sends nothing that would provoke another. So the thread repeats a
//! [`probe`]. The [`Journal`] hands unconfirmed resets and open connections to the next process.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, UNIX_EPOCH};

use parking_lot::{Mutex, MutexGuard};
use socket2::Socket;

use crate::journal::{Journal, Record};
use crate::program::CONNECTIONS;
use crate::socket::probe;

/// Time between two checks of the open probes.
const TICK: Duration = Duration::from_millis(100);
/// How long a probe's socket stays open. The kernel retransmits its SYN meanwhile.
const ATTEMPT: Duration = Duration::from_secs(4);
/// Maximum pause between two probes of a client. The pause is an eighth of the time since the reset.
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// A client that stays silent for so long after its reset is taken for dead.
const MAX_AGE: Duration = Duration::from_hours(24);
/// A node that stops waits until its last unconfirmed reset is this old. That covers one retransmission of the SYN.
const STOP_DELAY: Duration = Duration::from_millis(1500);
/// Maximum number of open probes. Each takes a file descriptor.
const MAX_OPEN: usize = 512;
/// Maximum number of unconfirmed resets.
const MAX_PENDING: usize = 2 * CONNECTIONS;

/// A handle of the thread, which ends when all handles are dropped.
#[derive(Clone)]
pub(crate) struct Prober {
    journal: Arc<Mutex<Journal>>,
    resets: Sender<Record>,
}

impl Prober {
    /// Starts the thread. It begins with the `inherited` connections of earlier processes.
    pub(crate) fn start(journal: Journal, inherited: Vec<Record>) -> io::Result<(Self, JoinHandle<()>)> {
        let (journal, (resets, receiver)) = (Arc::new(Mutex::new(journal)), mpsc::channel());
        let mut probes = Probes { journal: Arc::clone(&journal), waiting: VecDeque::new(), open: Vec::new() };
        let run = move || {
            inherited.into_iter().for_each(|record| probes.add(record));
            probes.run(&receiver);
        };
        Ok((Self { journal, resets }, thread::Builder::new().name("kernel-resets".to_owned()).spawn(run)?))
    }

    pub(crate) fn journal(&self) -> MutexGuard<'_, Journal> {
        self.journal.lock()
    }

    /// Tells a client that its connection is gone, and then removes the record from the journal.
    pub(crate) fn notify(&self, record: Record) {
        _ = self.resets.send(record);
    }
}

struct Probes {
    journal: Arc<Mutex<Journal>>,
    /// The resets without an open probe, each with the time of its next one. They take turns from the front.
    waiting: VecDeque<(Record, Instant)>,
    /// The open probes, each with its deadline.
    open: Vec<(Record, Socket, Instant)>,
}

impl Probes {
    fn run(&mut self, resets: &Receiver<Record>) {
        let mut earliest_stop = Instant::now();
        loop {
            self.poll();
            let next =
                if self.len() == 0 { resets.recv().map_err(Into::into) } else { resets.recv_timeout(TICK) };
            match next {
                Ok(first) => {
                    [first].into_iter().chain(resets.try_iter()).for_each(|record| self.add(record));
                    earliest_stop = Instant::now() + STOP_DELAY;
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        while self.len() > 0 && Instant::now() < earliest_stop {
            thread::sleep(TICK);
            self.poll();
        }
        if self.len() > 0 {
            tracing::warn!(
                connections = self.len(),
                "clients have not confirmed their reset; the next start repeats it"
            );
        }
    }

    fn len(&self) -> usize {
        self.waiting.len() + self.open.len()
    }

    fn add(&mut self, mut record: Record) {
        let mut journal = self.journal.lock();
        if record.reset_at == 0 {
            record.reset_at = unix_time();
            journal.update(&record);
        }
        if self.len() >= MAX_PENDING
            && let Some((dropped, _)) = self.waiting.pop_back()
        {
            journal.remove(&dropped);
        }
        self.waiting.push_front((record, Instant::now()));
    }

    /// Closes the probes that have ended, and opens those that are due.
    fn poll(&mut self) {
        let now = Instant::now();
        for (record, socket, deadline) in std::mem::take(&mut self.open) {
            if is_confirmed(&socket) {
                self.journal.lock().remove(&record);
            } else if now < deadline {
                self.open.push((record, socket, deadline));
            } else {
                self.retry_later(record, now);
            }
        }
        for _ in 0..self.waiting.len() {
            let Some((record, due)) = self.waiting.pop_front_if(|_| self.open.len() < MAX_OPEN) else {
                break;
            };
            if now < due {
                self.waiting.push_back((record, due));
                continue;
            }
            match probe(record.client, record.server) {
                Ok(socket) => self.open.push((record, socket, now + ATTEMPT)),
                // An outage may also take away the route or the address.
                Err(error) => {
                    tracing::debug!(client = %record.client, %error, "cannot send a reset to a client yet");
                    self.retry_later(record, now);
                }
            }
        }
    }

    fn retry_later(&mut self, record: Record, now: Instant) {
        let age = Duration::from_secs(unix_time().abs_diff(record.reset_at).into());
        if age < MAX_AGE {
            self.waiting.push_back((record, now + (age / 8).min(MAX_PAUSE)));
        } else {
            self.journal.lock().remove(&record);
        }
    }
}

/// Returns whether the client no longer has the old connection. It then refuses the probe, or has opened a new connection from the same port.
fn is_confirmed(probe: &Socket) -> bool {
    let error = probe.take_error().ok().flatten();
    error.is_some_and(|error| error.kind() == ErrorKind::ConnectionRefused) || probe.peer_addr().is_ok()
}

fn unix_time() -> u32 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() as u32
}
