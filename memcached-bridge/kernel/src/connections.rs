//! The tracked connections, from their first translated segment to their last.
//!
//! A socket must not outlive its translation: both ends would drop each other's segments, and the client would hang. So the table has its
//! own file descriptor of each socket. It keeps the socket after the node has closed it, and resets it if it cannot end in order.

use std::collections::HashMap;
use std::net::{Shutdown, SocketAddrV4};
use std::time::Duration;

use fabric_dataplane::time::Nanos;
use socket2::Socket;

use crate::bypass::{Detector, Segments};
use crate::journal::Record;
use crate::prober::Prober;
use crate::program::CONNECTIONS;
use crate::socket::{Facts, SocketId};
use crate::table::{ENTRY, Flow, Table};

/// How long a client may take to read its last bytes after the node has closed its connection.
const LINGER: Duration = Duration::from_secs(120);

// Places in `struct connection`.
pub(crate) const STATE: usize = 6;
const SENT: usize = 10;
const ACKNOWLEDGED: usize = 11;

// Bits of `enum state`.
pub(crate) const TRANSLATED: u32 = 1 << 4;
const CLIENT_CLOSED: u32 = 1 << 7;
const SERVER_CLOSED: u32 = 1 << 8;
const CLIENT_RESET_OR_GONE: u32 = 1 << 9 | 1 << 10;
const SERVER_RESET: u32 = 1 << 13;

pub(crate) struct Connections {
    /// The connections by their addresses. A newer one with the same addresses replaces the entry.
    table: Table,
    free: Vec<usize>,
    /// The connections by their seats.
    tracked: HashMap<usize, Connection>,
    resets: u64,
    prober: Prober,
}

struct Connection {
    id: SocketId,
    interface: u32,
    socket: Socket,
    record: Record,
    phase: Phase,
    detector: Detector,
    /// It cannot go on. It is reset when the node has closed it.
    is_aborted: bool,
}

#[derive(Clone, Copy)]
enum Phase {
    Open,
    /// The node has closed it.
    Closed {
        until: Nanos,
    },
}

/// How far a connection has come after the node has closed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Closing {
    /// The client lacks some bytes, or the end.
    Sending,
    /// The client has not closed its side.
    Waiting,
    /// The socket has sent a reset by itself, which the client may have missed.
    Reset,
    Done,
}

pub(crate) fn flow(client: SocketAddrV4, server: SocketAddrV4) -> Flow {
    let mut flow = Flow::default();
    flow[..4].copy_from_slice(&client.ip().octets());
    flow[4..8].copy_from_slice(&server.ip().octets());
    flow[8..10].copy_from_slice(&client.port().to_be_bytes());
    flow[10..].copy_from_slice(&server.port().to_be_bytes());
    flow
}

/// Returns a new `struct connection`.
pub(crate) fn entry(seat: usize, interface: u32, Facts { cookie, mss, window_scale }: Facts) -> [u32; ENTRY] {
    let mut entry = [0; ENTRY];
    entry[..STATE].copy_from_slice(&[
        cookie as u32,
        (cookie >> 32) as u32,
        seat as u32,
        interface,
        mss,
        window_scale.into(),
    ]);
    entry
}

impl Connections {
    pub(crate) fn new(table: Table, prober: Prober) -> Self {
        Self { table, free: (0..CONNECTIONS).rev().collect(), tracked: HashMap::new(), resets: 0, prober }
    }

    pub(crate) fn len(&self) -> usize {
        self.table.len()
    }

    pub(crate) fn has_room(&self) -> bool {
        !self.free.is_empty()
    }

    /// Returns how many connections were reset because they could not go on, or not end in order.
    pub(crate) fn resets(&self) -> u64 {
        self.resets
    }

    /// Tracks a connection, and returns its seat. `None` if there is no room.
    pub(crate) fn add(
        &mut self,
        socket: &Socket,
        id: SocketId,
        interface: u32,
        facts: Facts,
    ) -> Option<usize> {
        let (seat, socket) = (*self.free.last()?, socket.try_clone().ok()?);
        self.table.insert(flow(id.client, id.server), entry(seat, interface, facts)).ok()?;
        self.free.pop();
        // Closing the last file descriptor now resets the connection, also in a crash.
        _ = socket.set_linger(Some(Duration::ZERO));
        let record = self.prober.journal().add(id.client, id.server);
        let (phase, detector) = (Phase::Open, Detector::default());
        self.tracked
            .insert(seat, Connection { id, interface, socket, record, phase, detector, is_aborted: false });
        Some(seat)
    }

