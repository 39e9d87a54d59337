//! Puts the values of a multi-get, which come from several servers, into the order of their keys.
//!
//! Each server answers its keys in order, and omits those that it does not have. So a key's value is either the next value from its server,
//! or the key is missing. A value that arrives early is buffered until all earlier keys are delivered or known to be missing. Each source
//! of values, such as one server's reply, is a numbered *part*.
//!
//! A server may itself be a proxy that answers in another order. A value whose key was already skipped as missing is appended at the end of
//! the reply.

use std::collections::VecDeque;

use memcached_bridge::protocol::Keys;

use super::ReplyWriter;
use crate::MAX_UNSENT;
use crate::clients::client::{Flow, MAX_SLICES};
use crate::servers::backend::BackendId;

/// Stands in for the number of a server reply for keys that no server answers: cache hits, and keys whose server is unreachable.
pub(crate) const CACHED_PART: u16 = u16::MAX;
/// Maximum capacity in bytes of a buffer for early values that is kept for the next multi-get.
const MAX_SPARE_BYTES: usize = 16 << 10;
/// Maximum number of per-server buffers that a finished multi-get keeps for reuse. Each one adds to the cost of clearing the state.
const MAX_SPARE_PARTS: usize = 128;
/// Once a buffer for early values exceeds this many bytes, it grows to its full size in one step, which avoids repeated copying.
const MANY_BYTES: usize = MAX_UNSENT / 4;

/// The keys of a multi-get that have been neither delivered nor found missing, each with the number of the server reply that will carry its value.
#[derive(Debug, Default)]
pub(crate) struct KeyOrder {
    /// The keys from the request line, separated by spaces. The next key to be delivered begins at offset `at`.
    keys: Vec<u8>,
    at: usize,
    parts: VecDeque<u16>,
}

impl KeyOrder {
    /// Appends a key whose value will come from the server reply numbered `part`.
    #[inline]
    pub(crate) fn push(&mut self, part: u16) {
        self.parts.push_back(part);
    }

    /// Sets the names of the keys. They correspond, in order, to the calls of [`Self::push`].
    pub(crate) fn set_keys(&mut self, keys: Keys<'_>) {
        if let Keys::List(keys) = keys {
            self.keys.extend_from_slice(keys);
        }
        self.skip_spaces();
    }

    fn clear(&mut self) {
        self.keys.clear();
        self.parts.clear();
        self.at = 0;
    }

    fn turn(&self) -> Option<u16> {
        self.parts.front().copied()
    }

    /// Whether `item` is the value of the key that must be delivered next.
    fn is_next(&self, item: &[u8]) -> bool {
        let (Some(item), key) = (item.strip_prefix(b"VALUE "), &self.keys[self.at..]) else { return false };
        let len = item.iter().zip(key).take_while(|(one, other)| one == other && **one != b' ').count();
        item.get(len) == Some(&b' ') && matches!(key.get(len), None | Some(b' '))
    }

    /// Moves on to the next key, because the current one has been delivered or is missing.
    fn step(&mut self) {
        self.parts.pop_front();
        let rest = &self.keys[self.at..];
        self.at += rest.iter().position(|&byte| byte == b' ').unwrap_or(rest.len());
        self.skip_spaces();
    }

    fn skip_spaces(&mut self) {
        let rest = &self.keys[self.at..];
        self.at += rest.iter().take_while(|&&byte| byte == b' ').count();
    }
}

/// The values from one source of a multi-get (a server or the cache) that are buffered because earlier keys are still pending.
#[derive(Debug, Default)]
struct Part {
    held: Vec<u8>,
    /// The number of bytes at the front of `held` that have been delivered.
    passed: usize,
    /// The length of each undelivered value in `held`. The last one may still grow.
    lens: VecDeque<usize>,
    /// Whether the last value in `held` is incomplete.
    within_item: bool,
    /// The number of replies that are still expected from this source.
    pending_replies: u16,
    /// The server connection that is paused until the buffered values have been delivered.
    paused: Option<BackendId>,
}

