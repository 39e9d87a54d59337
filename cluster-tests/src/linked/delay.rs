//! A cable with a delay and a rate. Not every kernel has `netem`.
//!
//! Unlike [`crate::line`], it carries frames. So TCP's handshake, slow start and bytes in flight cost what they do on a real link.

use std::io::{self, Read as _};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::prctl::set_timerslack;
use nix::sys::socket::{setsockopt, sockopt};
use socket2::Socket;

use crate::wire::sender::packet_socket;

/// The link's MTU. With short frames, the cable would take a whole core.
pub(super) const MTU: usize = 9000;
/// The time that a byte takes at 1 Gbit/s.
const BYTE_TIME: Duration = Duration::from_nanos(8);
/// A frame that would wait longer for the link is dropped.
const MAX_QUEUE: Duration = Duration::from_millis(50);
/// How often a silent cable checks whether it has been dropped.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const RECEIVE_BUFFER_BYTES: usize = 32 << 20;

/// Carries frames at 1 Gbit/s until it is dropped.
#[derive(Debug)]
pub struct DelayedCable(Arc<[End; 2]>);

#[derive(Debug)]
struct End {
    socket: Socket,
    /// Bytes that the cable has delivered to this end.
    delivered: AtomicU64,
}

impl DelayedCable {
    pub(super) fn between([one, other]: [&str; 2], round_trip: Duration) -> io::Result<Self> {
        let ends = Arc::new([End::open(one)?, End::open(other)?]);
        for from in 0..2 {
            let (sender, under_way) = mpsc::channel();
            let receiving = Arc::downgrade(&ends);
            let delivering = Arc::downgrade(&ends);
            thread::spawn(move || receive(&receiving, from, round_trip / 2, &sender));
            thread::spawn(move || deliver(&delivering, 1 - from, &under_way));
        }
        Ok(Self(ends))
    }

    /// Returns the bytes that have reached the host of the clients.
    pub fn bytes_to_clients(&self) -> u64 {
        self.0[0].delivered.load(Ordering::Relaxed)
    }
}

impl End {
    fn open(interface: &str) -> io::Result<Self> {
        let socket = packet_socket(interface)?;
        socket.set_read_timeout(Some(CHECK_INTERVAL))?;
        setsockopt(&socket, sockopt::RcvBufForce, &RECEIVE_BUFFER_BYTES)?;
        Ok(Self { socket, delivered: AtomicU64::new(0) })
    }
}

/// Passes on the frames of one end, each with the time of its arrival at the other one.
fn receive(
    ends: &Weak<[End; 2]>,
    from: usize,
    delay: Duration,
    under_way: &mpsc::Sender<(Instant, Vec<u8>)>,
) {
    let mut buffer = vec![0; 2 * MTU];
    let mut busy_until = Instant::now();
    while let Some(ends) = ends.upgrade() {
        let Ok(len) = (&ends[from].socket).read(&mut buffer) else { continue };
        let now = Instant::now();
        if busy_until <= now + MAX_QUEUE {
            busy_until = busy_until.max(now) + BYTE_TIME * len as u32;
            _ = under_way.send((busy_until + delay, buffer[..len].to_vec()));
        }
    }
}

fn deliver(ends: &Weak<[End; 2]>, to: usize, under_way: &mpsc::Receiver<(Instant, Vec<u8>)>) {
    // By default, each sleep would take 50 µs longer.
    _ = set_timerslack(1000);
    for (arrival, frame) in under_way {
        thread::sleep(arrival.saturating_duration_since(Instant::now()));
        let Some(ends) = ends.upgrade() else { return };
        ends[to].delivered.fetch_add(frame.len() as u64, Ordering::Relaxed);
        _ = ends[to].socket.send(&frame);
    }
}
