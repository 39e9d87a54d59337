//! Requests the node makes of servers itself: fills, parts of gathered requests, probes.
//!
//! A fixed slab. The 16-bit request id of the memcached UDP frame carries the slot and a generation, so that a
//! reply that comes after its slot was given to another request is told apart.

use std::collections::VecDeque;

use fabric_dataplane::packet::MacAddr;
use fabric_dataplane::time::Nanos;
use memcached_bridge::coherence::WriteId;
use memcached_bridge::hot::{Fill, KeyBytes};

use super::gather::GatherId;

const SLOT_BITS: u32 = 10;
/// Requests of one worker to its servers that can be under way at once. When all are, no more are made: a fill waits
/// until its key is asked for again, a gathered request is dropped and counted.
pub(super) const SLOTS: usize = 1 << SLOT_BITS;

/// What a request is for.
#[derive(Debug, Default)]
pub(super) enum Purpose {
    #[default]
    Free,
    /// A value for the hot table.
    Fill(Fill),
    /// A look for the [marker](memcached_bridge::coherence::marker). Datagrams may overtake each other, so the fill waits for the reply.
    CheckMarker(Fill),
    /// The renewal of this node's marker.
    StoreMarker,
    /// One part of a gathered request; `write` if the part is of a write class, `key` if it asks for a value.
    Part { gather: GatherId, part: u16, write: Option<WriteId>, key: Option<KeyBytes> },
    /// The recache token of the item with this CAS is given back. `keeps_cas` says whether the request asks to keep the CAS.
    Token { key: KeyBytes, cas: u64, keeps_cas: bool },
    /// Whether this server lives.
    Probe { server: MacAddr },
    /// `flush_all` to this server, which was dead. `write` if it is counted.
    Flush { server: MacAddr, write: Option<WriteId> },
}

/// The request id of a request to a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RequestId(pub(super) u16);

#[derive(Debug)]
struct Slot {
    generation: u16,
    /// Who was asked, and alone may answer. An index would not survive a reload.
    server: MacAddr,
    deadline: Nanos,
    purpose: Purpose,
}

#[derive(Debug)]
pub(super) struct Upstream {
    slots: Box<[Slot]>,
    /// The slot that has been free for longest is taken first, so that generations wrap as late as they can.
    free: VecDeque<u16>,
    cursor: usize,
}

impl Upstream {
    pub(super) fn new() -> Self {
        let slot = |_| Slot {
            generation: 0,
            server: MacAddr::default(),
            deadline: Nanos(0),
            purpose: Purpose::Free,
        };
        Self { slots: (0..SLOTS).map(slot).collect(), free: (0..SLOTS as u16).collect(), cursor: 0 }
    }

    /// How many more requests can be opened.
    pub(super) fn room(&self) -> usize {
        self.free.len()
    }

    /// Takes a slot for a request to `server`, or `None` if all are taken.
    pub(super) fn open(&mut self, deadline: Nanos, server: MacAddr) -> Option<RequestId> {
        let index = self.free.pop_front()?;
        let slot = &mut self.slots[usize::from(index)];
        slot.deadline = deadline;
        slot.server = server;
        Some(RequestId((slot.generation << SLOT_BITS) | index))
    }

    /// Says what the request just opened is for.
    pub(super) fn assign(&mut self, id: RequestId, purpose: Purpose) {
        self.slots[slot_of(id)].purpose = purpose;
    }

    /// Whom request `id` was sent to and what it is for, if it is under way.
    pub(super) fn under_way(&self, id: RequestId) -> Option<(MacAddr, &Purpose)> {
        let slot = &self.slots[slot_of(id)];
        let current = slot.generation << SLOT_BITS == id.0 & !(SLOTS as u16 - 1);
        (current && !matches!(slot.purpose, Purpose::Free)).then_some((slot.server, &slot.purpose))
    }

    /// Ends request `id` and hands out what it was for.
    pub(super) fn close(&mut self, id: RequestId) -> Purpose {
        let index = slot_of(id);
        let slot = &mut self.slots[index];
        slot.generation = slot.generation.wrapping_add(1) & ((1 << (16 - SLOT_BITS)) - 1);
        self.free.push_back(index as u16);
        std::mem::take(&mut slot.purpose)
    }

    /// Ends one request whose deadline has passed, looking at `budget` slots at most; `None` if there was none among
    /// them. The look goes on where the last one ended.
    pub(super) fn expire(&mut self, now: Nanos, budget: &mut usize) -> Option<Purpose> {
        while *budget > 0 {
            *budget -= 1;
            let index = self.cursor;
            self.cursor = (index + 1) % SLOTS;
            let slot = &self.slots[index];
            if !matches!(slot.purpose, Purpose::Free) && slot.deadline <= now {
                return Some(self.close(RequestId((slot.generation << SLOT_BITS) | index as u16)));
            }
        }
        None
    }
}

fn slot_of(id: RequestId) -> usize {
    usize::from(id.0) & (SLOTS - 1)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const SERVER: MacAddr = MacAddr([3; 6]);

    #[test]
    fn a_late_reply_does_not_match_the_slots_next_request() {
        let mut upstream = Upstream::new();
        let first = upstream.open(Nanos(10), SERVER).unwrap();
        upstream.assign(first, Purpose::Probe { server: MacAddr([1; 6]) });
        assert_matches!(upstream.close(first), Purpose::Probe { server: MacAddr([1, ..]) });
        let second = loop {
            let id = upstream.open(Nanos(20), SERVER).unwrap();
            upstream.assign(id, Purpose::Probe { server: MacAddr([2; 6]) });
            if slot_of(id) == slot_of(first) {
                break id;
            }
        };
        assert_eq!(upstream.room(), 0, "the slot that was free last is taken last");
        assert!(upstream.under_way(first).is_none());
        assert_matches!(
            upstream.under_way(second),
            Some((SERVER, Purpose::Probe { server: MacAddr([2, ..]) }))
        );
    }

    #[test]
    fn expiry_ends_what_is_due_and_nothing_else() {
        let mut upstream = Upstream::new();
        for deadline in [5, 50] {
            let id = upstream.open(Nanos(deadline), SERVER).unwrap();
            upstream.assign(id, Purpose::Probe { server: MacAddr([deadline as u8; 6]) });
        }
        let mut budget = SLOTS;
        assert_matches!(
            upstream.expire(Nanos(10), &mut budget),
            Some(Purpose::Probe { server: MacAddr([5, ..]) })
        );
        assert!(upstream.expire(Nanos(10), &mut budget).is_none());
        assert_eq!(upstream.room(), SLOTS - 1);
    }

    #[test]
    fn a_full_slab_refuses() {
        let mut upstream = Upstream::new();
        let opened = std::iter::from_fn(|| upstream.open(Nanos(1), SERVER)).count();
        assert_eq!(opened, SLOTS);
    }
}
