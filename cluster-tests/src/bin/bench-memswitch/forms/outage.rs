//! The plain traffic that a rack loses when its node is restarted or killed.
//!
//! The client sends a numbered datagram each millisecond. Each datagram that never arrives counts with the time until the next one.

use std::collections::HashSet;
use std::error::Error;
use std::io::{self, ErrorKind};
use std::net::UdpSocket;
use std::thread;
use std::time::{Duration, Instant};

use cluster_tests::RackError;
use cluster_tests::rack::Rack;

use super::RECEIVER;

/// The pause between two datagrams.
const INTERVAL: Duration = Duration::from_millis(1);
/// The time that systemd waits before it starts a killed node: `RestartSec` in the package's unit.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// Datagrams flow for this long before the node ends, and after the new node is ready.
const MARGIN: Duration = Duration::from_millis(400);
/// The time that the last datagram gets to arrive.
const DRAIN_TIME: Duration = Duration::from_millis(100);

/// The times for which plain traffic was lost.
#[derive(Clone, Copy)]
pub(super) struct Outages {
    /// The node gets SIGTERM, and starts again as soon as it has ended.
    pub(super) at_restart: Duration,
    /// The node gets SIGKILL, and starts again after [`RESTART_DELAY`].
    pub(super) at_kill: Duration,
}

/// Restarts the rack's node, and then kills and starts it.
pub(super) fn measure(rack: &Rack) -> Result<Outages, Box<dyn Error>> {
    let at_restart = lost_during(rack, || {
        rack.stop_switch()?;
        rack.start_switch()
    })?;
    let at_kill = lost_during(rack, || {
        rack.kill_switch();
        thread::sleep(RESTART_DELAY);
        rack.start_switch()
    })?;
    Ok(Outages { at_restart, at_kill })
}

/// Returns the time for which datagrams are lost around `event`.
fn lost_during(
    rack: &Rack,
    event: impl FnOnce() -> Result<(), RackError> + Send,
) -> Result<Duration, Box<dyn Error>> {
    let mut probe = Probe::open(rack)?;
    thread::scope(|scope| -> Result<(), Box<dyn Error>> {
        let event = scope.spawn(|| -> Result<(), RackError> {
            thread::sleep(MARGIN);
            event()?;
            thread::sleep(MARGIN);
            Ok(())
        });
        while !event.is_finished() {
            probe.send()?;
            thread::sleep(INTERVAL);
            probe.receive()?;
        }
        Ok(event.join().expect("the event does not panic")?)
    })?;
    thread::sleep(DRAIN_TIME);
    probe.receive()?;
    if !probe.has_last_arrived() {
        return Err(format!("plain traffic is still lost {MARGIN:?} after the node was ready").into());
    }
    Ok(probe.lost_time())
}

/// Both ends of a flow of numbered datagrams.
struct Probe {
    source: UdpSocket,
    sink: UdpSocket,
    /// The time at which each datagram was sent, by its number.
    sent: Vec<Instant>,
    /// The numbers of the datagrams that have arrived.
    arrived: HashSet<usize>,
}

impl Probe {
    fn open(rack: &Rack) -> io::Result<Self> {
        let receiver = rack.host(RECEIVER);
        let sink = receiver.run(|| UdpSocket::bind((receiver.address, 0)))?;
        sink.set_nonblocking(true)?;
        let client = rack.client(0);
        let source = client.run(|| UdpSocket::bind((client.address, 0)))?;
        source.connect(sink.local_addr()?)?;
        Ok(Self { source, sink, sent: Vec::new(), arrived: HashSet::new() })
    }

    fn send(&mut self) -> io::Result<()> {
        let number = self.sent.len();
        self.sent.push(Instant::now());
        self.source.send(&number.to_be_bytes())?;
        Ok(())
    }

    /// Reads all datagrams that have arrived, without waiting.
    fn receive(&mut self) -> io::Result<()> {
        let mut number = [0; size_of::<usize>()];
        loop {
            match self.sink.recv(&mut number) {
                Ok(_) => self.arrived.insert(usize::from_be_bytes(number)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            };
        }
    }

    fn has_last_arrived(&self) -> bool {
        self.arrived.contains(&(self.sent.len() - 1))
    }

    fn lost_time(&self) -> Duration {
        let mut lost = Duration::ZERO;
        for (number, times) in self.sent.windows(2).enumerate() {
            if !self.arrived.contains(&number) {
                lost += times[1] - times[0];
            }
        }
        lost
    }
}
