//! A connection to a server, shared by all clients of the thread, or with one value under way.

use std::collections::VecDeque;
use std::ops::Range;

use fabric_dataplane::time::Nanos;
use memcached_bridge::hot::Fill;
use memcached_bridge::protocol::delimit::Delimiter;
use memcached_bridge::protocol::{Protocol, Verb};

use super::health::InUse;
use super::sharing::HotReads;
use super::stall::Stall;
use crate::clients::client::ClientId;
use crate::in_flight::{InFlight, Owner};

slotmap::new_key_type! {
    /// A connection to a server. Never names another one later.
    pub struct BackendId;
}

/// A server of a pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ServerId {
    /// The pool's index in the order in which the [`Proxy`](crate::Proxy) was given them.
    pub pool: u16,
    /// The server's index in its pool.
    pub server: u16,
}

/// Who uses a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// The clients of a lane.
    Shared { lane: u8 },
    /// One client, for one request at a time: with a large value, or with a reply whose end is not certain.
    Upload,
    /// The node, to see whether the server is back.
    Probe,
    /// Nobody: it was given up, and is open only to learn what becomes of its writes.
    Lingering,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Since when it waits for the current step, such as the TLS handshake.
    Connecting(Nanos),
    Up,
}

#[derive(Debug)]
pub(crate) struct Backend {
    pub(crate) server: ServerId,
    pub(crate) protocol: Protocol,
    pub(crate) role: Role,
    pub(crate) phase: Phase,
    /// Counts it among the connections on which its server may have requests of clients.
    pub(crate) in_use: Option<InUse>,
    pub(crate) outgoing: Outgoing,
    pub(crate) in_flight: VecDeque<InFlight>,
    /// Fills under way, in the order of their requests.
    pub(crate) fills: VecDeque<PendingFill>,
    pub(crate) hot_reads: HotReads,
    /// The index of the fragment that the current multi-get is writing to `outgoing`.
    pub(crate) open_fragment: Option<u16>,
    /// The reply that the joined gets at the front of `in_flight` share, as far as it has come.
    pub(crate) shared_reply: Vec<u8>,
    pub(crate) delimiter: Delimiter,
    /// Bytes that have come of the foremost reply.
    pub(crate) reply_len: usize,
    /// Input that is not read yet.
    pub(crate) input: Vec<u8>,
    /// Bytes that `input` lacks, if it is the beginning of an item that is passed on only as a whole.
    pub(crate) missing: Option<usize>,
    /// It is not read until this client takes more, or the turn of its reply has come.
    pub(crate) paused_for: Option<ClientId>,
    /// It has left its lane: see [`apart`](crate::reply::flow_control).
    pub(crate) is_detached: bool,
    /// It is closed behind its next reply, which may be followed by anything.
    pub(crate) is_single_use: bool,
    /// Bytes since the last tick that came for clients that are gone.
    pub(crate) wasted: usize,
    /// An action to send is under way.
    pub(crate) is_send_queued: bool,
    /// Clients that wait for room.
    pub(crate) waiting: Vec<ClientId>,
    /// The client whose value is under way.
    pub(crate) uploader: Option<ClientId>,
    /// The head of the last request with a large value.
    pub(crate) upload_head: Vec<u8>,
    /// When it last received something, sent a part of its oldest request, or went on after a pause.
    pub(crate) progress: Nanos,
    /// The thread's longest stall during the current wait for the server.
    pub(crate) stall: Stall,
    /// Its end does not count against the server.
    pub(crate) is_spared: bool,
}

impl Backend {
    pub(crate) fn new(server: ServerId, protocol: Protocol, role: Role, now: Nanos) -> Self {
        Self {
            server,
            protocol,
            role,
            phase: Phase::Connecting(now),
            in_use: None,
            outgoing: Outgoing::default(),
            in_flight: VecDeque::new(),
            fills: VecDeque::new(),
            hot_reads: HotReads::default(),
            open_fragment: None,
            shared_reply: Vec::new(),
            delimiter: Delimiter::default(),
            reply_len: 0,
            input: Vec::new(),
            missing: None,
            paused_for: None,
            is_detached: false,
            is_single_use: false,
            wasted: 0,
            is_send_queued: false,
            waiting: Vec::new(),
            uploader: None,
            upload_head: Vec::new(),
            progress: now,
            stall: Stall::default(),
            is_spared: false,
        }
    }

