//! Finds out how many of the selected bytes this node has.

use std::sync::Arc;

use fabric_content::chunk::CHUNK_LEN;
use fabric_content::{Content, Object};
use fabric_web::body::Validator;
use fabric_web::decision::{Coverage, Selection};
use fabric_web::{Record, Sha256};

use super::records::Records;
use super::request::ClientRequest;
use super::slices;

/// Number of bytes that are looked up in the cache before the response to a seek begins. Gaps beyond them are fetched during the response.
/// A seek is a [long range request](Selection::may_be_seek) of which the client may read only the start.
const SEEK_LOOKAHEAD: u64 = 64 * CHUNK_LEN;

/// Returns the number of selected bytes that are looked up before their response begins.
pub(super) fn lookahead(selection: &Selection) -> u64 {
    if selection.may_be_seek() { SEEK_LOOKAHEAD } else { u64::MAX }
}

/// The selected bytes that this node had at the time of a lookup.
#[derive(Clone)]
pub(crate) struct CachedRanges {
    pub(crate) coverage: Coverage,
    /// Whether `coverage` includes bytes that a running transfer has yet to deliver. They may never arrive: the transfer ends if its readers leave.
    pub(crate) is_arriving: bool,
    /// A cached object, possibly of another URL, that was verified to have the body's SHA-256. If present, it is read before the record's own object.
    pub(crate) verified: Option<Object>,
}

impl CachedRanges {
    /// Whether a reader that begins now may have to request some of the bytes.
    pub(crate) fn may_have_gaps(&self) -> bool {
        self.coverage != Coverage::Complete || self.is_arriving
    }
}

impl From<Coverage> for CachedRanges {
    fn from(coverage: Coverage) -> Self {
        Self { coverage, is_arriving: false, verified: None }
    }
}

#[derive(Clone)]
pub(crate) struct Locator {
    pub(super) content: Content,
    pub(super) records: Arc<Records>,
}

impl Locator {
    /// Returns the record of a cached body whose SHA-256 was verified to be `digest`. The record may belong to another URL.
    pub(super) async fn verified(
        &self,
        request: &ClientRequest,
        digest: Option<Sha256>,
    ) -> Option<Arc<Record>> {
        self.records.all(&request.origin.digest_name(digest)?).await.next()
    }

    /// Returns the coverage of a selection: whether all, some or none of it is cached. Looks at the first `lookahead` bytes.
    pub(super) async fn locate(
        &self,
        request: &ClientRequest,
        selection: &Selection,
        lookahead: u64,
    ) -> CachedRanges {
        let record = &selection.record;
        if request.placement.is_some() && record.body.validator != Validator::Weak {
            return self.pooled_coverage(request, selection, lookahead).await;
        }
        if let Some(verified) =
            self.verified(request, record.body.digest()).await.filter(|verified| verified.body == record.body)
        {
            let ranges = self.coverage(request, &verified.object, selection, lookahead).await;
            if matches!(ranges.coverage, Coverage::Start | Coverage::Complete) {
                return CachedRanges { verified: Some(verified.object.clone()), ..ranges };
            }
        }
        // Skip the lookup if the store had the whole body a moment ago, when the record was loaded from disk. If the body has been evicted since, it
        // is fetched before the response begins.
        if self.records.take_listed_body(&request.http.key, record) {
            return Coverage::Complete.into();
        }
        self.coverage(request, &record.object, selection, lookahead).await
    }

    /// Returns the coverage of only the first slice of a pooled body. The other slices are looked up at their owners.
    async fn pooled_coverage(
        &self,
        request: &ClientRequest,
        selection: &Selection,
        lookahead: u64,
    ) -> CachedRanges {
        let object = &selection.record.object;
        let first = Selection { range: slices::first(request, selection), ..selection.clone() };
        let ranges = self.coverage(request, object, &first, lookahead).await;
        match ranges.coverage {
            Coverage::Complete => ranges,
            // Report the start as cached, because a local reader may be fetching this slice now. The read engine then shares that transfer.
            _ if request.caller.continues_download() && self.content.downloads().has(object) => {
                Coverage::Start.into()
            }
            // Report a miss, so that the request goes to the slice's owner. Only the owner knows whether the origin is needed.
            _ if slices::is_owned_elsewhere(request) => Coverage::Nothing.into(),
            _ => ranges,
        }
    }

    async fn coverage(
        &self,
        request: &ClientRequest,
        object: &Object,
        selection: &Selection,
        lookahead: u64,
    ) -> CachedRanges {
        let Selection { record, range, .. } = selection;
        // Ignore the lookahead and check the whole range if there is no strong validator, because a gap could not be filled later.
        let end = if record.body.validator == Validator::Weak {
            range.end
        } else {
            range.end.min(range.start.saturating_add(lookahead))
        };
        // A peer that requests one stripe does not need the chunks of the other.
        let stripe = slices::stripe(request, selection);
        let next_wanted = |position| stripe.map_or(position, |stripe| stripe.next(position).min(end));
        let start = next_wanted(range.start);
        let mut position = start;
        let mut is_arriving = false;
        loop {
            position = self.content.objects().cached_until(object, position..end).await;
            if next_wanted(position) > position {
                position = next_wanted(position);
                continue;
            }
            if position == end {
                return CachedRanges { coverage: Coverage::Complete, is_arriving, verified: None };
            }
            if let Some(coming) = self.content.downloads().brings(object, range.start, position)
                && !request.caller.is_only_if_cached()
            {
                position = coming.min(end);
                is_arriving = true;
                continue;
            }
            // Check the store again before reporting a gap, because a transfer may have stored these bytes just before it ended.
            if self.content.objects().cached_until(object, position..position + 1).await <= position {
                break;
            }
        }
        let coverage = if position > start {
            Coverage::Start
        } else if !request.caller.is_only_if_cached()
            && self.content.objects().gap_end(object, range.clone()).await < range.end
        {
            Coverage::Later
        } else {
            Coverage::Nothing
        };
        CachedRanges { coverage, is_arriving, verified: None }
    }
}
