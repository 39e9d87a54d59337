//! Asks other nodes to drop all keys that a client's pipeline writes at once, instead of one key after another.
//!
//! A write of a hot key [waits](super::announced) until other nodes have dropped the key from their caches. Meanwhile this node scans the
//! client's further input, and *reserves* the keys of later writes. A reservation asks the other nodes to drop the key (a *recall*), and
//! keeps them from caching it again until the write is sent. So the pipeline waits only once.
//!
//! The scan is only an optimization: each write is still checked and executed in order, so cache coherence does not depend on it. The scan
//! parses each request once.

use std::time::Duration;

use memcached_bridge::protocol::{Class, DataBlock, Head, Request};

use super::announced::{shared_pools, written_hashes};
use crate::client_request::ClientRequest;
use crate::clients::client::{Client, ClientId, InputState, Wait};
use crate::clients::lookahead::{Lookahead, ReservedKey};
use crate::{MAX_HELD_LINE, Proxy};

/// Maximum number of keys that other nodes are asked to drop in advance for a client's pipelined writes. A key counts once for each pool
/// that the client can write and other nodes also serve.
pub(crate) const MAX_RESERVED: usize = 1024;
/// Interval at which other nodes are asked again to drop the keys of pipelined writes. An earlier request may not have been sent, because
/// its queue was full or this node was still joining the pool.
const RECALL_INTERVAL: Duration = Duration::from_millis(100);

impl Proxy {
    /// Keeps other nodes from caching the keys of a write while it waits. `len` is the write's length, after which the scan for later writes begins.
    pub(super) fn reserve_waiting(&mut self, request: &ClientRequest<'_>, len: usize) {
        let now = self.servers.now;
        let client = &mut self.clients[request.client];
        let mut ahead = client.lookahead.take().unwrap_or_default();
        ahead.last_wait = now;
        ahead.searched = ahead.searched.max(ahead.executed + len as u64);
        if ahead.front.is_empty() {
            for (_, pool) in shared_pools(&self.routes, &self.servers, client) {
                let hashes = written_hashes(&request.parsed, pool);
                ahead.front.extend(hashes.filter_map(|hash| pool.tracking().coherence.reserve(hash, now)));
            }
        }
        client.lookahead = Some(ahead);
    }

    /// If the client's next write waits for other nodes, asks them to drop the keys of its later writes too. `input` has the bytes not yet executed.
    pub(super) fn look_ahead(&mut self, id: ClientId, input: &[u8]) {
        let Some(mut ahead) = self.clients.get_mut(id).and_then(|client| client.lookahead.take()) else {
            return;
        };
        let client = &self.clients[id];
        if client.wait == Wait::Leases {
            self.repeat_recalls(&mut ahead);
            if client.input_state == InputState::Requests {
                self.search(client, &mut ahead, input);
                ahead.request_permit(input.len(), &self.clients.context.read_ahead_permits);
            }
            shared_pools(&self.routes, &self.servers, client).for_each(|(_, pool)| pool.coherence().hurry());
        } else if client.ending || ahead.is_finished(input.len()) {
            return;
        }
        self.clients[id].lookahead = Some(ahead);
    }

    fn repeat_recalls(&self, ahead: &mut Lookahead) {
        let now = self.servers.now;
        if ahead.later.is_empty() || now.since(ahead.last_recall) >= RECALL_INTERVAL {
            ahead.last_recall = now;
            for key in &ahead.later {
                self.servers.pools[usize::from(key.pool)].shared.coherence().recall(key.hash, now);
            }
        }
    }

    /// Continues to scan `input` for writes, and reserves their keys. The scan stops at a request that closes the connection, and at a
    /// `flush_all`, which makes other nodes drop all keys anyway.
    fn search(&self, client: &Client, ahead: &mut Lookahead, input: &[u8]) {
        let Some(protocol) = client.protocol else { return };
        let end = ahead.executed + input.len() as u64;
        while ahead.later.len() < MAX_RESERVED && (ahead.executed..end).contains(&ahead.searched) {
            if ahead.stopped == (ahead.searched, end) {
                return;
            }
            let rest = &input[(ahead.searched - ahead.executed) as usize..];
            match protocol.parse_head(&rest[..rest.len().min(MAX_HELD_LINE)]) {
                Head::Complete { request, consumed, block }
                    if !matches!(request.class(), Class::Quit | Class::WriteAll) =>
                {
                    ahead.searched += (consumed + block.map_or(0, DataBlock::wire_len)) as u64;
                    if request.class() == Class::Write {
                        self.reserve_later(client, ahead, &request);
                    }
                }
                Head::Invalid(invalid) if !invalid.is_fatal() && invalid.consumed > 0 => {
                    ahead.searched += (invalid.consumed + invalid.swallow) as u64;
                }
                _ => ahead.stopped = (ahead.searched, end),
            }
        }
    }

    /// Asks other nodes to drop the keys of a later write in the pipeline, and keeps them from caching those keys until that write is sent.
    fn reserve_later(&self, client: &Client, ahead: &mut Lookahead, request: &Request<'_>) {
        let now = self.servers.now;
        let end = ahead.searched;
        for key in request.keys() {
            for (pool, shared) in shared_pools(&self.routes, &self.servers, client) {
                if ahead.later.len() >= MAX_RESERVED {
                    return;
                }
                let coherence = &shared.tracking().coherence;
                let hash = shared.hash(&key);
                if let Some(reservation) = coherence.reserve(Some(hash), now) {
                    ahead.later.push_back(ReservedKey { end, pool, hash, _reservation: reservation });
                }
            }
        }
    }
}