    /// Adds the connection to the `queue` of those with bytes to send, unless it is there already or still connecting.
    #[inline]
    pub(super) fn queue_send(&mut self, id: BackendId, queue: &mut VecDeque<BackendId>) {
        if !self.is_send_queued && self.phase == Phase::Up {
            self.is_send_queued = true;
            queue.push_back(id);
        }
    }

    /// Whether the server may still execute a write on it.
    pub(crate) fn may_write_later(&self) -> bool {
        let reads = |entry: &InFlight| {
            entry.repeatable
                || entry.owner == Owner::Fill
                || matches!(entry.verb, Verb::Version | Verb::Stats | Verb::Verbosity)
        };
        self.in_flight.iter().any(|entry| !entry.begun && (entry.writes.is_some() || !reads(entry)))
    }

    /// Returns the newest request without a reply, and its bytes.
    pub(crate) fn last_request(&self) -> Option<(&InFlight, &[u8])> {
        let mut entries = self.in_flight.iter().rev();
        let last = entries.next()?;
        let start = entries.next().map_or(0, |before| before.end);
        Some((last, self.outgoing.range(start, last.end)?))
    }

    /// Moves the requests for which `is_withdrawn` holds to the returned copy. Those beyond its end stay. Nothing may have been sent
    /// yet, and no get may wait.
    pub(crate) fn withdraw(&mut self, is_withdrawn: &[bool], now: Nanos) -> Backend {
        let mut withdrawn = Backend::new(self.server, self.protocol, self.role, now);
        let outgoing = std::mem::take(&mut self.outgoing);
        self.hot_reads = HotReads::default();
        let mut start = 0;
        for (index, entry) in std::mem::take(&mut self.in_flight).into_iter().enumerate() {
            let target = if is_withdrawn.get(index) == Some(&true) { &mut withdrawn } else { &mut *self };
            target.outgoing.tail().extend_from_slice(outgoing.range(start, entry.end).unwrap_or_default());
            target.in_flight.push_back(InFlight { end: target.outgoing.end(), is_joined: false, ..entry });
            start = entry.end;
        }
        withdrawn
    }

    /// When the oldest request on it began to wait for its reply. `None` if none does, or its reply cannot come now.
    pub(crate) fn waits_since(&self) -> Option<Nanos> {
        if self.paused_for.is_some() || self.uploader.is_some() || self.role == Role::Lingering {
            return None;
        }
        self.in_flight.front().map(|front| front.sent.max(self.progress))
    }
}

/// Bytes on their way to a server. They are kept until the request that they are of is answered: a connection that the
/// server had closed before it read them is replaced by another one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outgoing {
    bytes: Vec<u8>,
    /// The place of the first of `bytes` in the stream.
    start: u64,
    sent: u64,
    answered: u64,
    /// The parts of the stream behind `sent` that are left out, in their order.
    skipped: VecDeque<Range<u64>>,
}

/// Memory from which on what was answered is cut off while there is more behind it.
const MIN_COMPACTED_BYTES: usize = 64 * 1024;

