//! Sends the fetcher's requests: on a consumer's own connection, on one of the node's connections, or to a peer.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::{FetchRequest, FetchResponse};
use kafka_protocol::protocol::StrBytes;
use node_budget::{Priority, Reservation};
use stream::fetch::{RequestId, Server, UpstreamFailure, UpstreamRequest, UpstreamResponse};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::Fetches;
use crate::cluster::{FETCH_VERSION, RESPONSE_TIMEOUT};
use crate::connection::{NODE_CLIENT_ID, NodeRequest, NodeResponse, decode_response};
use crate::neighbours::PEER_TIMEOUT;
use crate::view::View;

/// Other consumers stop waiting for a request on a client's connection if its response has not begun after this time.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// A backlog request may always ask for this many bytes. A single batch can be as long by default.
const UNRESERVED_BYTES: u64 = 1 << 20;
/// The timeout of a request applies once for each of these many bytes that it asks for.
const BYTES_PER_TIMEOUT: u64 = 8 << 20;

type Outcome = Result<UpstreamResponse, UpstreamFailure>;

impl Fetches {
    /// Sends a request in a task of its own. A peer needs the `view`. With `connection`, the request is sent on that of its owner.
    pub(super) fn start_request(
        self: &Arc<Self>,
        mut request: UpstreamRequest,
        view: Option<Arc<View>>,
        connection: Option<&mpsc::UnboundedSender<NodeRequest>>,
    ) {
        let reservation =
            if request.owner.is_some() { self.reserve_buffers(&mut request.message) } else { None };
        let id = request.id;
        let client_id =
            request.owner.as_ref().map_or(Some(NODE_CLIENT_ID.into()), |owner| owner.client_id.clone());
        // The request is queued at once, so the connection's task finds it before it gets the consumer's response.
        let queued = connection.and_then(|connection| {
            let (queued, response) =
                NodeRequest::new(FETCH_VERSION, &request.message, client_id.clone()).ok()?;
            _ = connection.send(queued);
            Some(response)
        });
        let this = Arc::clone(self);
        tokio::spawn(async move {
            let outcome = match queued {
                Some(response) => this.wait_on_client_connection(id, response).await,
                None => this.send_as_node(&request, view, client_id).await,
            };
            this.with_fetcher(|fetcher, now| fetcher.handle_response(id, outcome, now));
            drop(reservation);
        });
    }

    /// Reserves the node's buffers for the response to a backlog request. Lowers the request's limit to half of what is free.
    fn reserve_buffers(&self, message: &mut FetchRequest) -> Option<Reservation> {
        let allowed = UNRESERVED_BYTES.max(self.budget.available(Priority::Speed) / 2);
        let bytes = max_response_bytes(message).min(allowed);
        message.max_bytes = message.max_bytes.min(allowed.try_into().unwrap_or(i32::MAX));
        self.budget.try_reserve(bytes.saturating_sub(UNRESERVED_BYTES), Priority::Speed)
    }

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
        let response = decode_response::<FetchRequest>(FETCH_VERSION, message).map_err(|error| {
            tracing::warn!(%error, "a broker's response to a fetch request is damaged");
            UpstreamFailure::Unreachable
        })?;
        Ok(self.count_broker_response(response))
    }

    async fn send_as_node(
        &self,
        request: &UpstreamRequest,
        view: Option<Arc<View>>,
        client_id: Option<StrBytes>,
    ) -> Outcome {
        let message = &request.message;
        let timeouts = max_response_bytes(message).div_ceil(BYTES_PER_TIMEOUT).max(1) as u32;
        let wait = Duration::from_millis(message.max_wait_ms.try_into().unwrap_or(0));
        match &request.server {
            Server::Broker(broker) => {
                let response =
                    self.cluster.fetch(broker, message, client_id, wait + RESPONSE_TIMEOUT * timeouts).await;
                let response = response.map_err(|error| {
                    tracing::warn!(%error, broker = &**broker, "a broker does not return records");
                    UpstreamFailure::Unreachable
                })?;
                Ok(self.count_broker_response(response))
            }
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

    fn count_broker_response(&self, message: FetchResponse) -> UpstreamResponse {
        let response = UpstreamResponse::new(message, Vec::new());
        self.counts.broker_bytes.add(response.record_bytes as u64);
        self.counts.throttled_reads.add((!response.throttle.is_zero()).into());
        response
    }
}

/// Returns the bytes that the listed partitions of a request can bring, unless a batch is longer than the limits.
fn max_response_bytes(message: &FetchRequest) -> u64 {
    let partitions = message.topics.iter().flat_map(|topic| &topic.partitions);
    let sum: i64 = partitions.map(|partition| i64::from(partition.partition_max_bytes)).sum();
    sum.min(message.max_bytes.into()).try_into().unwrap_or(0)
}
