//! A *backend*: one connection from a thread to a server, with its output buffer and its requests in flight.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::ops::Range;

use fabric_dataplane::time::Nanos;
use memcached_bridge::hot::Fill;
use memcached_bridge::protocol::delimit::Delimiter;
use memcached_bridge::protocol::{Protocol, Verb};

use super::health::InUse;
use super::reset::Reset;
use super::sharing::HotReads;
use super::stall::Stall;
use crate::clients::client::ClientId;
use crate::in_flight::{InFlight, Owner};

slotmap::new_key_type! {
    /// Identifies a connection to a server. An id is never reused.
    pub struct BackendId;
}

/// Identifies a server of a pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ServerId {
    /// The pool's index in the order in which the [`Proxy`](crate::Proxy) was given them.
    pub pool: u16,
    /// The server's index in its pool.
    pub server: u16,
}

/// The purpose of a server connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// Many clients share the connection. `lane` is its index among the thread's shared connections to the server.
    Shared { lane: u8 },
    /// The connection serves one request at a time: a streamed large value, or a `stats` command whose reply has no reliable end marker.
    Upload,
    /// The connection carries the node's health probes.
    Probe,
    /// The connection has timed out. It stays open only to learn when the server has executed its writes.
    Lingering,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The connection is being established. The time is the start of the current step, such as the TLS handshake.
    Connecting(Nanos),
    Up,
}

#[derive(Debug)]
pub(crate) struct Backend {
    pub(crate) server: ServerId,
    pub(crate) protocol: Protocol,
    pub(crate) role: Role,
    pub(crate) phase: Phase,
    /// A guard that counts this connection across threads. A recovered server gets its `flush_all` only once that count is 0.
    pub(crate) in_use: Option<InUse>,
    pub(crate) outgoing: Outgoing,
    pub(crate) in_flight: VecDeque<InFlight>,
    /// The hot-key cache's own unanswered gets (fills), in the order of their requests.
    pub(crate) fills: VecDeque<PendingFill>,
    pub(crate) hot_reads: HotReads,
    /// While a multi-get is split by server: the index of the fragment (this server's keys) that is being appended to `outgoing`.
    pub(crate) open_fragment: Option<u16>,
    /// A copy of the current reply, as far as it has arrived. It is kept for the equal gets next in `in_flight`, which were not sent.
    pub(crate) shared_reply: Vec<u8>,
    pub(crate) delimiter: Delimiter,
    /// The number of bytes received of the reply to the oldest request.
    pub(crate) reply_len: usize,
    /// Bytes that have been received but not parsed.
    pub(crate) input: Vec<u8>,
    /// The number of bytes that are missing from the item in `input`, if that item must be complete before it is passed to the client.
    pub(crate) missing: Option<usize>,
    /// The client whose backpressure has paused reading from this connection.
    pub(crate) paused_for: Option<ClientId>,
    /// Whether the connection was [detached](crate::reply::flow_control): a slow client or a long reply occupies it, so it gets no new requests.
    pub(crate) is_detached: bool,
    /// Whether the connection is closed after its next reply. That reply has no reliable end marker, so later replies could be misread.
    pub(crate) is_single_use: bool,
    /// The number of reply bytes received since the last tick for clients that had already disconnected.
    pub(crate) wasted: usize,
    /// Whether the connection is already in the queue of those with bytes to send.
    pub(crate) is_send_queued: bool,
    /// The clients that are blocked until this connection's output buffer has drained.
    pub(crate) waiting: Vec<ClientId>,
    /// The client that is streaming a value over this connection.
    pub(crate) uploader: Option<ClientId>,
    /// The command line or binary header of the last request whose value was streamed over this connection.
    pub(crate) upload_head: Vec<u8>,
    /// The time at which the reply timeout last restarted: bytes arrived, part of the oldest request was sent, or reading resumed.
    pub(crate) progress: Nanos,
    /// The longest time for which the thread itself did not run during the current wait for the server. It extends the timeout.
    pub(crate) stall: Stall,
    /// Set if closing this connection must not count as a failure of the server, for example after a refused login.
    pub(crate) is_blameless: bool,
    /// Set if the connection lingers without its socket.
    pub(crate) reset: Option<Reset>,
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
            is_blameless: false,
            reset: None,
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

