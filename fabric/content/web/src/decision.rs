//! The decisions of the cache, in the order in which a request meets them.
//!
//! 1. [`bypass`]: may the request use the cache at all?
//! 2. [`select`]: which bytes of which record does it want?
//! 3. [`is_usable`]: are enough of them cached? If so, and there is no [proof] for a hit, [`probe`] begins a revalidation.
//!    If some are missing, the request for them [may be the probe](may_probe_gap), and [may fetch ahead](may_widen).
//! 4. [`judge`]: what does the origin's response to the revalidation mean for this request?
//! 5. [`admit`]: may a new response be cached?
//!
//! [`evidence::learn`](crate::evidence::learn) says what each response means for later requests.

#[cfg(test)]
mod model;
#[cfg(test)]
pub(crate) mod tests;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use fabric_content::chunk::CHUNK_LEN;
use headers::HeaderMapExt as _;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, StatusCode};

use crate::body::{self, Body, Part, Validator};
use crate::fields::{self, has_directive};
use crate::permit::Listed;
use crate::range::{self, Wanted};
use crate::{Freshness, Reason, Record, Request, name, proof, seek, vendor};

/// Maximum length of a cacheable body that each waiter may fetch for itself, after the first reader got another one.
pub const MAX_UNSHARED_BYTES: u64 = 8 * CHUNK_LEN;

/// The bytes of a record that a request wants.
#[derive(Clone, Debug)]
pub struct Selection {
    /// The record.
    pub record: Arc<Record>,
    /// The wanted bytes of its body. Empty for a `HEAD`.
    pub range: Range<u64>,
    /// Whether the response has status 206.
    pub is_range: bool,
}

/// How many of the selected bytes are cached, or arrive with a transfer under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coverage {
    /// None of them.
    Nothing,
    /// Some, but not the first.
    Later,
    /// The first, but not all.
    Start,
    /// All of them.
    Complete,
}

/// What the cache has for a request.
#[derive(Clone, Debug)]
pub struct Cached {
    /// The record and the wanted bytes.
    pub selection: Selection,
    /// How many of the bytes are there.
    pub coverage: Coverage,
    /// The time since the origin last confirmed the record for the same credentials.
    pub confirmed: Option<Duration>,
    /// The freshness that the record has left.
    pub freshness: Option<Freshness>,
    /// Whether the origin has allowed this client the same version within `remember_s`.
    pub has_permit: bool,
    /// Whether the origin has allowed this client another file of the same [scope](crate::permit::scope) within `remember_s`.
    pub has_scope: bool,
    /// What this client's last list has shown of the file.
    pub listed: Listed,
    /// Whether the record comes from another URL with the same digest, and is not stored for this one.
    pub is_borrowed: bool,
}

/// A form of the client's request whose response shows whether this client gets the cached version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Probe {
    /// With the record's validator as a condition. It asks for one byte too, because some origins ignore conditions.
    Conditional,
    /// For one byte, without a condition.
    OneByte,
    /// For the first missing bytes, without a condition. One response then confirms the version and fills the gap.
    Gap(std::range::Range<u64>),
    /// As a `HEAD`. Docker Hub does not count those against its rate limit, and a model hub answers them without its CDN.
    Head,
    /// Unchanged.
    Original,
}

/// The meaning of the response to a probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The client may have the cached bytes, with these headers.
    Confirmed {
        /// The headers for the client.
        headers: HeaderMap,
        /// Whether the response has headers that the record should get.
        renews: bool,
    },
    /// The response settles nothing. Send this probe next.
    Retry(Probe),
    /// The response is the one for the client's own request. [`admit`] it.
    Forward,
    /// The record is outdated, and the response is of no use. Go on as with a miss.
    Refetch,
    /// The origin is failing or limits its rate.
    Unavailable,
}

/// How a response is cached.
#[derive(Clone, Debug)]
pub enum Admission {
    /// Its bytes fill a range of the record's sparse object.
    Bytes(Selection),
    /// Its body has no strong validator. The record is [completed](Record::with_content) after the last byte.
    Index(Box<Record>),
    /// Only its headers are cached, for an outage.
    Headers(Arc<Record>),
}

/// Returns why a request must not use the cache, with the header that is the cause.
pub fn bypass(request: &Request) -> Option<(Reason, Option<HeaderName>)> {
    if !matches!(request.method, Method::GET | Method::HEAD) {
        return Some((Reason::Method, None));
    }
    let unknown = vendor::unknown(&request.headers, request.query(), &request.rules.harmless_headers)?;
    Some((Reason::VendorHeader, Some(unknown)))
}

