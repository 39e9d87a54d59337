//! The table of tracked connections. An entry outlives its file descriptor, because the socket's last segments need translation, too.

use std::net::SocketAddrV4;
use std::time::Duration;

use fabric_dataplane::time::Nanos;

use crate::program::CONNECTIONS;
use crate::socket::Facts;
use crate::table::{ENTRY, Flow, Table};

/// A closed socket that has sent nothing for so long is gone: Linux retransmits at least every 120 s.
const SILENCE: Duration = Duration::from_secs(130);

// Places in `struct connection`.
pub(crate) const STATE: usize = 6;
const SENT: usize = 10;
const ACKNOWLEDGED: usize = 11;
const SENT_TIME: usize = 22;

// Bits of `enum state`.
pub(crate) const TRANSLATED: u32 = 1 << 4;
const CLIENT_CLOSED: u32 = 1 << 7;
const SERVER_CLOSED: u32 = 1 << 8;
const RESET_OR_GONE: u32 = 1 << 9 | 1 << 10;

pub(crate) struct Connections {
    /// The connections by their addresses. A newer one with the same addresses replaces the entry.
    table: Table,
    free: Vec<usize>,
    closed: Vec<Ticket>,
}

/// The place of a tracked connection.
#[derive(Debug)]
pub(crate) struct Ticket {
    flow: Flow,
    pub(crate) seat: usize,
    /// When the node closed it.
    closed: Nanos,
}

/// How far a connection has come after the node has closed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Closing {
    /// The client lacks some bytes, or the end.
    Sending,
    /// The client has not closed its side.
    Waiting,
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
    pub(crate) fn new(table: Table) -> Self {
        Self { table, free: (0..CONNECTIONS).rev().collect(), closed: Vec::new() }
    }

    pub(crate) fn len(&self) -> usize {
        self.table.len()
    }

    pub(crate) fn has_room(&self) -> bool {
        !self.free.is_empty()
    }

    /// Tracks a connection. `None` if there is no room.
    pub(crate) fn add(&mut self, flow: Flow, interface: u32, facts: Facts) -> Option<Ticket> {
        let seat = *self.free.last()?;
        self.table.insert(flow, entry(seat, interface, facts)).ok()?;
        self.free.pop();
        Some(Ticket { flow, seat, closed: Nanos(0) })
    }

    pub(crate) fn close(&mut self, ticket: Ticket, now: Nanos) {
        self.closed.push(Ticket { closed: now, ..ticket });
    }

    /// Takes the closed connections. Each must be given to [`sweep`](Self::sweep).
    pub(crate) fn take_closed(&mut self) -> Vec<Ticket> {
        std::mem::take(&mut self.closed)
    }

    /// Removes a closed connection if it is done. `now` is the kernel's monotonic time.
    pub(crate) fn sweep(&mut self, ticket: Ticket, now: Nanos) -> Closing {
        if self.table.seat(&ticket.flow) == Some(ticket.seat) {
            let closing = self
                .table
                .get(&ticket.flow)
                .map_or(Closing::Done, |entry| closing(&entry, ticket.closed, now));
            if closing != Closing::Done {
                self.closed.push(ticket);
                return closing;
            }
            _ = self.table.remove(&ticket.flow);
        }
        self.free.push(ticket.seat);
        Closing::Done
    }
}

fn closing(entry: &[u32; ENTRY], closed: Nanos, now: Nanos) -> Closing {
    let has = |bits| entry[STATE] & bits != 0;
    let last_sent = Nanos(u64::from(entry[SENT_TIME + 1]) << 32 | u64::from(entry[SENT_TIME]));
    if !has(TRANSLATED) || has(RESET_OR_GONE) || now.since(last_sent.max(closed)) > SILENCE {
        Closing::Done
    } else if !has(SERVER_CLOSED) || entry[SENT] != entry[ACKNOWLEDGED] {
        Closing::Sending
    } else if !has(CLIENT_CLOSED) {
        Closing::Waiting
    } else {
        Closing::Done
    }
}
