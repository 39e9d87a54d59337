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
use fabric_content::read::{self, Fragment, Intent, MIN_PAGE, Seek};
use fabric_content::{FetchedFrom, Object, Origin, OriginError};
use fabric_store::Chunk;
use hdfs_bridge::checksums::Checksums;
use hdfs_bridge::locations::Served;
use hdfs_bridge::proto::{Block, BlockHeader, ClientHeader};
use hdfs_bridge::ticket::Ticket;
use node_budget::Budget;

use crate::ahead::Reader;
use crate::blocks::{Known, Located};
use crate::login::Credentials;
use crate::origin::{BlockOrigin, RemoteBlock};
use crate::{HdfsPart, versions};

/// The longest read that goes straight to a DataNode if it is not cached. Finding a peer would take longer. A block of up to this length is
/// fetched whole.
const SMALL: u64 = 256 << 10;

/// A range of a block that a client is reading.
pub(crate) struct Reading {
    part: Arc<HdfsPart>,
    block: Arc<RemoteBlock>,
    range: Range<u64>,
    /// `None` as long as the bytes have come as [early frames](crate::early).
    reader: Option<read::Reader>,
}

/// Some data of a block, with its checksums.
#[derive(Clone)]
pub(crate) struct Loaded {
    /// Offset in the block.
    pub(crate) start: u64,
    pub(crate) data: Bytes,
    pub(crate) checksums: Checksums,
    /// Whether it comes from this node's memory or disk.
    pub(crate) is_hit: bool,
}

impl Loaded {
    pub(crate) fn range(&self) -> Range<u64> {
        self.start..self.start + self.data.len() as u64
    }

    /// `None` unless the fragment has its checksums, and begins and ends where one does.
    pub(crate) fn of(fragment: Fragment, block_length: u64) -> Option<Self> {
        let (Range { start, end }, entry) = (fragment.range(), fragment.entry?.bytes);
        let is_hit = matches!(fragment.from, FetchedFrom::Memory | FetchedFrom::Disk);
        let (data, stored) = (fragment.data, chunk::data(&entry)?.len());
        let mut checksums = Checksums::read(&chunk::appendix(&entry)?, stored)?;
        if stored > data.len() {
            checksums.values = checksums.format.shorten(&data, &checksums.values);
        }
        (checksums.format.align(start, end - start, block_length) == (start, end)).then_some(Self {
            start,
            data,
            checksums,
            is_hit,
        })
    }
}

impl Reading {
    /// Prepares to read a range that is in the block.
    pub(crate) fn new(part: &Arc<HdfsPart>, block: RemoteBlock, range: Range<u64>) -> Self {
        Self { part: Arc::clone(part), block: Arc::new(block), range, reader: None }
    }

    /// Loads the data with the byte at `offset`. The bytes before it are not wanted any more.
    pub(crate) async fn load(&mut self, offset: u64) -> Result<Loaded, OriginError> {
        let offset = offset.max(self.range.start);
        let fragment = match self.early_frame(offset).await {
            Some(fragment) => fragment?,
            None => self.reader_at(offset).await?.peek().await?,
        };
        Loaded::of(fragment, self.block.length()).ok_or_else(damaged)
    }

    /// Loads a range that was one fragment before. After an eviction it may come in several.
    pub(crate) async fn reload(&mut self, range: Range<u64>) -> Result<Loaded, OriginError> {
        let reader = self.reader_at(range.start.max(self.range.start)).await?;
        let mut fragment = reader.peek().await?;
        while fragment.range().end < range.end {
            reader.consume(fragment.range().end);
            fragment = joined(fragment, reader.peek().await?).ok_or_else(damaged)?;
        }
        Loaded::of(fragment, self.block.length()).ok_or_else(damaged)
    }

    /// Whether the client probably wants only the first bytes of its range.
    pub(crate) fn is_seek(&self) -> bool {
        intent(&self.range, self.block.length()) == Intent::Seek
    }

    /// Whether the byte at `offset` needs no fetch.
    pub(crate) async fn is_cached(&mut self, offset: u64) -> bool {
        match &mut self.reader {
            Some(reader) => reader.is_cached(offset).await,
            None => false,
        }
    }

    /// Ends the read of a client that has left.
    pub(crate) async fn leave(self) {
        if let Some(reader) = self.reader {
            reader.leave().await;
        }
    }

    pub(crate) fn budget(&self) -> &Budget {
        self.part.content.budget()
    }

    /// Moves the reader to `offset`. The first call waits for the block's name.
    async fn reader_at(&mut self, offset: u64) -> Result<&mut read::Reader, OriginError> {
        let reader = match self.reader.take() {
            Some(reader) => reader,
            None => {
                let intent = intent(&self.range, self.block.length());
                let reader = self.part.open(&self.block, offset..self.range.end, intent).await?;
                self.part.ahead.count_use(reader.object());
                reader
            }
        };
        let reader = self.reader.insert(reader);
        reader.consume(offset);
        Ok(reader)
    }

