//! The reply with a file, or with a part of it.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use fabric_web::range::{self, Wanted};
use headers::{
    ContentRange, ETag, HeaderMapExt as _, IfMatch, IfModifiedSince, IfNoneMatch, IfRange, IfUnmodifiedSince,
    LastModified,
};
use naming::NameRef;

use super::reader;
use crate::folder::files::{Files, Found};
use crate::http::message::response::respond;
use crate::peer::wire::{Failure, File};
use crate::reply::{SOURCES, from_copy};

/// Answers with the part of a file that the request asks for. Reads the first chunk before it answers, so that failures still
/// become an error of HTTP.
pub(super) async fn reply(
    files: &Arc<Files>,
    found: Found,
    name: NameRef<'_>,
    request: &Parts,
) -> Result<Response, Failure> {
    let headers = &request.headers;
    let (tag, modified) = validators(found.file);
    let mut reply = HeaderMap::with_capacity(8);
    reply.typed_insert(tag.clone());
    modified.into_iter().for_each(|modified| reply.typed_insert(modified));
    reply.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    if is_refused(headers, &tag, modified) {
        return Ok((StatusCode::PRECONDITION_FAILED, reply).into_response());
    }
    if is_known(headers, &tag, modified) {
        return Ok((StatusCode::NOT_MODIFIED, reply).into_response());
    }
    let length = found.file.length;
    let (status, range) = match wanted(headers, length, &tag, modified.as_ref()) {
        Wanted::All => (StatusCode::OK, 0..length),
        Wanted::Part(range) => {
            if let Ok(range) = ContentRange::bytes(range.clone(), length) {
                reply.typed_insert(range);
            }
            (StatusCode::PARTIAL_CONTENT, range)
        }
        Wanted::Nothing => {
            reply.typed_insert(ContentRange::unsatisfied_bytes(length));
            return Ok((StatusCode::RANGE_NOT_SATISFIABLE, reply).into_response());
        }
    };
    let last =
        name.components().last().map_or_else(Default::default, |last| String::from_utf8_lossy(last.value()));
    let kind = mime_guess::from_path(&*last).first_or_octet_stream();
    reply.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_str(kind.as_ref()).unwrap_or(HeaderValue::from_static("application/octet-stream")),
    );
    let with_sources = headers.contains_key(SOURCES);
    if with_sources {
        reply.insert(SOURCES, HeaderValue::from(range.end - range.start));
    } else {
        reply.insert(header::CONTENT_LENGTH, HeaderValue::from(range.end - range.start));
    }
    if request.method == Method::HEAD || range.is_empty() {
        return Ok((status, reply, Body::empty()).into_response());
    }
    let (from, body) = reader::body(files, found, range, with_sources).await?;
    Ok(from_copy(respond(status, reply, body), from))
}

/// Returns the part of a file that a request asks for.
fn wanted(headers: &HeaderMap, length: u64, tag: &ETag, modified: Option<&LastModified>) -> Wanted {
    // A date in `If-Range` must equal the file's (RFC 9110, section 13.1.5), because a file can be replaced by an older one.
    let date = modified.map(|&modified| IfRange::date(modified.into()));
    let is_other = |known: IfRange| known.is_modified(Some(tag), None) && Some(known) != date;
    // A value that cannot be read is another version, too.
    if headers.contains_key(header::IF_RANGE) && headers.typed_get::<IfRange>().is_none_or(is_other) {
        return Wanted::All;
    }
    let range = headers.get(header::RANGE).and_then(|range| range.to_str().ok());
    range.map_or(Wanted::All, |range| range::wanted(range, length))
}

/// Whether the client wants another version only.
fn is_refused(headers: &HeaderMap, tag: &ETag, modified: Option<LastModified>) -> bool {
    if let Some(wanted) = headers.typed_get::<IfMatch>() {
        return !wanted.precondition_passes(tag);
    }
    let since = headers.typed_get::<IfUnmodifiedSince>();
    since.zip(modified).is_some_and(|(since, modified)| !since.precondition_passes(modified.into()))
}

/// Whether the client has this version already.
fn is_known(headers: &HeaderMap, tag: &ETag, modified: Option<LastModified>) -> bool {
    if let Some(known) = headers.typed_get::<IfNoneMatch>() {
        return !known.precondition_passes(tag);
    }
    let since = headers.typed_get::<IfModifiedSince>();
    since.zip(modified).is_some_and(|(since, modified)| !since.is_modified(modified.into()))
}

fn validators(file: File) -> (ETag, Option<LastModified>) {
    // Sixteen digits in quotes are a tag.
    let tag =
        format!("\"{:016x}\"", file.version).parse().unwrap_or_else(|_| unreachable!("digits are a tag"));
    let modified = UNIX_EPOCH + Duration::from_secs(file.modified);
    (tag, (modified != UNIX_EPOCH && modified <= SystemTime::now()).then(|| modified.into()))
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
        let (tag, modified) = validators(FILE);
        match super::wanted(&headers(all), FILE.length, &tag, modified.as_ref()) {
            Wanted::All => Some(0..FILE.length),
            Wanted::Part(range) => Some(range),
            Wanted::Nothing => None,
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
        let (tag, modified) = validators(FILE);
        let is_refused = |all: &[_]| is_refused(&headers(all), &tag, modified);
        assert!(is_refused(&[("if-match", "\"old\"")]));
        assert!(is_refused(&[("if-unmodified-since", "Tue, 14 Nov 2023 22:13:19 GMT")]));
        assert!(!is_refused(&[("if-match", TAG)]));
        assert!(!is_refused(&[("if-match", "*")]));
        assert!(!is_refused(&[("if-unmodified-since", DATE)]));
        assert!(!is_refused(&[]));
    }

    #[test]
    fn a_known_version_is_not_sent_again() {
        let (tag, modified) = validators(FILE);
        let is_known = |all: &[_]| is_known(&headers(all), &tag, modified);
        assert!(is_known(&[("if-none-match", TAG)]));
        assert!(is_known(&[("if-none-match", "*")]));
        assert!(is_known(&[("if-modified-since", DATE)]));
        assert!(!is_known(&[("if-none-match", "\"old\""), ("if-modified-since", DATE)]));
        assert!(!is_known(&[("if-modified-since", "Tue, 14 Nov 2023 22:13:19 GMT")]));
        assert!(!is_known(&[]));
    }
}
