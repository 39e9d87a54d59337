//! The reply with a file, or with a part of it.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use data_encoding::HEXLOWER;
use fabric_web::range::{self, Wanted};
use headers::{
    ContentRange, ETag, HeaderMapExt as _, IfMatch, IfModifiedSince, IfNoneMatch, IfRange, IfUnmodifiedSince,
    LastModified,
};
use naming::NameRef;

use super::reader::{self, Delivery};
use crate::folder::files::Files;
use crate::http::message::response::respond;
use crate::peer::wire::{Failure, File};
use crate::reply::{CACHE, SOURCES, cache_header};
use crate::responses::Responses;

/// Answers with the part of a file that the request asks for. Reads the first chunk before it answers, so that failures still
/// become an error of HTTP.
pub(super) async fn reply(
    files: &Arc<Files>,
    name: NameRef<'_>,
    file: File,
    request: &Parts,
    responses: Arc<Responses>,
) -> Result<Response, Failure> {
    let headers = &request.headers;
    let mut reply = validators(file);
    reply.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    if is_refused(headers, &reply) {
        return Ok((StatusCode::PRECONDITION_FAILED, reply).into_response());
    }
    if is_known(headers, &reply) {
        return Ok((StatusCode::NOT_MODIFIED, reply).into_response());
    }
    let (status, range) = match wanted(headers, file.length, &reply) {
        Wanted::All => (StatusCode::OK, 0..file.length),
        Wanted::Part(range) => {
            if let Ok(range) = ContentRange::bytes(range.clone(), file.length) {
                reply.typed_insert(range);
            }
            (StatusCode::PARTIAL_CONTENT, range)
        }
        Wanted::Nothing => {
            reply.typed_insert(ContentRange::unsatisfied_bytes(file.length));
            return Ok((StatusCode::RANGE_NOT_SATISFIABLE, reply).into_response());
        }
    };
    reply.insert(header::CONTENT_TYPE, content_type(name));
    let with_sources = headers.contains_key(SOURCES);
    if with_sources {
        reply.insert(SOURCES, HeaderValue::from(range.end - range.start));
    } else {
        reply.insert(header::CONTENT_LENGTH, HeaderValue::from(range.end - range.start));
    }
    if request.method == Method::HEAD || range.is_empty() {
        return Ok((status, reply, Body::empty()).into_response());
    }
    let (from, body) = reader::body(files, name, file, range, Delivery { responses, with_sources }).await?;
    reply.insert(CACHE, cache_header(from));
    Ok(respond(status, reply, body))
}

/// Returns the media type for the extension of a file's name.
fn content_type(name: NameRef<'_>) -> HeaderValue {
    let last = name.components().last().map_or(&[][..], |last| last.value());
    let guessed = mime_guess::from_path(OsStr::from_bytes(last)).first_raw();
    HeaderValue::from_static(guessed.unwrap_or("application/octet-stream"))
}

/// Returns the part of a file that a request asks for.
fn wanted(headers: &HeaderMap, length: u64, validators: &HeaderMap) -> Wanted {
    let Some(range) = headers.get(header::RANGE).and_then(|range| range.to_str().ok()) else {
        return Wanted::All;
    };
    // A date in `If-Range` must equal the file's (RFC 9110, section 13.1.5), because a file can be replaced by an older one.
    let is_other = |known: IfRange| {
        let date = modified(validators).map(IfRange::date);
        known.is_modified(validators.typed_get::<ETag>().as_ref(), None) && Some(known) != date
    };
    // A value that cannot be read is another version, too.
    if headers.contains_key(header::IF_RANGE) && headers.typed_get::<IfRange>().is_none_or(is_other) {
        return Wanted::All;
    }
    range::wanted(range, length)
}

/// Whether the client wants another version only.
fn is_refused(headers: &HeaderMap, validators: &HeaderMap) -> bool {
    if let Some(wanted) = headers.typed_get::<IfMatch>() {
        return validators.typed_get::<ETag>().is_some_and(|tag| !wanted.precondition_passes(&tag));
    }
    let Some(since) = headers.typed_get::<IfUnmodifiedSince>() else { return false };
    modified(validators).is_some_and(|modified| !since.precondition_passes(modified))
}

