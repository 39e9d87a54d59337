//! `GET`: a copy, if the origin permits it; else a reply whose body is kept while it passes.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use fabric_content::FetchedFrom;
use fabric_content::chunk::CHUNK_LEN;
use fabric_web::fields::{self, revalidates};
use fabric_web::{Part, Record};
use tokio::time::timeout;

use super::client::{Away, STALL, discard};
use super::copies::Copy;
use super::download::TRANSFER_BYTES;
use super::permits::Entry;
use super::reader::Reader;
use super::request::Role;
use super::transfer::ReadError;
use super::{Request, Web, announce_frames, is_away, pass, respond};
use crate::http::reader::from_copy;

/// How long an origin may take to confirm a copy that is open to everybody. After that it counts as away.
const PATIENCE: Duration = Duration::from_secs(5);

impl Web {
    pub(super) async fn get(self: &Arc<Self>, request: Arc<Request>) -> Result<Response, Away> {
        let entry = Entry::of(&request);
        match entry.as_ref().and_then(Entry::get) {
            Some(permit) => self.give(&request, &permit.copy, permit.headers.clone()).await,
            // This future is large. Without the box, each request would allocate and copy it.
            None => Box::pin(self.find(&request, entry.as_ref())).await,
        }
    }

    /// Answers from this node's copy, or else from another node or the origin.
    async fn find(
        self: &Arc<Self>,
        request: &Arc<Request>,
        entry: Option<&Entry<'_>>,
    ) -> Result<Response, Away> {
        let first = self.copy(request).await;
        if let Some(copy) = &first
            && let Some(reply) = self.ask(request, copy, entry).await?
        {
            return Ok(reply);
        }
        if request.role == Role::Holder {
            return Ok(no_copy());
        }
        Box::pin(self.get_new(request, first, entry)).await
    }

    /// Answers a request for which this node has no copy, or only the outdated `first` one.
    async fn get_new(
        self: &Arc<Self>,
        request: &Arc<Request>,
        first: Option<Copy>,
        entry: Option<&Entry<'_>>,
    ) -> Result<Response, Away> {
        let mut gate = None;
        if !self.records.is_nameless(request) {
            gate = self.gates.enter(&request.url, fields::range(&request.headers)).await;
            self.adopt_earlier(request).await;
            // Another reader may have had its reply meanwhile.
            let is_new =
                |copy: &Copy| first.as_ref().is_none_or(|first| first.record.object != copy.record.object);
            if let Some(copy) = self.copy(request).await.filter(is_new) {
                gate = None;
                if let Some(reply) = self.ask(request, &copy, entry).await? {
                    return Ok(reply);
                }
            }
        }
        let (reply, from) = self.fetch(request, &request.headers).await?;
        let reply = self.take(request, reply, from, entry).await;
        drop(gate);
        reply
    }

    /// Asks the origin whether this client may have a copy, and returns the reply for the client. `None`: the copy is out of date.
    async fn ask(
        self: &Arc<Self>,
        request: &Arc<Request>,
        copy: &Copy,
        entry: Option<&Entry<'_>>,
    ) -> Result<Option<Response>, Away> {
        let mut headers = fields::with_room(&request.headers);
        copy.record.ask(&mut headers, request.fixes_range());
        let has_own_range = headers.get(header::RANGE) != request.headers.get(header::RANGE);
        let mut question =
            Box::pin(Arc::clone(self).question(Arc::clone(request), Arc::clone(&copy.record), headers));
        let reply = if is_open(request, copy) {
            match timeout(PATIENCE, &mut question).await {
                Ok(reply) if !is_away(&reply) => reply?,
                failed => {
                    if failed.is_err() {
                        // A late refusal still closes the copy for the next reader.
                        tokio::spawn(timeout(STALL, question));
                    }
                    return self.give(request, copy, copy.headers(&HeaderMap::new())).await.map(Some);
                }
            }
        } else {
            question.await?
        };
        let status = reply.status();
        if status == StatusCode::NOT_MODIFIED && revalidates(&request.headers) {
            return Ok(Some(reply));
        }
        if copy.record.is_permitted(status, reply.headers()) {
            let fresh = discard(reply).await;
            let mut copy = Cow::Borrowed(copy);
            // A copy without a record came from another URL with the same digest.
            if copy.record.is_touched(&fresh) || self.records.find(&request.url).await.is_none() {
                if let Some(record) = record(request, copy.record.body.clone(), &fresh) {
                    copy.to_mut().record = record;
                }
                self.records.keep(&request.url, &copy.record);
            }
            entry.inspect(|entry| entry.set(&copy, &fresh));
            return self.give(request, &copy, copy.headers(&fresh)).await.map(Some);
        }
        let is_about_range =
            matches!(status, StatusCode::PARTIAL_CONTENT | StatusCode::RANGE_NOT_SATISFIABLE);
        // Another node may have a large new version already.
        let is_large = Part::of(status, reply.headers()).is_some_and(|part| part.body.length > CHUNK_LEN);
        if status == StatusCode::NOT_MODIFIED || has_own_range && is_about_range || is_large {
            discard(reply).await;
            return Ok(None);
        }
        Box::pin(self.take(request, reply, FetchedFrom::Origin, entry)).await.map(Some)
    }