/// Returns the bytes of its [variant](Record::is_variant_for) that a request wants. `None` if only the origin can answer it.
pub fn select(request: &Request, record: &Arc<Record>) -> Option<Selection> {
    if !record.meets_conditions(&request.headers) {
        return None;
    }
    let selection = |range, is_range| Some(Selection { record: Arc::clone(record), range, is_range });
    if request.method == Method::HEAD || record.status != StatusCode::OK {
        return selection(0..0, false);
    }
    match wanted(request, record.body.length) {
        None => selection(0..record.body.length, false),
        Some(Wanted::Part(range)) if record.body.validator != Validator::Weak => selection(range, true),
        // The origin answers several ranges, and those behind the end.
        Some(_) => None,
    }
}

/// Whether the cached bytes are worth a revalidation. Otherwise the request is a miss.
pub fn is_usable(request: &Request, cached: &Cached) -> bool {
    let record = &cached.selection.record;
    match cached.coverage {
        Coverage::Complete => true,
        Coverage::Nothing => false,
        _ if record.body.validator == Validator::Weak => false,
        _ if may_get_frames(request) => false,
        // A gap would cost the whole signed range after the revalidation. A client that seeks will probably leave before the gap.
        Coverage::Start => !request.fixes_range() || cached.selection.may_be_seek(),
        // A signed range cannot skip cached bytes that follow a gap.
        Coverage::Later => !request.fixes_range(),
    }
}

/// Whether a request has a vendor header that only the operator has allowed. The origin may then send a gap in frames.
fn may_get_frames(request: &Request) -> bool {
    vendor::unknown(&request.headers, request.query(), &[]).is_some()
}

/// Whether bytes are missing, and a [`Probe::Gap`] can take the place of the first [`probe`].
pub fn may_probe_gap(request: &Request, cached: &Cached) -> bool {
    let selection = &cached.selection;
    let needs_gap_now = match cached.coverage {
        Coverage::Complete => false,
        // A client that seeks will probably leave before the gap. But credentials may have expired by the time it gets there.
        Coverage::Start => !selection.may_be_seek() || !request.is_anonymous(),
        Coverage::Nothing | Coverage::Later => true,
    };
    needs_gap_now
        && !cached.is_borrowed
        && cached.listed != Listed::Other
        && selection.record.body.validator != Validator::Weak
        && !selection.record.is_known_to(&request.headers)
        && !request.fixes_range()
        && !may_get_frames(request)
        && probe(request, selection) != Probe::Original
}

/// Whether a [`Probe::Gap`] may fetch bytes behind the client's range. That saves requests only if the client's next range is then a hit.
pub fn may_widen(request: &Request, cached: &Cached) -> bool {
    let is_next_range_hit = || {
        // The permit of a signed request covers only an equal one.
        let has_permit = cached.has_permit && !request.is_signed();
        proof::for_hit(request, &Cached { coverage: Coverage::Complete, has_permit, ..cached.clone() })
            .is_some()
    };
    cached.selection.is_range
        && !cached.selection.may_be_seek()
        && may_probe_gap(request, cached)
        && is_next_range_hit()
}

/// Returns the first probe of a revalidation that fetches no gap.
pub fn probe(request: &Request, Selection { record, is_range, .. }: &Selection) -> Probe {
    let lacks_checksums = !is_range && record.lacks_checksums(&request.headers);
    let has_no_body = request.method == Method::HEAD || record.body.length == 0;
    if has_no_body || lacks_checksums || vendor::has_shared_key(&request.headers) {
        Probe::Original
    } else if request.manifest_of().is_some() && record.body.validator != Validator::Weak
        || request.rules.is_hub && record.body.digest().is_some()
    {
        Probe::Head
    } else if vendor::needs_kms(&record.headers) {
        Probe::OneByte
    } else {
        Probe::Conditional
    }
}

/// Whether the requests that have waited for this response, and cannot use it, go to the origin at once. Otherwise they coalesce again.
pub fn releases_waiters(request: &Request, status: StatusCode, response: &HeaderMap) -> bool {
    match status.as_u16() {
        // These are about the first client's own condition or range.
        304 | 412 | 416 => false,
        // Many clients send their login only after a challenge.
        401 if request.is_anonymous() => false,
        _ => {
            !is_unavailable(status)
                && !Part::of(status, response).is_ok_and(|part| part.body.length > MAX_UNSHARED_BYTES)
        }
    }
}

impl Probe {
    /// Returns the method and the headers to send. A client's own conditions stay, and a 304 is then about the client's cache.
    pub fn request(self, request: &Request, record: &Record) -> (Method, HeaderMap) {
        let mut headers = fields::with_room(&request.headers);
        if let Some((name, value)) = self.condition(request, record) {
            headers.insert(name, value.clone());
        }
        if let Self::Gap(gap) = self
            && let Ok(range) = headers::Range::bytes(gap)
        {
            headers.typed_insert(range);
        } else if self.changes_range(request, record) {
            headers.insert(header::RANGE, HeaderValue::from_static("bytes=0-0"));
        }
        if self == Self::Head {
            headers.remove(header::RANGE);
            return (Method::HEAD, headers);
        }
        (request.method.clone(), headers)
    }

