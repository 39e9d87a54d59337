//! Nodes in other racks. The node in the rack of a partition's leader filters for all others, so that only matching records leave the
//! rack.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use fabric_quic::{Calls, IncomingCall, Services};
use kafka_protocol::messages::{FetchRequest, FetchResponse};
use kafka_protocol::protocol::{Decodable as _, Encodable as _, StrBytes};
use naming::{NodeId, Rack};
use naming_directory_part::Directory;
use node_budget::guarded;
use parking_lot::Mutex;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use stream::fetch::{ClientInfo, Peers, UpstreamResponse};
use stream::predicate::OnError;
use stream::ranges::{Amount, Failures, Log};
use tokio::sync::mpsc;

use crate::BoxError;
use crate::codes::{OLD_EPOCH, OUT_OF_RANGE};
use crate::connection::NODE_CLIENT_ID;
use crate::reads::Reads;
use crate::view::{MODULE, Options, View};

/// The version in which nodes read from each other. It has the ids of topics.
const VERSION: i16 = 13;
/// Reads of views by other nodes. The number is part of the protocol between nodes.
const VIEWS: Calls = Calls::new(20, "kafka-views").max_bytes(1 << 20, 64 << 20).concurrent(1024);
/// How long a node may take for an answer, besides the time it may wait for records.
pub(crate) const PEER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node that gives no answer is not asked again.
const PAUSE: Duration = Duration::from_secs(30);
/// The values of `on_error` by their numbers in a request.
const ON_ERROR: [OnError; 4] = [OnError::Drop, OnError::Pass, OnError::Stop, OnError::StopUnlessMissing];
/// Like [`Neighbours::dialect`], but for a module, which needs no registry.
const MODULE_DIALECT: &str = "module2:";

/// A request for matching records.
#[derive(Clone, PartialEq, Message)]
struct ViewRequest {
    /// The id of the Kafka cluster.
    #[prost(string, tag = "1")]
    cluster: String,
    /// The predicate.
    #[prost(string, tag = "2")]
    predicate: String,
    /// A request of Kafka for the topics with the records. Another [`VERSION`] needs another tag, so that no node misreads it.
    #[prost(bytes = "bytes", tag = "8")]
    fetch: Bytes,
    /// The options of the view.
    #[prost(uint32, tag = "4")]
    on_error: u32,
    #[prost(bool, tag = "5")]
    tombstones: bool,
    #[prost(string, optional, tag = "6")]
    schema_context: Option<String>,
    /// The client id in whose quota a backlog counts.
    #[prost(string, optional, tag = "7")]
    client_id: Option<String>,
}

/// The matching records. Empty if the node has another cluster, or none.
#[derive(Clone, PartialEq, Message)]
struct ViewResponse {
    /// A response of Kafka.
    #[prost(bytes = "bytes", tag = "1")]
    fetch: Bytes,
    /// What was looked at, for each partition in the response.
    #[prost(message, repeated, tag = "2")]
    amounts: Vec<LookedAt>,
}

#[derive(Clone, PartialEq, Message)]
struct LookedAt {
    #[prost(uint64, tag = "1")]
    records: u64,
    #[prost(uint64, tag = "2")]
    bytes: u64,
    /// Records that could not be evaluated, and the last reason.
    #[prost(uint64, tag = "3")]
    failed: u64,
    #[prost(string, optional, tag = "4")]
    reason: Option<String>,
}

/// Calls of other nodes, which must be declared before the node's endpoint listens.
pub struct Channels(mpsc::Receiver<IncomingCall>);

impl Channels {
    /// Declares the channel for views.
    pub fn declare(services: &mut Services) -> Self {
        Self(services.calls(&VIEWS))
    }

