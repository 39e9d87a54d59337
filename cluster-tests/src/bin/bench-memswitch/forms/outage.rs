//! The plain traffic and the gets that a rack loses when its node is restarted, killed or upgraded.
//!
//! Each millisecond, the client sends a numbered datagram to another host, and a numbered get to the VIP. Each datagram that never
//! arrives, and each get without a reply, counts with the time until the next one.

use std::collections::HashSet;
use std::error::Error;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, UdpSocket};
use std::thread;
use std::time::{Duration, Instant};

use cluster_tests::rack::{Form, Host, Rack, smartswitch_binary};
use cluster_tests::{RackError, wait};
use fabric_dpdk::beside::WORKER_END_PREFIX;

use super::RECEIVER;
use super::latency::COLD_KEYS;

/// The pause between two datagrams.
const INTERVAL: Duration = Duration::from_millis(1);
/// The time that systemd waits before it starts a killed node: `RestartSec` in the package's unit.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// Datagrams flow for this long before the node ends, and after the new node is ready.
const MARGIN: Duration = Duration::from_millis(400);
/// The time that the last datagram gets to arrive.
const DRAIN_TIME: Duration = Duration::from_millis(100);
/// The length of memcached's UDP header, which begins with the request id.
const HEADER_LEN: usize = 8;

/// The losses at each event.
#[derive(Clone, Copy)]
pub(super) struct Outages {
    /// The node gets SIGTERM, and starts again as soon as it has ended.
    pub(super) at_restart: Lost,
    /// The node gets SIGKILL, and starts again after [`RESTART_DELAY`].
    pub(super) at_kill: Lost,
    /// `smartswitch upgrade` replaces the node's process. `None` for ports of DPDK, which have no upgrade.
    pub(super) at_upgrade: Option<Lost>,
}

/// The times for which traffic was lost at one event.
#[derive(Clone, Copy)]
pub(super) struct Lost {
    pub(super) plain: Duration,
    /// Gets over UDP at the VIP.
    pub(super) gets: Duration,
}

/// Restarts the rack's node, kills and starts it, and then upgrades it. After an upgrade, the rack no longer knows the node's process.
pub(super) fn measure(rack: &Rack, form: Form) -> Result<Outages, Box<dyn Error>> {
    let at_restart = lost_during(rack, || {
        rack.stop_switch()?;
        rack.start_switch()
    })?;
    let at_kill = lost_during(rack, || {
        rack.kill_switch();
        thread::sleep(RESTART_DELAY);
        rack.start_switch()
    })?;
    let at_upgrade = match form.interface() {
        Some(_) => Some(lost_during(rack, || upgrade(rack))?),
        None => None,
    };
    Ok(Outages { at_restart, at_kill, at_upgrade })
}

/// Upgrades the node, and waits until the old process has removed its worker's veth.
fn upgrade(rack: &Rack) -> Result<(), RackError> {
    let host = rack.switch_host();
    host.exec(&smartswitch_binary()?.to_string_lossy(), &["upgrade"])?;
    wait::until_true("the end of the old packet path", wait::DEADLINE, || {
        host.exec("ip", &["link"])
            .is_ok_and(|links| links.matches(&format!(": {WORKER_END_PREFIX}")).count() == 1)
    })
}

/// Returns the times for which datagrams are lost around `event`.
fn lost_during(
    rack: &Rack,
    event: impl FnOnce() -> Result<(), RackError> + Send,
) -> Result<Lost, Box<dyn Error>> {
    let mut plain = Probe::to_receiver(rack)?;
    let mut gets = Probe::to_vip(rack)?;
    thread::scope(|scope| -> Result<(), Box<dyn Error>> {
        let event = scope.spawn(|| -> Result<(), RackError> {
            thread::sleep(MARGIN);
            event()?;
            thread::sleep(MARGIN);
            Ok(())
        });
        while !event.is_finished() {
            plain.send()?;
            gets.send()?;
            thread::sleep(INTERVAL);
            plain.receive()?;
            gets.receive()?;
        }
        Ok(event.join().expect("the event does not panic")?)
    })?;
    thread::sleep(DRAIN_TIME);
    Ok(Lost { plain: plain.finish()?, gets: gets.finish()? })
}

/// Both ends of a flow of numbered datagrams. Each datagram is a get, and its number is the request id, which a reply repeats.
struct Probe {
    source: UdpSocket,
    destination: SocketAddr,
    sink: UdpSocket,
    /// The text that follows memcached's UDP header in a datagram that counts as arrived.
    expected: &'static [u8],
    /// The time at which each datagram was sent, by its number.
    sent: Vec<Instant>,
    /// The numbers of the datagrams that have arrived.
    arrived: HashSet<usize>,
}

impl Probe {
    /// Opens a flow of plain datagrams from the client to the receiver.
    fn to_receiver(rack: &Rack) -> io::Result<Self> {
        let receiver = rack.host(RECEIVER);
        let sink = bind(receiver)?;
        Ok(Self::new(bind(rack.client(0))?, sink.local_addr()?, sink, b"get "))
    }

    /// Opens a flow of gets from the client to the VIP, and of their replies.
    fn to_vip(rack: &Rack) -> io::Result<Self> {
        let socket = bind(rack.client(0))?;
        Ok(Self::new(socket.try_clone()?, rack.vip().into(), socket, b"VALUE "))
    }

    fn new(source: UdpSocket, destination: SocketAddr, sink: UdpSocket, expected: &'static [u8]) -> Self {
        Self { source, destination, sink, expected, sent: Vec::new(), arrived: HashSet::new() }
    }

    fn send(&mut self) -> io::Result<()> {
        let number = self.sent.len();
        let id = u16::try_from(number).map_err(|_| io::Error::other("the event takes more than a minute"))?;
        let [high, low] = id.to_be_bytes();
        let header: [u8; HEADER_LEN] = [high, low, 0, 0, 0, 1, 0, 0];
        let get = format!("get {}\r\n", COLD_KEYS.key(number % COLD_KEYS.count));
        self.sent.push(Instant::now());
        match self.source.send_to(&[&header, get.as_bytes()].concat(), self.destination) {
            // Datagrams that wait for an ARP reply fill the socket's buffer. This one is lost.
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(()),
            sent => sent.map(drop),
        }
    }

    /// Reads all datagrams that have arrived, without waiting.
    fn receive(&mut self) -> io::Result<()> {
        let mut start = [0; 2 * HEADER_LEN];
        loop {
            let len = match self.sink.recv(&mut start) {
                Ok(len) => len,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            };
            if start.get(HEADER_LEN..len).is_some_and(|text| text.starts_with(self.expected)) {
                self.arrived.insert(u16::from_be_bytes([start[0], start[1]]).into());
            }
        }
    }

    /// Returns the time for which datagrams were lost. It is an error if the last one was lost too.
    fn finish(mut self) -> Result<Duration, Box<dyn Error>> {
        self.receive()?;
        if !self.arrived.contains(&(self.sent.len() - 1)) {
            let destination = self.destination;
            return Err(format!(
                "datagrams to {destination} are still lost {MARGIN:?} after the node was ready"
            )
            .into());
        }
        let mut lost = Duration::ZERO;
        for (number, times) in self.sent.windows(2).enumerate() {
            if !self.arrived.contains(&number) {
                lost += times[1] - times[0];
            }
        }
        Ok(lost)
    }
}

/// Opens a socket on `host` that never blocks.
fn bind(host: &Host) -> io::Result<UdpSocket> {
    let socket = host.run(|| UdpSocket::bind((host.address, 0)))?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}
