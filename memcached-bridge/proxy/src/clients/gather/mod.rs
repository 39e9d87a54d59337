//! A *gather* merges the replies of several servers into one reply for a client. Each of those replies is a *part*.
//!
//! The values of a multi-get are delivered in the order of their keys: see `ordered`. Other lines are delivered as they arrive.

mod acks;
mod listing;
mod ordered;

use std::borrow::Cow;

use memcached_bridge::protocol::delimit::{Kind, Piece};
use slotmap::SlotMap;

use super::client::{Client, ClientContext, ClientId, Flow, Transmit};
use crate::counters::Outcome;
use crate::in_flight::ReplySlot;
use crate::quiet::Quiet;
use crate::servers::backend::BackendId;

pub(crate) use acks::Acks;
pub(crate) use listing::Listing;
pub(crate) use ordered::{CACHED_PART, OrderedItems};

slotmap::new_key_type! {
    /// Identifies a gather.
    pub(crate) struct GatherId;
}

/// Identifies one part of a gather.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PartId {
    pub(crate) gather: GatherId,
    pub(crate) part: u16,
}

/// The way in which the parts of a gather are merged.
#[derive(Debug)]
pub(crate) enum Merge {
    /// A multi-get: the values in the order of their keys, followed by `END`.
    Items(OrderedItems),
    /// A dump: the lines of all parts, and one end marker. If a part fails after the first line, the client is closed, because dump tools
    /// would wait for the marker.
    Lines { end: Vec<u8>, has_begun: bool },
    /// A command such as `flush_all`: `reply` if all servers succeed, and otherwise the first error.
    Done { reply: Vec<u8>, quiet: Quiet },
    /// A write to replicas: one replica's reply, if enough of them have acknowledged the write.
    Acks(Acks),
    /// `stats`: the servers' numbers, added up.
    Statistics(Listing),
}

#[derive(Debug)]
pub(crate) struct Gather {
    pub(crate) client: ClientId,
    pub(crate) slot: ReplySlot,
    merge: Merge,
    waiting: usize,
    /// The first error, which ends the reply, and the part that sent it.
    failure: Option<(u16, Vec<u8>)>,
}

/// The part number of an error that the node generated itself.
const NO_PART: u16 = u16::MAX;

#[derive(Debug, Default)]
pub(crate) struct Gathers {
    table: SlotMap<GatherId, Gather>,
    /// Cleared multi-get states, which are kept so that their allocations can be reused.
    spare: Vec<OrderedItems>,
}

/// Maximum number of spare multi-get states.
const MAX_SPARE: usize = 64;

/// Delivers a gather's bytes to the reply slot of its client.
struct ReplyWriter<'a> {
    id: ClientId,
    slot: ReplySlot,
    client: &'a mut Client,
    context: &'a mut ClientContext,
    sink: &'a mut dyn Transmit,
}

impl ReplyWriter<'_> {
    fn pass(&mut self, parts: &[&[u8]]) -> Flow {
        self.client.deliver(self.id, self.slot, parts, false, self.context, self.sink)
    }

    fn finish(&mut self, last: &[u8]) -> Flow {
        self.client.deliver(self.id, self.slot, &[last], true, self.context, self.sink)
    }

    /// Removes the last `len` bytes from the reply. Returns `false` if some of them have already been sent.
    fn take_back(&mut self, len: usize) -> bool {
        self.client.take_back(self.id, self.slot, len, self.context)
    }

    /// Charges `bytes` that the gather buffers to the client's memory.
    fn hold(&mut self, bytes: usize) {
        self.client.hold_bytes(bytes, self.context);
    }

    /// Releases `bytes` that [`Self::hold`] has charged.
    fn release(&mut self, bytes: usize) {
        self.client.release_bytes(bytes, self.context);
    }

    /// Resumes a paused server connection.
    fn resume(&mut self, backend: Option<BackendId>) {
        self.context.released.extend(backend);
    }
}

