//! Gets with a line that is too long to be held.
//!
//! memcached takes a `get` of any length, and clients make use of it: a thousand keys or a hundred thousand are one line. Of such a line
//! the node asks servers for the keys that have come, waits for their values, and goes on with the next keys. `END` comes behind the last.
//!
//! An error on the way stands in place of `END`, unless it is [reported as a miss](crate::clients::misses). After a key that is too long nothing more is
//! asked for.

use memcached_bridge::protocol::{
    Dialect, Head, Keys, Protocol, ProtocolError, Request, Verb, ascii, render,
};

use crate::asked::{Asked, Taken};
use crate::clients::client::{ClientId, Reading, Transmit, Wait};
use crate::clients::long_get::LongGet;
use crate::{MAX_HELD_LINE, Proxy};

/// Bytes of a line of `gat` or `gats` that are asked for at a time. Each key is a write, and the table of writes in flight is bounded.
pub(crate) const MAX_HELD_GAT: usize = 4 << 10;

impl Proxy {
    /// Begins to read the get at the front of `rest` if its line is too long to be held. Returns the length of what stands before its
    /// keys.
    pub(super) fn begin_long_get(&mut self, id: ClientId, rest: &[u8]) -> Option<usize> {
        let touches = rest.trim_ascii_start().starts_with(b"gat");
        let part_len = if touches { MAX_HELD_GAT } else { MAX_HELD_LINE };
        let beginning = rest.get(..part_len)?;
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
            // The time of a `gat` is none.
            Head::Invalid(invalid) => (Request::new(Verb::Gat, Dialect::Ascii), Some(invalid.error)),
            Head::Incomplete => return None,
        };
        let (verb, exptime) = (request.verb, request.exptime);
        let mut long = LongGet { verb, exptime, part_len, failure: None, is_refused: false, is_last: false };
        if let Some(error) = refusal {
            long.refuse(line(error));
        }
        let client = &mut self.clients[id];
        (client.reading, client.long_get) = (Reading::Keys, Some(Box::new(long)));
        Some(before.len())
    }

    /// Asks for the next keys of a long get. Returns how many bytes of `rest` are done with.
    pub(super) fn go_on_with_keys(&mut self, id: ClientId, rest: &[u8], sink: &mut dyn Transmit) -> usize {
        let client = &mut self.clients[id];
        if client.waiting() > 0 {
            client.wait = Wait::Turn;
            return 0;
        }
        let Some(long) = &mut client.long_get else { return 0 };
        let held = &rest[..rest.len().min(long.part_len)];
        let end = held.iter().position(|&byte| byte == b'\n');
        let space = held.iter().rposition(|&byte| byte == b' ').filter(|at| *at > 0);
        let len = match end {
            Some(end) => end + 1,
            None if held.len() < long.part_len => return 0,
            None => space.unwrap_or(held.len()),
        };
        long.is_last = end.is_some();
        let part = held[..len].strip_suffix(b"\n").unwrap_or(&held[..len]);
        let part = part.strip_suffix(b"\r").unwrap_or(part);
        let list = part.split(|&byte| byte == 0).next().unwrap_or_default();
        let keys = if long.is_refused { None } else { Some(ascii::keys_of(list)) };
        let refusal = match keys {
            Some(Ok(keys)) if !self.ask_for_part(id, keys, sink) => return 0,
            Some(Err(error)) => Some(line(error)),
            _ => None,
        };
        let client = &mut self.clients[id];
        if let Some(long) = &mut client.long_get {
            if let Some(refusal) = refusal {
                long.refuse(refusal);
            }
            // memcached reads a line up to its first NUL.
            long.is_refused |= list.len() < part.len();
            if long.is_refused && long.is_last && client.waiting() == 0 {
                let last = self.clients.end_of_items(id);
                self.clients.reply(id, &last, sink);
            }
        }
        let client = &mut self.clients[id];
        client.is_through_with_request(self.servers.now);
        if end.is_some() {
            client.reading = Reading::Requests;
            if client.waiting() > 0 {
                client.wait = Wait::Turn;
            }
        }
        len
    }

    /// Asks servers for `keys`. `false` if that cannot be done yet.
    fn ask_for_part(&mut self, id: ClientId, keys: Keys<'_>, sink: &mut dyn Transmit) -> bool {
        let Some(long) = &self.clients[id].long_get else { return true };
        let request = Request { keys, exptime: long.exptime, ..Request::new(long.verb, Dialect::Ascii) };
        if let Some(failure) = self.clients[id].beyond_limit(&mut self.servers, &request, 0) {
            if let Some(long) = &mut self.clients[id].long_get {
                long.refuse(failure.line());
            }
            return true;
        }
        let asked = Asked { client: id, request, head: &[], block: &[] };
        if self.must_wait_for_memory(&asked) {
            return false;
        }
        match self.announced.announce(&self.routes, &mut self.servers, &mut self.clients, &asked) {
            Ok(()) => {}
            Err(super::announced::Held::Waits) => {
                // The end of the line is not known, so no search begins there.
                self.reserve_waiting(&asked, 0);
                return false;
            }
            Err(super::announced::Held::Refused(failure)) => {
                self.clients[id].long_get.iter_mut().for_each(|long| long.refuse(failure.line()));
                return true;
            }
        }
        let taken = self.retrieve(asked, sink) == Taken::Yes;
        self.announced.retract(&self.servers, taken);
        taken
    }
}

fn line(error: ProtocolError) -> Vec<u8> {
    let mut line = Vec::new();
    render::error(&mut line, error);
    line
}
