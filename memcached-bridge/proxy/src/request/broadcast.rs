//! Sends `flush_all` and `verbosity` to all servers, and merges their replies into one.

use std::time::Duration;

use fabric_dataplane::time::Nanos;
use memcached_bridge::hashing::MemberIndex;
use memcached_bridge::protocol::binary::{HEADER_LEN, MAGIC_REQUEST, NOOP};
use memcached_bridge::protocol::delimit::Shape;
use memcached_bridge::protocol::{FLUSH_MARGIN, MAX_TTL_SECONDS, Verb};

use crate::binary;
use crate::client_request::{ClientRequest, Dispatch, push_head, shape};
use crate::clients::Clients;
use crate::clients::client::{ClientId, Transmit};
use crate::clients::gather::{Merge, PartId};
use crate::counters::Outcome;
use crate::failure::Failure;
use crate::in_flight::{BinaryTag, InFlight, Owner, WriteRange};
use crate::quiet::Quiet;
use crate::route::Routes;
use crate::servers::Servers;
use crate::servers::backend::{BackendId, ServerId};

/// How long before and after a `flush_all` at an absolute Unix time the cache is bypassed. The clocks of proxy and server may differ by this much.
const CLOCK_MARGIN: Duration = Duration::from_secs(60);

/// Sends a request to all servers that its client may reach.
pub(super) struct Broadcast<'a> {
    pub(super) routes: &'a Routes,
    pub(super) servers: &'a mut Servers,
    pub(super) clients: &'a mut Clients,
}

