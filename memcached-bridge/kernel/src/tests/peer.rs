//! One end of a TCP connection. It has no timers: the simulation says when it sends and retransmits.

use std::collections::BTreeMap;

use super::segment::{ACK, RST, Segment};

pub(super) const WINDOW: u16 = 4000;

#[derive(Default)]
pub(super) struct Peer {
    is_client: bool,
    /// The numbers of the first bytes of this end, and of the other.
    pub(super) first: u32,
    others_first: u32,
    pub(super) written: Vec<u8>,
    pub(super) sent: usize,
    pub(super) acknowledged: usize,
    pub(super) received: Vec<u8>,
    /// Data behind a gap, by its offset.
    early: BTreeMap<usize, Vec<u8>>,
    pub(super) window: u16,
    others_window: u16,
    pub(super) clock: u32,
    /// `TS.Recent` of RFC 7323.
    recent: u32,
    pub(super) owes_ack: bool,
    pub(super) is_reset: bool,
    /// The other end has acknowledged bytes that this one never sent.
    pub(super) is_confused: bool,
}

fn offset(number: u32, first: u32) -> isize {
    number.wrapping_sub(first) as i32 as isize
}

impl Peer {
    /// Returns a client and a server after their handshake. Each clock begins at its first number.
    pub(super) fn pair(client: u32, server: u32) -> (Self, Self) {
        let new = |is_client, first, others_first| Self {
            is_client,
            first,
            others_first,
            window: WINDOW,
            others_window: WINDOW,
            clock: first,
            recent: others_first,
            ..Self::default()
        };
        (new(true, client, server), new(false, server, client))
    }

    pub(super) fn describe(&self) -> String {
        let Self { sent, acknowledged, others_window, clock, recent, is_reset, .. } = self;
        let (written, received) = (self.written.len(), self.received.len());
        format!(
            "written {written}, sent {sent}, acknowledged {acknowledged}, received {received}, window {others_window}, \
             time stamps {clock} and {recent}, reset: {is_reset}"
        )
    }

    /// Sends up to `most` new bytes, or an acknowledgement that is due.
    pub(super) fn send(&mut self, most: usize) -> Option<Segment> {
        let room = (self.acknowledged + usize::from(self.others_window)).saturating_sub(self.sent);
        let len = most.min(room).min(self.written.len() - self.sent);
        self.sent += len;
        (len > 0 || self.owes_ack).then(|| self.segment(self.sent - len, len))
    }

    /// Repeats up to `most` bytes. If all are acknowledged, sends a keep-alive, which also probes the window.
    pub(super) fn retransmit(&mut self, most: usize) -> Segment {
        let segment = self.segment(self.acknowledged, most.min(self.sent - self.acknowledged));
        Segment { seq: segment.seq.wrapping_sub(segment.data.is_empty().into()), ..segment }
    }

    fn segment(&mut self, at: usize, len: usize) -> Segment {
        self.owes_ack = false;
        let others = |offset: usize| self.others_first.wrapping_add(offset as u32);
        Segment {
            is_from_client: self.is_client,
            seq: self.first.wrapping_add(at as u32),
            ack: others(self.received.len()),
            flags: ACK,
            window: self.window,
            stamp: self.clock,
            echo: self.recent,
            sack: self.early.first_key_value().map(|(at, data)| [others(*at), others(at + data.len())]),
            data: self.written[at..at + len].to_vec(),
            is_unusual: false,
        }
    }

    /// Takes a segment. An end that has forgotten the connection answers with a reset.
    pub(super) fn receive(&mut self, segment: Segment) -> Option<Segment> {
        let (at, next) = (offset(segment.seq, self.others_first), self.received.len() as isize);
        if segment.flags & RST != 0 {
            self.is_reset |= at == next;
            return None;
        }
        if self.is_reset {
            return Some(Segment { seq: segment.ack, flags: RST, ..self.segment(0, 0) });
        }
        self.owes_ack |= at < next || !segment.data.is_empty();
        let is_unsent = |number| offset(number, self.first) > self.sent as isize;
        self.is_confused |= is_unsent(segment.ack) || segment.sack.is_some_and(|[_, end]| is_unsent(end));
        if offset(segment.stamp, self.recent) < 0
            || is_unsent(segment.ack)
            || at + (segment.data.len() as isize) < next
        {
            return None;
        }
        if at <= next {
            self.recent = segment.stamp;
        }
        let ack = offset(segment.ack, self.first);
        if ack >= self.acknowledged as isize {
            (self.acknowledged, self.others_window) = (ack as usize, segment.window);
        }
        let new = &segment.data[(next - at).max(0) as usize..];
        if !new.is_empty() {
            self.early.insert(at.max(next) as usize, new.to_vec());
        }
        while let Some(first) = self.early.first_entry().filter(|first| *first.key() <= self.received.len()) {
            let (at, data) = first.remove_entry();
            self.received.extend_from_slice(data.get(self.received.len() - at..).unwrap_or_default());
        }
        None
    }
}
