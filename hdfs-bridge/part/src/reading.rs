//! Loads a range of a block, fragment by fragment.
//!
//! The name of a chunk has no length, and a block that grows keeps its generation stamp. A snapshot shows such a block with an earlier
//! length. So a cached chunk may be shorter or longer than a reader's, but one is always the beginning of the other. A longer chunk is cut
//! for the reader, and a shorter one is replaced.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use fabric_content::chunk::{self, CHUNK_LEN};
use fabric_content::outside::Tickets;
use fabric_content::read::{self, Fragment, Intent, MIN_PAGE};
use fabric_content::{Object, Origin, OriginError};
use fabric_store::Chunk;
use hdfs_bridge::checksums::Checksums;
use hdfs_bridge::locations::Served;
use hdfs_bridge::proto::{Block, BlockHeader, ClientHeader};
use hdfs_bridge::ticket::Ticket;
use node_budget::Budget;

use crate::ahead::Reader;
use crate::blocks::{Known, Located};
use crate::login::Credentials;
use crate::origin::BlockOrigin;
use crate::{HdfsPart, versions};

/// The longest read that goes straight to a DataNode if it is not cached. Finding a peer would take longer.
const SMALL: u64 = 256 << 10;

/// A range of a block that is being read.
pub(crate) struct Reading {
    budget: Budget,
    /// The first byte of the range.
    start: u64,
    pub(crate) reader: read::Reader,
}

/// Some data of a block, with its checksums.
#[derive(Clone)]
pub(crate) struct Loaded {
    /// Offset in the block.
    pub(crate) start: u64,
    pub(crate) data: Bytes,
    pub(crate) checksums: Checksums,
}

impl Loaded {
    pub(crate) fn range(&self) -> Range<u64> {
        self.start..self.start + self.data.len() as u64
    }

    /// `None` unless the fragment has its checksums, and begins and ends where one does.
    pub(crate) fn of(fragment: Fragment, block: &Object) -> Option<Self> {
        let (Range { start, end }, entry) = (fragment.range(), fragment.entry?.bytes);
        let (data, stored) = (fragment.data, chunk::data(&entry)?.len());
        let mut checksums = Checksums::read(&chunk::appendix(&entry)?, stored)?;
        if stored > data.len() {
            checksums.values = checksums.format.shorten(&data, &checksums.values);
        }
        (checksums.format.align(start, end - start, block.length) == (start, end)).then_some(Self {
            start,
            data,
            checksums,
        })
    }
}

impl Reading {
    /// Prepares to read a range that is in the block.
    ///
    /// `has_fallback`: the reader goes on at the DataNodes after an error.
    pub(crate) async fn new(
        part: &Arc<HdfsPart>,
        known: Known,
        header: ClientHeader,
        credentials: Option<Arc<Credentials>>,
        has_fallback: bool,
        range: Range<u64>,
    ) -> Result<Self, OriginError> {
        let Served { block, .. } = known.served();
        let version = part.version(known.served(), credentials.as_deref()).await?;
        let too_long = || OriginError::Unavailable("the name of the block pool is too long".to_owned());
        let object = part.object(block, version).ok_or_else(too_long)?;
        let (data_nodes, reports) = (Arc::clone(&part.data_nodes), Arc::clone(&part.reports));
        let wants_chunks = part.demand.wants_chunks(&part.content, block.id, &object, range.clone()).await;
        let (page, is_small) = match wants_chunks {
            true => (CHUNK_LEN, object.length <= SMALL),
            false => (MIN_PAGE, range.end - range.start <= SMALL),
        };
        // Hadoop's client seeks by requesting all the rest of the block.
        let intent = if range.start > 0 && range.end == object.length { Intent::Seek } else { Intent::Range };
        let origin = Arc::new(BlockOrigin {
            object,
            page,
            // The owner of a pooled block is known without a search.
            skips_peers: is_small && part.config.policy.pool.is_none() || version == versions::legacy(block),
            data_nodes,
            reports,
            has_fallback,
            known,
            header,
            credentials,
        });
        Ok(Self {
            budget: part.content.budget().clone(),
            start: range.start,
            reader: part.content.read(&(origin as _), range, intent),
        })
    }