impl Gathers {
    /// Creates a gather that waits for `parts` replies. `failure` is the error of a server that could not even be asked.
    pub(crate) fn begin(
        &mut self,
        client: ClientId,
        slot: ReplySlot,
        merge: Merge,
        parts: usize,
        failure: Option<Vec<u8>>,
    ) -> GatherId {
        let failure = failure.map(|failure| (NO_PART, failure));
        self.table.insert(Gather { client, slot, merge, waiting: parts, failure })
    }

    /// Returns an empty multi-get state, reusing a spare one if possible.
    pub(crate) fn spare_items(&mut self) -> OrderedItems {
        self.spare.pop().unwrap_or_default()
    }

    pub(crate) fn get(&self, id: GatherId) -> Option<&Gather> {
        self.table.get(id)
    }

    /// Notes that `backend` is paused until the buffered values of this part have been delivered.
    pub(crate) fn pause_part(&mut self, PartId { gather, part }: PartId, backend: BackendId) {
        if let Some(Gather { merge: Merge::Items(items), .. }) = self.table.get_mut(gather) {
            items.pause(part, backend);
        }
    }

    /// Splits a failed fragment: its first key keeps the part, and each of its `more` other keys gets a new one. Returns the number of the
    /// first new part, and the gather's client.
    pub(crate) fn split(&mut self, PartId { gather, part }: PartId, more: usize) -> Option<(u16, ClientId)> {
        let gather = self.table.get_mut(gather)?;
        let Merge::Items(items) = &mut gather.merge else { return None };
        let first = u16::try_from(items.len()).ok()?;
        gather.waiting += more;
        items.split(part, first, more);
        Some((first, gather.client))
    }

    /// Merges a piece of one part's reply. `client` is `None` if the client has disconnected.
    pub(crate) fn arrived(
        &mut self,
        PartId { gather: id, part }: PartId,
        piece: &Piece,
        bytes: &[u8],
        client: Option<&mut Client>,
        context: &mut ClientContext,
        sink: &mut dyn Transmit,
    ) -> Flow {
        let Some(gather) = self.table.get_mut(id) else { return Flow::ClientGone };
        let Some(client) = client else {
            self.forget(id, context);
            return Flow::ClientGone;
        };
        let writer = &mut ReplyWriter { id: gather.client, slot: gather.slot, client, context, sink };
        let flow = match (&mut gather.merge, piece.kind) {
            (Merge::Items(items), Kind::Item) => items.arrived(part, bytes, piece.within_item, writer),
            (Merge::Items(_), Kind::End) => Flow::Continue,
            (Merge::Lines { has_begun, .. }, Kind::Item) => {
                // Newer memcached versions begin a dump with `OK`. The client gets only the first server's.
                let bytes = bytes.strip_prefix(b"OK\r\n").filter(|_| *has_begun).unwrap_or(bytes);
                *has_begun = true;
                writer.pass(&[bytes])
            }
            (Merge::Lines { end, .. }, Kind::End) => {
                end.clear();
                end.extend_from_slice(bytes);
                Flow::Continue
            }
            (Merge::Statistics(listing), _) => {
                listing.add(part, bytes);
                Flow::Continue
            }
            (Merge::Acks(acks), _) => {
                acks.add(part, bytes, piece.last);
                Flow::Continue
            }
            (Merge::Done { reply, .. }, _) if reports_success(reply, bytes) => Flow::Continue,
            (_, _) => {
                let (first, reply_bytes) = gather.failure.get_or_insert((part, Vec::new()));
                if *first == part {
                    reply_bytes.extend_from_slice(bytes);
                }
                Flow::Continue
            }
        };
        if piece.last { self.part_done(id, part, writer) } else { flow }
    }

    /// Ends a part whose server has failed. `item_len` is the number of bytes received of an incomplete item. Returns `Err` if some of
    /// those have already been sent to the client.
    pub(crate) fn failed(
        &mut self,
        PartId { gather: id, part }: PartId,
        (failure, item_len): (Vec<u8>, usize),
        client: Option<&mut Client>,
        context: &mut ClientContext,
        sink: &mut dyn Transmit,
    ) -> Result<(), HalfItem> {
        let Some(gather) = self.table.get_mut(id) else { return Ok(()) };
        let Some(client) = client else {
            self.forget(id, context);
            return Ok(());
        };
        let writer = &mut ReplyWriter { id: gather.client, slot: gather.slot, client, context, sink };
        if let Merge::Items(items) = &mut gather.merge
            && !items.failed(part, item_len, writer)
        {
            self.forget(id, writer.context);
            return Err(HalfItem);
        }
        gather.failure.get_or_insert((NO_PART, failure));
        self.part_done(id, part, writer);
        Ok(())
    }

