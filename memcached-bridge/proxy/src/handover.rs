//! One proxy takes clients over from another: how a pool changes under clients that stay connected.
//!
//! A [retired](Proxy::retire) proxy reads no further requests. Each client is offered by [`Action::HandOver`](crate::Action::HandOver) as soon as
//! everything it asked is answered; what it has sent besides goes along, so that its successor reads on where this one
//! stopped. Nothing is asked twice, and nothing is lost.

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

/// A client between two proxies.
#[derive(Debug)]
pub struct Handover {
    frontend: FrontendId,
    protocol: Option<Protocol>,
    /// What it has sent and nobody has read.
    input: Vec<u8>,
    /// The wait of the requests in `input`.
    write_timer: WriteTimer,
    /// Who it has shown to be.
    sasl: SaslState,
    bucket: Option<Arc<TokenBucket>>,
}

impl Handover {
    /// Where it came in.
    pub fn frontend(&self) -> FrontendId {
        self.frontend
    }
}

impl Proxy {
    /// Another proxy takes over: no further requests are read. The connections to servers stay until this is dropped.
    pub fn retire(&mut self, now: Nanos) {
        self.set_time(now);
        self.clients.context.retired = true;
        self.clients.context.finished.extend(self.clients.table.keys());
        self.clients.close_finished();
        self.count_closed();
    }

    /// Gives a client up to its successor. `None` if it is gone, or something of it is under way.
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

    /// Takes a client over, as if it had come in at `frontend`.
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
        // While this one drains, too.
        self.clients.context.finished.push(id);
        self.settle(sink);
        id
    }
}
