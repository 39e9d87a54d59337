//! The parts of a body that single nodes send: the slices of a pooled origin, and the stripes of a distribution tree.

use std::ops::Range;

use fabric_content::chunk::CHUNK_LEN;
use fabric_content::pool::SLICE_LEN;
use fabric_content::sources::Attempt;
use fabric_content::{FetchedFrom, Stripe};
use fabric_store::Keep;
use fabric_web::body::Validator;
use fabric_web::decision::Selection;
use fabric_web::{Part, Record, fields};

use super::message::fetched::Fetched;
use super::request::ClientRequest;

/// Whether a peer's body lacks some of the bytes that its headers describe. It is then of use only to the read engine.
pub(super) fn is_incomplete(request: &ClientRequest, fetched: &Fetched) -> bool {
    if let Some(placement) = &request.placement
        && fetched.attempt.as_ref().and_then(Attempt::owner).is_some()
        && let Ok(part) = Part::of(fetched.response.status(), fetched.response.headers())
    {
        return part.range.end > placement.slice_end(part.range.start);
    }
    fetched.facts.stripe.is_some() || fetched.facts.cached_end.is_some()
}

/// Returns the end of the pooled slice around `position`. A body is not split if the origin has ignored the request's `Range`.
pub(super) fn end(request: &ClientRequest, selection: &Selection, position: u64) -> u64 {
    let has_ranges = selection.is_range || fields::range(&request.http.headers).is_none();
    match &request.placement {
        Some(placement) if has_ranges && selection.record.body.validator != Validator::Weak => {
            placement.slice_end(position)
        }
        _ => u64::MAX,
    }
}

/// Returns the part of the selection that lies in its first slice. That is all of it unless the origin is pooled.
pub(super) fn first(request: &ClientRequest, selection: &Selection) -> Range<u64> {
    let Range { start, end } = selection.range;
    start..end.min(self::end(request, selection, start))
}

/// Whether the missing bytes of a selection are requested before its status line.
///
/// For a seek they normally are not, because the client will probably leave before it reaches a gap. The exception is a request with
/// credentials, which may expire, provided that its range can be changed to skip the cached bytes.
pub(super) fn secures(request: &ClientRequest, selection: &Selection) -> bool {
    !selection.may_be_seek() || !request.http.is_anonymous() && !request.http.fixes_range()
}

/// Whether another node owns the first byte that is wanted.
pub(super) fn is_owned_elsewhere(request: &ClientRequest) -> bool {
    request.placement.as_ref().is_some_and(|placement| placement.owner(request.first_byte()).is_some())
}

/// Returns the storage tier for a new record: memory only for a pooled file of one slice that another node has sent, and otherwise disk.
pub(super) fn keep(request: &ClientRequest, record: &Record, from: FetchedFrom) -> Keep {
    let is_elsewhere =
        request.placement.is_some() && from != FetchedFrom::Origin && record.body.length <= SLICE_LEN;
    if is_elsewhere { Keep::Memory } else { Keep::Disk }
}

/// Returns the stripe that a peer gets in place of all selected bytes.
pub(super) fn stripe(request: &ClientRequest, selection: &Selection) -> Option<Stripe> {
    let Selection { record, range, .. } = selection;
    let has_both = range.end > (range.start / CHUNK_LEN + 1).saturating_mul(CHUNK_LEN);
    if has_both && record.body.validator != Validator::Weak { request.caller.stripe() } else { None }
}
