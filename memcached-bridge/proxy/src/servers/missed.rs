//! Deletes the keys whose writes a server has missed, so that it returns no old value. [Routes](crate::route) say which keys those are.
//!
//! A key stays in its server's list until the server has confirmed a delete (a *repair*). One thread sends the repairs in batches whenever
//! the server is up. A request for a listed key does not wait for that: it gets a repair in front of it, on the same connection. So routes
//! choose their pools as if nothing had been missed, and all nodes keep the same deciding replica.
//!
//! In two cases a repair would not help, and the server is *barred*: it gets no request for the key.
//!
//! - A connection to it has timed out with a write on it. The server could execute that old write after the repair.
//! - Its list has overflowed, or it has missed a `flush_all`. It is [flushed](super::health) before it is used again.

mod list;

use std::sync::Arc;

use memcached_bridge::hashing::MemberIndex;
use memcached_bridge::protocol::binary::{Header, MAGIC_REQUEST, MAGIC_RESPONSE};
use memcached_bridge::protocol::delimit::Shape;
use memcached_bridge::protocol::{Head, Protocol, Verb, base64, render};

use super::Servers;
use super::backend::{BackendId, ServerId};
use super::health::ConnectionState;
use crate::failure::Failure;
use crate::in_flight::{BinaryTag, InFlight, Owner};
use crate::quiet::KEY_NOT_FOUND;

#[cfg(test)]
pub(crate) use list::MAX_MISSED_KEYS;
pub(crate) use list::{MissId, Missed, MissedList, MissedWrites};

/// A connection with this many unanswered requests gets only those repairs that a request needs.
const MAX_QUEUE_LEN: usize = 1024;
/// The opcode and the opaque of a repair in the binary protocol.
const BINARY_DELETE: BinaryTag = BinaryTag { opcode: 0x04, opaque: 0 };

impl Servers {
    #[inline]
    pub(crate) fn missed_list(&self, server: ServerId) -> &Arc<MissedList> {
        self.pools[usize::from(server.pool)].shared.missed().of(server.server)
    }

    /// Records that the server of `key` in `pool` misses a write of it. Call this before the write is acknowledged.
    pub(crate) fn miss_write(&self, pool: u16, key: &[u8]) {
        self.miss_write_at(self.server_of(pool, key), key);
    }

    /// Records that `server` may have missed a write of `key`.
    pub(crate) fn miss_write_at(&self, server: ServerId, key: &[u8]) {
        self.pools[usize::from(server.pool)].shared.missed().add(server.server, key);
    }

    /// Records a missed write of `key` if its usual server in `pool` is ejected.
    pub(crate) fn miss_write_if_ejected(&self, pool: u16, key: &[u8]) {
        let missed = self.pools[usize::from(pool)].shared.missed();
        if let Some(home) = missed.home_of(key).filter(|home| *home != self.server_of(pool, key).server) {
            missed.add(home, key);
        }
    }

    /// Whether the server of `key` in `pool` may have missed a write of it.
    pub(crate) fn has_missed(&self, pool: u16, key: &[u8]) -> bool {
        self.missed(self.server_of(pool, key), key) != Missed::No
    }

    #[inline]
    fn missed(&self, server: ServerId, key: &[u8]) -> Missed {
        if self.pools[usize::from(server.pool)].shared.health().needs_flush(usize::from(server.server)) {
            return Missed::Unknown;
        }
        self.missed_list(server).lookup(key)
    }

    /// Whether a connection to `server` has timed out in any thread, and the server may still execute its writes.
    fn may_write_late(&self, server: ServerId) -> bool {
        let health = self.pools[usize::from(server.pool)].shared.health();
        health.has(usize::from(server.server), ConnectionState::GivenUp)
    }

    /// Queues a repair on connection `id` if its server has missed a write of `key`. Call this directly before queueing a request for the key.
    /// Fails if the server is barred.
    pub(crate) fn repair_first(&mut self, id: BackendId, key: &[u8]) -> Result<(), Failure> {
        let Some(server) = self.backends.get(id).map(|backend| backend.server) else { return Ok(()) };
        match self.missed(server, key) {
            Missed::No => {}
            Missed::Yes(miss) if !self.may_write_late(server) => self.send_repair(id, miss, key),
            Missed::Yes(_) | Missed::Unknown => return Err(Failure::InDoubt),
        }
        Ok(())
    }

    /// Like [`Self::repair_first`], for all keys of a `request` that moves to connection `id`, and so leaves its repairs behind.
    pub(super) fn repair_before_retry(&mut self, id: BackendId, request: &[u8]) -> Result<(), Failure> {
        let Some(backend) = self.backends.get(id) else { return Ok(()) };
        if self.missed_list(backend.server).is_empty() {
            return Ok(());
        }
        let Head::Complete { request, .. } = backend.protocol.parse_head(request) else { return Ok(()) };
        request.keys().try_for_each(|key| self.repair_first(id, &key))
    }