    fn condition<'r>(self, request: &Request, record: &'r Record) -> Option<(HeaderName, &'r HeaderValue)> {
        if self != Self::Conditional || fields::revalidates(&request.headers) {
            return None;
        }
        match record.headers.get(header::ETAG) {
            Some(tag) => Some((header::IF_NONE_MATCH, tag)),
            None if record.body.validator == Validator::Weak => {
                Some((header::IF_MODIFIED_SINCE, body::settled_time(&record.headers)?))
            }
            None => None,
        }
    }

    fn changes_range(self, request: &Request, record: &Record) -> bool {
        matches!(self, Self::Conditional | Self::OneByte | Self::Gap(_))
            && record.body.validator != Validator::Weak
            && !request.fixes_range()
    }
}

/// Returns what the response to a probe means.
pub fn judge(
    request: &Request,
    cached: &Cached,
    probe: Probe,
    status: StatusCode,
    response: &HeaderMap,
) -> Verdict {
    let record = &*cached.selection.record;
    let has_condition = probe.condition(request, record).is_some();
    let has_range = probe.changes_range(request, record);
    let is_changed = has_condition || has_range || probe == Probe::Head;
    // The origin may refuse only what the node has changed, for example because the client's signature covers it.
    let is_refused = matches!(status.as_u16(), 400 | 403 | 405 | 406 | 412 | 500 | 501);
    if is_changed && is_refused {
        return Verdict::Retry(Probe::Original);
    }
    if is_unavailable(status) {
        return Verdict::Unavailable;
    }
    let is_not_modified = status == StatusCode::NOT_MODIFIED;
    if request.method == Method::HEAD || is_not_modified && fields::revalidates(&request.headers) {
        return Verdict::Forward;
    }
    let is_same = match is_not_modified {
        true => has_condition && record.has_validators_of(response),
        false => record.has_body_of(status, response),
    };
    if is_same {
        let has_wanted_bytes = !is_not_modified && !has_range && probe != Probe::Head;
        if has_wanted_bytes && cached.coverage != Coverage::Complete {
            return Verdict::Forward;
        }
        let is_touched = record.is_touched(response);
        let is_weak = record.body.validator == Validator::Weak;
        if is_touched && is_weak && !record.headers.contains_key(header::ETAG) {
            // `If-Modified-Since` also matches an older file that has replaced this one.
            return Verdict::Refetch;
        }
        let is_touched = is_touched && !is_weak;
        if is_not_modified && is_touched {
            // A 304 does not have the new metadata.
            return Verdict::Retry(Probe::OneByte);
        }
        let has_new_metadata = is_touched || probe == Probe::Original;
        let is_retagged = record.is_retagged(response);
        // The client's `If-*` headers were compared with the cached `ETag`. A response from the cache must not carry a different one.
        let has_own_condition = request.headers.keys().any(|name| name.as_str().starts_with("if-"));
        if has_own_condition && is_retagged && has_new_metadata {
            return Verdict::Refetch;
        }
        let renews = has_new_metadata || is_retagged && !has_own_condition;
        let headers = cached.selection.headers(response);
        // The headers for this client may be stricter than those that the first client got.
        return if record.has_audience(request, &headers) && !has_directive(response, &["no-store"]) {
            Verdict::Confirmed { headers, renews }
        } else {
            Verdict::Refetch
        };
    }
    let is_about_range = status.is_success() || status == StatusCode::RANGE_NOT_SATISFIABLE;
    // A peer may have a large new version already.
    let is_large =
        || Part::of(status, response).is_ok_and(|part| part.range.end - part.range.start > CHUNK_LEN);
    if is_not_modified || has_range && is_about_range || probe == Probe::Head || has_condition && is_large() {
        Verdict::Refetch
    } else {
        Verdict::Forward
    }
}

/// Whether a status says that the client may not read a URL, or that its content is gone.
pub fn is_refusal(status: StatusCode) -> bool {
    matches!(status.as_u16(), 401..=404 | 410 | 451)
}

/// Whether a status is about the client's credentials, and says nothing about the file. S3 answers an expired token with 400.
pub fn is_denial(status: StatusCode) -> bool {
    matches!(status.as_u16(), 400..=403)
}

/// Whether a status says that the origin is failing or limits its rate. Cloudflare reports a failing origin with 520 to 530.
pub fn is_unavailable(status: StatusCode) -> bool {
    matches!(status.as_u16(), 429 | 500 | 502..=504 | 520..=530)
}

