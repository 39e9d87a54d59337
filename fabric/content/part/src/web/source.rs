//! The bytes that a client reads, and the requests for the missing ones.

use std::mem::take;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::Response;
use fabric_content::chunk::CHUNK_LEN;
use fabric_content::parallel::ConnectionLimit;
use fabric_content::{Fault, FetchedFrom, Object, Stripe};
use fabric_web::decision::Selection;
use fabric_web::sparse::chunk_around;
use fabric_web::{Part, fields};
use headers::HeaderMapExt as _;
use tokio::time::sleep;

use super::cache::Cache;
use super::download::Download;
use super::error::UpstreamError;
use super::feed::Feed;
use super::objects::Segment;
use super::request::{ByName, Request, Role};
use super::tunnel::Tunneled;
use super::upstream::{Routed, Wanted};

/// Requests in a row that may bring no new byte.
pub(super) const ATTEMPTS: usize = 3;
/// The longest `Retry-After` that a transfer waits for, in seconds. Readers would not wait longer.
const MAX_RETRY_S: u64 = 30;
/// The first pause after a 429 or a 503 without `Retry-After`. It doubles.
const BACKOFF: Duration = Duration::from_millis(500);

/// The reason why a reader does not get the next bytes.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error(transparent)]
    Upstream(#[from] UpstreamError),
    #[error("the origin does not send the rest of this version: it answers {0}")]
    Other(StatusCode),
    #[error("the responses of the origin break off")]
    Broken,
    #[error("the body does not have the digest that the origin gives for it")]
    WrongDigest,
    #[error("the cached bytes of this node end here")]
    NotCached,
}

/// The bytes that a client reads, with the request by which the missing ones are fetched.
pub(super) struct Source {
    pub(super) cache: Arc<Cache>,
    pub(super) request: Arc<Request>,
    pub(super) selection: Selection,
    /// The object whose bytes were found to have the body's digest. It may belong to another URL, and is read first.
    pub(super) verified: Option<Object>,
    pub(super) download: Arc<Download>,
    /// Whether the client may get the bytes. Until then they may be outdated, and are not worth fetching without a reader.
    pub(super) is_authorized: AtomicBool,
}

/// The body of a response with bytes of the object.
pub(super) struct Incoming {
    pub(super) body: Feed,
    pub(super) from: FetchedFrom,
    /// The only stripe that the body has.
    pub(super) stripe: Option<Stripe>,
    /// The byte of the object that follows those to skip.
    pub(super) position: u64,
    /// Bytes that come next and are not wanted, because they are cached. Also, an origin without ranges begins anew, and so does a signed range.
    pub(super) skip: u64,
    /// Whether a further request can begin at any byte.
    pub(super) can_seek: bool,
    pub(super) routed: Option<Routed>,
}

impl Incoming {
    /// Notes that the bytes before `position` are not wanted.
    pub(super) fn seek(&mut self, position: u64) {
        let between = self.position..position.max(self.position);
        self.position = between.end;
        self.skip += self.stripe.map_or(between.end - between.start, |stripe| stripe.len_of(between));
    }

    /// Skips the body's next bytes, or reads them into `buffer`. Returns their number, or `None` if the body breaks off. Cancel safe.
    pub(super) async fn read(&mut self, buffer: &mut [u8]) -> Option<usize> {
        if self.skip > 0 {
            return self.body.skip(self.skip).await.inspect(|len| self.skip -= *len as u64);
        }
        self.body.read(buffer).await.inspect(|len| self.position += *len as u64)
    }
}

impl Source {
    /// Returns the object that transfers fill.
    pub(super) fn object(&self) -> &Object {
        &self.selection.record.object
    }

    /// Requests a range from the source that the route names, or else from the peer at which the download began.
    pub(super) async fn request_range(
        &self,
        range: Range<u64>,
        stripe: Option<Stripe>,
    ) -> Result<Incoming, ReadError> {
        let error = match self.request_routed(&range, stripe).await {
            Ok(incoming) => return Ok(incoming),
            Err(error) => error,
        };
        self.cache.records.expire(&self.request.http.key, &self.selection.record).await;
        Box::pin(self.request_first_peer(&range, stripe)).await.ok_or(error)
    }

    /// Returns the limit of further connections, if this node has the origin.
    pub(super) fn parallel(&self) -> Option<&ConnectionLimit> {
        Some(&self.request.site.server.as_ref()?.parallel)
    }

    /// Requests exactly this range from the origin, once.
    pub(super) async fn request_part(&self, range: &Range<u64>) -> Result<Incoming, ReadError> {
        let response = self
            .cache
            .upstream
            .send(&self.request, Method::GET, self.headers(range, true), Body::empty())
            .await?;
        let status = response.status();
        self.accept(response, FetchedFrom::Origin, range.start)
            .filter(|incoming| incoming.skip == 0)
            .ok_or(ReadError::Other(status))
    }

    async fn request_first_peer(&self, range: &Range<u64>, stripe: Option<Stripe>) -> Option<Incoming> {
        let node = *self.download.first_peer.get().filter(|node| !self.request.hops.contains(node))?;
        let headers = self.headers(range, !self.request.http.fixes_range());
        let response = self
            .cache
            .upstream
            .ask_peer(node, Tunneled { stripe, ..self.tunneled(&headers, Role::Parent) })
            .await
            .ok()?;
        self.accept(response, FetchedFrom::Node(node), range.start)
    }

