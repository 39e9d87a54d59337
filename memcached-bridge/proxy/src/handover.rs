//! Moves connected clients from one proxy to its successor, so that a reload disconnects nobody.
//!
//! A [retired](Proxy::retire) proxy reads no further requests. Once a client has no pending request, the proxy issues
//! [`Action::HandOver`](crate::Action::HandOver) for it. The client's buffered input moves with it, so no request is lost or executed twice.

use std::sync::Arc;

use fabric_dataplane::time::Nanos;
use memcached_bridge::login::sasl::SaslState;
use memcached_bridge::protocol::Protocol;
use node_part::limits::TokenBucket;

use crate::Proxy;
use crate::clients::client::{ClientId, Transmit};
use crate::clients::late_writes::WriteTimer;
use crate::frontend::FrontendId;
use crate::servers::server::LocalPool;

/// The state of a client that moves from one proxy to another.
#[derive(Debug)]
pub struct Handover {
    frontend: FrontendId,
    protocol: Option<Protocol>,
    /// The bytes that the client has sent, but that have not been executed.
    input: Vec<u8>,
    /// Tracks how long the writes in `input` have already waited.
    write_timer: WriteTimer,
    /// The state of the client's login.
    sasl: SaslState,
    bucket: Option<Arc<TokenBucket>>,
}

impl Handover {
    /// Returns the pool or route that the client connected to, by its index in the old proxy.
    pub fn frontend(&self) -> FrontendId {
        self.frontend
    }
}

impl Proxy {
    /// Stops reading requests, because another proxy takes over. The server connections stay open until this proxy is dropped.
    pub fn retire(&mut self, now: Nanos) {
        self.set_time(now);
        self.clients.context.retired = true;
        self.clients.context.finished.extend(self.clients.table.keys());
        self.clients.close_finished();
        self.count_closed();
    }

    /// Removes a client, and returns its state for the proxy that replaces this one. Returns `None` if the client is gone or has pending replies.
    pub fn hand_over(&mut self, id: ClientId, now: Nanos) -> Option<Handover> {
        self.set_time(now);
        let client = self.clients.get_mut(id).filter(|client| client.may_hand_over())?;
        let mut input = std::mem::take(&mut client.input);
        input.drain(..client.input_start);
        let sasl = std::mem::take(&mut client.sasl);
        let frontend = client.route.map_or(FrontendId::Pool(client.pool), FrontendId::Route);
        let (protocol, bucket) = (client.protocol, client.bucket.take());
        let handover = Handover { frontend, protocol, input, write_timer: client.write_timer, sasl, bucket };
        self.clients.context.tracer.forget(id);
        self.clients.remove(id, None);
        self.count_closed();
        Some(handover)
    }

    /// Adds a client of the previous proxy as if it had connected to `frontend`, and executes its buffered requests.
    pub fn take_over(
        &mut self,
        frontend: impl Into<FrontendId>,
        handover: Handover,
        now: Nanos,
        sink: &mut dyn Transmit,
    ) -> ClientId {
        let id = self.client_opened(frontend, now);
        self.servers.pools.iter_mut().for_each(LocalPool::adopt_ring);
        let client = &mut self.clients[id];
        client.protocol = handover.protocol;
        client.input = handover.input;
        client.write_timer = handover.write_timer;
        (client.sasl, client.bucket) = (handover.sasl, handover.bucket);
        if !client.input.is_empty() {
            self.read_buffered(id, sink);
        }
        // This proxy may itself be shutting down or replaced by another reload. It must then close the client or hand it over again.
        self.clients.context.finished.push(id);
        self.settle(sink);
        id
    }
}
