//! The fragments of a multi-get. A *fragment* is the command that asks one server for its share of the keys.
//!
//! Fragments are written straight into the output buffers of their connections, one key at a time. Nothing else may be written to
//! a server connection until [`Fragments::post`].

use memcached_bridge::protocol::{MAX_LINE_LEN, render};

use crate::client_request::ClientRequest;
use crate::clients::gather::OrderedItems;
use crate::failure::Failure;
use crate::in_flight::{InFlight, Owner, WriteRange};
use crate::route::RoutedKey;
use crate::servers::Servers;
use crate::servers::backend::BackendId;
use crate::servers::sharing::ReadId;

#[derive(Debug, Default)]
pub(super) struct Fragments(Vec<Fragment>);

#[derive(Debug)]
struct Fragment {
    backend: BackendId,
    /// The number under which this server's reply is merged into the client's reply.
    part: u16,
    keys: u32,
    /// The offset of the command in the byte stream that is sent to the server.
    start: u64,
    /// The offset of the command's end, once its line is complete.
    end: Option<u64>,
    /// The sequence number under which the first key is tracked as a write in flight. Present only for `gat` and `gats` in a pool with a cache.
    first_write: Option<u64>,
    /// Whether a route tries some of the keys in another pool if the server fails.
    may_fail_over: bool,
}

impl Fragments {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn key_count(&self) -> u32 {
        self.0.iter().map(|fragment| fragment.keys).sum()
    }

    pub(super) fn parts(&self) -> impl Iterator<Item = u16> {
        self.0.iter().map(|fragment| fragment.part)
    }

    /// Appends a key to the get command for `backend`, and returns the number under which that command's reply is merged. Fails if the key
    /// of a `gat` or `gats` cannot be registered as a write in flight.
    #[inline]
    pub(super) fn add_key(
        &mut self,
        servers: &mut Servers,
        request: &ClientRequest<'_>,
        key: &RoutedKey<'_>,
        backend: BackendId,
        read: Option<ReadId>,
        items: &mut OrderedItems,
    ) -> Result<u16, Failure> {
        let connection = &servers.backends[backend];
        let index = match connection.open_fragment.map(usize::from) {
            None => self.open(servers, request, backend, items.add_part()),
            Some(index) => {
                let fragment = &mut self.0[index];
                // memcached limits the length of a line, except for `get` and `gets`.
                let len = (connection.outgoing.end() - fragment.start) as usize + key.bytes.len();
                if len < MAX_LINE_LEN - 1 || !request.writes() {
                    index
                } else {
                    fragment.end_line(servers);
                    let part = fragment.part;
                    self.open(servers, request, backend, part)
                }
            }
        };
        let fragment = &mut self.0[index];
        if let Some(first) = fragment.first_write {
            let pool = key.pool_lane.pool_index();
            let hash = servers.pools[pool].shared.hash(key.bytes);
            servers.begin_numbered_write(pool, first + u64::from(fragment.keys), hash)?;
        }
        fragment.keys += 1;
        fragment.may_fail_over |= key.destination.is_some();
        servers.track_get(backend, read);
        let out = servers.backends[backend].outgoing.tail();
        out.push(b' ');
        out.extend_from_slice(key.bytes);
        Ok(fragment.part)
    }

    /// Begins a get command for `backend` by writing the command name. Returns the command's index in this list.
    fn open(
        &mut self,
        servers: &mut Servers,
        request: &ClientRequest<'_>,
        backend: BackendId,
        part: u16,
    ) -> usize {
        let index = self.0.len();
        let connection = &mut servers.backends[backend];
        connection.open_fragment = Some(index as u16);
        let start = connection.outgoing.end();
        connection.outgoing.tail().extend_from_slice(request.parsed.verb.name().as_bytes());
        let mut first_write = None;
        if request.writes() {
            render::signed(connection.outgoing.tail(), request.parsed.exptime);
            if servers.pools[usize::from(connection.server.pool)].cache.is_some() {
                // Each key of a `gat` is a write, and one command's writes need consecutive numbers. Reserve enough for all keys of the request.
                first_write = Some(servers.next_write);
                servers.next_write += request.parsed.keys().count() as u64;
            }
        }
        self.0.push(Fragment { backend, part, keys: 0, start, end: None, first_write, may_fail_over: false });
        index
    }

    /// Ends the line of each server's command with `\r\n`.
    pub(super) fn end_lines(&mut self, servers: &mut Servers) {
        for fragment in self.0.iter_mut().filter(|fragment| fragment.end.is_none()) {
            fragment.end_line(servers);
        }
    }

    /// Registers each server's command as in flight on its connection. `owner` maps a command's reply number to the receiver of that reply.
    pub(super) fn post(&self, servers: &mut Servers, template: InFlight, owner: impl Fn(u16) -> Owner) {
        for &Fragment { backend, part, keys, end, first_write, may_fail_over, .. } in &self.0 {
            let writes = first_write.map(|first| WriteRange { first, count: keys, hash: None });
            servers.post(backend, InFlight { owner: owner(part), keys, writes, may_fail_over, ..template });
            // A long `gat` is split into several commands on one connection, so this command may end before the end of the output buffer.
            if let (Some(entry), Some(end)) = (servers.backends[backend].in_flight.back_mut(), end) {
                entry.end = end;
            }
        }
    }

    /// Empties the list, and returns each command's server connection and number of keys.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = (BackendId, u32)> {
        self.0.drain(..).map(|fragment| (fragment.backend, fragment.keys))
    }
}

impl Fragment {
    fn end_line(&mut self, servers: &mut Servers) {
        let connection = &mut servers.backends[self.backend];
        connection.open_fragment = None;
        connection.outgoing.tail().extend_from_slice(b"\r\n");
        self.end = Some(connection.outgoing.end());
    }
}