impl Outgoing {
    /// Where requests are written.
    pub(crate) fn tail(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// Appends a request that is never sent. It counts as sent as soon as the bytes before it are.
    pub(crate) fn push_skipped(&mut self, request: &[u8]) {
        let start = self.end();
        self.bytes.extend_from_slice(request);
        let end = self.end();
        match self.skipped.back_mut() {
            Some(last) if last.end == start => last.end = end,
            _ => self.skipped.push_back(start..end),
        }
        self.advance(0);
    }

    /// The end of what was written so far.
    pub(crate) fn end(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }

    /// Bytes that are not sent, or not answered.
    pub(crate) fn len(&self) -> usize {
        (self.end() - self.sent.min(self.answered)) as usize
    }

    /// Returns the next bytes to send. More may follow once these are sent.
    pub(crate) fn unsent(&self) -> &[u8] {
        let end = self.skipped.front().map_or(self.end(), |skipped| skipped.start);
        &self.bytes[(self.sent - self.start) as usize..(end - self.start) as usize]
    }

    pub(crate) fn advance(&mut self, len: usize) {
        self.sent += len as u64;
        if let Some(skipped) = self.skipped.pop_front_if(|skipped| skipped.start == self.sent) {
            self.sent = skipped.end;
        }
        debug_assert!(self.sent <= self.end(), "more was sent than there was");
        self.compact();
    }

    /// Whether all up to `end` has been sent.
    pub(crate) fn is_sent(&self, end: u64) -> bool {
        self.sent >= end
    }

    /// Whether all requests up to `end` have been answered.
    pub(crate) fn is_answered(&self, end: u64) -> bool {
        self.answered >= end
    }

    /// What was written before `end` will not be needed again.
    pub(crate) fn answered(&mut self, end: u64) {
        self.answered = self.answered.max(end);
        self.compact();
    }

    /// The bytes from `start` to `end`, if they are still there.
    pub(crate) fn range(&self, start: u64, end: u64) -> Option<&[u8]> {
        let start = start.max(self.answered).checked_sub(self.start)?;
        self.bytes.get(start as usize..end.checked_sub(self.start)? as usize)
    }

    fn compact(&mut self) {
        let done = (self.sent.min(self.answered).saturating_sub(self.start)) as usize;
        if done == self.bytes.len() {
            self.bytes.clear();
            if self.bytes.capacity() > 4 * MIN_COMPACTED_BYTES {
                self.bytes = Vec::new();
            }
        } else if done >= MIN_COMPACTED_BYTES && done >= self.bytes.len() / 2 {
            self.bytes.drain(..done);
        } else {
            return;
        }
        self.start += done as u64;
    }
}

/// A fill under way, and the part of its reply that has arrived.
#[derive(Debug)]
pub(crate) struct PendingFill {
    pub(crate) fill: Fill,
    pub(crate) reply: Vec<u8>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_kept_until_they_are_answered() {
        let mut outgoing = Outgoing::default();
        outgoing.tail().extend_from_slice(b"get a\r\nget b\r\n");
        assert_eq!((outgoing.end(), outgoing.unsent().len()), (14, 14));
        outgoing.advance(10);
        assert!(outgoing.is_sent(7) && !outgoing.is_sent(14));
        assert_eq!(outgoing.unsent(), b" b\r\n");
        assert_eq!(outgoing.range(0, 7), Some(&b"get a\r\n"[..]));
        outgoing.advance(4);
        outgoing.answered(7);
        assert_eq!((outgoing.range(7, 14), outgoing.len()), (Some(&b"get b\r\n"[..]), 7));
        outgoing.answered(14);
        assert_eq!((outgoing.end(), outgoing.len(), outgoing.unsent()), (14, 0, &b""[..]));
        outgoing.tail().extend_from_slice(b"get c\r\n");
        assert_eq!(outgoing.range(14, 21), Some(&b"get c\r\n"[..]));
    }

    #[test]
    fn skipped_bytes_are_kept_but_never_sent() {
        let mut outgoing = Outgoing::default();
        outgoing.tail().extend_from_slice(b"first");
        outgoing.push_skipped(b"two");
        outgoing.push_skipped(b"three");
        outgoing.tail().extend_from_slice(b"last");
        outgoing.advance(4);
        assert_eq!(outgoing.unsent(), b"t");
        assert!(!outgoing.is_sent(8));
        outgoing.advance(1);
        assert_eq!(outgoing.unsent(), b"last");
        assert!(outgoing.is_sent(13));
        assert_eq!(outgoing.range(5, 8), Some(&b"two"[..]));
    }

    #[test]
    fn what_is_done_is_cut_off_a_stream_that_never_ends() {
        let mut outgoing = Outgoing::default();
        let request = [b'x'; 1000];
        let mut end = 0;
        for _ in 0..10_000 {
            outgoing.tail().extend_from_slice(&request);
            outgoing.advance(500.min(outgoing.unsent().len()));
            outgoing.advance(outgoing.unsent().len().saturating_sub(300));
            outgoing.answered(end);
            end = outgoing.end();
            assert!(outgoing.len() <= 2300 && outgoing.bytes.len() < 4 * MIN_COMPACTED_BYTES);
        }
    }
}