impl Part {
    fn hold(&mut self, bytes: &[u8], within_item: bool) {
        if self.held.len() + bytes.len() > self.held.capacity() {
            self.make_room(bytes.len());
        }
        self.held.extend_from_slice(bytes);
        match self.lens.back_mut() {
            Some(len) if self.within_item => *len += bytes.len(),
            _ => self.lens.push_back(bytes.len()),
        }
        self.within_item = within_item;
    }

    /// Makes space for `len` more bytes. Reuses the space of delivered values, and grows the buffer in large steps, because each
    /// reallocation copies it.
    fn make_room(&mut self, len: usize) {
        if self.passed >= self.waiting() {
            self.held.drain(..std::mem::take(&mut self.passed));
        }
        if self.held.len() + len > MANY_BYTES {
            self.held.reserve((MAX_UNSENT + MAX_UNSENT / 2).saturating_sub(self.held.len()));
        }
    }

    /// Returns the first undelivered value.
    fn first(&self) -> Option<&[u8]> {
        self.lens.front().map(|len| &self.held[self.passed..self.passed + len])
    }

    fn waiting(&self) -> usize {
        self.held.len() - self.passed
    }

    fn clear(&mut self) {
        let mut held = std::mem::take(&mut self.held);
        let mut lens = std::mem::take(&mut self.lens);
        if held.capacity() <= MAX_SPARE_BYTES && lens.capacity() <= MAX_SPARE_BYTES / size_of::<usize>() {
            held.clear();
            lens.clear();
            (self.held, self.lens) = (held, lens);
        }
        (self.passed, self.within_item, self.pending_replies) = (0, false, 0);
    }
}

/// The state of a multi-get's reply: the order of its keys, and the values that have arrived early.
#[derive(Debug, Default)]
pub(crate) struct OrderedItems {
    pub(crate) order: KeyOrder,
    parts: Vec<Part>,
    /// The cache hits that are buffered because an earlier key still waits for its server.
    cached: Part,
    /// The number of the server reply whose value is only partly delivered. No other value may be delivered until that one is complete.
    current: Option<u16>,
    /// The number of value sources that [`Self::add_part`] has numbered so far.
    part_count: u16,
}

impl OrderedItems {
    /// Expects a separate server reply for each of `keys`.
    pub(crate) fn each(&mut self, keys: Keys<'_>) {
        for (part, _) in (0u16..).zip(keys) {
            self.order.push(part);
            self.expect(part);
        }
        self.order.set_keys(keys);
    }

    /// Allocates a number for a new source of values, such as one server's reply.
    pub(crate) fn add_part(&mut self) -> u16 {
        self.part_count += 1;
        self.part_count - 1
    }

    /// Whether no key has been added yet.
    pub(crate) fn is_empty(&self) -> bool {
        self.order.parts.is_empty()
    }

    /// Notes that one more server reply is expected from the source numbered `part`.
    pub(crate) fn expect(&mut self, part: u16) {
        let part = usize::from(part);
        if self.parts.len() <= part {
            self.parts.resize_with(part + 1, Part::default);
        }
        self.parts[part].pending_replies += 1;
    }

    /// Appends a key that the cache has answered, and copies its value. `item` is empty for a cached miss.
    pub(crate) fn push_cached(&mut self, item: &[u8]) {
        if !item.is_empty() {
            self.cached.hold(item, false);
        }
        self.order.push(CACHED_PART);
    }

    /// Returns the total size of the copied cache hits.
    pub(crate) fn cached_len(&self) -> usize {
        self.cached.held.len()
    }

    /// Expects a separate reply for each key of the server reply `part`, except its first key. The `more` new replies are numbered from `first`.
    pub(super) fn split(&mut self, part: u16, first: u16, more: usize) {
        let others = self.order.parts.iter_mut().filter(|other| **other == part).skip(1).take(more);
        others.zip(first..).for_each(|(other, own)| *other = own);
        (first..).take(more).for_each(|own| self.expect(own));
    }

    /// Whether a value from the server reply `part` could be delivered now, without waiting for another server's value.
    pub(super) fn is_ready_for(&self, part: u16) -> bool {
        self.current.or(self.order.turn()).is_none_or(|turn| turn == part || turn == CACHED_PART)
    }