    /// Records that the server of `key` in `pool` misses a write of it, and sends the repair at once if the server can take it. The repair uses
    /// the connection of a client with this `lane` and `protocol`, so it cannot remove what that client stores there later.
    pub(crate) fn miss_and_repair(&mut self, pool: u16, lane: u8, protocol: Protocol, key: &[u8]) -> bool {
        let server = self.server_of(pool, key);
        self.miss_write_at(server, key);
        let connection = self.repair_connection(server, lane, protocol);
        connection.is_some_and(|(id, _)| self.repair_first(id, key).is_ok())
    }

    /// Sends the next batch of repairs to each server of `pool` that this thread probes.
    pub(crate) fn send_repairs(&mut self, pool: usize) {
        let threads = self.pools[pool].shared.threads().len();
        for index in (usize::from(self.thread)..self.pools[pool].servers.len()).step_by(threads) {
            let server = ServerId { pool: pool as u16, server: index as u16 };
            if self.missed_list(server).is_empty() {
                continue;
            }
            let shared = &self.pools[pool].shared;
            if self.missed_list(server).has_overflowed() {
                shared.health().demand_flush(index);
                continue;
            }
            let protocol = shared.probe_protocol();
            let timeout = shared.pool().deadlines.reply;
            let Some((id, capacity)) = self.repair_connection(server, 0, protocol) else { continue };
            for (miss, key) in self.missed_list(server).due(capacity, self.now, timeout) {
                // Check after reading the list: another thread may just have listed this key because its write has timed out.
                if self.may_write_late(server) {
                    break;
                }
                self.send_repair(id, miss, &key);
            }
        }
    }

    /// Returns a connection to `server`, and the number of repairs that it can take. Returns `None` if the server is down or busy.
    fn repair_connection(
        &mut self,
        server: ServerId,
        lane: u8,
        protocol: Protocol,
    ) -> Option<(BackendId, usize)> {
        if !self.pools[usize::from(server.pool)].shared.health().is_up(usize::from(server.server)) {
            return None;
        }
        let id =
            self.connection(self.pool_lane(server.pool, lane), MemberIndex(server.server), protocol).ok()?;
        let capacity = MAX_QUEUE_LEN.saturating_sub(self.backends.get(id)?.in_flight.len());
        (capacity > 0).then_some((id, capacity))
    }

    fn send_repair(&mut self, id: BackendId, miss: MissId, key: &[u8]) {
        let Some(backend) = self.backends.get(id) else { return };
        let owner = Owner::Repair(miss);
        // A second repair on the same connection would remove what a client has stored behind the first.
        if self.missed_list(backend.server).delete_sent(miss, self.now)
            && backend.in_flight.iter().any(|entry| entry.owner == owner)
        {
            return;
        }
        let protocol = backend.protocol;
        let writes = self.begin_own_write(backend.server.pool, Verb::MetaDelete, key);
        let (verb, shape, tag) = match protocol {
            Protocol::Binary => (Verb::Delete, Shape::Binary, Some(BINARY_DELETE)),
            Protocol::Text if render::is_plain(key) => (Verb::Delete, Shape::Line, None),
            Protocol::Text => (Verb::MetaDelete, Shape::Meta, None),
        };
        let in_flight = InFlight { writes, tag, ..InFlight::new(owner, verb, shape, self.now) };
        self.send(id, in_flight, |out| push_repair(out, shape, key));
    }

    /// Handles the reply to a repair on connection `id`. A repair that the server refuses is sent again after the reply timeout.
    pub(crate) fn repair_answered(&self, id: BackendId, miss: MissId, reply: &[u8]) {
        const GONE: [&[u8]; 4] = [b"DELETED", b"NOT_FOUND", b"HD", b"NF"];
        let is_gone =
            |header: Header| header.magic == MAGIC_RESPONSE && matches!(header.status, 0 | KEY_NOT_FOUND);
        if let Some(backend) = self.backends.get(id)
            && (GONE.iter().any(|code| reply.starts_with(code)) || Header::parse(reply).is_some_and(is_gone))
        {
            self.missed_list(backend.server).deleted(miss);
        }
    }
}

/// Appends a delete of `key` whose reply has the format `shape`. Only a key that the text protocol cannot spell needs the meta protocol,
/// which some servers lack.
fn push_repair(out: &mut Vec<u8>, shape: Shape, key: &[u8]) {
    match shape {
        Shape::Binary => {
            let header = Header {
                magic: MAGIC_REQUEST,
                opcode: BINARY_DELETE.opcode,
                key_len: key.len() as u16,
                extras_len: 0,
                data_type: 0,
                status: 0,
                body_len: key.len() as u32,
                opaque: BINARY_DELETE.opaque,
                cas: 0,
            };
            out.extend_from_slice(&header.to_bytes());
            out.extend_from_slice(key);
        }
        Shape::Line => [b"delete ", key, b"\r\n"].iter().for_each(|part| out.extend_from_slice(part)),
        _ => {
            out.extend_from_slice(b"md ");
            base64::encode(key, |group| out.extend_from_slice(group));
            out.extend_from_slice(b" b\r\n");
        }
    }
}
