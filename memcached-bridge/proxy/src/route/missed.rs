//! Records which servers of a destination miss a write. [`servers::missed`](crate::servers::missed) then deletes the key there before any
//! request can read it.
//!
//! | a write is missed by | recorded |
//! |---|---|
//! | a replica or a `warm_from` pool whose server is down | when the write or the delete would have been sent there |
//! | each pool of a failover chain but the one that gets the write | when the write is sent |
//! | a server that is ejected | when the write is sent |
//! | a server whose connection is lost, or times out, before the reply | before the write fails over or is acknowledged |
//! | a replica that answers with a server error, such as "out of memory" | before the write is acknowledged |
//!
//! So a failover pool gets a delete for each write, also while all servers are up. Otherwise it would keep a value from one outage for the
//! next. Remembering which keys it has would not do, because another node may have stored them.

use memcached_bridge::protocol::{Class, Head, Protocol, Request, Verb};

use super::attempt::DestinationId;
use super::{Destination, Routes, commands};
use crate::in_flight::{InFlight, Owner};
use crate::servers::Servers;
use crate::servers::backend::{Backend, BackendId, Role, ServerId};

impl Destination {
    /// Whether a key may be stored in several pools. A shadow pool does not count, because clients never get its values.
    pub(super) fn has_several_pools(&self) -> bool {
        self.pools().nth(1).is_some()
    }
}

impl Routes {
    /// Records the servers that miss a write which is sent to one pool: the one with index `at` among the replicas and failover pools.
    /// `lane` and `protocol` are those of the write's client.
    pub(super) fn miss_in_other_pools(
        &mut self,
        servers: &mut Servers,
        id: DestinationId,
        (lane, protocol, at): (u8, Protocol, usize),
        request: &Request<'_>,
        key: &[u8],
    ) {
        self.miss_in_ejected(servers, id, key);
        let destination = self.destination(id);
        // Other replicas get the write afterwards. But if it fails, as `replace` does without an item, the skipped ones must not keep their
        // item. An add is different: it fails because the key exists, and that may be a lock.
        let is_addition = request.verb == Verb::Add || commands::is_addition(request);
        let mut repairs = 0;
        for (index, pool) in destination.chain().enumerate() {
            if index == at || self.is_duplicate_server(servers, id, key, index) {
                continue;
            }
            if destination.replicas.is_empty() || index > destination.replicas.len() {
                repairs += u64::from(servers.miss_and_repair(pool, lane, protocol, key));
            } else if index < at && !is_addition && servers.is_down(pool, key) {
                servers.miss_write(pool, key);
            }
        }
        self.counters(id).spread += repairs;
    }

    /// Records that each of the replica `pools` misses a write of `key`, unless `is_sent` is `true` for it.
    pub(super) fn miss_in_replicas(
        &self,
        servers: &Servers,
        id: DestinationId,
        key: &[u8],
        pools: &[u16],
        is_sent: impl Fn(u16) -> bool,
    ) {
        self.miss_in_ejected(servers, id, key);
        pools.iter().filter(|pool| !is_sent(**pool)).for_each(|pool| servers.miss_write(*pool, key));
    }

    fn miss_in_ejected(&self, servers: &Servers, id: DestinationId, key: &[u8]) {
        let destination = self.destination(id);
        if destination.has_several_pools() {
            destination.pools().for_each(|pool| servers.miss_write_if_ejected(pool, key));
        }
    }

    /// Handles a request whose connection was lost or has timed out before the reply. If it is a write, the server may have missed it, or may
    /// execute it late. `begins` is the request's offset in the connection's output.
    pub(crate) fn request_lost(
        &self,
        servers: &Servers,
        connection: &Backend,
        entry: &InFlight,
        begins: u64,
    ) {
        let server = connection.server;
        if entry.begun || !self.has_missed_lists(server.pool) {
            return;
        }
        if entry.verb == Verb::FlushAll && entry.owner != Owner::Probe {
            self.flush_missed(servers, server);
        }
        self.doubt_write(servers, connection, entry, begins, |_, _| true);
        self.miss_if_write(servers, connection, entry, begins);
    }

    /// Handles a server error in reply to `front`, the oldest request of connection `id`, which is one part of a client's request. If that is
    /// a write to several replicas, another one may acknowledge it.
    #[cold]
    pub(crate) fn part_refused(&self, servers: &Servers, id: BackendId, front: &InFlight) {
        if let Some(connection) = servers.backends.get(id) {
            self.miss_if_write(servers, connection, front, 0);
        }
    }

    fn miss_if_write(&self, servers: &Servers, connection: &Backend, entry: &InFlight, begins: u64) {
        let server = connection.server;
        if let Some(request) = unanswered_request(connection, entry, begins)
            && request.class() == Class::Write
        {
            let keys = request.keys().filter(|key| self.is_lost_write_missed(server.pool, request.verb, key));
            keys.for_each(|key| servers.miss_write_at(server, &key));
        }
    }

    /// Whether `key` must be deleted in `pool` after a write with `verb` was lost there.
    fn is_lost_write_missed(&self, pool: u16, verb: Verb, key: &[u8]) -> bool {
        self.table.iter().any(|route| {
            let destination = &route.shared.destinations[route.shared.destination_of(key)];
            if destination.warm_from.is_some() && destination.pool == pool {
                // A write that the newer pool loses is not acknowledged. But a delete may be the node's own, of an outdated copy.
                return matches!(verb, Verb::Delete | Verb::MetaDelete);
            }
            destination.has_several_pools() && destination.pools().any(|own| own == pool)
        })
    }

    /// Handles a server that may have missed a client's `flush_all`. If other pools share its keys, it is flushed before it is used again.
    pub(crate) fn flush_missed(&self, servers: &Servers, server: ServerId) {
        if self.has_missed_lists(server.pool) {
            servers.pools[usize::from(server.pool)].shared.health().demand_flush(usize::from(server.server));
        }
    }

    /// Records that the ejected servers of a route's pools miss a `flush_all`, which is not sent to them.
    pub(super) fn miss_flush_in_ejected(&self, servers: &Servers, route: u16) {
        for &pool in &self.table[usize::from(route)].shared.with_missed_lists {
            let members = servers.members_of(pool);
            let all = (0..servers.pools[usize::from(pool)].servers.len() as u16)
                .map(|server| ServerId { pool, server });
            all.filter(|server| !members.contains(server))
                .for_each(|server| self.flush_missed(servers, server));
        }
    }

    fn has_missed_lists(&self, pool: u16) -> bool {
        self.table.iter().any(|route| route.shared.with_missed_lists.contains(&pool))
    }
}

/// Parses the request of `entry`, which begins at the offset `begins` of the connection's output.
pub(super) fn unanswered_request<'a>(
    connection: &'a Backend,
    entry: &InFlight,
    begins: u64,
) -> Option<Request<'a>> {
    // A connection that streams a large value discards the bytes that it has sent, so it stores the request's head separately.
    let head = match connection.role {
        Role::Upload if !connection.upload_head.is_empty() => &connection.upload_head[..],
        _ => connection.outgoing.range(begins, entry.end)?,
    };
    match connection.protocol.parse_head(head) {
        Head::Complete { request, .. } => Some(request),
        _ => None,
    }
}
