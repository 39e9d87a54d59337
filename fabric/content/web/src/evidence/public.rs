//! Whether anybody can get a body. Content stops being public only on evidence: a refusal, a redirect to another place such as a login,
//! or another version.

use http::header::{self, HeaderMap};
use http::{Method, StatusCode};
use naming::Digest;

use crate::body::{self, Part, Validator};
use crate::decision::{Verdict, index, is_lasting, is_refusal};
use crate::registry::Challenge;
use crate::{Record, Request, sharing};

/// Returns whether an anonymous client can get a record's body, if a response tells. `verdict` is that of [`judge`](crate::decision::judge).
pub(crate) fn is_public(
    request: &Request,
    record: &Record,
    verdict: &Verdict,
    status: StatusCode,
    response: &HeaderMap,
) -> Option<bool> {
    let is_refused = is_refusal(status) && status != record.status;
    if !request.is_anonymous() {
        // The token may be one that anybody gets.
        return (request.rules.is_registry && is_refused).then_some(false);
    }
    if demands_token(request, response) {
        return None;
    }
    match (verdict, status.as_u16()) {
        (Verdict::Confirmed { .. }, _) => Some(true),
        _ if is_refused => Some(false),
        // The client's own cache has the same version, so the lifetime begins anew.
        (Verdict::Forward, 304)
            if record.is_public
                && response.contains_key(header::ETAG)
                && record.headers.get(header::ETAG) == response.get(header::ETAG) =>
        {
            Some(true)
        }
        // These are about the client's own condition or range. After the node's probe they show another version.
        (_, 304 | 412 | 416) => (*verdict != Verdict::Forward).then_some(false),
        (_, 200 | 206) if record.status == StatusCode::OK => has_same_body(request, record, status, response),
        // A new redirect replaces the record.
        _ if status == record.status
            && is_lasting(request, status, response)
            && index(request, status, response).is_ok() =>
        {
            None
        }
        (_, 200 | 206 | 300..400) => Some(false),
        _ => None,
    }
}

/// Whether [`is_public`] may be `false` for some record, after this response to a client's own request. It is for a record that
/// cannot be read at present. A record with the [`offered_version`] stays public.
pub(super) fn may_end_public(request: &Request, status: StatusCode, response: &HeaderMap) -> bool {
    if !request.is_anonymous() {
        return request.rules.is_registry && is_refusal(status);
    }
    let has_other_content =
        matches!(status.as_u16(), 200 | 206 | 300..400) && status != StatusCode::NOT_MODIFIED;
    (is_refusal(status) || has_other_content) && !demands_token(request, response)
}

/// Returns the [version](crate::Body::version) that a response to an anonymous request offers to everybody.
pub(super) fn offered_version(status: StatusCode, response: &HeaderMap) -> Option<Digest> {
    if sharing::is_personal(response) {
        return None;
    }
    Some(Part::of(status, response).ok()?.body.version())
}

/// Whether a registry demands a token from an anonymous client. It does so for public images too.
fn demands_token(request: &Request, response: &HeaderMap) -> bool {
    request.rules.is_registry && !request.rules.has_password && Challenge::of(response).is_some()
}

/// Returns whether a successful response offers the record's body to the same audience, if it tells.
fn has_same_body(
    request: &Request,
    record: &Record,
    status: StatusCode,
    response: &HeaderMap,
) -> Option<bool> {
    if body::check_storable(response).is_err() || !record.has_audience(request, response) {
        return Some(false);
    }
    let is_index = record.body.validator == Validator::Weak;
    let is_head = request.method == Method::HEAD;
    match Part::of(status, response) {
        Ok(part) if part.body == record.body => Some(true),
        // A new index replaces the record once it is complete.
        _ if is_index && request.is_index() && !is_head && status == StatusCode::OK => None,
        _ if !record.has_validators_of(response) => Some(false),
        Ok(part)
            if !is_index
                && part.body.encoding == record.body.encoding
                && part.body.length != record.body.length =>
        {
            Some(false)
        }
        // This is the same version in another form: compressed, without a length, or as several ranges.
        _ if response.contains_key(header::ETAG) && record.headers.contains_key(header::ETAG) => None,
        _ if record.is_touched(response) => Some(false),
        // A whole body without any validator may be a login page.
        _ => (!is_head && status == StatusCode::OK && !response.contains_key(header::LAST_MODIFIED))
            .then_some(false),
    }
}