impl Broadcast<'_> {
    pub(super) fn send_to_all(&mut self, request: &ClientRequest<'_>, sink: &mut dyn Transmit) -> Dispatch {
        let pools = self.routes.pools_of(&self.clients[request.client]);
        let flushes = request.parsed.verb == Verb::FlushAll;
        let mut reply = Vec::new();
        match request.tag() {
            Some(tag) => binary::push_reply(&mut reply, tag, 0, b"", b""),
            None => reply.extend_from_slice(b"OK\r\n"),
        }
        let quiet = Quiet::of(&request.parsed);
        let mut servers = self.servers_of(request.client);
        let clearing = self.clients[request.client].clearing;
        if clearing.is_some() {
            // The older pools (`warm_from`) were flushed in an earlier step, so skip them.
            servers.retain(|server| !self.routes.is_only_older(&self.clients[request.client], server.pool));
        }
        let (lanes, failure) = self.lanes_to(request, &servers);
        let mut failure = failure.or(clearing.and_then(|clearing| clearing.failure));
        let mut in_flight = Vec::with_capacity(lanes.len());
        for lane in lanes {
            match self.servers.begin_flush(lane, flushes) {
                Ok(writes) => in_flight.push((lane, writes)),
                Err(full) => failure = Some(full),
            }
        }
        if flushes && failure.is_some() {
            let is_sent = |server: &ServerId| {
                in_flight.iter().any(|(lane, _)| self.servers.backends[*lane].server == *server)
            };
            servers
                .iter()
                .filter(|server| !is_sent(server))
                .for_each(|server| self.routes.flush_missed(self.servers, *server));
        }
        if let Some((from, until)) = self.flushed_later(request).filter(|_| flushes) {
            for pool in pools {
                let is_earlier = self.routes.is_only_older(&self.clients[request.client], pool);
                let from = if is_earlier { from - FLUSH_MARGIN } else { from };
                self.servers.pools[usize::from(pool)].shared.coherence().close_for_flush(from, until);
            }
        }
        let shape = shape(&request.parsed);
        self.post_parts(request, shape, in_flight, failure, Merge::Done { reply, quiet }, sink);
        Dispatch::Consumed
    }

    /// Returns the interval in which the servers will execute a delayed `flush_all`, or `None` if it is not delayed.
    fn flushed_later(&self, request: &ClientRequest<'_>) -> Option<(Nanos, Nanos)> {
        let delay = u64::try_from(request.parsed.exptime).ok().filter(|delay| *delay > 0)?;
        if delay <= u64::from(MAX_TTL_SECONDS) {
            let acts = self.servers.now + Duration::from_secs(delay);
            return Some((acts - FLUSH_MARGIN, acts + FLUSH_MARGIN));
        }
        // memcached executes a flush with a Unix time in the past at once, so it is not delayed.
        let unix = self.clients[request.client].frontend.limits.unix(self.servers.now);
        let acts = self.servers.now + Duration::from_secs(delay.checked_sub(unix)?);
        Some((acts - CLOCK_MARGIN, acts + CLOCK_MARGIN))
    }

    /// Returns all servers that a client's requests may reach, except ejected ones.
    pub(super) fn servers_of(&self, client: ClientId) -> Vec<ServerId> {
        let pools = self.routes.pools_of(&self.clients[client]);
        pools.into_iter().flat_map(|pool| self.servers.members_of(pool)).collect()
    }

    /// Returns the client's connection to each of `servers` that is reachable, and an error if any is unreachable.
    pub(super) fn lanes_to(
        &mut self,
        request: &ClientRequest<'_>,
        servers: &[ServerId],
    ) -> (Vec<BackendId>, Option<Failure>) {
        let (mut lanes, mut failure) = (Vec::with_capacity(servers.len()), None);
        for server in servers {
            let pool_lane = self.servers.pool_lane(server.pool, self.clients[request.client].lane);
            match self.servers.connection(pool_lane, MemberIndex(server.server), request.protocol()) {
                Ok(backend) => lanes.push(backend),
                Err(unreachable) => failure = Some(unreachable),
            }
        }
        (lanes, failure)
    }

    /// Sends `request` on each connection of `parts`, and merges the replies. Each server's reply has the format `shape`.
    pub(super) fn post_parts(
        &mut self,
        request: &ClientRequest<'_>,
        shape: Shape,
        parts: Vec<(BackendId, Option<WriteRange>)>,
        failure: Option<Failure>,
        merge: Merge,
        sink: &mut dyn Transmit,
    ) {
        if parts.is_empty() {
            self.clients.refuse(request, failure.unwrap_or(Failure::Unreachable), sink);
            return;
        }
        let slot = self.clients[request.client].reserve_slot();
        if failure.is_some() {
            self.clients.count_failed(request, slot, Outcome::Unavailable);
        }
        let failed = |failure: Failure| failure.reply(request.tag());
        let is_whole = parts.len() == 1 && failure.is_none() && !matches!(merge, Merge::Done { .. });
        let gather = (!is_whole).then(|| {
            self.clients.gathers.begin(request.client, slot, merge, parts.len(), failure.map(failed))
        });
        for (part, (backend, writes)) in (0u16..).zip(parts) {
            let owner = match gather {
                None => Owner::Client { client: request.client, slot },
                Some(gather) => Owner::Part(PartId { gather, part }),
            };
            let in_flight = InFlight { shape, ..request.loud_in_flight(owner, writes, self.servers.now) };
            self.servers.send(backend, in_flight, |out| {
                push_head(out, request);
                out.extend_from_slice(request.block);
                push_marker(out, shape, request.tag());
            });
        }
    }
}

/// Appends a sentinel command (`version` or a no-op) if a reply of this `shape` has no recognizable end of its own.
fn push_marker(out: &mut Vec<u8>, shape: Shape, tag: Option<BinaryTag>) {
    match (shape, tag) {
        (Shape::Text, _) => out.extend_from_slice(b"version\r\n"),
        (Shape::BinaryListing, Some(BinaryTag { opaque, .. })) => {
            let mut noop = [0; HEADER_LEN];
            (noop[0], noop[1]) = (MAGIC_REQUEST, NOOP);
            noop[12..16].copy_from_slice(&opaque.to_be_bytes());
            out.extend_from_slice(&noop);
        }
        _ => {}
    }
}