    fn part_done(&mut self, id: GatherId, part: u16, writer: &mut ReplyWriter<'_>) -> Flow {
        let Some(gather) = self.table.get_mut(id) else { return Flow::ClientGone };
        gather.waiting -= 1;
        let flow = match &mut gather.merge {
            Merge::Items(items) => items.done(part, writer),
            _ => Flow::Continue,
        };
        if gather.waiting > 0 {
            return flow;
        }
        let Some(gather) = self.table.remove(id) else { return Flow::ClientGone };
        if let Merge::Acks(acks) = &gather.merge
            && !acks.is_enough()
        {
            writer.context.tracer.failed(gather.client, gather.slot, Outcome::Unavailable);
        }
        let failure = gather.failure.map(|(_, reply_bytes)| reply_bytes);
        let last: Cow<'static, [u8]> = match (failure, gather.merge) {
            (reply_bytes, Merge::Done { reply, quiet }) => {
                let reply_bytes = reply_bytes.unwrap_or(reply);
                if quiet.hides(&reply_bytes) { Cow::Borrowed(b"") } else { reply_bytes.into() }
            }
            (failure, Merge::Acks(acks)) => acks.reply(failure).into(),
            (failure, Merge::Items(items)) => {
                self.put(items, writer.context);
                let end = failure.map_or(Cow::Borrowed(&b"END\r\n"[..]), Cow::Owned);
                writer.client.end_of_items(end, writer.context)
            }
            (Some(failure), Merge::Lines { has_begun, .. }) => {
                writer.client.ending |= has_begun;
                failure.into()
            }
            (Some(failure), _) => failure.into(),
            (None, Merge::Lines { end, .. }) => end.into(),
            (None, Merge::Statistics(listing)) => listing.merged().into(),
        };
        writer.finish(&last)
    }

    /// Recycles the state of a finished multi-get, and resumes the server connections that were paused for it.
    fn put(&mut self, mut items: OrderedItems, context: &mut ClientContext) {
        context.released.extend(items.clear());
        if self.spare.len() < MAX_SPARE {
            items.shrink();
            self.spare.push(items);
        }
    }

    /// Drops a gather whose reply is no longer needed.
    pub(crate) fn forget(&mut self, id: GatherId, context: &mut ClientContext) {
        if let Some(Gather { merge: Merge::Items(items), .. }) = self.table.remove(id) {
            self.put(items, context);
        }
    }
}

/// The client has received the beginning of an item whose end is lost, so it must be disconnected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HalfItem;

impl Gather {
    /// Whether this is a write to replicas that is not quiet, and that no deciding replica has executed yet. Only such a write may still be
    /// withdrawn.
    pub(crate) fn is_undecided_loud_write(&self) -> bool {
        matches!(&self.merge, Merge::Acks(acks) if acks.quiet == Quiet::No && acks.decided.is_none())
    }

    /// Whether the value of `part` could be delivered now, without waiting for another part.
    pub(super) fn is_ready_for(&self, part: u16) -> bool {
        match &self.merge {
            Merge::Items(items) => items.is_ready_for(part),
            _ => true,
        }
    }

    /// Whether this is a write to replicas, which can succeed although some of them fail.
    pub(crate) fn is_replica_write(&self) -> bool {
        matches!(self.merge, Merge::Acks(_))
    }
}

/// Whether a server's reply `part` reports success: it equals the text line `done`, or has the binary status 0.
fn reports_success(done: &[u8], part: &[u8]) -> bool {
    match memcached_bridge::protocol::binary::Header::parse(part) {
        Some(header) if header.magic == memcached_bridge::protocol::binary::MAGIC_RESPONSE => {
            header.status == 0
        }
        _ => done == part,
    }
}