    /// Prepares to read a range with the token that the NameNode gave out, for a reader that sent no request of its own.
    pub(crate) async fn on_behalf(
        part: &Arc<HdfsPart>,
        known: Known,
        reader: &Reader,
        range: Range<u64>,
    ) -> Result<Self, OriginError> {
        let served = known.served();
        let block = BlockHeader { block: served.block.clone(), token: Some(served.token.clone()) };
        let header = ClientHeader { block, client: reader.name.clone() };
        Self::new(part, known, header, reader.credentials.clone(), false, range).await
    }

    /// Loads the data with the byte at `offset`. The bytes before it are not wanted any more.
    pub(crate) async fn load(&mut self, offset: u64) -> Result<Loaded, OriginError> {
        self.reader.consume(offset.max(self.start));
        Loaded::of(self.reader.peek().await?, self.object()).ok_or_else(damaged)
    }

    /// Loads a range that was one fragment before. After an eviction it may come in several.
    pub(crate) async fn reload(&mut self, range: Range<u64>) -> Result<Loaded, OriginError> {
        self.reader.consume(range.start.max(self.start));
        let mut fragment = self.reader.peek().await?;
        while fragment.range().end < range.end {
            self.reader.consume(fragment.range().end);
            fragment = joined(fragment, self.reader.peek().await?).ok_or_else(damaged)?;
        }
        Loaded::of(fragment, self.object()).ok_or_else(damaged)
    }

    /// Brings the next chunk into the store, and returns the bytes that were fetched for it. `None` at the end.
    pub(crate) async fn prefetch(&mut self) -> Result<Option<u64>, OriginError> {
        Ok(if self.reader.rest().is_empty() { None } else { Some(self.reader.prefetch().await?) })
    }

    pub(crate) fn object(&self) -> &Object {
        self.reader.object()
    }

    pub(crate) fn budget(&self) -> &Budget {
        &self.budget
    }
}

impl Tickets for HdfsPart {
    fn redeem(&self, object: &Object, ticket: &[u8]) -> Option<Arc<dyn Origin>> {
        let Ticket { header, replicas, login } =
            Ticket::decode(ticket).filter(|_| self.config.policy.pool.is_some())?;
        // The length in the header is the client's word, and that of the object is the NameNode's.
        let block = Block { length: Some(object.length), ..header.block.block.clone() };
        let served =
            Served { block, offset: 0, token: header.block.token.clone().unwrap_or_default(), replicas };
        // The version is the word of the client's node, which has asked a DataNode.
        let named = self.object(&served.block, versions::legacy(&served.block))?;
        if named.name.as_name().parent() != object.name.as_name().parent() {
            return None;
        }
        Some(Arc::new(BlockOrigin {
            object: object.clone(),
            page: MIN_PAGE,
            skips_peers: false,
            data_nodes: Arc::clone(&self.data_nodes),
            reports: Arc::clone(&self.reports),
            has_fallback: true,
            known: Located { file: None, blocks: vec![served] }.known().next()?,
            header,
            credentials: login.map(|(account, protection)| Arc::new(Credentials { account, protection })),
        }))
    }
}

/// Appends the rest of `next`, which has the byte behind `first`.
fn joined(first: Fragment, next: Fragment) -> Option<Fragment> {
    let (overlap, len) = (first.range().end - next.start, next.range().end - first.start);
    let rest = overlap as usize..chunk::data(&next.entry.as_ref()?.bytes)?.len();
    let bytes = chunk::join(&[(first.entry?.bytes, 0..first.data.len()), (next.entry?.bytes, rest)])?;
    Some(Fragment {
        data: chunk::data(&bytes)?.slice(..len as usize),
        entry: Some(Chunk::of(bytes)),
        ..first
    })
}

fn damaged() -> OriginError {
    OriginError::Unavailable("a chunk of a block has another length, or no checksums".to_owned())
}
