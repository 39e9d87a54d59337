//! Finds this node's copy for a request.

use std::ops::Range;
use std::sync::Arc;

use axum::http::{HeaderMap, StatusCode, header};
use fabric_content::Object;
use fabric_content::chunk::CHUNK_LEN;
use fabric_web::record::Extent;
use fabric_web::{Record, Sha256, fields};
use headers::{ContentRange, HeaderMapExt as _};

use super::request::Role;
use super::{Request, Web};
use crate::range::{self, Wanted};

/// The bytes that a request wants, and where they are kept.
#[derive(Clone)]
pub(super) struct Copy {
    pub(super) record: Arc<Record>,
    /// 200 or 206.
    pub(super) status: StatusCode,
    /// The wanted bytes of the body.
    pub(super) range: Range<u64>,
    /// The object that replies for this URL fill.
    pub(super) extent: Extent,
    /// The object whose bytes were found to have the body's digest. It may belong to another URL, and is read first.
    pub(super) checked: Option<Object>,
}

impl Copy {
    /// Returns the fields of the reply. `fresh` has those that the origin has just sent for this client.
    pub(super) fn headers(&self, fresh: &HeaderMap) -> HeaderMap {
        let mut headers = self.record.reply(fresh);
        if self.status == StatusCode::PARTIAL_CONTENT
            && let Ok(range) = ContentRange::bytes(self.range.clone(), self.record.body.length)
        {
            headers.typed_insert(range);
            headers.insert(header::CONTENT_LENGTH, (self.range.end - self.range.start).into());
        }
        headers
    }

    /// Returns the wanted bytes, counted from the beginning of the extent.
    pub(super) fn bytes(&self) -> Range<u64> {
        self.range.start - self.extent.offset..self.range.end - self.extent.offset
    }

    /// Returns the indices of the wanted chunks.
    pub(super) fn chunks(&self) -> Range<u64> {
        self.bytes().start / CHUNK_LEN..self.bytes().end.div_ceil(CHUNK_LEN)
    }

    /// Returns the object that is read first.
    pub(super) fn object(&self) -> &Object {
        self.checked.as_ref().unwrap_or(&self.extent.object)
    }
}

impl Web {
    /// Returns the copy that answers a request, if the origin permits it.
    pub(super) async fn copy(&self, request: &Request) -> Option<Copy> {
        let record = match self.records.find(&request.url).await {
            Some(record) => record,
            None => {
                let digest = self.expected_digest(request);
                Arc::new(self.checked(request, digest).await?.at(&request.url)?)
            }
        };
        let length = record.answers(&request.headers, request.query()).then_some(record.body.length)?;
        let range = fields::range(&request.headers).and_then(|range| range.to_str().ok());
        let (status, range) = match range.map(|range| range::wanted(range, length)) {
            None => (StatusCode::OK, 0..length),
            Some(Wanted::Part(range)) => (StatusCode::PARTIAL_CONTENT, range),
            // The origin answers several ranges, and those behind the end.
            Some(Wanted::All | Wanted::Nothing) => return None,
        };
        self.locate(request, record, status, range).await
    }

    /// Returns the copy of a range of a body, if this node has it or is getting it.
    pub(super) async fn locate(
        &self,
        request: &Request,
        record: Arc<Record>,
        status: StatusCode,
        range: Range<u64>,
    ) -> Option<Copy> {
        let checked = self.checked(request, record.body.digest()).await;
        let checked =
            checked.filter(|checked| checked.body == record.body).map(|checked| checked.object.clone());
        let own = record.extent(&range);
        let mut copy = Copy { extent: record.whole(), record, status, range, checked };
        let is_aligned = own.as_ref() == Some(&copy.extent);
        // Missing chunks are fetched on the way. A signed range inside chunks cannot bring them.
        let needed = if !is_aligned && request.fixes_range() { usize::MAX } else { 1 };
        if self.has(request, &copy, needed).await
            || copy.checked.take().is_some() && self.has(request, &copy, needed).await
        {
            return Some(copy);
        }
        copy.extent = own.filter(|_| !is_aligned)?;
        self.has(request, &copy, 1).await.then_some(copy)
    }

    /// Returns the digest that is known before the reply: from the path, or from a `HEAD`.
    pub(super) fn expected_digest(&self, request: &Request) -> Option<Sha256> {
        request.digest().or_else(|| self.records.expected(&request.url))
    }

    /// Returns the record of the body that was found to have a digest.
    pub(super) async fn checked(&self, request: &Request, digest: Option<Sha256>) -> Option<Arc<Record>> {
        self.records.find(&request.site.digest_name(digest)?).await
    }

    /// Whether the first `count` chunks of a copy are here, or come soon.
    async fn has(&self, request: &Request, copy: &Copy, count: usize) -> bool {
        for index in copy.chunks().take(count) {
            let comes = request.role != Role::Holder && self.downloads.brings(&copy.object().name, index);
            if !comes && !self.is_stored(copy.object(), index).await {
                return false;
            }
        }
        true
    }

    pub(super) async fn is_stored(&self, object: &Object, index: u64) -> bool {
        let Ok(name) = object.chunk(index) else { return false };
        self.store.has(name.as_name()).await
    }
}
