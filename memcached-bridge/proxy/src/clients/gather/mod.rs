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
    /// Identifies a gather, which merges the replies of several servers into one reply for a client.
    pub(crate) struct GatherId;
}

/// Identifies one server's reply (a part) among those that are merged into one reply for a client (a gather).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PartId {
    pub(crate) gather: GatherId,
    pub(crate) part: u16,
}

/// The way in which the replies of several servers are merged into one.
#[derive(Debug)]
pub(crate) enum Merge {
    /// A multi-get: the values in the order of their keys, followed by `END`.
    Items(OrderedItems),
    /// A dump, such as `lru_crawler metadump`: the lines of all servers, and one end marker. If a server fails after the first line was
    /// delivered, the client is disconnected, because dump tools would keep waiting for the marker.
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
    /// The number of the first server reply that failed, and its error. The error normally becomes the last line of the client's reply, but
    /// `miss_on_error` can hide it, and a write to replicas can succeed despite it.
    failure: Option<(u16, Vec<u8>)>,
}

/// Stands in for the number of a server reply when the proxy generated the error itself.
const NO_PART: u16 = u16::MAX;

#[derive(Debug, Default)]
pub(crate) struct Gathers {
    table: SlotMap<GatherId, Gather>,
    /// Cleared `OrderedItems` of finished multi-gets, which are kept so that their allocations can be reused.
    spare: Vec<OrderedItems>,
}

/// Maximum number of cleared `OrderedItems` that are kept for reuse.
const MAX_SPARE: usize = 64;

/// Delivers the bytes of a merged reply to its position in the client's reply queue.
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

    /// Counts `bytes` that are buffered for merging towards the client's memory use.
    fn hold(&mut self, bytes: usize) {
        self.client.hold_bytes(bytes, self.context);
    }

    /// Subtracts `bytes` that are no longer buffered for merging from the client's memory use.
    fn release(&mut self, bytes: usize) {
        self.client.release_bytes(bytes, self.context);
    }

    /// Resumes a paused server connection.
    fn resume(&mut self, backend: Option<BackendId>) {
        self.context.released.extend(backend);
    }
}

impl Gathers {
    /// Begins to merge `parts` server replies into one reply for `client`. `failure` is the error for a server to which the request could
    /// not be sent.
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

    /// Returns an empty `OrderedItems` for a new multi-get, reusing the allocations of a finished one if possible.
    pub(crate) fn spare_items(&mut self) -> OrderedItems {
        self.spare.pop().unwrap_or_default()
    }

    pub(crate) fn get(&self, id: GatherId) -> Option<&Gather> {
        self.table.get(id)
    }

    /// Notes that `backend` is paused until the values that it has sent for this multi-get have been delivered to the client.
    pub(crate) fn pause_part(&mut self, PartId { gather, part }: PartId, backend: BackendId) {
        if let Some(Gather { merge: Merge::Items(items), .. }) = self.table.get_mut(gather) {
            items.pause(part, backend);
        }
    }

    /// Prepares to retry the keys of a failed multi-key request to one server separately. The first key keeps the reply number `part`, and
    /// each of the `more` other keys gets a new number. Returns the first new number, and the multi-get's client.
    pub(crate) fn split(&mut self, PartId { gather, part }: PartId, more: usize) -> Option<(u16, ClientId)> {
        let gather = self.table.get_mut(gather)?;
        let Merge::Items(items) = &mut gather.merge else { return None };
        let first = u16::try_from(items.len()).ok()?;
        gather.waiting += more;
        items.split(part, first, more);
        Some((first, gather.client))
    }

    /// Merges a piece of one server's reply into the client's reply. `client` is `None` if the client has disconnected.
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

    /// Stops waiting for the reply of a server that has failed. `item_len` is the number of bytes received of an incomplete item, which is
    /// dropped. Returns `Err` if some of those bytes have already been sent to the client.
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
            writer.client.count_failure(gather.slot, writer.context);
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

    /// Drops the state of a merged reply that its client no longer needs.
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
    /// Whether this is a write to replicas that may still be dropped if its client times out. That excludes a quiet write, and a
    /// conditional write that the first replica has already executed.
    pub(crate) fn is_undecided_loud_write(&self) -> bool {
        matches!(&self.merge, Merge::Acks(acks) if acks.quiet == Quiet::No && acks.decided.is_none())
    }

    /// Whether a value from the server reply `part` could be delivered now, without waiting for another server's value.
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