    /// Whether the connection has an unanswered write, which the server may still execute.
    pub(crate) fn may_write_later(&self) -> bool {
        let reads = |entry: &InFlight| {
            // A `set` or a `delete` for several replicas is repeatable too.
            entry.repeatable && !entry.verb.stores() && !matches!(entry.verb, Verb::Delete | Verb::MetaDelete)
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

    /// Moves request `i` to a new `Backend` if `is_withdrawn[i]` is `true`, and returns that `Backend`. All other requests stay. Call this
    /// only before anything has been sent, and while no get waits to share a request.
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

    /// Returns the time at which the reply timeout of the oldest request started. Returns `None` if no timeout is running.
    pub(crate) fn waits_since(&self) -> Option<Nanos> {
        if self.paused_for.is_some() || self.uploader.is_some() || self.role == Role::Lingering {
            return None;
        }
        self.in_flight.front().map(|front| front.sent.max(self.progress))
    }
}

/// The output buffer of a server connection. A request stays in it until it is answered, so that it can be retried on a new connection.
/// Positions are offsets from the start of the stream.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outgoing {
    bytes: Vec<u8>,
    /// The stream offset of `bytes[0]`.
    start: u64,
    sent: u64,
    answered: u64,
    /// The ranges of the stream that must not be sent, in order. They hold gets that share the reply of the request before them.
    skipped: VecDeque<Range<u64>>,
}

/// Minimum number of answered bytes at the front of the buffer for which it is worth moving the remaining bytes forward.
const MIN_COMPACTED_BYTES: usize = 64 * 1024;
/// Maximum number of bytes that are copied so that the requests before and after a skipped get leave in one socket write.
const MAX_GATHERED_BYTES: u64 = 16 * 1024;

impl Outgoing {
    /// Returns the buffer to which requests are appended.
    pub(crate) fn tail(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// Appends a get that is not sent, because it shares the previous request's reply. It counts as sent once the bytes before it are sent.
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

    /// Returns the stream offset of the end of the buffer.
    pub(crate) fn end(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }

    /// Returns the number of bytes that are unsent or unanswered.
    pub(crate) fn len(&self) -> usize {
        (self.end() - self.sent.min(self.answered)) as usize
    }

    /// Returns the next bytes to send, without the skipped gets. More may follow once these are sent.
    #[inline]
    pub(crate) fn unsent(&self) -> Cow<'_, [u8]> {
        let Some(first) = self.skipped.front() else {
            return Cow::Borrowed(self.slice(self.sent..self.end()));
        };
        let mut unsent = Cow::Borrowed(self.slice(self.sent..first.start));
        let next_starts = self.skipped.iter().skip(1).map(|next| next.start).chain([self.end()]);
        for (skipped, next_start) in self.skipped.iter().zip(next_starts) {
            let between = skipped.end..next_start;
            if between.is_empty() || unsent.len() as u64 + (between.end - between.start) > MAX_GATHERED_BYTES
            {
                break;
            }
            unsent.to_mut().extend_from_slice(self.slice(between));
        }
        unsent
    }

    fn slice(&self, offsets: Range<u64>) -> &[u8] {
        &self.bytes[(offsets.start - self.start) as usize..(offsets.end - self.start) as usize]
    }

    /// Notes that the first `len` bytes of [`Self::unsent`] have been sent.
    pub(crate) fn advance(&mut self, len: usize) {
        self.sent += len as u64;
        while let Some(skipped) = self.skipped.pop_front_if(|skipped| skipped.start <= self.sent) {
            self.sent += skipped.end - skipped.start;
        }
        debug_assert!(self.sent <= self.end(), "more was sent than there was");
        self.compact();
    }

    /// Returns the stream offset up to which bytes have been sent.
    pub(crate) fn sent(&self) -> u64 {
        self.sent
    }

    /// Whether all bytes before the offset `end` have been sent.
    pub(crate) fn is_sent(&self, end: u64) -> bool {
        self.sent >= end
    }

    /// Whether all requests up to `end` have been answered.
    pub(crate) fn is_answered(&self, end: u64) -> bool {
        self.answered >= end
    }

    /// Notes that all requests before the offset `end` have been answered, so that their bytes can be dropped.
    pub(crate) fn answered(&mut self, end: u64) {
        self.answered = self.answered.max(end);
        self.compact();
    }

    /// Returns the unanswered bytes between the offsets `start` and `end`, or `None` if they have been dropped.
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

/// An unanswered get with which the hot-key cache fetches a value (a *fill*), and the part of its reply that has arrived.
#[derive(Debug)]
pub(crate) struct PendingFill {
    pub(crate) fill: Fill,
    pub(crate) reply: Vec<u8>,
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn bytes_are_kept_until_they_are_answered() {
        let mut outgoing = Outgoing::default();
        outgoing.tail().extend_from_slice(b"get a\r\nget b\r\n");
        assert_eq!((outgoing.end(), outgoing.unsent().len()), (14, 14));
        outgoing.advance(10);
        assert!(outgoing.is_sent(7) && !outgoing.is_sent(14));
        assert_eq!(*outgoing.unsent(), *b" b\r\n");
        assert_eq!(outgoing.range(0, 7), Some(&b"get a\r\n"[..]));
        outgoing.advance(4);
        outgoing.answered(7);
        assert_eq!((outgoing.range(7, 14), outgoing.len()), (Some(&b"get b\r\n"[..]), 7));
        outgoing.answered(14);
        assert_eq!((outgoing.end(), outgoing.len(), &*outgoing.unsent()), (14, 0, &b""[..]));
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
        assert_eq!(*outgoing.unsent(), *b"tlast");
        assert!(!outgoing.is_sent(8));
        outgoing.advance(1);
        assert_eq!(*outgoing.unsent(), *b"last");
        assert!(outgoing.is_sent(13));
        assert_eq!(outgoing.range(5, 8), Some(&b"two"[..]));
    }

    #[test]
    fn the_requests_between_skipped_gets_leave_in_one_write_of_any_length() {
        for written in 0..=6 {
            let mut outgoing = Outgoing::default();
            for request in [b"ab", b"cd", b"ef"] {
                outgoing.tail().extend_from_slice(request);
                outgoing.push_skipped(b"skipped");
            }
            outgoing.advance(written);
            assert_eq!(*outgoing.unsent(), b"abcdef"[written..]);
            assert_eq!(outgoing.is_sent(outgoing.end()), written == 6);
        }
    }

    #[test]
    fn a_long_request_after_a_skipped_get_is_not_copied() {
        let mut outgoing = Outgoing::default();
        outgoing.tail().extend_from_slice(b"first");
        outgoing.push_skipped(b"skipped");
        outgoing.tail().extend_from_slice(&[b'x'; MAX_GATHERED_BYTES as usize]);
        assert_matches!(outgoing.unsent(), Cow::Borrowed(b"first"));
        outgoing.advance(5);
        assert_matches!(outgoing.unsent(), Cow::Borrowed(rest) if rest.len() as u64 == MAX_GATHERED_BYTES);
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
