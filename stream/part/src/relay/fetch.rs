//! Answers a client's fetch requests.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::{ApiKey, FetchRequest, FetchResponse};
use node_budget::{Permit, guarded};
use stream::fetch::{GAP_DELAY, Response, ResponseLimits, TopicKey};
use tokio::time::{Instant, sleep, sleep_until};

use super::login::Login;
use super::{Head, Requests, is_closed};
use crate::reads::ClientTopics;
use crate::rewrite::answer;
use crate::{BoxError, codes};

/// How often a request that waits for records looks whether the client's rights have to be renewed.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);

impl Requests {
    pub(super) async fn fetch(&mut self, head: Head, request: FetchRequest) -> Result<(), BoxError> {
        let reads = Arc::clone(&self.relay.reads);
        let consumer = self.consumer.id;
        let max_wait = Duration::from_millis(if request.min_bytes > 0 {
            request.max_wait_ms.try_into().unwrap_or(0)
        } else {
            0
        });
        self.in_flight.allow_wait(max_wait);
        let keys = match reads.fetches.with_fetcher(|fetcher, now| {
            fetcher.handle_request(consumer, &request, self.client_info.clone(), now)
        }) {
            Ok(keys) => keys,
            Err(code) => {
                return self.reply(encode(head, &FetchResponse::default().with_error_code(code))?).await;
            }
        };
        drop(request);
        let mut attempts = reads.unsent.attempts();
        let message = loop {
            let permitted = attempts.run(pin!(self.permitted_topics(&keys))).await?;
            let topics = reads.client_topics(permitted);
            let deadline = Instant::now() + max_wait;
            let limits = attempts.limits;
            let response = attempts.run(pin!(self.wait_for_response(&keys, &topics, limits))).await?;
            if response.is_single_plain_gap() && limits.may_wait {
                sleep_until(deadline + GAP_DELAY).await;
            }
            let (response, usages) = response.into_message();
            let message = encode(head, &response)?;
            drop(response);
            let len = message.len();
            if attempts.try_count(len) {
                reads.count(&topics, &usages);
                // The node reached no leader, or a view has stopped. Other codes refuse the request.
                if usages.iter().any(|usage| matches!(usage.error_code, codes::NOT_LEADER | codes::UNKNOWN)) {
                    self.in_flight.fail_newest();
                }
                break message;
            }
            drop(message);
            attempts.wait_for_room(len).await;
        };
        reads.fetches.with_fetcher(|fetcher, _| fetcher.end_request(consumer));
        self.reply_with_permit(message, attempts.permit).await
    }

    /// Waits for the fetcher's response. Meanwhile, it sends the client's backlog requests and renews its rights.
    async fn wait_for_response(
        &mut self,
        keys: &[TopicKey],
        topics: &ClientTopics,
        limits: ResponseLimits,
    ) -> Result<Response, BoxError> {
        let fetches = Arc::clone(&self.relay.reads.fetches);
        let mut response = pin!(fetches.response(self.consumer.id, &topics.subjects, limits));
        let mut may_close = true;
        let response = loop {
            tokio::select! {
                response = &mut response => break response.ok_or("the fetch session has ended")?,
                Some(request) = self.consumer.requests.recv() => self.send_for_node(request).await?,
                () = sleep(RENEWAL_INTERVAL) => {
                    fetches.cluster.note_use(topics.subjects.values().flatten().map(|subject| &*subject.topic));
                    // A login may expire during the wait, and the broker would then close the connection at the next request.
                    if matches!(self.login, Login::NotBegun) {
                        self.renew_rights(keys).await?;
                    }
                }
                is_closed = is_closed(&mut self.client), if may_close => {
                    if is_closed {
                        return Err("the client has closed the connection".into());
                    }
                    // The client has sent its next request, which is read later.
                    may_close = false;
                }
            }
        };
        // Other consumers may wait for a request that has not been sent yet.
        while let Ok(request) = self.consumer.requests.try_recv() {
            self.send_for_node(request).await?;
        }
        Ok(response)
    }

    /// Sends a response that counts in the node's buffers until the client has taken it.
    pub(super) async fn reply_with_permit(
        &mut self,
        message: Bytes,
        permit: Option<Permit>,
    ) -> Result<(), BoxError> {
        let Some(permit) = permit else { return self.reply(message).await };
        let reads = Arc::clone(&self.relay.reads);
        let has_slot = matches!(permit, Permit::Slot(_));
        tokio::select! {
            sent = self.reply(guarded(message, permit)) => sent,
            () = reads.unsent.turn_is_over(), if has_slot => {
                tracing::warn!(client = %self.identity.address, "a slow Kafka consumer is disconnected, because others wait for its buffer; raise `buffers` in [node]");
                Err("the client is too slow".into())
            }
        }
    }
}

fn encode(head: Head, response: &FetchResponse) -> Result<Bytes, BoxError> {
    answer(ApiKey::Fetch, head.version, head.correlation, response)
}
