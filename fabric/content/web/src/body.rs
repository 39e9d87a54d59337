//! Which bytes of which body a response has.

use std::ops::Range;
use std::time::{Duration, SystemTime};

use headers::{ContentLength, ContentRange, Date, HeaderMapExt as _, LastModified};
use http::StatusCode;
use http::header::{self, HeaderMap, HeaderValue};
use naming::Digest;

use crate::fields::{has_directive, words};
use crate::{Reason, Sha256, sharing, vendor};

/// A file that has not changed for so long before a response has no other version with the same time (RFC 9110, section 8.8.2.2).
const SETTLED: Duration = Duration::from_secs(60);

/// One version of the body of a URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Body {
    /// What tells versions apart.
    pub validator: Validator,
    /// The length of the whole body.
    pub length: u64,
    /// `Content-Encoding`, if the body has one.
    pub encoding: Option<HeaderValue>,
}

/// What tells the versions of a body apart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Validator {
    /// The digest of the body.
    Digest(Sha256),
    /// A strong `ETag`.
    Tag(HeaderValue),
    /// A settled `Last-Modified`.
    Modified(HeaderValue),
    /// Nothing identifies the bytes. Such a body is cached whole from one response, and never joined with another.
    Weak,
}

/// A body with a strong validator, and the part of it that a response has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// The whole body.
    pub body: Body,
    /// The bytes that follow.
    pub range: Range<u64>,
}

impl Part {
    /// Reads the headers of the response to a `GET`.
    ///
    /// # Errors
    /// If the bytes cannot be identified, or must not be cached.
    pub fn of(status: StatusCode, headers: &HeaderMap) -> Result<Self, Reason> {
        if !matches!(status, StatusCode::OK | StatusCode::PARTIAL_CONTENT) {
            return Err(Reason::Status);
        }
        check_storable(headers)?;
        // Some servers send a range with status 200.
        if status == StatusCode::OK && is_cut(headers) {
            return Err(Reason::Inconsistent);
        }
        let sent = headers.typed_get().map(|ContentLength(sent)| sent);
        let sent = sent.filter(|sent| *sent > 0).ok_or(Reason::NoLength)?;
        let (length, range) = match status {
            StatusCode::OK if !headers.contains_key(header::CONTENT_RANGE) => (sent, 0..sent),
            _ => content_range(headers).ok_or(Reason::Inconsistent)?,
        };
        let is_repeated = |name| headers.get_all(&name).iter().any(|value| Some(value) != headers.get(&name));
        if range.end - range.start != sent
            || vendor::contradicts(headers, length)
            || [header::ETAG, header::CONTENT_RANGE].into_iter().any(is_repeated)
        {
            return Err(Reason::Inconsistent);
        }
        let validator = Validator::of(headers).ok_or(Reason::NoValidator)?;
        let encoding = headers.get(header::CONTENT_ENCODING).cloned();
        Ok(Self { body: Body { validator, length, encoding }, range })
    }
}

impl Validator {
    pub(crate) fn of(headers: &HeaderMap) -> Option<Self> {
        if let Some(digest) = Sha256::of(headers) {
            return Some(Self::Digest(digest));
        }
        if let Some(tag) = headers.get(header::ETAG) {
            return is_strong_tag(tag).then(|| Self::Tag(tag.clone()));
        }
        settled_time(headers).cloned().map(Self::Modified)
    }
}

impl Body {
    /// Returns the digest that the origin claims for the body.
    pub fn digest(&self) -> Option<Sha256> {
        match self.validator {
            Validator::Digest(digest) => Some(digest),
            _ => None,
        }
    }

    /// Whether this may be the same file at another replica of the origin. nginx and Apache derive validators from a file's time.
    pub fn may_be_replica_of(&self, other: &Self) -> bool {
        self.validator != other.validator && self.length == other.length && self.digest().is_none()
    }

    /// Returns the digest of the [identity](Self::identity), by which peers name this version.
    pub fn version(&self) -> Digest {
        Digest::of(&self.identity())
    }

    /// Returns bytes that differ for any two versions with strong validators.
    pub fn identity(&self) -> Vec<u8> {
        let (kind, validator): (u8, &[u8]) = match &self.validator {
            Validator::Digest(digest) => (b'd', &digest.0),
            Validator::Tag(tag) => (b't', tag.as_bytes()),
            Validator::Modified(time) => (b'm', time.as_bytes()),
            Validator::Weak => (b'w', b""),
        };
        let encoding = self.encoding.as_ref().map_or(&[][..], HeaderValue::as_bytes);
        [&[kind], validator, b"\n", encoding, b"\n", &self.length.to_le_bytes()].concat()
    }
}

/// Whether an `ETag` is strong. One without quotes counts if it is a hash, as those of JFrog Artifactory are.
pub fn is_strong_tag(tag: &HeaderValue) -> bool {
    matches!(tag.as_bytes(), [b'"', _, .., b'"']) || sharing::is_hash(tag)
}

/// Whether a response has `Content-Length: 0`.
pub fn is_empty(headers: &HeaderMap) -> bool {
    headers.typed_get() == Some(ContentLength(0))
}

/// Returns `Last-Modified` if it is old enough to tell versions apart.
pub(crate) fn settled_time(headers: &HeaderMap) -> Option<&HeaderValue> {
    let modified = headers.typed_get::<LastModified>()?;
    let date = headers.typed_get::<Date>()?;
    let age = SystemTime::from(date).duration_since(modified.into()).ok()?;
    if age >= SETTLED { headers.get(header::LAST_MODIFIED) } else { None }
}

