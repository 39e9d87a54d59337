//! Recalls all keys that a pipeline writes from other nodes' caches at the same time.
//!
//! A write of a hot key [waits](super::announced) until other nodes have dropped the key. Meanwhile the node reads on, and reserves the keys
//! of the client's later writes. A reservation starts the key's recall, and prevents new leases until the write has left. So the pipeline
//! waits for one recall, and not for one after another.
//!
//! Requests are still announced and executed in their order, so coherence does not depend on this search. It parses each request once.

use std::time::Duration;

use memcached_bridge::protocol::{Class, DataBlock, Head, Request};

use super::announced::{shared_pools, written_hashes};
use crate::client_request::ClientRequest;
use crate::clients::client::{Client, ClientId, InputState, Wait};
use crate::clients::lookahead::{Lookahead, ReservedKey};
use crate::{MAX_HELD_LINE, Proxy};

/// Maximum number of reservations for a client's later writes. A key takes one in each shared pool of the client's route.
pub(crate) const MAX_RESERVED: usize = 1024;
/// Interval at which reserved keys are recalled again. A recall does not start while its queue is full, or while the node joins the pool.
const RECALL_INTERVAL: Duration = Duration::from_millis(100);

impl Proxy {
    /// Reserves the keys of a write that has to wait. The next request begins `len` bytes later.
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

    /// Recalls the keys of the client's later writes if its next write waits. `input` has the bytes that have not been executed.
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

    /// Continues the search for writes. It stops at the connection's last request, and at a `flush_all`, which recalls all keys itself.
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

    /// Reserves the keys of the write that the search has just passed.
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
