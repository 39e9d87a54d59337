//! Sends the fetcher's requests: on a consumer's own connection, on one of the node's connections, or to a peer.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::{FetchRequest, FetchResponse};
use kafka_protocol::protocol::StrBytes;
use stream::fetch::{RequestId, Server, UpstreamFailure, UpstreamRequest, UpstreamResponse};
use tokio::time::timeout;

use super::{Fetches, State};
use crate::buffers::{ResponseBuffer, STALL_TIMEOUT, Work, max_response_bytes};
use crate::cluster::{FETCH_VERSION, RESPONSE_TIMEOUT};
use crate::connection::{NODE_CLIENT_ID, NodeRequest, NodeResponse, decode_response};
use crate::neighbours::PEER_TIMEOUT;
use crate::view::View;

/// The timeout of a request applies once for each of these many bytes that it asks for.
const BYTES_PER_TIMEOUT: u64 = 8 << 20;

type Outcome = Result<UpstreamResponse, UpstreamFailure>;

impl Fetches {
    /// Sends a request, once the node has memory for its response.
    pub(super) fn start_request(self: &Arc<Self>, mut request: UpstreamRequest, state: &State) {
        let server = request.server.clone();
        let Some(owner) = &request.owner else {
            let buffer = ResponseBuffer::on_arrival(self.buffers.lane(Work::Poll(server)));
            return self.send_request(request, buffer, state);
        };
        let consumer = owner.consumer;
        let work =
            if owner.uses_own_connection { Work::ClientBacklog(server) } else { Work::NodeBacklog(server) };
        let lane = self.buffers.lane(work);
        if let Some(buffer) = self.buffers.try_acquire(&lane, &mut request.message) {
            return self.send_request(request, buffer, state);
        }
        let this = Arc::clone(self);
        tokio::spawn(async move {
            let buffer = ResponseBuffer::acquire(lane, &mut request.message).await;
            let state = this.state.lock();
            if state.responders.contains_key(&consumer) {
                return this.send_request(request, buffer, &state);
            }
            drop(state);
            // The owner has had its response meanwhile, and may never ask again.
            this.with_fetcher(|fetcher, now| {
                fetcher.handle_response(request.id, Err(UpstreamFailure::Aborted), now)
            });
        });
    }

    /// Sends a request, and waits for its response in a task of its own.
    fn send_request(self: &Arc<Self>, request: UpstreamRequest, buffer: ResponseBuffer, state: &State) {
        let id = request.id;
        let buffer = Arc::new(buffer);
        let view = state.views_with_id(request.view).next();
        let client_id =
            request.owner.as_ref().map_or(Some(NODE_CLIENT_ID.into()), |owner| owner.client_id.clone());
        let owner = request.owner.as_ref().filter(|owner| owner.uses_own_connection);
        // The request is queued at once, so the connection's task finds it before it gets the consumer's response.
        let queued = owner.and_then(|owner| {
            let connection = state.connections.get(&owner.consumer)?;
            let (mut queued, response) =
                NodeRequest::new(FETCH_VERSION, &request.message, client_id.clone()).ok()?;
            queued.receiver.buffer = Some(Arc::clone(&buffer));
            _ = connection.send(queued);
            Some(response)
        });
        let this = Arc::clone(self);
        tokio::spawn(async move {
            let outcome = match queued {
                Some(response) => {
                    buffer.release_if_stalled(this.wait_on_client_connection(id, response)).await
                }
                None => this.send_as_node(&request, view, client_id, &buffer).await,
            };
            let credit = buffer.credit(outcome.as_ref().map_or(0, |response| response.record_bytes));
            this.with_fetcher_and_credit(Some(credit), |fetcher, now| {
                fetcher.handle_response(id, outcome, now)
            });
        });
    }

    /// Other consumers stop waiting for the request if it stalls.
    async fn wait_on_client_connection(self: &Arc<Self>, id: RequestId, response: NodeResponse) -> Outcome {
        let NodeResponse { has_begun, message } = response;
        let mut message = pin!(message);
        let has_begun = timeout(STALL_TIMEOUT, has_begun).await.is_ok();
        let in_time = if has_begun { timeout(RESPONSE_TIMEOUT, &mut message).await.ok() } else { None };
        let message = match in_time {
            Some(message) => message,
            None => {
                self.with_fetcher(|fetcher, now| fetcher.handle_stall(id, now));
                message.await
            }
        };
        let message = message.map_err(|_| UpstreamFailure::Aborted)?;
        let len = message.len();
        let response = decode_response::<FetchRequest>(FETCH_VERSION, message).map_err(|error| {
            tracing::warn!(%error, "a broker's response to a fetch request is damaged");
            UpstreamFailure::Unreachable
        })?;
        Ok(self.count_broker_response(response, len))
    }

    async fn send_as_node(
        &self,
        request: &UpstreamRequest,
        view: Option<Arc<View>>,
        client_id: Option<StrBytes>,
        buffer: &ResponseBuffer,
    ) -> Outcome {
        let message = &request.message;
        let timeouts = max_response_bytes(message).div_ceil(BYTES_PER_TIMEOUT).max(1) as u32;
        let wait = Duration::from_millis(message.max_wait_ms.try_into().unwrap_or(0));
        match &request.server {
            Server::Broker(broker) => {
                let timeout = wait + RESPONSE_TIMEOUT * timeouts;
                let response = pin!(self.cluster.fetch(broker, message, client_id, buffer, timeout));
                let (response, len) = buffer.release_if_stalled(response).await.map_err(|error| {
                    tracing::warn!(%error, broker = &**broker, "a broker does not return records");
                    UpstreamFailure::Unreachable
                })?;
                Ok(self.count_broker_response(response, len))
            }
            // The response of a peer cannot be left in a socket, so its request keeps the permit until it ends.
            Server::Peer(node) => {
                let view = view.ok_or(UpstreamFailure::Unreachable)?;
                let timeout = wait + PEER_TIMEOUT * timeouts;
                let cluster = self.cluster.id();
                let response =
                    self.neighbours.fetch(*node, &cluster, &view, message, client_id, timeout).await;
                let response = response.ok_or(UpstreamFailure::Aborted)?;
                self.counts.node_bytes.add(response.record_bytes as u64);
                Ok(response)
            }
        }
    }

    fn count_broker_response(&self, message: FetchResponse, len: usize) -> UpstreamResponse {
        let response = UpstreamResponse::new(message, len, Vec::new());
        self.counts.broker_bytes.add(response.record_bytes as u64);
        self.counts.throttled_reads.add((!response.throttle.is_zero()).into());
        response
    }
}
