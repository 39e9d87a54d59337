//! Sends a text `get`, `gets`, `gat` or `gats` with several keys. The crate's README follows an example.
//!
//! The reply lists the values in the order of their keys, so each key gets a *part*: the source from which its value will come. A part is
//! one server's command (a [fragment](super::fragment)), a hot key that shares a request with other clients, or a key that the routing
//! layer may send to several pools (an *attempt*). [`gather`](crate::clients::gather) merges the parts.

use memcached_bridge::protocol::Keys;

use super::decide::{Decision, Origin};
use super::fragment::Fragments;
use crate::cache::CachedItem;
use crate::client_request::{ClientRequest, Dispatch};
use crate::clients::client::{ClientId, Transmit};
use crate::clients::gather::{CACHED_PART, GatherId, Merge, OrderedItems, PartId};
use crate::counters::Outcome;
use crate::failure::Failure;
use crate::in_flight::{InFlight, Owner, ReplySlot};
use crate::route::{AttemptId, RoutedKey};
use crate::servers::backend::BackendId;
use crate::servers::sharing::ReadId;
use crate::{MAX_UNSENT, Proxy};

/// The state of the multi-get that is being sent. The proxy reuses it, so that a request need not allocate its lists.
#[derive(Debug, Default)]
pub(crate) struct MultiGet {
    /// The position of the reply in the client's queue.
    slot: ReplySlot,
    fragments: Fragments,
    shared_gets: Vec<SharedGet>,
    /// The keys that the routing layer sends one by one, each with the number under which its reply is merged.
    attempts: Vec<(AttemptId, u16)>,
    /// The error of a key whose server is unreachable.
    failure: Option<Failure>,
    /// The source of each key's value, beginning with the first key that is not a cache hit.
    items: OrderedItems,
    /// The keys that the cache has answered while the client's earlier get of the same key is still queued. Those queued gets are sent at once.
    overtaken_keys: Vec<Vec<u8>>,
}

/// A hot key that is fetched by a request shared with other clients, and not with the multi-get's other keys. A key becomes hot once
/// `HOT_GETS` equal gets are in flight. A value that is known to be small is shared only if its server has a backlog or other gets of it
/// already wait.
#[derive(Debug)]
struct SharedGet {
    backend: BackendId,
    part: u16,
    key: Vec<u8>,
    read: ReadId,
    /// Whether a route tries another pool if the server fails.
    may_fail_over: bool,
}

impl MultiGet {
    /// Returns the number of the value source (part) of each server reply that the multi-get waits for.
    fn pending_parts(&self) -> impl Iterator<Item = u16> {
        let shared = self.shared_gets.iter().map(|get| get.part);
        self.fragments.parts().chain(shared).chain(self.attempts.iter().map(|(_, part)| *part))
    }
}

impl Proxy {
    /// Answers each key of a multi-get from the cache, or sends it to its server.
    pub(super) fn send_multi_get(
        &mut self,
        request: &ClientRequest<'_>,
        sink: &mut dyn Transmit,
    ) -> Dispatch {
        if !self.first_server_has_room(request) {
            return self.clients.wait_for_room(request.client);
        }
        let mut get = std::mem::take(&mut self.multi_get);
        get.slot = self.clients[request.client].reserve_slot();
        let mut keys = request.parsed.keys();
        // Cache hits at the start go straight to the client. Only the keys after them have to be put in order.
        let mut ordered_keys = keys;
        // A `Key` has room for a decoded key. Borrowing it saves a copy of that room for each key.
        while let Some(key) = &keys.next() {
            self.add_key(request, key, &mut get, sink);
            if get.items.is_empty() {
                ordered_keys = keys;
            }
        }
        get.fragments.end_lines(&mut self.servers);
        if get.pending_parts().next().is_none() && get.failure.is_none() {
            let end = self.clients.end_of_items(request.client);
            self.flush_hits(request.client, get.slot, Some(&end), sink);
        } else {
            self.flush_hits(request.client, get.slot, None, sink);
            self.send_parts(request, ordered_keys, &mut get, sink);
        }
        // The queued gets and shadow requests below write to server connections, so this multi-get's commands must be registered there first.
        for key in get.overtaken_keys.drain(..) {
            self.servers.send_overtaken_read(request.client, &key);
        }
        self.router(sink).shadow_multi_get(request);
        self.caches.fill_wanted(&mut self.servers);
        _ = get.items.clear().count();
        self.multi_get = get;
        Dispatch::Consumed
    }

    /// Whether the first key's server connection can accept another request. Other keys are not checked, because a multi-get cannot pause halfway.
    fn first_server_has_room(&mut self, request: &ClientRequest<'_>) -> bool {
        let Some(key) = request.parsed.keys().next() else { return true };
        let pool_lane = self.route_key(request, &key).pool_lane;
        match self.servers.connection_for(pool_lane, &key, request.protocol()) {
            Ok(backend) => self.servers.has_room(backend, request.client),
            Err(_) => true,
        }
    }

