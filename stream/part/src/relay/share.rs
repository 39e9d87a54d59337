//! Relays the requests of share groups (KIP-932).
//!
//! The broker chooses the records for each member, so nothing is cached. The node refuses views, applies rules for hosts, and replaces the
//! addresses of brokers. `ShareAcknowledge` needs only the last, which `rewrite` does.

mod session;

use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::{
    ApiKey, MetadataRequest, RequestHeader, ShareFetchRequest, ShareFetchResponse,
    ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse,
};
use kafka_protocol::protocol::Decodable as _;
use node_budget::{Budget, PIECE_BYTES, Priority};
use parking_lot::Mutex;
use stream::hosts::Operation;
use tokio::time::{Instant, sleep_until};

use self::session::{Refusal, Refusals, ShareSession};
use super::{Head, MAX_REQUEST, Reply, Requests, is_closed};
use crate::address::Address;
use crate::cluster::METADATA;
use crate::connection::{NodeRequest, decode_response, encode, read};
use crate::rewrite::{answer, redirect};
use crate::rights::HIDDEN;
use crate::view::View;
use crate::{BoxError, codes};

/// Maximum bytes of records that a `ShareFetch` may request. A broker exceeds it only to send one whole batch.
const MAX_FETCH_BYTES: u64 = 16 << 20;
/// Maximum delay of a response that has only refusals. Clients fetch again at once, so they would spin without a delay.
const REFUSAL_DELAY: Duration = Duration::from_millis(500);

/// The state that the share consumers of all connections have in common.
pub(crate) struct ShareGroups {
    budget: Budget,
    /// The views whose refusal is in the log.
    logged: Mutex<HashSet<String>>,
}

impl ShareGroups {
    pub(crate) fn new(budget: &Budget) -> Self {
        Self { budget: budget.clone(), logged: Mutex::default() }
    }

    /// Returns the message for a share consumer of a view. Logs it once for each view.
    fn refuse_view(&self, View { topic, source, .. }: &View) -> String {
        let message = format!(
            "{topic} is a SmartSwitch view, which a share group cannot read: subscribe to {source}, or use a consumer group"
        );
        if self.logged.lock().insert(topic.clone()) {
            tracing::warn!("a Kafka client is refused: {message}");
        }
        message
    }

    /// Lowers the limits of a request, so that its response fits into the node's buffers.
    fn limit(&self, request: &mut ShareFetchRequest) {
        let capacity = self.budget.available(Priority::Transfer).clamp(PIECE_BYTES as u64, MAX_FETCH_BYTES);
        request.max_bytes = request.max_bytes.min(capacity as i32);
        request.min_bytes = request.min_bytes.min(capacity as i32);
    }
}

/// The state of one connection.
pub(super) struct ShareClient {
    /// The node, as the client knows it.
    node: Address,
    session: Option<ShareSession>,
}

impl ShareClient {
    pub(super) fn new(node: Address) -> Self {
        Self { node, session: None }
    }
}

impl Requests {
    /// Handles a `ShareGroupHeartbeat` or a `ShareFetch`, of which `start` is read and `rest` bytes follow.
    pub(super) async fn share_request(
        &mut self,
        key: ApiKey,
        head: Head,
        start: &[u8],
        rest: usize,
    ) -> Result<(), BoxError> {
        let message = Bytes::from([start, &read(&mut self.client, rest, MAX_REQUEST).await?].concat());
        let mut body = message.clone();
        let header = RequestHeader::decode(&mut body, key.request_header_version(head.version))?;
        if key == ApiKey::ShareGroupHeartbeat {
            return self.share_heartbeat(head, &message, body).await;
        }
        let response = self.share_fetch(&header, ShareFetchRequest::decode(&mut body, head.version)?).await?;
        let encoded = answer(key, head.version, head.correlation, &response)?;
        drop(response);
        if encoded.len() <= PIECE_BYTES {
            return self.reply(encoded).await;
        }
        // The records are acquired, so the response cannot be dropped and made anew like that of a `Fetch`.
        let permit = self.relay.reads.unsent.acquire(encoded.len() as u64).await;
        self.reply_with_permit(encoded, Some(permit)).await
    }

    /// Refuses a member that subscribes to a view. Java shows the message of this error, but not that of an error in a fetch.
    async fn share_heartbeat(&mut self, head: Head, message: &[u8], mut body: Bytes) -> Result<(), BoxError> {
        let key = ApiKey::ShareGroupHeartbeat;
        let heartbeat = ShareGroupHeartbeatRequest::decode(&mut body, head.version)?;
        let views = self.relay.reads.views.served();
        let mut topics = heartbeat.subscribed_topic_names.iter().flatten();
        let is_leaving = heartbeat.member_epoch < 0;
        let view = if is_leaving { None } else { topics.find_map(|topic| views.get(topic.as_str())) };
        let Some(view) = view else {
            self.begin(message.len(), message).await?;
            return self.end(Reply::Passed).await;
        };
        // The broker closes the connection of a client that has not logged in.
        self.ask(METADATA, &MetadataRequest::default().with_topics(Some(Vec::new()))).await?;
        let refusal = ShareGroupHeartbeatResponse::default()
            .with_error_code(codes::INVALID_REQUEST)
            .with_error_message(Some(self.relay.share_groups.refuse_view(view).into()));
        self.reply(answer(key, head.version, head.correlation, &refusal)?).await
    }

