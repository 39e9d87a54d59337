//! One reply out of several servers' parts.
//!
//! Values go on to the client in the order of their keys (`ordered`), other lines as they come.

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
    /// A reply that is being put together.
    pub(crate) struct GatherId;
}

/// One part of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PartId {
    pub(crate) gather: GatherId,
    pub(crate) part: u16,
}

/// How parts become one reply.
#[derive(Debug)]
pub(crate) enum Merge {
    /// Values in their order, then `END`.
    Items(OrderedItems),
    /// All lines, and the end of a part. If a part fails behind the first lines, the connection is closed: tools wait for that end.
    Lines { end: Vec<u8>, has_begun: bool },
    /// This, if all parts say that it was done; else what the first said that did not.
    Done { reply: Vec<u8>, quiet: Quiet },
    /// One of the replies, as soon as enough copies have acknowledged a write.
    Acks(Acks),
    /// Lists of numbers, added up.
    Statistics(Listing),
}

#[derive(Debug)]
pub(crate) struct Gather {
    pub(crate) client: ClientId,
    pub(crate) slot: ReplySlot,
    merge: Merge,
    waiting: usize,
    /// What is said at the end if not all went well, and which part said so.
    failure: Option<(u16, Vec<u8>)>,
}

/// The part of what no server was asked.
const NO_PART: u16 = u16::MAX;

#[derive(Debug, Default)]
pub(crate) struct Gathers {
    table: SlotMap<GatherId, Gather>,
    /// Not in use, for their memory.
    spare: Vec<OrderedItems>,
}

/// How many are kept.
const MAX_SPARE: usize = 64;

/// Where a reply goes.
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

    /// Takes back the last `len` bytes. Returns `false` if some of them have left.
    fn take_back(&mut self, len: usize) -> bool {
        self.client.take_back(self.id, self.slot, len, self.context)
    }

    /// So many bytes wait for their turn.
    fn hold(&mut self, bytes: usize) {
        self.client.hold_bytes(bytes, self.context);
    }

    /// So many bytes no longer do.
    fn release(&mut self, bytes: usize) {
        self.client.release_bytes(bytes, self.context);
    }

    /// A connection may be read again.
    fn resume(&mut self, backend: Option<BackendId>) {
        self.context.released.extend(backend);
    }
}

impl Gathers {
    /// A reply of `parts` parts, of which one more has failed if there is a `failure`.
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

    /// Memory for values in their order.
    pub(crate) fn spare_items(&mut self) -> OrderedItems {
        self.spare.pop().unwrap_or_default()
    }

    pub(crate) fn get(&self, id: GatherId) -> Option<&Gather> {
        self.table.get(id)
    }

    /// `backend` is not read until what is held of this part is passed on.
    pub(crate) fn pause_part(&mut self, PartId { gather, part }: PartId, backend: BackendId) {
        if let Some(Gather { merge: Merge::Items(items), .. }) = self.table.get_mut(gather) {
            items.pause(part, backend);
        }
    }

    /// A part gives its first key alone, and each of its `more` other keys has a part of its own. Returns the first of these, and the
    /// client of the reply.
    pub(crate) fn split(&mut self, PartId { gather, part }: PartId, more: usize) -> Option<(u16, ClientId)> {
        let gather = self.table.get_mut(gather)?;
        let Merge::Items(items) = &mut gather.merge else { return None };
        let first = u16::try_from(items.len()).ok()?;
        gather.waiting += more;
        items.split(part, first, more);
        Some((first, gather.client))
    }

    /// A piece of one part.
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
                // Newer servers each say `OK` first.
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
            (Merge::Done { reply, .. }, _) if says_done(reply, bytes) => Flow::Continue,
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

    /// A part will not come, or not the rest of it. `item_len` bytes have come of an item that has not ended. `Err` if some of them
    /// have left for the client.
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

    /// Keeps the memory of `items`, and has the connections go on that waited for their turn.
    fn put(&mut self, mut items: OrderedItems, context: &mut ClientContext) {
        context.released.extend(items.clear());
        if self.spare.len() < MAX_SPARE {
            items.shrink();
            self.spare.push(items);
        }
    }

    /// Drops a reply that nobody waits for any more.
    pub(crate) fn forget(&mut self, id: GatherId, context: &mut ClientContext) {
        if let Some(Gather { merge: Merge::Items(items), .. }) = self.table.remove(id) {
            self.put(items, context);
        }
    }
}

/// The client was given the beginning of an item whose end is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HalfItem;

impl Gather {
    /// Returns whether this is a write to replicas whose client expects a reply. One that the deciding replica has executed does not
    /// count, because the others must follow.
    pub(crate) fn is_undecided_loud_write(&self) -> bool {
        matches!(&self.merge, Merge::Acks(acks) if acks.quiet == Quiet::No && acks.decided.is_none())
    }

    /// Whether the reply cannot go on without this part.
    pub(super) fn is_ready_for(&self, part: u16) -> bool {
        match &self.merge {
            Merge::Items(items) => items.is_ready_for(part),
            _ => true,
        }
    }

    /// It is a write's to copies: not each of them has to answer.
    pub(crate) fn is_replica_write(&self) -> bool {
        matches!(self.merge, Merge::Acks(_))
    }
}

/// Whether a part says what `done` says: the same line or, in binary, status 0.
fn says_done(done: &[u8], part: &[u8]) -> bool {
    match memcached_bridge::protocol::binary::Header::parse(part) {
        Some(header) if header.magic == memcached_bridge::protocol::binary::MAGIC_RESPONSE => {
            header.status == 0
        }
        _ => done == part,
    }
}
