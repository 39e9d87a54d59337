//! Changes replies of brokers where clients would learn other addresses than the node's, or what the node cannot do.

use bytes::Bytes;
use kafka_protocol::messages::{
    ApiKey, ApiVersionsResponse, DeleteRecordsResponse, DescribeClusterResponse, DescribeConfigsResponse,
    DescribeProducersResponse, FindCoordinatorResponse, MetadataResponse, OffsetFetchResponse,
    ProduceResponse, ResponseHeader, ShareAcknowledgeResponse,
};
use kafka_protocol::protocol::{Decodable as _, StrBytes};

use crate::address::Address;
use crate::codes::UNSUPPORTED_VERSION;
use crate::connection::encode;
use crate::produce::{self, Produced};
use crate::relay::Relay;
use crate::{BoxError, admin, commits, versions};

/// A request that the broker answers.
pub(crate) struct Request {
    pub(crate) key: ApiKey,
    pub(crate) version: i16,
    pub(crate) produced: Produced,
    /// Whether the reply names the node's peers.
    pub(crate) names_peers: bool,
}

impl Request {
    /// Returns whether the reply has to be changed.
    pub(crate) fn is_rewritten(&self, relay: &Relay) -> bool {
        if self.key == ApiKey::OffsetFetch || admin::REQUESTS.contains(&self.key) {
            // Brokers before Kafka 4.0 have older versions than the node can decode. Their replies pass.
            return !relay.reads.views.served().is_empty()
                && self.version >= self.key.valid_versions().min
                && versions::is_readable(self.key, self.version);
        }
        let keys = [
            ApiKey::ApiVersions,
            ApiKey::Metadata,
            ApiKey::FindCoordinator,
            ApiKey::DescribeCluster,
            ApiKey::ShareAcknowledge,
        ];
        // From version 10 on, producers learn about new leaders from replies.
        let names_brokers = self.key == ApiKey::Produce && self.version >= 10;
        names_brokers || !self.produced.refusals.is_empty() || keys.contains(&self.key)
    }

    /// Changes the broker's reply. The client knows the node by the address `node`.
    pub(crate) async fn rewritten(
        &self,
        relay: &Relay,
        mut reply: Bytes,
        node: &Address,
    ) -> Result<Bytes, BoxError> {
        let Self { key, version, produced, names_peers } = self;
        let (key, version) = (*key, *version);
        let header = ResponseHeader::decode(&mut reply, key.response_header_version(version))?;
        let id = header.correlation_id;
        match key {
            ApiKey::ApiVersions => {
                // A broker that does not know the version answers in the first one.
                let version = if reply.starts_with(&UNSUPPORTED_VERSION.to_be_bytes()) { 0 } else { version };
                let mut versions = ApiVersionsResponse::decode(&mut reply, version)?;
                versions.api_keys.retain_mut(versions::narrow);
                answer(key, version, id, &versions)
            }
            ApiKey::Metadata => {
                let mut metadata = MetadataResponse::decode(&mut reply, version)?;
                for broker in &mut metadata.brokers {
                    redirect(node, broker.node_id.0, &mut broker.host, &mut broker.port);
                }
                // Tools that talk to each broker, as for a list of groups, ask for no topic.
                if *names_peers && !metadata.topics.is_empty() {
                    metadata.brokers.extend(relay.peers.as_brokers());
                }
                relay.show_views(&mut metadata);
                answer(key, version, id, &metadata)
            }
            ApiKey::OffsetFetch => {
                let mut committed = OffsetFetchResponse::decode(&mut reply, version)?;
                commits::show(&mut committed, &relay.reads).await;
                answer(key, version, id, &committed)
            }
            ApiKey::DeleteRecords => {
                let mut response = DeleteRecordsResponse::decode(&mut reply, version)?;
                admin::refuse_deletion(&mut response, &relay.reads.views.served());
                answer(key, version, id, &response)
            }
            ApiKey::DescribeProducers => {
                let mut response = DescribeProducersResponse::decode(&mut reply, version)?;
                admin::show_no_producers(&mut response, &relay.reads.views.served());
                answer(key, version, id, &response)
            }
            ApiKey::DescribeConfigs => {
                let mut response = DescribeConfigsResponse::decode(&mut reply, version)?;
                admin::show_policies(&mut response, &relay.reads.views);
                answer(key, version, id, &response)
            }
            ApiKey::FindCoordinator => {
                let mut found = FindCoordinatorResponse::decode(&mut reply, version)?;
                redirect(node, found.node_id.0, &mut found.host, &mut found.port);
                for coordinator in &mut found.coordinators {
                    redirect(node, coordinator.node_id.0, &mut coordinator.host, &mut coordinator.port);
                }
                answer(key, version, id, &found)
            }
            ApiKey::DescribeCluster => {
                let mut cluster = DescribeClusterResponse::decode(&mut reply, version)?;
                for broker in &mut cluster.brokers {
                    redirect(node, broker.broker_id.0, &mut broker.host, &mut broker.port);
                }
                answer(key, version, id, &cluster)
            }
            ApiKey::ShareAcknowledge => redirect_share_acknowledge(node, id, version, reply),
            _ => {
                let mut response = ProduceResponse::decode(&mut reply, version)?;
                for leader in &mut response.node_endpoints {
                    redirect(node, leader.node_id.0, &mut leader.host, &mut leader.port);
                }
                produce::explain(&mut response, &produced.refusals);
                answer(key, version, id, &response)
            }
        }
    }
}

/// Replaces the address of a broker by the node's port for it. The client knows the node by the address `node`.
pub(crate) fn redirect(node: &Address, broker: i32, host: &mut StrBytes, port: &mut i32) {
    if *port > 0
        && let Some(own) = node.port_of(broker)
    {
        *host = StrBytes::from_string(node.host.clone());
        *port = own.into();
    }
}

/// Replaces the addresses of new leaders in the body `reply` of a response to `ShareAcknowledge`. Returns the whole message.
fn redirect_share_acknowledge(
    node: &Address,
    correlation: i32,
    version: i16,
    mut reply: Bytes,
) -> Result<Bytes, BoxError> {
    let mut response = ShareAcknowledgeResponse::decode(&mut reply, version)?;
    for leader in &mut response.node_endpoints {
        redirect(node, leader.node_id.0, &mut leader.host, &mut leader.port);
    }
    answer(ApiKey::ShareAcknowledge, version, correlation, &response)
}

/// Encodes the answer to a client's request.
pub(crate) fn answer(
    key: ApiKey,
    version: i16,
    correlation: i32,
    message: &impl kafka_protocol::protocol::Encodable,
) -> Result<Bytes, BoxError> {
    let header = ResponseHeader::default().with_correlation_id(correlation);
    encode(&header, key.response_header_version(version), message, version)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A real broker names a leader here only if the leader moves during the request.
    #[test]
    fn a_share_consumer_finds_a_new_leader_at_the_node() {
        let node = "node:9092".parse().unwrap();
        for (version, lock_timeout) in [(1, &b""[..]), (2, b"LOCK")] {
            // No error, no topics, and the endpoint of broker 2.
            let body = |host: &[u8], port: i32| {
                [&[0; 7], lock_timeout, b"\x01\x02\0\0\0\x02", host, &port.to_be_bytes(), &[0; 3]].concat()
            };
            let rewritten =
                redirect_share_acknowledge(&node, 7, version, body(b"\x07broker", 19092).into()).unwrap();
            let message = [&b"\0\0\0\x07\0"[..], &body(b"\x05node", 9095)].concat();
            assert_eq!(rewritten, [&(message.len() as u32).to_be_bytes()[..], &message].concat());
        }
    }
}
