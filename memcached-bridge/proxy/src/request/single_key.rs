//! Sends a request with one key, in the text, meta or binary protocol.

use super::decide::{Decision, Origin};
use crate::Proxy;
use crate::cache::CachedItem;
use crate::client_request::{ClientRequest, Dispatch};
use crate::clients::client::Transmit;
use crate::in_flight::{InFlight, Owner};
use crate::route::RoutedKey;
use crate::servers::backend::BackendId;
use crate::servers::sharing::ReadId;

impl Proxy {
    /// Answers a single-key request from the cache, sends it towards its server, or refuses it.
    pub(super) fn send_single_key(
        &mut self,
        request: &ClientRequest<'_>,
        key: &[u8],
        sink: &mut dyn Transmit,
    ) -> Dispatch {
        let mut key = self.route_key(request, key);
        if let Some(destination) = key.destination
            && self.router(sink).must_wait_for_key(request, destination, key.bytes)
        {
            return Dispatch::Blocked;
        }
        match self.decide(request, &mut key, Origin::SingleKey) {
            Decision::Hit(item) => self.reply_from_cache(request, &key, item, sink),
            Decision::SharedGet { backend, .. } | Decision::Server { backend, .. }
                if !self.servers.has_room(backend, request.client) =>
            {
                return self.clients.wait_for_room(request.client);
            }
            Decision::SharedGet { backend, read } => {
                let in_flight = self.expect_reply(request);
                let mut bytes = Vec::new();
                request.push(&mut bytes);
                self.servers.queue_get(backend, request.client, key.bytes, read, in_flight, bytes);
                self.count_forwarded(request, &key);
            }
            Decision::Attempt(destination) => {
                if self.router(sink).send_to_destination(request, &key, destination) == Dispatch::Blocked {
                    return Dispatch::Blocked;
                }
                self.count_forwarded(request, &key);
            }
            Decision::Server { backend, read } => {
                self.send_to_server(request, &key, backend, read, sink);
                self.count_forwarded(request, &key);
            }
            Decision::Failure(failure) => {
                self.count_uncached(request, &key);
                return self.clients.refuse(request, failure, sink);
            }
        }
        self.caches.fill_wanted(&mut self.servers);
        Dispatch::Consumed
    }

    #[inline]
    fn reply_from_cache(
        &mut self,
        request: &ClientRequest<'_>,
        key: &RoutedKey<'_>,
        item: CachedItem,
        sink: &mut dyn Transmit,
    ) {
        self.clients.reply_cached(request.client, self.caches.reply(item, &request.parsed), sink);
        self.servers.send_overtaken_read(request.client, key.bytes);
        if let Some(destination) = key.destination {
            self.router(sink).shadow(request, key.bytes, destination);
        }
    }

    /// Appends the request to a server connection. A write is first registered as in flight, so that the cache does not serve the old
    /// value. If that fails, the write is refused.
    #[inline]
    fn send_to_server(
        &mut self,
        request: &ClientRequest<'_>,
        key: &RoutedKey<'_>,
        backend: BackendId,
        read: Option<ReadId>,
        sink: &mut dyn Transmit,
    ) {
        match self.servers.begin_write(key.pool_lane.pool_index(), &request.parsed, key.bytes) {
            Ok(writes) => {
                let in_flight = InFlight { writes, ..self.expect_reply(request) };
                self.servers.track_get(backend, read);
                self.servers.send(backend, in_flight, |out| request.push(out));
            }
            Err(failure) => _ = self.clients.refuse(request, failure, sink),
        }
    }

    /// Reserves the next position in the client's reply queue, and returns an in-flight entry that directs the server's reply there.
    #[inline]
    fn expect_reply(&mut self, request: &ClientRequest<'_>) -> InFlight {
        let client = &mut self.clients[request.client];
        let slot = client.reserve_slot();
        client.add_pending_keys(u32::from(request.parsed.verb.fetches()));
        request.in_flight(Owner::Client { client: request.client, slot }, self.servers.now)
    }
}