    /// Returns the seat and the socket of each connection.
    pub(crate) fn list(&self) -> Vec<(usize, SocketId)> {
        self.tracked.iter().map(|(seat, connection)| (*seat, connection.id)).collect()
    }

    /// Ends a connection in order. The node no longer uses its socket.
    pub(crate) fn close(&mut self, seat: usize, now: Nanos) {
        if let Some(connection) = self.tracked.get_mut(&seat) {
            _ = connection.socket.shutdown(Shutdown::Both);
            connection.phase = Phase::Closed { until: now + LINGER };
        }
    }

    /// Compares the socket's counts of segments with those of the programs. Aborts the connection if it misses a translation that it needs.
    pub(crate) fn check(&mut self, seat: usize, socket: Segments, programs: Segments) {
        let Some(connection) = self.tracked.get_mut(&seat) else { return };
        if connection.detector.sample(socket, programs)
            && connection.entry(seat, &self.table).is_some_and(|entry| entry[STATE] & TRANSLATED != 0)
        {
            connection.abort();
        }
    }

    /// Aborts all connections on an interface.
    pub(crate) fn abort_on(&mut self, interface: u32) {
        self.tracked
            .values_mut()
            .filter(|connection| connection.interface == interface)
            .for_each(Connection::abort);
    }

    /// Removes or resets a closed connection when its time has come. Returns whether its client still lacks bytes.
    pub(crate) fn sweep(&mut self, seat: usize, now: Nanos) -> bool {
        let Some(connection) = self.tracked.get(&seat) else { return false };
        let Phase::Closed { until } = connection.phase else { return false };
        match connection.closing(seat, &self.table) {
            Closing::Done => self.release(seat),
            Closing::Reset => self.hand_to_prober(seat),
            _ if connection.is_aborted => self.reset(seat),
            Closing::Sending if now < until => return true,
            Closing::Sending => self.reset(seat),
            Closing::Waiting if now < until => {}
            Closing::Waiting => self.release(seat),
        }
        false
    }

    /// Ends all connections, because the programs are about to be detached. Clients that lack bytes get a reset.
    pub(crate) fn end(mut self) {
        for (seat, _) in self.list() {
            match self.tracked[&seat].closing(seat, &self.table) {
                Closing::Sending | Closing::Reset => self.hand_to_prober(seat),
                Closing::Waiting | Closing::Done => self.release(seat),
            }
        }
    }

    /// Leaves the socket to the kernel.
    fn release(&mut self, seat: usize) {
        let Some(connection) = self.tracked.remove(&seat) else { return };
        _ = connection.socket.set_linger(None);
        self.remove_entry(seat, connection.id);
        self.prober.journal().remove(&connection.record);
    }

    fn reset(&mut self, seat: usize) {
        self.resets += 1;
        self.hand_to_prober(seat);
    }

    /// Closes the socket with a reset, and has the prober repeat that.
    fn hand_to_prober(&mut self, seat: usize) {
        let Some(connection) = self.tracked.remove(&seat) else { return };
        // The socket's own reset needs the translation, and the probe must not get it.
        drop(connection.socket);
        self.remove_entry(seat, connection.id);
        self.prober.notify(connection.record);
    }

    fn remove_entry(&mut self, seat: usize, id: SocketId) {
        let flow = flow(id.client, id.server);
        if self.table.seat(&flow) == Some(seat) {
            _ = self.table.remove(&flow);
        }
        self.free.push(seat);
    }
}

impl Connection {
    /// Returns its `struct connection`, unless that is removed or replaced.
    fn entry(&self, seat: usize, table: &Table) -> Option<[u32; ENTRY]> {
        let flow = flow(self.id.client, self.id.server);
        table.seat(&flow).filter(|owner| *owner == seat).and_then(|_| table.get(&flow).ok())
    }

    /// Wakes the thread that serves the connection. It finds that it can neither read nor write, and closes it.
    fn abort(&mut self) {
        if !std::mem::replace(&mut self.is_aborted, true) {
            _ = self.socket.shutdown(Shutdown::Both);
        }
    }

    fn closing(&self, seat: usize, table: &Table) -> Closing {
        let Some(entry) = self.entry(seat, table) else { return Closing::Done };
        let has = |bits| entry[STATE] & bits != 0;
        if !has(TRANSLATED) || has(CLIENT_RESET_OR_GONE) {
            Closing::Done
        } else if has(SERVER_RESET) {
            Closing::Reset
        } else if !has(SERVER_CLOSED) || entry[SENT] != entry[ACKNOWLEDGED] {
            Closing::Sending
        } else if !has(CLIENT_CLOSED) {
            Closing::Waiting
        } else {
            Closing::Done
        }
    }
}