    /// Returns the client's headers, with `range` in place of its own if the request `narrows`.
    fn headers(&self, range: &Range<u64>, narrows: bool) -> HeaderMap {
        let mut headers = self.request.http.headers.clone();
        if let Some(range) = headers::Range::bytes(range.clone()).ok().filter(|_| narrows) {
            headers.typed_insert(range);
        }
        headers
    }

    /// Returns a request for more bytes of this version. They need no new permission.
    fn tunneled<'a>(&'a self, headers: &'a HeaderMap, role: Role) -> Tunneled<'a> {
        let by_name = ByName::Version(self.selection.record.body.version());
        Tunneled { headers, by_name, ..Tunneled::unchanged(&self.request, role) }
    }

    /// Takes the body of a response from the byte `start` on, if it has that byte of this version.
    fn accept(&self, response: Response, from: FetchedFrom, start: u64) -> Option<Incoming> {
        let part = Part::of(response.status(), response.headers()).ok()?;
        if part.body != self.selection.record.body || !part.range.contains(&start) {
            return None;
        }
        let mut incoming = self.incoming(response, from, part.range.start);
        incoming.seek(start);
        Some(incoming)
    }

    /// Requests a range with the client's own request. That stays as it is if the origin accepts no other range.
    async fn request_routed(
        &self,
        range: &Range<u64>,
        stripe: Option<Stripe>,
    ) -> Result<Incoming, ReadError> {
        let request = &*self.request;
        let wanted = stripe.map_or(Wanted::All(Stripe::at(range.start)), Wanted::Only);
        // A parent may still wait for its own response. Only an equal request waits with it.
        let is_whole_stripe = stripe.is_some_and(|stripe| *range == (stripe.next(0)..self.object().length))
            && fields::range(&request.http.headers).is_none();
        let (mut narrows, mut may_pause, mut status) =
            (!request.http.fixes_range() && !is_whole_stripe, true, StatusCode::OK);
        for attempt in 0..=ATTEMPTS {
            let headers = self.headers(range, narrows);
            let (response, from) =
                self.cache.upstream.send_routed(self.tunneled(&headers, Role::Client), wanted).await?;
            status = response.status();
            let pause = response
                .headers()
                .get(header::RETRY_AFTER)
                .and_then(|pause| pause.to_str().ok()?.parse().ok());
            if let Some(mut incoming) = self.accept(response, from, range.start) {
                incoming.can_seek &= is_whole_stripe || narrows && status == StatusCode::PARTIAL_CONTENT;
                return Ok(incoming);
            }
            match (status.as_u16(), pause) {
                (429 | 503, Some(pause @ ..=MAX_RETRY_S)) if take(&mut may_pause) => {
                    sleep(Duration::from_secs(pause)).await
                }
                // The node's own further connections may be the cause.
                (429 | 503, None) if attempt < ATTEMPTS => sleep(BACKOFF * (1 << attempt)).await,
                (400 | 403 | 416 | 501, _) if take(&mut narrows) => {}
                // A peer may have another version than the origin.
                (200..300, _) if request.blame(from, Fault::Lacking) => {}
                _ => break,
            }
        }
        Err(ReadError::Other(status))
    }

    /// Takes the body of a response whose range begins at `position`.
    pub(super) fn incoming(&self, response: Response, from: FetchedFrom, position: u64) -> Incoming {
        let has_ranges = response.status() == StatusCode::PARTIAL_CONTENT
            || response.headers().get(header::ACCEPT_RANGES).is_some_and(|unit| unit == "bytes");
        let can_seek = has_ranges && !self.request.http.fixes_range();
        let (stripe, routed) = (response.extensions().get().copied(), response.extensions().get().copied());
        Incoming { body: Feed::of(response), from, stripe, position, skip: 0, can_seek, routed }
    }

    /// Feeds a segment to the check of the body's digest, if it is a whole chunk. The last chunk passes only if the digest is right.
    /// Then other URLs may use the body. A wrong body is removed.
    pub(super) async fn check(&self, segment: &Segment) -> Result<(), ReadError> {
        let (record, cache) = (&self.selection.record, &self.cache);
        let is_chunk = || segment.range() == chunk_around(&record.object, segment.start);
        let Some(digest) = record.body.digest().filter(|_| is_chunk()) else { return Ok(()) };
        let (index, chunks) = (segment.start / CHUNK_LEN, record.object.chunks());
        let Some(verdict) = self.download.check.feed(digest, index, chunks, &segment.data).await else {
            return Ok(());
        };
        if verdict.is_wrong {
            if verdict.is_new {
                cache.store.remove_below(record.object.name.as_name()).await;
                cache.downloads.abandon(&record.object.name);
            }
            return Err(ReadError::WrongDigest);
        }
        if verdict.is_new
            && let Some(name) = self.request.site.digest_name(Some(digest))
        {
            cache.records.replace(&name, Some(record), |_| true).await;
        }
        Ok(())
    }

    pub(super) async fn ensure_digest(&self) -> Result<(), ReadError> {
        match self.download.check.has_failed().await {
            true => Err(ReadError::WrongDigest),
            false => Ok(()),
        }
    }

    /// Withdraws the object from other URLs, because it gets bytes that are not verified yet.
    pub(super) async fn withdraw_digest(&self) {
        if let Some(name) = self.request.site.digest_name(self.selection.record.body.digest()) {
            self.cache.records.replace(&name, None, |verified| verified.object == *self.object()).await;
        }
    }
}