    /// Answers other nodes.
    pub(crate) async fn serve(mut self, reads: Arc<Reads>) {
        while let Some(call) = self.0.recv().await {
            let reads = Arc::clone(&reads);
            tokio::spawn(async move {
                let answer = respond(&reads, call.request().clone()).await.unwrap_or_else(|error| {
                    tracing::debug!(%error, "a peer's request for records failed");
                    Bytes::new()
                });
                // The other node may have gone.
                _ = call.reply(answer);
            });
        }
    }
}

/// Reads the Kafka records that another node has asked for. Returns an encoded [`ViewResponse`].
async fn respond(reads: &Arc<Reads>, view_request: Bytes) -> Result<Bytes, BoxError> {
    let mut view_request = ViewRequest::decode(view_request)?;
    if view_request.cluster != reads.fetches.cluster.id() {
        return Err("it uses a different Kafka cluster".into());
    }
    let fetch = FetchRequest::decode(&mut view_request.fetch, VERSION)?;
    let predicate = without_dialect(&view_request.predicate, reads.fetches.neighbours.dialect)
        .ok_or("it evaluates predicates differently")?;
    let options = Options {
        on_error: *ON_ERROR.get(view_request.on_error as usize).ok_or("its `on_error` is not known")?,
        tombstones: Some(view_request.tombstones),
        schema_context: view_request.schema_context,
    };
    let view = reads.view_for_peer(predicate, options)?;
    let client_id = view_request.client_id.map_or(NODE_CLIENT_ID.into(), StrBytes::from);
    let client = ClientInfo { client_id: Some(client_id), ..ClientInfo::default() };
    let (answer, usages, permit) = reads.respond_to_peer(&fetch, VERSION, &view, client).await?;
    let len = answer.compute_size(VERSION)?;
    reads.fetches.counts.given_bytes.add(len as u64);
    let amounts = usages.into_iter().map(|usage| LookedAt {
        records: usage.source.records,
        bytes: usage.source.bytes,
        failed: usage.failures.records,
        reason: usage.failures.reason.as_deref().map(str::to_owned),
    });
    // The field `fetch` is encoded in place, which saves a copy of the records.
    let mut encoded = ViewResponse { fetch: Bytes::new(), amounts: amounts.collect() }.encode_to_vec();
    encode_key(1, WireType::LengthDelimited, &mut encoded);
    encode_varint(len as u64, &mut encoded);
    encoded.reserve_exact(len);
    answer.encode(&mut encoded, VERSION)?;
    Ok(guarded(encoded.into(), permit))
}

/// Returns the rule in a request. `None` if it is of another dialect.
fn without_dialect<'t>(text: &'t str, dialect: &str) -> Option<&'t str> {
    text.strip_prefix(dialect).or_else(|| text.strip_prefix(MODULE_DIALECT))
}

/// A node without a directory is alone.
pub(crate) struct Neighbours {
    directory: Option<Arc<Directory>>,
    pub(crate) rack: Rack,
    /// Stands in front of each predicate in a request. A node that would evaluate it in another way cannot compile it then.
    /// Its number has to grow with each change of the records that a predicate shows.
    dialect: &'static str,
    /// Nodes that gave no answer, with the id of the view, and when.
    silent: Mutex<HashMap<(NodeId, u64), Instant>>,
}

impl Peers for Neighbours {
    fn filtering_node(&self, rack: &str, log: Log) -> Option<NodeId> {
        let directory = self.directory.as_ref().filter(|_| rack != self.rack.as_str())?;
        directory.endpoint()?;
        let (nodes, mut silent) = (directory.nodes(), self.silent.lock());
        silent.retain(|_, since| since.elapsed() < PAUSE);
        let nodes = nodes.borrow();
        let there = nodes.iter().filter(|(node, neighbour)| {
            neighbour.lives && neighbour.rack.as_str() == rack && !silent.contains_key(&(**node, log.view))
        });
        let there: Vec<NodeId> = there.map(|(node, _)| *node).collect();
        // All racks ask the same node for a partition, so that it filters once.
        there.get(log.partition as usize % there.len().max(1)).copied()
    }
}