/// Returns how the response to a client's own request is cached. `known` is the client's variant so far.
///
/// # Errors
/// If the response is only relayed.
pub fn admit(
    request: &Request,
    known: Option<&Arc<Record>>,
    status: StatusCode,
    response: &HeaderMap,
) -> Result<Admission, Reason> {
    if is_unavailable(status) {
        return Err(Reason::OriginError);
    }
    if status == StatusCode::NOT_MODIFIED {
        return Err(Reason::NotModified);
    }
    if request.is_index() && request.is_anonymous() && is_lasting(request, status, response) {
        return Ok(Admission::Headers(index(request, status, response)?.succeeding(known)));
    }
    let part = Part::of(status, response);
    if request.method == Method::HEAD {
        // containerd resolves a tag by a `HEAD` alone, and the client of a hub does so for a file that it has.
        let resolves = request.manifest_of().is_some() || request.rules.is_hub;
        let part = part.ok().filter(|part| resolves && part.body.digest().is_some());
        let record = Record::new(request, part.ok_or(Reason::Method)?.body, status, response)?;
        return Ok(Admission::Headers(record.succeeding(known)));
    }
    // An empty file is cached like an index, because no range describes it.
    let is_empty_file =
        || body::is_empty(response) && request.is_anonymous() && Validator::of(response).is_some();
    let Part { body, range } = match part {
        Err(reason @ (Reason::NoLength | Reason::NoValidator))
            if status == StatusCode::OK && (request.is_index() || is_empty_file()) =>
        {
            let record = index(request, status, response)?;
            let is_useful = record.has_validator() || record.is_public || !request.rules.grace.is_zero();
            let is_whole = fields::range(&request.headers).is_none();
            return if is_useful && is_whole { Ok(Admission::Index(Box::new(record))) } else { Err(reason) };
        }
        part => part?,
    };
    let is_range = status == StatusCode::PARTIAL_CONTENT;
    let is_requested = match (is_range, wanted(request, u64::MAX), wanted(request, body.length)) {
        // A part that no range has chosen, as with `?partNumber=2` of S3, would later be taken for the whole body.
        (true, _, asked) => asked == Some(Wanted::Part(range.clone())),
        // A 200 with just the length of the requested range may be that range.
        (false, Some(Wanted::Part(asked)), _) => asked.end - asked.start != body.length,
        (false, ..) => true,
    };
    if !is_requested {
        return Err(Reason::Inconsistent);
    }
    let record = Record::new(request, body, status, response)?.succeeding(known);
    Ok(Admission::Bytes(Selection { record, range, is_range }))
}

/// Whether a response is a 404, or a redirect within the node without a signature. Clients of hubs need both during an outage.
pub(crate) fn is_lasting(request: &Request, status: StatusCode, response: &HeaderMap) -> bool {
    let location = response.get(header::LOCATION).and_then(|location| location.to_str().ok());
    let is_here = |location: &str| {
        let path = location.trim_prefix(&request.node);
        path.starts_with('/')
            && !path.starts_with("//")
            && !path.split_once('?').is_some_and(|(_, query)| name::is_signed(query))
    };
    status == StatusCode::NOT_FOUND || status.is_redirection() && location.is_some_and(is_here)
}

/// Returns the record of a response without a strong validator, still without its bytes.
pub(crate) fn index(request: &Request, status: StatusCode, response: &HeaderMap) -> Result<Record, Reason> {
    body::check_storable(response)?;
    let mut response = response.clone();
    if status != StatusCode::OK {
        response =
            fields::only(&response, |name, _| !name.as_str().starts_with("content-") && name != header::ETAG);
    }
    let encoding = response.get(header::CONTENT_ENCODING).cloned();
    Record::new(request, Body { validator: Validator::Weak, length: 0, encoding }, status, &response)
}

impl Selection {
    /// Selects only the headers of a record.
    pub fn without_bytes(record: Arc<Record>) -> Self {
        Self { record, range: 0..0, is_range: false }
    }

    /// Returns the status of the response.
    pub fn status(&self) -> StatusCode {
        if self.is_range { StatusCode::PARTIAL_CONTENT } else { self.record.status }
    }

    /// Whether the client may want only the start of the range. See [`seek`].
    pub fn may_be_seek(&self) -> bool {
        self.is_range && seek::may_be_seek(&self.range, self.record.body.length)
    }

    /// Returns the headers of the response. `fresh` has those that the origin has just sent for this client.
    pub fn headers(&self, fresh: &HeaderMap) -> HeaderMap {
        self.record.response(self.is_range.then_some(&self.range), fresh)
    }
}

/// Resolves the request's `Range` against a body of `length` bytes. `None` if the request has no `Range`.
fn wanted(request: &Request, length: u64) -> Option<Wanted> {
    fields::range(&request.headers).map(|range| range::wanted(range.to_str().unwrap_or_default(), length))
}
