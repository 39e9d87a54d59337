//! One reply of an origin or of another node, which fills chunks while its readers read. It outlives the reader that began it.

use std::ops::Range;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use axum::http::{StatusCode, header};
use bytes::{Buf as _, Bytes};
use fabric_content::FetchedFrom;
use fabric_content::chunk::{self, CHUNK_LEN};
use fabric_web::Part;
use fabric_web::sha256::Check;
use futures_util::StreamExt as _;
use headers::HeaderMapExt as _;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, timeout_at};

use super::client::{Away, STALL};
use super::copies::Copy;
use super::download::{Download, Progress};
use super::{Request, Web};

/// How long readers wait for a whole chunk before they get its beginning.
const PARTIAL: Duration = Duration::from_millis(100);
/// Requests in a row that may bring no new byte.
const ATTEMPTS: usize = 3;
/// The longest `Retry-After` that a transfer waits for, in seconds. Readers would not wait longer.
const MAX_RETRY_S: u64 = 30;
/// Chunks that are looked up to find the end of a gap in a copy. A longer gap is taken to reach to the end.
const MAX_GAP: usize = 256;

/// The reason why a reader does not get the next bytes.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error(transparent)]
    Away(#[from] Away),
    #[error("the origin does not send the rest of this version: it answers {0}")]
    Other(StatusCode),
    #[error("the replies of the origin break off")]
    Broken,
    #[error("the body does not have the digest that the origin gives for it")]
    WrongDigest,
    #[error("the copy of this node ends here")]
    NoCopy,
}

/// A copy, with the request by which its missing chunks are fetched.
pub(super) struct Source {
    pub(super) web: Arc<Web>,
    pub(super) request: Arc<Request>,
    pub(super) copy: Copy,
    pub(super) download: Arc<Download>,
}

/// A reply with bytes of a copy.
struct Reply {
    body: BodyDataStream,
    from: FetchedFrom,
    /// Bytes at its beginning that are not wanted. An origin without ranges begins anew, and so does a signed range.
    skip: u64,
}

impl Source {
    /// Begins a transfer with the reply to the client's own request.
    pub(super) fn begin(self: &Arc<Self>, body: Body, from: FetchedFrom, slot: OwnedSemaphorePermit) {
        self.spawn(self.copy.chunks(), Reply { body: body.into_data_stream(), from, skip: 0 }, Some(slot));
    }

    /// Begins a transfer for the gap at chunk `index`.
    pub(super) async fn fill(self: &Arc<Self>, index: u64) -> Result<(), ReadError> {
        self.ensure_digest().await?;
        let mut end = self.copy.chunks().end;
        for later in (index + 1..end).take(MAX_GAP) {
            if self.web.is_stored(self.copy.object(), later).await {
                end = later;
                break;
            }
        }
        let reply = self.ask(index * CHUNK_LEN, end).await?;
        // An origin without ranges sends the body from its start for each gap. So this reply fills the later gaps, too.
        let end = if reply.skip > 0 { self.copy.chunks().end } else { end };
        self.spawn(index..end, reply, None);
        Ok(())
    }

    fn spawn(self: &Arc<Self>, chunks: Range<u64>, reply: Reply, slot: Option<OwnedSemaphorePermit>) {
        let progress = self.download.add_transfer(chunks.clone());
        let mut transfer =
            Transfer { source: Arc::clone(self), progress, chunks, reply, rest: Bytes::new(), _slot: slot };
        tokio::spawn(async move {
            if let Err(error) = transfer.run().await {
                tracing::debug!(path = transfer.source.request.path, %error, "a transfer ends early");
            }
        });
    }

    /// Asks for the extent from byte `start` up to chunk `end`, with the client's own request.
    async fn ask(&self, start: u64, end: u64) -> Result<Reply, ReadError> {
        let extent = &self.copy.extent;
        let wanted =
            extent.offset + start..extent.offset + end.saturating_mul(CHUNK_LEN).min(extent.object.length);
        let mut headers = self.request.headers.clone();
        if !self.request.fixes_range()
            && let Ok(range) = headers::Range::bytes(wanted.clone())
        {
            headers.typed_insert(range);
        }
        let (mut reply, mut from) = self.web.fetch(&self.request, &headers).await?;
        let pause =
            reply.headers().get(header::RETRY_AFTER).and_then(|pause| pause.to_str().ok()?.parse().ok());
        if let (Some(pause @ ..=MAX_RETRY_S), 429 | 503) = (pause, reply.status().as_u16()) {
            sleep(Duration::from_secs(pause)).await;
            (reply, from) = self.web.fetch(&self.request, &headers).await?;
        }
        match Part::of(reply.status(), reply.headers()) {
            Some(part) if part.body == self.copy.record.body && part.range.contains(&wanted.start) => {
                Ok(Reply {
                    body: reply.into_body().into_data_stream(),
                    from,
                    skip: wanted.start - part.range.start,
                })
            }
            _ => Err(ReadError::Other(reply.status())),
        }
    }

