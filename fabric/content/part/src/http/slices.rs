//! Splits a body among the nodes that send it. A slice is a contiguous range of a pooled origin's file, and has one owner node.
//! A stripe is every second chunk of a body in a distribution tree.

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

/// Whether a peer's body lacks some of the bytes that its headers describe.
/// Such a response cannot be forwarded to a client. Only the read engine can use it, because it fetches the rest.
pub(super) fn is_incomplete(request: &ClientRequest, fetched: &Fetched) -> bool {
    if let Some(placement) = &request.placement
        && fetched.attempt.as_ref().and_then(Attempt::owner).is_some()
        && let Ok(part) = Part::of(fetched.response.status(), fetched.response.headers())
    {
        return part.range.end > placement.slice_end(part.range.start);
    }
    fetched.facts.stripe.is_some() || fetched.facts.cached_end.is_some()
}

/// Returns the end of the slice that contains `position`, or `u64::MAX` if the body is not split into slices.
/// Splitting needs a pooled origin that honors `Range`, and a strong validator, so that all slices belong to one version.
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

/// Whether the uncached bytes of a selection are requested upstream before the client gets the status line.
///
/// Normally they are. For a possible seek they are not, because the client will probably disconnect before it reaches a gap.
/// A seek with credentials is the exception, because they may expire before the gap is reached. This exception requires that the node can change the
/// `Range` header to skip the cached bytes.
pub(super) fn secures(request: &ClientRequest, selection: &Selection) -> bool {
    !selection.may_be_seek() || !request.http.is_anonymous() && !request.http.fixes_range()
}

/// Whether the origin is pooled and another node owns the slice with the first requested byte.
pub(super) fn is_owned_elsewhere(request: &ClientRequest) -> bool {
    request.placement.as_ref().is_some_and(|placement| placement.owner(request.first_byte()).is_some())
}

/// Returns the storage tier for a new record, which is normally disk.
/// A pooled file that fits in one slice and came from a peer gets memory only, because the slice's owner has it on disk.
pub(super) fn keep(request: &ClientRequest, record: &Record, from: FetchedFrom) -> Keep {
    let is_elsewhere =
        request.placement.is_some() && from != FetchedFrom::Origin && record.body.length <= SLICE_LEN;
    if is_elsewhere { Keep::Memory } else { Keep::Disk }
}

/// Returns the stripe to send to the requesting peer, or `None` to send all selected bytes.
/// A requested stripe is granted only if the range spans several chunks and the body has a strong validator.
pub(super) fn stripe(request: &ClientRequest, selection: &Selection) -> Option<Stripe> {
    let Selection { record, range, .. } = selection;
    let has_both = range.end > (range.start / CHUNK_LEN + 1).saturating_mul(CHUNK_LEN);
    if has_both && record.body.validator != Validator::Weak { request.caller.stripe() } else { None }
}