    /// Returns the number of value sources, not counting the cache.
    pub(super) fn len(&self) -> usize {
        self.parts.len()
    }

    fn part(&mut self, part: u16) -> &mut Part {
        if part == CACHED_PART { &mut self.cached } else { &mut self.parts[usize::from(part)] }
    }

    /// Delivers `bytes` from the server reply `part` if they are next in key order, and buffers them otherwise. They are a value or a section of one.
    pub(super) fn arrived(
        &mut self,
        part: u16,
        bytes: &[u8],
        within_item: bool,
        writer: &mut ReplyWriter<'_>,
    ) -> Flow {
        if self.current == Some(part) {
            self.current = within_item.then_some(part);
        } else if self.is_due(part, bytes) {
            self.order.step();
            self.current = within_item.then_some(part);
        } else {
            writer.hold(bytes.len());
            self.part(part).hold(bytes, within_item);
            let flow = self.flush_in_order(None, writer);
            let much = self.part(part).waiting() >= MAX_UNSENT;
            return if much { Flow::PartBacklog } else { flow.unwrap_or(Flow::Continue) };
        }
        self.flush_in_order(Some(bytes), writer).unwrap_or(Flow::Continue)
    }

    /// Whether `item`, from the server reply `part`, is next in key order. Earlier keys that this server has omitted are skipped as misses.
    fn is_due(&mut self, part: u16, item: &[u8]) -> bool {
        let waits = self.current.is_some() || !self.part(part).lens.is_empty();
        while !waits && self.order.turn() == Some(part) {
            if self.order.is_next(item) {
                return true;
            }
            self.order.step();
        }
        false
    }

    /// Delivers `arrived`, which is next in key order, and the buffered values that follow it. They are delivered together, because a large
    /// batch is more likely to be sent without a copy. Returns the backpressure after the last delivery, or `None` if there was nothing to
    /// deliver.
    fn flush_in_order(&mut self, mut arrived: Option<&[u8]>, writer: &mut ReplyWriter<'_>) -> Option<Flow> {
        let (mut flow, mut run) = (None, Run::default());
        while self.current.is_none() {
            let Some(turn) = self.order.turn().or_else(|| self.late()) else { break };
            let part =
                if turn == CACHED_PART { &mut self.cached } else { &mut self.parts[usize::from(turn)] };
            match part.first() {
                Some(item) if self.order.parts.is_empty() || self.order.is_next(item) => {
                    let len = part.lens.pop_front().unwrap_or_default();
                    run.push(turn, part.passed, len);
                    part.passed += len;
                    if part.lens.is_empty() {
                        writer.resume(part.paused.take());
                        self.current = std::mem::take(&mut part.within_item).then_some(turn);
                    }
                    self.order.step();
                }
                None if part.pending_replies > 0 => break,
                _ => self.order.step(),
            }
            if run.is_full() {
                flow = self.pass(arrived.take(), &mut run, writer);
            }
        }
        self.pass(arrived, &mut run, writer).or(flow)
    }

    /// Returns the number of a server reply that still has a buffered value after the last key. That happens if the server answered out of order.
    fn late(&self) -> Option<u16> {
        let index = self.parts.iter().position(|part| !part.lens.is_empty())?;
        Some(index as u16)
    }

    fn pass(&mut self, arrived: Option<&[u8]>, run: &mut Run, writer: &mut ReplyWriter<'_>) -> Option<Flow> {
        if run.0.is_empty() {
            return arrived.map(|bytes| writer.pass(&[bytes]));
        }
        writer.release(run.0.iter().map(|(_, _, len)| len).sum());
        let bytes = |&(part, start, len): &(u16, usize, usize)| {
            let part = if part == CACHED_PART { &self.cached } else { &self.parts[usize::from(part)] };
            &part.held[start..start + len]
        };
        let parts = arrived.into_iter().chain(run.0.iter().map(bytes));
        let flow = writer.pass(&parts.collect::<arrayvec::ArrayVec<&[u8], MAX_SLICES>>());
        for (part, _, _) in run.0.drain(..) {
            let part = self.part(part);
            if part.waiting() == 0 {
                part.held.clear();
                part.passed = 0;
            }
        }
        Some(flow)
    }