    /// Feeds a chunk to the check of the body's digest. The last chunk passes only if the digest is right. Then other URLs may use
    /// the body. A wrong body is removed.
    pub(super) async fn check(&self, index: u64, data: &[u8]) -> Result<(), ReadError> {
        let (record, web) = (&self.copy.record, &self.web);
        let Some(digest) = record.body.digest().filter(|_| self.copy.extent.object == record.object) else {
            return Ok(());
        };
        let mut check = self.download.check.lock().await;
        let check = check.get_or_insert_with(|| Check::new(digest, record.object.chunks()));
        let is_last = check.feed(index, data);
        if check.has_failed() {
            if is_last {
                web.store.remove_below(record.object.name.as_name()).await;
                web.downloads.abandon(&record.object.name);
            }
            return Err(ReadError::WrongDigest);
        }
        if is_last && let Some(name) = self.request.site.digest_name(Some(digest)) {
            web.records.keep(&name, record);
        }
        Ok(())
    }

    async fn ensure_digest(&self) -> Result<(), ReadError> {
        match self.download.check.lock().await.as_ref().is_some_and(Check::has_failed) {
            true => Err(ReadError::WrongDigest),
            false => Ok(()),
        }
    }

    /// Withdraws the object from other URLs, because it gets bytes that are not checked yet.
    async fn uncheck(&self) {
        if let Some(name) = self.request.site.digest_name(self.copy.record.body.digest())
            && self
                .web
                .records
                .find(&name)
                .await
                .is_some_and(|checked| checked.object == self.copy.extent.object)
        {
            self.web.records.remove(&name);
        }
    }
}

struct Transfer {
    source: Arc<Source>,
    progress: Progress,
    chunks: Range<u64>,
    reply: Reply,
    /// Bytes that have come, and are in no chunk yet.
    rest: Bytes,
    _slot: Option<OwnedSemaphorePermit>,
}

impl Transfer {
    async fn run(&mut self) -> Result<(), ReadError> {
        let source = Arc::clone(&self.source);
        let (web, object) = (&source.web, &source.copy.extent.object);
        source.uncheck().await;
        for index in self.chunks.clone() {
            if !self.progress.has_reader(index).await {
                if object.length > web.kept_alone {
                    return Ok(());
                }
                web.store.caught_up().await;
            }
            let chunk = self.chunk(index).await?;
            let (Some(data), Ok(name)) = (chunk::data(&chunk), object.chunk(index)) else { return Ok(()) };
            source.ensure_digest().await?;
            if !web.content.keep(name, chunk, self.reply.from) && self.blame_node() {
                return Err(ReadError::Broken);
            }
            source.check(index, &data).await?;
            self.progress.give(index, (self.reply.from, data));
        }
        Ok(())
    }

    /// Reads a chunk. If the reply breaks off, asks for the rest.
    async fn chunk(&mut self, index: u64) -> Result<Bytes, ReadError> {
        let len = self.source.copy.extent.object.chunk_len(index);
        let (mut chunk, mut filled, mut shown, mut failures) = (chunk::empty(len), 0, 0, 0);
        let mut show_at = Instant::now() + PARTIAL;
        loop {
            let taken = self.rest.split_to(self.rest.len().min(len - filled));
            chunk.extend_from_slice(&taken);
            filled += taken.len();
            if filled == len {
                return Ok(chunk.freeze());
            }
            failures = if taken.is_empty() { failures } else { 0 };
            let until = if shown < filled { show_at } else { Instant::now() + STALL };
            match timeout_at(until, self.reply.body.next()).await {
                Ok(Some(Ok(mut data))) => {
                    let skipped = self.reply.skip.min(data.len() as u64);
                    data.advance(skipped as usize);
                    (self.reply.skip, self.rest) = (self.reply.skip - skipped, data);
                }
                Err(_) if shown < filled => {
                    self.progress.show((self.reply.from, Bytes::copy_from_slice(chunk::room(&mut chunk))));
                    (shown, show_at) = (filled, Instant::now() + PARTIAL);
                }
                _ if failures == ATTEMPTS => return Err(ReadError::Broken),
                _ => {
                    failures += 1;
                    // The next node keeps whole chunks, so it is asked from the beginning of this one.
                    let again = if self.blame_node() { filled } else { 0 };
                    self.reply =
                        self.source.ask(index * CHUNK_LEN + (filled - again) as u64, self.chunks.end).await?;
                    self.reply.skip += again as u64;
                }
            }
        }
    }

    /// Notes that the node that sends the reply has failed. Returns `false` if the origin sends it.
    fn blame_node(&self) -> bool {
        let FetchedFrom::Node(node) = self.reply.from else { return false };
        self.source.request.failed.lock().unwrap_or_else(PoisonError::into_inner).push(node);
        true
    }
}
