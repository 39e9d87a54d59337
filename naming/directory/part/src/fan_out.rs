//! Sends one request to many nodes. That suits the commands of an operator, and nothing that a client causes.

use std::time::Duration;

use fabric_quic::{CallFailure, Calls, Refusal, StreamError};
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use naming::NodeId;
use naming_directory::Bytes;
use tokio::time::Instant;

use crate::Directory;

/// Maximum number of calls at a time.
const CONCURRENCY: usize = 128;
/// No further node is called after this time. That is enough for about 1,000 silent nodes, and below the timeout of commands.
const DEADLINE: Duration = Duration::from_secs(20);

/// The reason why [`Directory::call_all`] has no reply from a node.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum NoReply {
    #[error("not asked, because this node has no working [fabric]")]
    NoEndpoint,
    #[error("not asked, because too many other nodes were silent")]
    Skipped,
    #[error("it does not serve this request")]
    Unsupported,
    #[error(transparent)]
    Failed(CallFailure),
}

impl Directory {
    /// Sends `request` to each of `nodes`, and yields one result for each in the order of arrival. `timeout` applies to each call.
    pub fn call_all(
        &self,
        nodes: Vec<NodeId>,
        channel: Calls,
        request: Bytes,
        timeout: Duration,
    ) -> BoxStream<'_, (NodeId, Result<Bytes, NoReply>)> {
        let deadline = Instant::now() + DEADLINE;
        let calls = stream::iter(nodes).map(move |node| {
            let request = request.clone();
            async move {
                if Instant::now() > deadline {
                    return (node, Err(NoReply::Skipped));
                }
                (node, self.call_one(node, channel, request, timeout).await)
            }
        });
        calls.buffer_unordered(CONCURRENCY).boxed()
    }

    async fn call_one(
        &self,
        node: NodeId,
        channel: Calls,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, NoReply> {
        let endpoint = self.endpoint().ok_or(NoReply::NoEndpoint)?;
        endpoint.call(node, &channel, request, timeout).await.map_err(|error| match error.reason {
            CallFailure::Stream(StreamError::Refused(Refusal::Channel)) => NoReply::Unsupported,
            reason => NoReply::Failed(reason),
        })
    }
}
