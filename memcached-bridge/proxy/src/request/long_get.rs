//! Long gets: multi-gets whose line is too long to be buffered.
//!
//! memcached accepts a `get` of any length, and clients send up to a hundred thousand keys in one line. The node sends the keys that have
//! arrived as one batch, waits for their values, and continues with the next batch. `END` follows the last batch.
//!
//! An error in any batch replaces the final `END`, unless it is [reported as a miss](crate::clients::misses). After a key that is too long,
//! the remaining keys are skipped.

use memcached_bridge::protocol::{
    Dialect, Head, Keys, Protocol, ProtocolError, Request, Verb, ascii, render,
};

use super::announced::WriteBlock;
use crate::client_request::{ClientRequest, Dispatch};
use crate::clients::client::{ClientId, InputState, Transmit};
use crate::clients::long_get::LongGet;
use crate::{MAX_HELD_LINE, Proxy};

/// Maximum number of request-line bytes in one batch of a long `gat` or `gats`. It is small because each key counts as a write, and only a
/// limited number of writes may be in flight.
pub(crate) const MAX_HELD_GAT: usize = 4 << 10;

impl Proxy {
    /// Switches to sending keys in batches, if `rest` begins with a get whose line is too long to buffer. Returns the number of bytes
    /// before the first key.
    pub(super) fn begin_long_get(&mut self, id: ClientId, rest: &[u8]) -> Option<usize> {
        let touches = rest.trim_ascii_start().starts_with(b"gat");
        let batch_len = if touches { MAX_HELD_GAT } else { MAX_HELD_LINE };
        let beginning = rest.get(..batch_len)?;
        if beginning.contains(&b'\n') {
            return None;
        }
        let before = ascii::before_keys(beginning)?;
        let head = [before, b" k\r\n"].concat();
        let lowered = match Protocol::Text.parse_head(&head) {
            Head::Complete { request, .. } => self.clients[id].lower_ttl(self.servers.now, &request, &head),
            _ => None,
        };
        let (request, refusal) = match Protocol::Text.parse_head(lowered.as_deref().unwrap_or(&head)) {
            Head::Complete { request, .. } => (request, None),
            // Only the expiry time of a `gat` can be invalid here.
            Head::Invalid(invalid) => (Request::new(Verb::Gat, Dialect::Ascii), Some(invalid.error)),
            Head::Incomplete => return None,
        };
        let (verb, exptime) = (request.verb, request.exptime);
        let mut long = LongGet { verb, exptime, batch_len, failure: None, is_refused: false, is_last: false };
        if let Some(error) = refusal {
            long.refuse(line(error));
        }
        let client = &mut self.clients[id];
        (client.input_state, client.long_get) = (InputState::Keys, Some(Box::new(long)));
        Some(before.len())
    }

    /// Sends the next batch of keys of a get whose line is too long to buffer. Returns the number of bytes consumed from `rest`.
    pub(super) fn continue_long_get(&mut self, id: ClientId, rest: &[u8], sink: &mut dyn Transmit) -> usize {
        let client = &mut self.clients[id];
        if client.wait_for_replies() {
            return 0;
        }
        let Some(long) = &mut client.long_get else { return 0 };
        let held = &rest[..rest.len().min(long.batch_len)];
        let end = held.iter().position(|&byte| byte == b'\n');
        let space = held.iter().rposition(|&byte| byte == b' ').filter(|at| *at > 0);
        let len = match end {
            Some(end) => end + 1,
            None if held.len() < long.batch_len => return 0,
            None => space.unwrap_or(held.len()),
        };
        long.is_last = end.is_some();
        let batch = held[..len].trim_suffix(b"\n").trim_suffix(b"\r");
        let list = batch.split(|&byte| byte == 0).next().unwrap_or_default();
        let keys = if long.is_refused { None } else { Some(ascii::keys_of(list)) };
        let refusal = match keys {
            Some(Ok(keys)) if !self.send_batch(id, keys, sink) => return 0,
            Some(Err(error)) => Some(line(error)),
            _ => None,
        };
        let client = &mut self.clients[id];
        if let Some(long) = &mut client.long_get {
            if let Some(refusal) = refusal {
                long.refuse(refusal);
            }
            // memcached reads a line up to its first NUL.
            long.is_refused |= list.len() < batch.len();
            if long.is_refused && long.is_last && client.pending_replies() == 0 {
                let last = self.clients.end_of_items(id);
                self.clients.reply(id, &last, sink);
            }
        }
        let client = &mut self.clients.table[id];
        client.finish_request(self.servers.now, &mut self.clients.context);
        if end.is_some() {
            client.input_state = InputState::Requests;
            client.wait_for_replies();
        }
        len
    }

    /// Sends one batch of `keys` as a multi-get. Returns `false` if the client has to wait.
    fn send_batch(&mut self, id: ClientId, keys: Keys<'_>, sink: &mut dyn Transmit) -> bool {
        let Some(long) = &self.clients[id].long_get else { return true };
        let parsed = Request { keys, exptime: long.exptime, ..Request::new(long.verb, Dialect::Ascii) };
        if let Some(failure) = self.clients[id].check_limits(&mut self.servers, &parsed, 0) {
            if let Some(long) = &mut self.clients[id].long_get {
                long.refuse(failure.line());
            }
            return true;
        }
        let request = ClientRequest { client: id, parsed, head: &[], block: &[] };
        if self.must_wait_for_memory(&request) {
            return false;
        }
        match self.announcements.announce(&self.routes, &mut self.servers, &mut self.clients, &request) {
            Ok(()) => {}
            Err(WriteBlock::Waits) => {
                // The end of this line is not known yet, so pass 0: the scan for later pipelined writes cannot skip this request.
                self.reserve_waiting(&request, 0);
                return false;
            }
            Err(WriteBlock::Refused(failure)) => {
                self.clients[id].long_get.iter_mut().for_each(|long| long.refuse(failure.line()));
                return true;
            }
        }
        let is_consumed = self.send_get(&request, sink) == Dispatch::Consumed;
        self.announcements.retract(&self.servers, is_consumed);
        is_consumed
    }
}

fn line(error: ProtocolError) -> Vec<u8> {
    let mut line = Vec::new();
    render::error(&mut line, error);
    line
}
