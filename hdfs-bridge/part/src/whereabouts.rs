//! Finds the nodes that have cached the blocks of a path, for `smartswitch where`.

use std::sync::Arc;

use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use content_part::Holders;
use content_part::cli::hdfs::{BlockCopies, BlockList};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use hdfs_bridge::locations::{Served, blocks_of};
use node_part::BoxError;
use serde::Deserialize;

use crate::HdfsPart;
use crate::ahead::Reader;
use crate::namenode::NameNodeClient;
use crate::walk::Walk;

/// Maximum number of blocks in a reply. Each costs a call to every node, and perhaps one to a DataNode.
const MAX_BLOCKS: usize = 1024;
/// Maximum number of blocks that are looked up at once.
const MAX_LOOKUPS: usize = 16;

#[derive(Deserialize)]
struct WhereQuery {
    path: String,
    user: String,
}

pub(crate) fn routes(part: Arc<HdfsPart>) -> Router {
    Router::new().route("/api/hdfs/where", get(whereabouts)).with_state(part)
}

async fn whereabouts(
    State(part): State<Arc<HdfsPart>>,
    Query(query): Query<WhereQuery>,
) -> Result<Json<BlockList>, (StatusCode, String)> {
    part.block_list(&query).await.map(Json).map_err(|error| (StatusCode::BAD_GATEWAY, format!("{error}\n")))
}

impl HdfsPart {
    async fn block_list(&self, WhereQuery { path, user }: &WhereQuery) -> Result<BlockList, BoxError> {
        let addresses = self.config.namenode_addresses();
        let mut namenode = NameNodeClient::connect(&addresses, user, path, self.content.budget()).await?;
        let reader = namenode.reader("smartswitch-where").await?;
        let mut located = self.first_blocks(&mut namenode, path, MAX_BLOCKS + 1).await?;
        let is_truncated = located.len() > MAX_BLOCKS;
        located.truncate(MAX_BLOCKS);
        let lookups = stream::iter(located).map(|(file, block)| self.copies(file, block, &reader));
        Ok(BlockList { blocks: lookups.buffered(MAX_LOOKUPS).try_collect().await?, is_truncated })
    }

    /// Returns up to `limit` cacheable blocks below `path`, each with the path of its file.
    async fn first_blocks(
        &self,
        namenode: &mut NameNodeClient,
        path: &str,
        limit: usize,
    ) -> Result<Vec<(String, Served)>, BoxError> {
        let mut walk = Walk::new(path);
        let mut blocks = Vec::new();
        while blocks.len() < limit {
            if let Some((file, length)) = walk.files.pop_front() {
                let reply = namenode.locate(&file, 0..length).await?;
                let located = blocks_of(&reply.result, self.config.erasure_coded)
                    .map_err(|error| format!("the locations of {file} cannot be read: {error}"))?;
                let wanted = located.served.into_iter().take(limit - blocks.len());
                blocks.extend(wanted.map(|block| (file.clone(), block)));
            } else if let Some(folder) = walk.folders.pop_front() {
                walk.list(namenode, &folder, &self.config.paths).await?;
            } else {
                break;
            }
        }
        Ok(blocks)
    }

    async fn copies(&self, file: String, served: Served, reader: &Reader) -> Result<BlockCopies, BoxError> {
        let version = self.version(&served, reader.credentials.as_deref()).await;
        let version =
            version.map_err(|error| format!("the version of a block of {file} is unknown: {error}"))?;
        let object = self.object(&served.block, version).ok_or("the name of the block pool is too long")?;
        let census = self.census.as_ref().ok_or("this node cannot ask its fleet")?;
        let Holders { copies, in_memory } = census.holders(&object.name).await;
        Ok(BlockCopies {
            file,
            offset: served.offset,
            length: object.length,
            chunks: object.chunks(),
            copies,
            in_memory,
            data_nodes: served.replicas.iter().map(|replica| replica.address.to_string()).collect(),
        })
    }
}