/// Returns the length of the body and the range in `Content-Range`, if that range is not empty and lies inside the body.
fn content_range(headers: &HeaderMap) -> Option<(u64, Range<u64>)> {
    let stated = headers.typed_get::<ContentRange>()?;
    let length = stated.bytes_len()?;
    let (first, last) = stated.bytes_range()?;
    (first <= last && last < length).then(|| (length, first..last + 1))
}

/// Whether `Content-Range` says that a response has less than the whole body.
pub(crate) fn is_cut(headers: &HeaderMap) -> bool {
    headers.contains_key(header::CONTENT_RANGE)
        && !content_range(headers).is_some_and(|(length, range)| range == (0..length))
}

/// Checks that nothing in the headers of a response forbids to cache it.
pub(crate) fn check_storable(headers: &HeaderMap) -> Result<(), Reason> {
    if has_directive(headers, &["no-store"]) || words(headers, header::VARY).any(|word| word == "*") {
        return Err(Reason::NoStore);
    }
    vendor::check(headers)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::fields::tests::headers;

    const LENGTH: (&str, &str) = ("content-length", "10");
    const TAG: (&str, &str) = ("etag", "\"a\"");
    const OLD: (&str, &str) = ("last-modified", "Tue, 14 Nov 2023 22:13:20 GMT");

    #[test]
    fn a_response_has_a_range_of_a_body_or_a_reason() {
        use Reason::*;
        type Case<'a> = (u16, &'a [(&'a str, &'a str)], Result<Range<u64>, Reason>);
        let cases: &[Case] = &[
            (200, &[LENGTH, TAG], Ok(0..10)),
            (200, &[LENGTH, OLD, ("date", "Tue, 14 Nov 2023 22:14:20 GMT")], Ok(0..10)),
            (200, &[LENGTH, TAG, ("content-range", "bytes 0-9/10")], Ok(0..10)),
            (206, &[LENGTH, TAG, ("content-range", "bytes 2-11/20")], Ok(2..12)),
            (200, &[LENGTH, OLD, ("date", "Tue, 14 Nov 2023 22:14:19 GMT")], Err(NoValidator)),
            (200, &[LENGTH, OLD], Err(NoValidator)),
            (200, &[LENGTH, ("etag", "W/\"a\"")], Err(NoValidator)),
            (200, &[LENGTH, ("etag", "da39a3ee5e6b4b0d3255bfef95601890afd80709")], Ok(0..10)),
            (200, &[LENGTH, ("etag", "W/da39a3ee5e6b4b0d3255bfef95601890afd80709")], Err(NoValidator)),
            (200, &[LENGTH, ("etag", "null")], Err(NoValidator)),
            (200, &[TAG], Err(NoLength)),
            (200, &[("content-length", "0"), TAG], Err(NoLength)),
            (206, &[TAG, ("content-range", "bytes 2-11/20")], Err(NoLength)),
            (404, &[LENGTH, TAG], Err(Status)),
            (200, &[LENGTH, TAG, ("cache-control", "private, no-store")], Err(NoStore)),
            (200, &[LENGTH, TAG, ("vary", "*")], Err(NoStore)),
            (200, &[LENGTH, TAG, ("x-ms-encryption-key-sha256", "1")], Err(CustomerKey)),
            (200, &[LENGTH, TAG, ("x-amz-content-range", "bytes 0-9/20")], Err(Inconsistent)),
            (200, &[LENGTH, TAG, ("x-ms-structured-body", "XSM/1.0")], Err(Inconsistent)),
            (200, &[LENGTH, TAG, ("x-goog-stored-content-length", "11")], Err(Inconsistent)),
            (200, &[LENGTH, TAG, ("etag", "\"b\"")], Err(Inconsistent)),
            (200, &[LENGTH, TAG, ("content-range", "bytes 0-9/11")], Err(Inconsistent)),
            (200, &[LENGTH, TAG, ("content-range", "bytes 0-19/20")], Err(Inconsistent)),
            (206, &[LENGTH, TAG], Err(Inconsistent)),
            (206, &[LENGTH, TAG, ("content-range", "bytes 2-4/20")], Err(Inconsistent)),
            (206, &[LENGTH, TAG, ("content-range", "bytes 2-11/*")], Err(Inconsistent)),
            (206, &[LENGTH, TAG, ("content-range", "bytes 2-11/11")], Err(Inconsistent)),
            (206, &[LENGTH, TAG, ("content-range", "bytes 0-18446744073709551615/10")], Err(Inconsistent)),
        ];
        for (status, fields, expected) in cases {
            let part = Part::of(StatusCode::from_u16(*status).unwrap(), &headers(fields));
            assert_eq!(part.map(|part| part.range), *expected, "{status} {fields:?}");
        }
    }

    proptest! {
        #[test]
        fn a_part_has_as_many_bytes_as_its_response(sent in 0..9u64, range in "bytes [0-9*]-[0-9]/[0-9*]") {
            let fields = headers(&[TAG, ("content-length", &sent.to_string()), ("content-range", &range)]);
            if let Ok(Part { body, range }) = Part::of(StatusCode::PARTIAL_CONTENT, &fields) {
                prop_assert!(range.end - range.start == sent && range.end <= body.length);
            }
        }
    }
}