impl Neighbours {
    pub(crate) fn new(directory: Option<Arc<Directory>>, rack: Rack, has_registry: bool) -> Self {
        let dialect = if has_registry { "schemas4:" } else { "cel4:" };
        Self { directory, rack, dialect, silent: Mutex::default() }
    }

    /// Asks a node for the matching records. If that fails, the node is not asked for this view for a while.
    pub(crate) async fn fetch(
        &self,
        node: NodeId,
        cluster: &str,
        view: &View,
        request: &FetchRequest,
        client_id: Option<StrBytes>,
        timeout: Duration,
    ) -> Option<UpstreamResponse> {
        let found = self.call(node, cluster, view, request, client_id, timeout).await;
        found
            .inspect_err(|error| {
                tracing::info!(%node, %error, "a peer cannot filter records, so this node reads from the broker for now");
                self.silent.lock().insert((node, view.id), Instant::now());
            })
            .ok()
    }

    async fn call(
        &self,
        node: NodeId,
        cluster: &str,
        view: &View,
        request: &FetchRequest,
        client_id: Option<StrBytes>,
        timeout: Duration,
    ) -> Result<UpstreamResponse, BoxError> {
        let endpoint = self
            .directory
            .as_ref()
            .and_then(|directory| directory.endpoint().cloned())
            .ok_or("there is no [fabric]")?;
        let mut fetch = BytesMut::new();
        request.encode(&mut fetch, VERSION)?;
        let dialect = if view.text.starts_with(MODULE) { MODULE_DIALECT } else { self.dialect };
        let view_request = ViewRequest {
            cluster: cluster.to_owned(),
            predicate: format!("{dialect}{}", view.text),
            fetch: fetch.freeze(),
            on_error: ON_ERROR.iter().take_while(|other| **other != view.options.on_error).count() as u32,
            tombstones: view.options.has_tombstones(),
            schema_context: view.options.schema_context.clone(),
            client_id: Some(client_id.unwrap_or_default().to_string()),
        };
        let runtime = endpoint.runtime().clone();
        let view_request = view_request.encode_to_vec().into();
        let answer =
            runtime.spawn(async move { endpoint.call(node, &VIEWS, view_request, timeout).await }).await??;
        if answer.is_empty() {
            return Err("it does not have this Kafka cluster, or cannot apply the rule of this view".into());
        }
        let len = answer.len();
        let ViewResponse { mut fetch, amounts } = ViewResponse::decode(answer)?;
        let amounts = amounts.into_iter().map(|LookedAt { records, bytes, failed, reason }| {
            (Amount { records, bytes }, Failures { records: failed, reason: reason.map(Into::into) })
        });
        let answer = FetchResponse::decode(&mut fetch, VERSION)?;
        let mut errors =
            answer.responses.iter().flat_map(|topic| &topic.partitions).map(|data| data.error_code);
        // If the peer has the newer leader epoch, this node has to refresh its metadata.
        if let Some(error) = errors.find(|error| ![0, OUT_OF_RANGE, OLD_EPOCH].contains(error)) {
            return Err(format!("it cannot read the source: Kafka error {error}").into());
        }
        Ok(UpstreamResponse::new(answer, len, amounts.collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_that_would_show_other_records_share_no_rule() {
        for (has_registry, other) in [(false, "schemas4:true"), (true, "cel4:true")] {
            let dialect = Neighbours::new(None, "a".parse().unwrap(), has_registry).dialect;
            assert_eq!(without_dialect(&format!("{dialect}true"), dialect), Some("true"));
            assert_eq!(without_dialect("module2:wasm:12", dialect), Some("wasm:12"));
            for refused in [other, "cel3:true", "schemas3:true", "wasm:12"] {
                assert_eq!(without_dialect(refused, dialect), None);
            }
        }
    }
}
