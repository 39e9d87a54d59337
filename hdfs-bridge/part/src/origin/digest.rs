//! Asks DataNodes for the digest of a block.

use std::io;
use std::net::SocketAddr;

use bytes::Bytes;
use content_part::trace;
use fabric_content::OriginError;
use hdfs_bridge::locations::Served;
use hdfs_bridge::proto::{Block, BlockChecksum, BlockHeader};
use hdfs_bridge::transfer::{Operation, request};
use prost::Message as _;
use tokio::time::timeout;

use super::{DataNodes, SILENCE, server_attributes, successful};
use crate::login::Credentials;
use crate::wire::{decode, invalid};

impl DataNodes {
    /// Returns the MD5 of all checksums of a block, from the first replica that answers.
    pub(crate) async fn digest(
        &self,
        served: &Served,
        credentials: Option<&Credentials>,
    ) -> Result<Bytes, OriginError> {
        // This length covers the whole replica, so a snapshot's shorter block has the same digest.
        let block = Block { length: Some(i64::MAX as u64), ..served.block.clone() };
        let header = BlockHeader { block, token: Some(served.token.clone()) };
        let request = request(Operation::Checksum, &BlockChecksum { header }.encode_to_vec());
        let mut result = Err(OriginError::Gone);
        for replica in self.in_order(&served.replicas, None) {
            let context = trace::call("checksum at DataNode", || server_attributes(replica.address));
            result = self.digest_at(replica.address, credentials, &request).await;
            let Err(error) = &result else { break };
            trace::note_error(&context, "no_reply", error);
        }
        result
    }

    async fn digest_at(
        &self,
        node: SocketAddr,
        credentials: Option<&Credentials>,
        request: &[u8],
    ) -> Result<Bytes, OriginError> {
        let lost = |error| self.note_failure(node, &error);
        // A DataNode closes the connection after this reply, so the idle ones are left to reads.
        let asked = timeout(SILENCE, Self::connect_and_ask(node, credentials, request)).await;
        let (_, reply) = asked.map_err(io::Error::from).flatten().map_err(lost)?;
        let reply = successful(node, decode(&reply).map_err(lost)?)?;
        Ok(reply.digest.ok_or_else(|| lost(invalid("it sent no checksum of the block")))?.md5)
    }
}