    /// Sends the question about a record, and notes whether its body is open to clients without credentials.
    async fn question(
        self: Arc<Self>,
        request: Arc<Request>,
        record: Arc<Record>,
        headers: HeaderMap,
    ) -> Result<Response, Away> {
        let mut reply = self.send(&request, Method::GET, headers, Body::empty()).await?;
        if let Some(headers) =
            record.ask_again(&request.headers, request.fixes_range(), reply.status(), reply.headers())
        {
            discard(reply).await;
            reply = self.send(&request, Method::GET, headers, Body::empty()).await?;
        }
        let status = reply.status();
        let says_nothing = status.is_server_error()
            || status == StatusCode::TOO_MANY_REQUESTS
            || status == StatusCode::NOT_MODIFIED && revalidates(&request.headers);
        if request.is_anonymous() && !says_nothing {
            self.records.set_open(&request.url, &record, record.is_permitted(status, reply.headers()));
        }
        Ok(reply)
    }

    /// Passes a reply on, and keeps its body if it has a certain name.
    async fn take(
        self: &Arc<Self>,
        request: &Arc<Request>,
        reply: Response,
        from: FetchedFrom,
        entry: Option<&Entry<'_>>,
    ) -> Result<Response, Away> {
        let status = reply.status();
        // A part that no range has chosen, as with `?partNumber=2` of S3, would later be taken for the whole body.
        let is_expected = status == StatusCode::OK || fields::range(&request.headers).is_some();
        let named = Part::of(status, reply.headers()).filter(|_| is_expected);
        let named = named.and_then(|part| Some((record(request, part.body, reply.headers())?, part.range)));
        let Some((record, range)) = named else {
            if status.is_success() {
                self.records.set_nameless(request);
            }
            return Ok(pass(request, reply));
        };
        self.sites.note(&request.site);
        if let Some(copy) = self.locate(request, Arc::clone(&record), status, range.clone()).await {
            // Another reader or another URL has brought these bytes.
            self.records.keep(&request.url, &record);
            return self.give(request, &copy, discard(reply).await).await;
        }
        let slot = Arc::clone(&self.transfers)
            .try_acquire_many_owned((range.end - range.start).min(TRANSFER_BYTES) as u32);
        let (Some(extent), Ok(slot)) = (record.extent(&range), slot) else {
            return Ok(pass(request, reply));
        };
        if let Some(digest) = record.body.digest().filter(|_| from == FetchedFrom::Origin) {
            tokio::spawn(Arc::clone(self).claim_both(Arc::clone(request), digest));
        }
        let (head, body) = reply.into_parts();
        let copy = Copy { record, status, range, extent, checked: None };
        entry.inspect(|entry| entry.set(&copy, &head.headers));
        let body = Reader::new(self, request, copy.clone()).follow(body, from, slot);
        // The record comes second, so that a reader who finds it also finds the transfer.
        self.records.keep(&request.url, &copy.record);
        Ok(answer(request, status, head.headers, from, body))
    }

    /// Answers with a copy.
    async fn give(
        self: &Arc<Self>,
        request: &Arc<Request>,
        copy: &Copy,
        headers: HeaderMap,
    ) -> Result<Response, Away> {
        match Reader::read(self, request, copy).await {
            Ok((from, body)) => Ok(answer(request, copy.status, headers, from, body)),
            Err(_) if request.role == Role::Holder => Ok(no_copy()),
            Err(error @ ReadError::WrongDigest) => {
                Ok((StatusCode::BAD_GATEWAY, format!("{error}\n")).into_response())
            }
            Err(error) => {
                tracing::debug!(path = request.path, %error, "a copy cannot be read; the client gets the origin's reply");
                Box::pin(self.relay(Method::GET, request, Body::empty())).await
            }
        }
    }
}

fn record(request: &Request, body: fabric_web::Body, reply: &HeaderMap) -> Option<Arc<Record>> {
    let mut record = Record::new(&request.url, body, &request.headers, request.query(), reply)?;
    record.is_open = request.is_anonymous();
    Some(Arc::new(record))
}

/// Whether a client gets a copy while the origin is away.
fn is_open(request: &Request, copy: &Copy) -> bool {
    request.is_anonymous() && copy.record.outlives_origin()
}

fn answer(
    request: &Request,
    status: StatusCode,
    mut headers: HeaderMap,
    from: FetchedFrom,
    body: Body,
) -> Response {
    if request.with_sources {
        announce_frames(&mut headers);
    }
    from_copy(respond(status, headers, body), from)
}

/// Tells another node to ask elsewhere, with the status that `only-if-cached` has for it (RFC 9111, section 5.2.1.7).
fn no_copy() -> Response {
    StatusCode::GATEWAY_TIMEOUT.into_response()
}