/// Whether the client has this version already.
fn is_known(headers: &HeaderMap, validators: &HeaderMap) -> bool {
    if let Some(known) = headers.typed_get::<IfNoneMatch>() {
        return validators.typed_get::<ETag>().is_some_and(|tag| !known.precondition_passes(&tag));
    }
    let Some(since) = headers.typed_get::<IfModifiedSince>() else { return false };
    modified(validators).is_some_and(|modified| !since.is_modified(modified))
}

fn modified(validators: &HeaderMap) -> Option<SystemTime> {
    validators.typed_get::<LastModified>().map(SystemTime::from)
}

/// Returns the first headers of a reply: `ETag`, and `Last-Modified` unless that time is unknown or in the future.
fn validators(file: File) -> HeaderMap {
    let mut headers = HeaderMap::with_capacity(8);
    // Sixteen digits in quotes.
    let mut tag = [b'"'; 18];
    HEXLOWER.encode_mut(&file.version.to_be_bytes(), &mut tag[1..17]);
    if let Ok(tag) = HeaderValue::from_bytes(&tag) {
        headers.insert(header::ETAG, tag);
    }
    if file.modified > 0
        && let Some(modified) = UNIX_EPOCH.checked_add(Duration::from_secs(file.modified))
        && modified <= SystemTime::now()
    {
        headers.typed_insert(LastModified::from(modified));
    }
    headers
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderName;

    use super::*;

    const FILE: File = File { version: 0xab, length: 1000, modified: 1_700_000_000, number: 0 };
    const TAG: &str = "\"00000000000000ab\"";
    const DATE: &str = "Tue, 14 Nov 2023 22:13:20 GMT";

    fn headers(headers: &[(&'static str, &str)]) -> HeaderMap {
        let header = |(name, value): &(&'static str, &str)| {
            (HeaderName::from_static(name), HeaderValue::from_str(value).unwrap())
        };
        headers.iter().map(header).collect()
    }

    fn wanted(all: &[(&'static str, &str)]) -> Option<std::ops::Range<u64>> {
        match super::wanted(&headers(all), FILE.length, &validators(FILE)) {
            Wanted::All => Some(0..FILE.length),
            Wanted::Part(range) => Some(range),
            Wanted::Nothing => None,
        }
    }

    #[test]
    fn only_a_time_in_the_past_is_a_validator() {
        assert_eq!(validators(FILE), headers(&[("etag", TAG), ("last-modified", DATE)]));
        for modified in [0, 1 << 40, u64::MAX] {
            assert_eq!(validators(File { modified, ..FILE }), headers(&[("etag", TAG)]));
        }
    }

    #[test]
    fn a_range_of_another_version_is_the_whole_file() {
        let range = ("range", "bytes=1-2");
        assert_eq!(wanted(&[range, ("if-range", TAG)]), Some(1..3));
        assert_eq!(wanted(&[range, ("if-range", DATE)]), Some(1..3));
        assert_eq!(wanted(&[range, ("if-range", "\"old\"")]), Some(0..1000));
        assert_eq!(wanted(&[range, ("if-range", "00000000000000ab")]), Some(0..1000));
        assert_eq!(wanted(&[range, ("if-range", "Tue, 14 Nov 2023 22:13:19 GMT")]), Some(0..1000));
        assert_eq!(wanted(&[range, ("if-range", "Tue, 14 Nov 2023 22:13:21 GMT")]), Some(0..1000));
    }

    #[test]
    fn only_the_wanted_version_is_sent() {
        let is_refused = |all: &[_]| is_refused(&headers(all), &validators(FILE));
        assert!(is_refused(&[("if-match", "\"old\"")]));
        assert!(is_refused(&[("if-unmodified-since", "Tue, 14 Nov 2023 22:13:19 GMT")]));
        assert!(!is_refused(&[("if-match", TAG)]));
        assert!(!is_refused(&[("if-match", "*")]));
        assert!(!is_refused(&[("if-unmodified-since", DATE)]));
        assert!(!is_refused(&[]));
    }

    #[test]
    fn a_known_version_is_not_sent_again() {
        let is_known = |all: &[_]| is_known(&headers(all), &validators(FILE));
        assert!(is_known(&[("if-none-match", TAG)]));
        assert!(is_known(&[("if-none-match", "*")]));
        assert!(is_known(&[("if-modified-since", DATE)]));
        assert!(!is_known(&[("if-none-match", "\"old\""), ("if-modified-since", DATE)]));
        assert!(!is_known(&[("if-modified-since", "Tue, 14 Nov 2023 22:13:19 GMT")]));
        assert!(!is_known(&[]));
    }
}