    /// Fetches the topics that the client may read, and returns the response for the client.
    async fn share_fetch(
        &mut self,
        header: &RequestHeader,
        mut fetch: ShareFetchRequest,
    ) -> Result<ShareFetchResponse, BoxError> {
        let max_wait = Duration::from_millis(fetch.max_wait_ms.max(0) as u64);
        let refusal_due = Instant::now() + max_wait.min(REFUSAL_DELAY);
        let Some(mut session) = ShareSession::open_or_resume(self.share.session.take(), &fetch) else {
            return Ok(ShareFetchResponse::default().with_error_code(codes::SHARE_SESSION_NOT_FOUND));
        };
        session.add_partitions(&fetch)?;
        let refusals = self.share_refusals(&mut session).await?;
        session.withhold(&mut fetch, &refusals);
        self.relay.share_groups.limit(&mut fetch);

        let mut response = self.forward_share_fetch(header, &fetch).await?;
        for leader in &mut response.node_endpoints {
            redirect(&self.share.node, leader.node_id.0, &mut leader.host, &mut leader.port);
        }
        if response.error_code != 0 {
            // The broker's session may now differ from the node's, so the client has to open a new one.
            response.responses.clear();
            return Ok(response);
        }
        if response.responses.is_empty() && !refusals.is_empty() {
            sleep_until(refusal_due).await;
        }
        session.finish(&mut response, &refusals)?;
        self.share.session = Some(session);
        Ok(response)
    }

    /// Checks each topic of a session against the current views and rules for hosts.
    async fn share_refusals(&mut self, session: &mut ShareSession) -> Result<Refusals, BoxError> {
        let relay = &self.relay;
        let views = relay.reads.views.served();
        let rules = relay.rules.current()?;
        let mut refusals = Refusals::new();
        for (id, known_name) in session.topic_names() {
            if known_name.is_none() && rules.is_empty() {
                // The node follows the topics of all views.
                *known_name = relay.cluster.topic_name(id);
            } else if known_name.is_none() {
                match relay.cluster.find_name(id).await {
                    Ok(name) => *known_name = Some(name),
                    Err(code) => {
                        let code = if code == codes::TOPIC_REFUSED { code } else { codes::UNKNOWN_TOPIC_ID };
                        let message = "the node cannot find out the name of this topic".to_owned();
                        refusals.insert(id, Refusal { code, message });
                    }
                }
            }
            let Some(name) = known_name else { continue };
            if rules.refuse(&self.identity, Operation::Read, name) {
                let message =
                    if rules.are_hidden() { HIDDEN } else { "this host may not read the topic" }.to_owned();
                refusals.insert(id, Refusal { code: codes::TOPIC_REFUSED, message });
            } else if let Some(view) = views.get(name.as_str()) {
                let message = relay.share_groups.refuse_view(view);
                refusals.insert(id, Refusal { code: codes::INVALID_TOPIC, message });
            }
        }
        Ok(refusals)
    }

    /// Sends a request to the broker, and waits for the response.
    async fn forward_share_fetch(
        &mut self,
        header: &RequestHeader,
        fetch: &ShareFetchRequest,
    ) -> Result<ShareFetchResponse, BoxError> {
        let version = header.request_api_version;
        let message = encode(header, ApiKey::ShareFetch.request_header_version(version), fetch, version)?;
        let (request, response) = NodeRequest::encoded(message, header.correlation_id);
        self.send_for_node(request).await?;
        tokio::select! {
            message = response.message => decode_response::<ShareFetchRequest>(version, message?),
            true = is_closed(&mut self.client) => Err("the client has closed the connection".into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fetch_is_limited_to_the_free_buffers() {
        let limited = |budget: &Budget, max_bytes| {
            let mut request = ShareFetchRequest::default().with_max_bytes(max_bytes);
            ShareGroups::new(budget).limit(&mut request);
            request.max_bytes as u64
        };
        let budget = Budget::new(1 << 30);
        assert_eq!([limited(&budget, 1000), limited(&budget, i32::MAX)], [1000, MAX_FETCH_BYTES]);
        let _all = budget.try_reserve(budget.available(Priority::Transfer), Priority::Transfer).unwrap();
        assert_eq!(limited(&budget, i32::MAX), PIECE_BYTES as u64);
    }
}