    /// Answers one key from the cache or prepares its request, and records where its value will come from.
    #[inline]
    fn add_key(
        &mut self,
        request: &ClientRequest<'_>,
        key: &[u8],
        get: &mut MultiGet,
        sink: &mut dyn Transmit,
    ) {
        // A server connection can be paused for a slow client, but the cache cannot. So a client with too much buffered bypasses the cache.
        let accepts_hits = !self.clients[request.client].is_full() && get.items.cached_len() < MAX_UNSENT;
        let mut key = self.route_key(request, key);
        let part = match self.decide(request, &mut key, Origin::MultiGet { accepts_hits }) {
            Decision::Hit(item) => return self.add_hit(request, &key, item, get, sink),
            Decision::SharedGet { backend, read } => {
                let part = get.items.add_part();
                let may_fail_over = key.destination.is_some();
                get.shared_gets.push(SharedGet {
                    backend,
                    part,
                    key: key.bytes.to_vec(),
                    read,
                    may_fail_over,
                });
                Ok(part)
            }
            Decision::Attempt(destination) => {
                let part = get.items.add_part();
                get.attempts.push((self.router(sink).attempt_key(request, destination, key.bytes), part));
                Ok(part)
            }
            Decision::Server { backend, read } => {
                get.fragments.add_key(&mut self.servers, request, &key, backend, read, &mut get.items)
            }
            Decision::Failure(failure) => Err(failure),
        };
        match part {
            Ok(part) => get.items.order.push(part),
            Err(failure) => {
                // The reply leaves the key out, like a cached miss.
                get.items.order.push(CACHED_PART);
                get.failure = Some(failure);
            }
        }
        self.count_forwarded(request, &key);
    }

    /// Adds a cached value to the reply. If an earlier key still waits for a server, the value is copied and buffered to keep the key order.
    #[inline]
    fn add_hit(
        &mut self,
        request: &ClientRequest<'_>,
        key: &RoutedKey<'_>,
        item: CachedItem,
        get: &mut MultiGet,
        sink: &mut dyn Transmit,
    ) {
        let client = request.client;
        let with_cas = request.parsed.with_cas();
        self.clients.context.tracer.count_hit(client, get.slot);
        if !get.items.is_empty() {
            get.items.push_cached(self.caches.entry(item, with_cas));
        } else if with_cas {
            self.clients.deliver(client, get.slot, &[self.caches.entry(item, true)], false, sink);
        } else if self.caches.add_to_batch(item) {
            self.flush_hits(client, get.slot, None, sink);
        }
        if self.servers.has_waiting_read(client, key.bytes) {
            get.overtaken_keys.push(key.bytes.to_vec());
        }
    }

    /// Delivers the cache hits collected at the start of a multi-get. `end` is the last line of the reply, if the reply is complete.
    fn flush_hits(&mut self, client: ClientId, slot: ReplySlot, end: Option<&[u8]>, sink: &mut dyn Transmit) {
        let mut slices = self.caches.batch();
        slices.extend(end);
        self.clients.deliver(client, slot, &slices, end.is_some(), sink);
        drop(slices);
        self.caches.clear_batch();
    }

    /// Sends the requests for all keys that the cache did not answer. `keys` begins with the first such key.
    fn send_parts(
        &mut self,
        request: &ClientRequest<'_>,
        keys: Keys<'_>,
        get: &mut MultiGet,
        sink: &mut dyn Transmit,
    ) {
        let client = request.client;
        let slot = get.slot;
        let single_keys = get.attempts.len() + get.shared_gets.len();
        let replies = get.fragments.len() + single_keys;
        self.clients[client].add_pending_keys(get.fragments.key_count() + single_keys as u32);
        // If one server has all remaining keys, its reply is passed on as it is.
        let is_one_fragment = replies == 1 && single_keys == 0 && get.failure.is_none();
        let needs_gather =
            !is_one_fragment || get.items.cached_len() > 0 || self.clients[client].long_get.is_some();
        let gather = needs_gather.then(|| self.begin_gather(client, keys, get));
        let owner = |part| match gather {
            None => Owner::Client { client, slot },
            Some(gather) => Owner::Part(PartId { gather, part }),
        };
        let template = request.multi_get_in_flight(self.servers.now);

        get.fragments.post(&mut self.servers, template, owner);
        for SharedGet { backend, part, key, read, may_fail_over } in get.shared_gets.drain(..) {
            let in_flight = InFlight { owner: owner(part), keys: 1, may_fail_over, ..template };
            let bytes = [template.verb.name().as_bytes(), b" ", &key, b"\r\n"].concat();
            self.servers.queue_get(backend, client, &key, read, in_flight, bytes);
        }
        // A connection that is set aside for a long reply first sends its queued gets, so the shared gets above must already be queued.
        for (backend, keys) in get.fragments.drain() {
            self.flow_control().detach_if_long(backend, keys);
        }
        for (attempt, part) in get.attempts.drain(..) {
            self.router(sink).begin_attempt(attempt, owner(part));
        }
        if let Some(failure) = get.failure.take() {
            self.clients.count_failed(request, slot, Outcome::Unavailable);
            if replies == 0 {
                self.clients.report_failure(&InFlight { owner: owner(0), ..template }, &[], failure, sink);
            }
        }
    }

    /// Creates the state that merges the servers' replies. If a key has failed, the reply still ends with `END` by default. The error
    /// becomes the last line only if `miss_on_error` does not hide it.
    fn begin_gather(&mut self, client: ClientId, keys: Keys<'_>, get: &mut MultiGet) -> GatherId {
        let clients = &mut self.clients;
        let mut items = std::mem::replace(&mut get.items, clients.gathers.spare_items());
        items.order.set_keys(keys);
        let mut replies = get.pending_parts().map(|part| items.expect(part)).count();
        if replies == 0 {
            // No server gets a request. Expect one reply anyway: `send_parts` reports it as failed, which completes the client's reply.
            items.expect(0);
            replies = 1;
        }
        clients.table[client].hold_bytes(items.cached_len(), &mut clients.context);
        clients.gathers.begin(client, get.slot, Merge::Items(items), replies, get.failure.map(Failure::line))
    }
}