    /// Notes that a reply from the source `part` is complete, and delivers the buffered values that waited for it.
    pub(super) fn done(&mut self, part: u16, writer: &mut ReplyWriter<'_>) -> Flow {
        self.part(part).pending_replies -= 1;
        self.flush_in_order(None, writer).unwrap_or(Flow::Continue)
    }

    /// Drops the `item_len` bytes of an incomplete value whose server has failed. Returns `false` if some of them were already sent to the client.
    pub(super) fn failed(&mut self, part: u16, item_len: usize, writer: &mut ReplyWriter<'_>) -> bool {
        if self.current == Some(part) {
            if !writer.take_back(item_len) {
                writer.release(self.parts.iter().chain([&self.cached]).map(Part::waiting).sum());
                return false;
            }
            self.current = None;
        }
        let part = self.part(part);
        if std::mem::take(&mut part.within_item) {
            let len = part.lens.pop_back().unwrap_or_default();
            part.held.truncate(part.held.len() - len);
            writer.release(len);
        }
        true
    }

    /// Notes that `backend` is paused until the values buffered from its reply `part` have been delivered.
    pub(super) fn pause(&mut self, part: u16, backend: BackendId) {
        self.part(part).paused = Some(backend);
    }

    /// Frees the per-server buffers beyond [`MAX_SPARE_PARTS`]. Call it after [`Self::clear`].
    pub(super) fn shrink(&mut self) {
        self.parts.truncate(MAX_SPARE_PARTS);
        self.parts.shrink_to(MAX_SPARE_PARTS);
    }

    /// Resets the state, but keeps its allocations. Returns the server connections that were paused for it.
    pub(crate) fn clear(&mut self) -> impl Iterator<Item = BackendId> {
        self.order.clear();
        self.current = None;
        self.part_count = 0;
        self.parts.iter_mut().chain([&mut self.cached]).for_each(Part::clear);
        self.parts.iter_mut().filter_map(|part| part.paused.take())
    }
}

/// Buffered values that are delivered in one call. Each entry has the number of a source, an offset in that source's buffer, and a length.
#[derive(Default)]
struct Run(arrayvec::ArrayVec<(u16, usize, usize), { MAX_SLICES - 1 }>);

impl Run {
    fn push(&mut self, part: u16, start: usize, len: usize) {
        match self.0.last_mut() {
            Some((last, at, bytes)) if *last == part && *at + *bytes == start => *bytes += len,
            _ => self.0.push((part, start, len)),
        }
    }

    fn is_full(&self) -> bool {
        self.0.is_full()
    }
}

#[cfg(test)]
mod tests {
    use fabric_dataplane::time::Nanos;

    use super::*;
    use crate::clients::client::{Client, ClientContext, ClientId, Transmit};
    use crate::frontend::Frontend;
    use crate::limits::ClientLimits;

    /// The addresses from which bytes were sent.
    struct Sources(Vec<*const u8>);

    impl Transmit for Sources {
        fn transmit(&mut self, _: ClientId, parts: &[&[u8]]) -> usize {
            self.0.extend(parts.iter().map(|part| part.as_ptr()));
            parts.iter().map(|part| part.len()).sum()
        }
    }

    #[test]
    fn a_long_value_that_frees_a_held_one_is_not_copied() {
        let [first, second] =
            ["a", "b"].map(|key| format!("VALUE {key} 0 65536\r\n{}\r\n", "x".repeat(65_536)));
        let client = &mut Client::new(0, None, Frontend::new(ClientLimits::default(), None), 0, Nanos(0));
        let (context, mut sources) = (&mut ClientContext::default(), Sources(Vec::new()));
        let writer = &mut ReplyWriter {
            id: ClientId::default(),
            slot: client.reserve_slot(),
            client,
            context,
            sink: &mut sources,
        };
        let mut ordered = OrderedItems::default();
        ordered.each(Keys::List(b"a b"));
        ordered.arrived(1, second.as_bytes(), false, writer);
        ordered.arrived(0, first.as_bytes(), false, writer);
        assert_eq!((sources.0.len(), sources.0[0]), (2, first.as_ptr()));
    }
}
