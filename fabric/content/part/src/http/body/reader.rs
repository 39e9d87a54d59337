//! Builds a response body from the byte range that a request selects, using the read engine.
//! Each public function that returns a body takes a [`Permission`], so that no bytes are served without authorization.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode};
use bytes::Bytes;
use fabric_content::read::{self, FirstGap, Intent, ReadError, Resolved};
use fabric_content::{FetchedFrom, Object};
use fabric_web::body::Validator;
use fabric_web::decision::Selection;
use futures_util::{StreamExt as _, stream};
use node_budget::Reservation;

use super::digest::BodyVerifier;
use super::source::RangeFetcher;
use crate::http::access::Permission;
use crate::http::cache::Cache;
use crate::http::locator::CachedRanges;
use crate::http::message::error::UpstreamError;
use crate::http::message::fetched::Fetched;
use crate::http::request::ClientRequest;
use crate::http::{delivery, slices};

pub(crate) struct BodyReader {
    source: Arc<RangeFetcher>,
    engine: read::Reader,
}

impl BodyReader {
    /// Returns a reader whose client gets the bytes only through [`Self::release`]. `verified` is as in [`CachedRanges`].
    pub(crate) fn new(
        cache: &Arc<Cache>,
        request: &Arc<ClientRequest>,
        selection: &Selection,
        verified: Option<Object>,
        may_fetch: bool,
    ) -> Self {
        let source = Arc::new(RangeFetcher {
            cache: Arc::clone(cache),
            request: Arc::clone(request),
            selection: selection.clone(),
            is_authorized: AtomicBool::new(false),
            sources: OnceLock::new(),
        });
        let resolved = Resolved {
            object: selection.record.object.clone(),
            range: if request.caller.owner().is_some() {
                slices::first(request, selection)
            } else {
                selection.range.clone()
            },
            stripe: slices::stripe(request, selection),
            intent: match selection.is_range {
                false => Intent::Whole,
                // Never treat a request for a stripe as a seek. A peer requests stripes only of bytes that its reader probably wants in full.
                true if selection.may_be_seek() && request.caller.stripe().is_none() => Intent::Seek,
                true => Intent::Range,
            },
            upstream: may_fetch.then(|| Arc::clone(&source) as _),
            framing: None,
            verifier: BodyVerifier::of(cache, &request.origin, &selection.record),
            verified,
        };
        Self { source, engine: read::Reader::new(&cache.content, resolved) }
    }

    /// Returns a body with the range that `permission` covers, and the source of its first bytes.
    /// Those bytes are read before the status line is sent, so that a failure can still change the status.
    pub(crate) async fn read(
        cache: &Arc<Cache>,
        request: &Arc<ClientRequest>,
        permission: &Permission,
        ranges: &CachedRanges,
    ) -> Result<(FetchedFrom, Body), ReadError> {
        let selection = permission.selection();
        let Selection { record, range, .. } = selection;
        let verified = &ranges.verified;
        let needs_no_check = verified.as_ref().or(record.body.digest().is_none().then_some(&record.object));
        if let Some((from, bytes)) = needs_no_check.and_then(|object| cache.content.lend(object, range)) {
            return Ok((from, delivery::deliver(request, from, bytes).into()));
        }
        // Do not fetch gaps without a strong validator, because the new bytes could belong to another version.
        let may_fetch = !request.caller.is_only_if_cached() && record.body.validator != Validator::Weak;
        let mut reader = Self::new(cache, request, selection, verified.clone(), may_fetch);
        reader.secure(ranges.may_have_gaps()).await?;
        let (from, first) = reader.first_bytes().await?;
        Ok((from, reader.body(Some(first))))
    }

    async fn first_bytes(&mut self) -> Result<(FetchedFrom, Bytes), ReadError> {
        let (from, first) = Box::pin(self.engine.next()).await?;
        Ok((from, delivery::deliver(&self.source.request, from, first)))
    }