    /// Returns an early frame with the byte at `offset`. `None` if the byte is to be read by the block's name.
    async fn early_frame(&mut self, offset: u64) -> Option<Result<Fragment, OriginError>> {
        if self.reader.is_some() {
            return None;
        }
        let Self { part, block, range, .. } = self;
        let key = part.versions.key(&block.known.served().block);
        if let Some(fragment) = part.early.join(&key, offset).await {
            return Some(Ok(fragment));
        }
        if part.versions.knows(&key) {
            return None;
        }
        let pages = part.early_pages(block, range, offset).await?;
        part.demand.note_miss(block.known.served().block.id, offset..range.end);
        part.fetch_early(key, block, pages).await
    }
}

/// Hadoop's client seeks by requesting all the rest of the block. A short rest is fetched at once.
fn intent(range: &Range<u64>, block_length: u64) -> Intent {
    let is_seek = range.start > 0 && range.end == block_length && range.end - range.start > SMALL;
    if is_seek { Intent::Seek } else { Intent::Range }
}

impl HdfsPart {
    /// Returns a block for a reader with this request. `has_fallback`: the reader goes on at the DataNodes after an error.
    pub(crate) fn remote_block(
        &self,
        known: Known,
        header: ClientHeader,
        credentials: Option<Arc<Credentials>>,
        has_fallback: bool,
    ) -> RemoteBlock {
        let data_nodes = Arc::clone(&self.data_nodes);
        let reports = Arc::clone(&self.reports);
        RemoteBlock { data_nodes, reports, has_fallback, known, header, credentials }
    }

    /// Opens a range with the token that the NameNode gave out, for a reader that sent no request of its own.
    pub(crate) async fn open_on_behalf(
        &self,
        known: Known,
        reader: &Reader,
        range: Range<u64>,
    ) -> Result<read::Reader, OriginError> {
        let served = known.served();
        let intent = intent(&range, served.block.length());
        let block = BlockHeader { block: served.block.clone(), token: Some(served.token.clone()) };
        let header = ClientHeader { block, client: reader.name.clone() };
        let block = self.remote_block(known, header, reader.credentials.clone(), false);
        self.open(&Arc::new(block), range, intent).await
    }

    /// Opens a range of a block by its name.
    async fn open(
        &self,
        remote: &Arc<RemoteBlock>,
        range: Range<u64>,
        intent: Intent,
    ) -> Result<read::Reader, OriginError> {
        let served @ Served { block, .. } = remote.known.served();
        let version = self.version(served, remote.credentials.as_deref()).await?;
        let too_long = || OriginError::Unavailable("the name of the block pool is too long".to_owned());
        let object = self.object(block, version).ok_or_else(too_long)?;
        self.early.stored(&self.versions.key(block), &range).await;
        let wants_chunks = object.length <= SMALL
            || self.demand.wants_chunks(&self.content, block.id, &object, range.clone()).await;
        let (page, is_small) = match wants_chunks {
            true => (CHUNK_LEN, object.length <= SMALL),
            false => (MIN_PAGE, range.end - range.start <= SMALL),
        };
        // The owner of a pooled block is known without a search.
        let skips_peers =
            is_small && self.config.policy.pool.is_none() || version == versions::earlier::version(block);
        let origin = Arc::new(BlockOrigin { block: Arc::clone(remote), object, page, skips_peers });
        Ok(self.content.read(&(origin as _), range, intent))
    }

    /// Returns the pages from `offset` on that a read of `range` fetches before the block's name is known. `None` if it waits for the
    /// name, because a cached copy would save more than the wait costs.
    async fn early_pages(&self, block: &RemoteBlock, range: &Range<u64>, offset: u64) -> Option<Range<u64>> {
        // A pooled block is stored by its owner, which only the name tells.
        if self.config.policy.pool.is_some() {
            return None;
        }
        // Versions are forgotten with a restart, and when their table is full. That must not cost cached bytes.
        if self.may_have_stored(block).await {
            return None;
        }
        let length = block.length();
        if length <= SMALL {
            return Some(0..length);
        }
        let end = match intent(range, length) {
            Intent::Seek => Seek::at(range.start).request_end(offset),
            _ => range.end,
        };
        let len = end - range.start;
        if len > SMALL && (len > CHUNK_LEN || self.may_find_peer(block)) {
            return None;
        }
        let chunk_end = (offset / CHUNK_LEN + 1) * CHUNK_LEN;
        Some(offset - offset % MIN_PAGE..end.next_multiple_of(MIN_PAGE).min(chunk_end).min(length))
    }

    /// Whether a peer may be nearer than the replicas of a block.
    fn may_find_peer(&self, block: &RemoteBlock) -> bool {
        !block.is_near() && self.content.routes().is_some_and(|routes| routes.has_peers())
    }

    /// Whether this node's store may have some version of a block.
    async fn may_have_stored(&self, block: &RemoteBlock) -> bool {
        let Some(name) = self.unversioned_name(&block.known.served().block) else { return false };
        self.content.store().list(name.as_name(), 1).await.is_none_or(|stored| !stored.is_empty())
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
        if Some(self.unversioned_name(&served.block)?.as_name()) != object.name.as_name().parent() {
            return None;
        }
        let known = Located { file: None, blocks: vec![served] }.known().next()?;
        let credentials = login.map(|(account, protection)| Arc::new(Credentials { account, protection }));
        let block = Arc::new(self.remote_block(known, header, credentials, true));
        Some(Arc::new(BlockOrigin { block, object: object.clone(), page: MIN_PAGE, skips_peers: false }))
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
    OriginError::Unavailable("a chunk of a block has the wrong length, or no checksums".to_owned())
}
