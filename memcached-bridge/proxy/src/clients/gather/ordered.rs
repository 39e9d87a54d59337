//! Values of several servers in the order in which their keys were asked for.
//!
//! Each server answers for its keys in their order, and leaves out those that it does not have. So the next key's value is the next one
//! of its server, or there is none. Values that come before their turn are held.
//!
//! A server may be a proxy itself, and answer in another order. What has missed its turn follows at the end.

use std::collections::VecDeque;

use memcached_bridge::protocol::Keys;

use super::ReplyWriter;
use crate::MAX_UNSENT;
use crate::clients::client::{Flow, MAX_SLICES};
use crate::servers::backend::BackendId;

/// The part of values that the node had itself.
pub(crate) const CACHED_PART: u16 = u16::MAX;
/// Bytes that an unused part keeps its memory for, at most.
const MAX_SPARE_BYTES: usize = 16 << 10;
/// Maximum number of parts that an unused reply keeps. Each later use would walk all of them.
const MAX_SPARE_PARTS: usize = 128;
/// Bytes of a part from which on it gets memory for all that may come before its connection is stopped.
const MANY_BYTES: usize = MAX_UNSENT / 4;

/// The keys of a request, and which part of the reply has each.
#[derive(Debug, Default)]
pub(crate) struct KeyOrder {
    /// The keys as they were asked for, separated by spaces. The next one begins at `at`.
    keys: Vec<u8>,
    at: usize,
    parts: VecDeque<u16>,
}

impl KeyOrder {
    /// The next key has this part.
    #[inline]
    pub(crate) fn push(&mut self, part: u16) {
        self.parts.push_back(part);
    }

    /// Sets the keys whose parts were pushed.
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

    /// Whether `item` is that of the next key.
    fn is_next(&self, item: &[u8]) -> bool {
        let (Some(item), key) = (item.strip_prefix(b"VALUE "), &self.keys[self.at..]) else { return false };
        let len = item.iter().zip(key).take_while(|(one, other)| one == other && **one != b' ').count();
        item.get(len) == Some(&b' ') && matches!(key.get(len), None | Some(b' '))
    }

    /// The next key has had its turn.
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

/// One server's values that wait for their turn.
#[derive(Debug, Default)]
struct Part {
    held: Vec<u8>,
    /// Bytes of them that are passed on.
    passed: usize,
    /// The lengths of those that are not, as far as they have come.
    lens: VecDeque<usize>,
    /// The last one has not all come.
    within_item: bool,
    /// Replies that are still to come.
    pending_replies: u16,
    /// Its connection, if that is not read while so much is held.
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

    /// Prepares for `len` more bytes. Reuses the memory of values that were passed on, and grows in few steps, because each step copies.
    fn make_room(&mut self, len: usize) {
        if self.passed >= self.waiting() {
            self.held.drain(..std::mem::take(&mut self.passed));
        }
        if self.held.len() + len > MANY_BYTES {
            self.held.reserve((MAX_UNSENT + MAX_UNSENT / 2).saturating_sub(self.held.len()));
        }
    }

    /// The first value that is held.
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

/// The values of a reply, part by part.
#[derive(Debug, Default)]
pub(crate) struct OrderedItems {
    pub(crate) order: KeyOrder,
    parts: Vec<Part>,
    /// Values that the node had itself.
    cached: Part,
    /// The part whose value is under way to the client.
    current: Option<u16>,
    /// The number of parts that [`Self::add_part`] has handed out.
    part_count: u16,
}

impl OrderedItems {
    /// Each of `keys` has a part of its own.
    pub(crate) fn each(&mut self, keys: Keys<'_>) {
        for (part, _) in (0u16..).zip(keys) {
            self.order.push(part);
            self.expect(part);
        }
        self.order.set_keys(keys);
    }

    /// Returns the number of a new part.
    pub(crate) fn add_part(&mut self) -> u16 {
        self.part_count += 1;
        self.part_count - 1
    }

    /// Whether no key has a part yet.
    pub(crate) fn is_empty(&self) -> bool {
        self.order.parts.is_empty()
    }

    /// Waits for one more reply of a part.
    pub(crate) fn expect(&mut self, part: u16) {
        let part = usize::from(part);
        if self.parts.len() <= part {
            self.parts.resize_with(part + 1, Part::default);
        }
        self.parts[part].pending_replies += 1;
    }

    /// Keeps a value of the node's own until the turn of the next key. A cached miss is empty, and only takes its turn.
    pub(crate) fn push_cached(&mut self, item: &[u8]) {
        if !item.is_empty() {
            self.cached.hold(item, false);
        }
        self.order.push(CACHED_PART);
    }

    /// Bytes that are kept.
    pub(crate) fn cached_len(&self) -> usize {
        self.cached.held.len()
    }

    /// Has each key of `part` but its first wait for a part of its own: so many, from `first` on.
    pub(super) fn split(&mut self, part: u16, first: u16, more: usize) {
        let others = self.order.parts.iter_mut().filter(|other| **other == part).skip(1).take(more);
        others.zip(first..).for_each(|(other, own)| *other = own);
        (first..).take(more).for_each(|own| self.expect(own));
    }

    /// Whether no other server's value has to come before that of `part`.
    pub(super) fn is_ready_for(&self, part: u16) -> bool {
        self.current.is_none() && self.order.turn().is_none_or(|turn| turn == part || turn == CACHED_PART)
    }

    /// The number of parts.
    pub(super) fn len(&self) -> usize {
        self.parts.len()
    }

    fn part(&mut self, part: u16) -> &mut Part {
        if part == CACHED_PART { &mut self.cached } else { &mut self.parts[usize::from(part)] }
    }

    /// A piece of a part's reply: a value, its beginning, or more of it.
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

    /// Whether it is the turn of a value that begins so. Keys of the same part before it are missing.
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

    /// Passes on the bytes that have `arrived` in their turn, and the held values that follow them. Together they are more often long
    /// enough to be sent without a copy. `None` if there is nothing. The flow is that of the last bytes: the client may have taken
    /// everything after it was full.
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

    /// A part with a value that has missed its turn.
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

    /// One reply of a part is all there.
    pub(super) fn done(&mut self, part: u16, writer: &mut ReplyWriter<'_>) -> Flow {
        self.part(part).pending_replies -= 1;
        self.flush_in_order(None, writer).unwrap_or(Flow::Continue)
    }

    /// Drops the `item_len` bytes of a value whose end will not come. Returns `false` if some of them have left for the client.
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

    /// `backend` is not read until what is held of the part is passed on.
    pub(super) fn pause(&mut self, part: u16, backend: BackendId) {
        self.part(part).paused = Some(backend);
    }

    /// Frees the parts beyond [`MAX_SPARE_PARTS`]. Call it after [`Self::clear`].
    pub(super) fn shrink(&mut self) {
        self.parts.truncate(MAX_SPARE_PARTS);
        self.parts.shrink_to(MAX_SPARE_PARTS);
    }

    /// Forgets everything but its memory. Returns the connections that are not read.
    pub(crate) fn clear(&mut self) -> impl Iterator<Item = BackendId> {
        self.order.clear();
        self.current = None;
        self.part_count = 0;
        self.parts.iter_mut().chain([&mut self.cached]).for_each(Part::clear);
        self.parts.iter_mut().filter_map(|part| part.paused.take())
    }
}

/// Values that are passed on together: their parts, and where they are.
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