    /// Returns the [first gap](read::Reader::first_gap) of the range.
    pub(crate) async fn first_gap(&mut self, may_widen: bool) -> Option<FirstGap> {
        self.engine.first_gap(may_widen).await
    }

    /// Sends the `headers` of a probe for `gap` to a peer or the origin.
    pub(crate) async fn probe(
        &mut self,
        gap: &FirstGap,
        headers: &HeaderMap,
    ) -> Result<Fetched, UpstreamError> {
        Box::pin(self.source.probe(gap.range(), headers)).await
    }

    /// Starts to cache the response to a [probe](Self::probe). Returns `false` if it does not have the gap's bytes of the selected version.
    pub(crate) fn fill(&mut self, gap: FirstGap, fetched: Fetched) -> bool {
        let start = gap.range().start;
        let Some(sent) = self.source.bytes_around(&fetched, start) else { return false };
        let honors_range = fetched.response.status() == StatusCode::PARTIAL_CONTENT;
        self.engine.fill(gap, self.source.run_from(fetched, sent, start, honors_range));
        true
    }

    /// Starts to cache `fetched`, whose body must cover the range of `selection`. The client gets the bytes only through [`Self::release`].
    pub(crate) fn follow(
        cache: &Arc<Cache>,
        request: &Arc<ClientRequest>,
        selection: &Selection,
        fetched: Fetched,
        memory: Reservation,
    ) -> Self {
        let reader = Self::new(cache, request, selection, None, true);
        reader.engine.follow(reader.source.run(fetched, selection.range.clone()), memory);
        reader
    }

    /// Returns the client's body from a reader that follows an upstream response, and the source of its first bytes.
    /// `has_gaps` is `true` if that response lacks some of the selected bytes, as when a peer sends only a stripe or a slice.
    /// `from` is `None` unless it has the first ones. They are then read before the status line is sent.
    pub(crate) async fn release(
        mut self,
        permission: &Permission,
        has_gaps: bool,
        from: Option<FetchedFrom>,
    ) -> Result<(FetchedFrom, Body), ReadError> {
        debug_assert_eq!(permission.selection().record.object, self.source.selection.record.object);
        self.secure(has_gaps).await?;
        if let Some(from) = from {
            return Ok((from, self.body(None)));
        }
        let (from, first) = self.first_bytes().await?;
        Ok((from, self.body(Some(first))))
    }

    /// Requests the missing bytes before the status line is sent, so that a failure can still change the status.
    ///
    /// `has_gaps` is `true` if bytes may be missing. For a pooled origin it describes only the first slice, so a range that spans several slices is
    /// treated as if it had gaps.
    async fn secure(&mut self, has_gaps: bool) -> Result<(), ReadError> {
        let RangeFetcher { request, selection, .. } = &*self.source;
        let is_complete = !has_gaps && slices::first(request, selection) == selection.range;
        if is_complete || !slices::secures(request, selection) {
            return Ok(());
        }
        Box::pin(self.engine.secure()).await
    }

    /// Returns the response body: `first`, if those bytes were read already, and then the rest of the range.
    /// A read error aborts the connection, so that the client cannot mistake a truncated body for a complete one.
    fn body(self, first: Option<Bytes>) -> Body {
        self.source.is_authorized.store(true, Ordering::Relaxed);
        let rest = stream::try_unfold(self, async |mut reader| {
            if reader.engine.rest().is_empty() {
                return Ok::<_, ReadError>(None);
            }
            let request = &reader.source.request;
            let (from, bytes) = reader.engine.next().await.inspect_err(|error| {
                if !request.caller.is_only_if_cached() {
                    tracing::warn!(origin = request.origin.name, path = request.http.path, %error, "a reader gets only a part of a file");
                }
            })?;
            Ok(Some((delivery::deliver(request, from, bytes), reader)))
        });
        Body::from_stream(stream::iter(first.map(Ok)).chain(rest))
    }
}
