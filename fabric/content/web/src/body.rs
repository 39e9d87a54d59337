//! Which body a reply has.

use std::ops::Range;
use std::time::Duration;

use headers::{ContentRange, Date, HeaderMapExt as _, LastModified};
use http::StatusCode;
use http::header::{self, HeaderMap, HeaderValue};
use naming::component::ComponentType;
use naming::{Digest, Name, NameError};

use crate::Sha256;
use crate::fields::{has_directive, is_harmless, words};
use crate::name::is_signed;

/// A file that has not changed for so long before a reply has no other version with the same time (RFC 9110, section 8.8.2.2).
const AT_REST: Duration = Duration::from_secs(60);
/// The length of the shortest `ETag` that can be a digest: MD5 in hexadecimal digits, in quotes.
const MIN_DIGEST_TAG: usize = 34;
/// Fields in `Vary` that choose no other content. The encoding is a part of a body's name.
const SAME_CONTENT: [&str; 4] =
    ["accept-encoding", "access-control-request-headers", "access-control-request-method", "origin"];

/// A body that can be told for certain from all others of its URL.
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
    /// `Last-Modified`, of a file at rest.
    Modified(HeaderValue),
}

/// A body, and which part of it a reply has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// The whole body.
    pub body: Body,
    /// The bytes that follow.
    pub range: Range<u64>,
}

impl Part {
    /// Returns which body the reply to a `GET` has. `None` if that is not certain, or if the origin forbids to keep it.
    pub fn of(status: StatusCode, headers: &HeaderMap) -> Option<Self> {
        let length = || headers.get(header::CONTENT_LENGTH)?.to_str().ok()?.parse::<u64>().ok();
        let (length, range) = match status {
            // Some servers send a range with status 200.
            StatusCode::OK if !is_cut(headers) => (length()?, 0..length()?),
            StatusCode::PARTIAL_CONTENT => {
                let range = headers.typed_get::<ContentRange>()?;
                let (first, last) = range.bytes_range()?;
                (range.bytes_len()?, first..last.checked_add(1)?)
            }
            _ => return None,
        };
        if range.is_empty() || range.end > length || forbids(headers) || crate::vendor::is_framed(headers) {
            return None;
        }
        let validator = Validator::of(headers)?;
        let encoding = headers.get(header::CONTENT_ENCODING).cloned();
        Some(Self { body: Body { validator, length, encoding }, range })
    }
}

impl Validator {
    fn of(headers: &HeaderMap) -> Option<Self> {
        if let Some(digest) = Sha256::of(headers) {
            return Some(Self::Digest(digest));
        }
        if let Some(tag) = headers.get(header::ETAG) {
            let bytes = tag.as_bytes();
            let is_strong = bytes.len() > 2 && bytes.starts_with(b"\"") && bytes.ends_with(b"\"");
            return is_strong.then(|| Self::Tag(tag.clone()));
        }
        let modified = headers.typed_get::<LastModified>()?;
        let date = headers.typed_get::<Date>()?;
        let rested = std::time::SystemTime::from(date).duration_since(modified.into()).ok()?;
        (rested >= AT_REST).then(|| headers.get(header::LAST_MODIFIED).cloned().map(Self::Modified))?
    }

    fn bytes(&self) -> (u8, &[u8]) {
        match self {
            Self::Digest(digest) => (b'd', &digest.0),
            Self::Tag(tag) => (b't', tag.as_bytes()),
            Self::Modified(time) => (b'm', time.as_bytes()),
        }
    }
}

impl Body {
    /// Returns the name of the body below the [name of its URL](crate::name::of_url), for the clients of one [variant](Self::variant).
    ///
    /// # Errors
    /// If that name is nearly as long as names may be.
    pub fn name(&self, url: &Name, variant: &[u8]) -> Result<Name, NameError> {
        let (kind, validator) = self.validator.bytes();
        let encoding = self.encoding.as_ref().map_or(&[][..], HeaderValue::as_bytes);
        let all = [&[kind], validator, b"\n", encoding, b"\n", &self.length.to_le_bytes(), variant].concat();
        let version = Digest::of(&all).as_bytes().first_chunk().map_or(0, |first| u64::from_le_bytes(*first));
        url.as_name().numbered(ComponentType::VERSION, version)
    }

    /// Returns a digest of the request's fields that may have chosen this body among others with the same validator. Empty if there
    /// are none.
    ///
    /// These are the fields in `Vary`, and for some bodies the credentials, also a signature in the `query`.
    pub fn variant(&self, request: &HeaderMap, query: &str, reply: &HeaderMap) -> Vec<u8> {
        if self.digest().is_some() {
            return Vec::new();
        }
        let is_varied = |name: &header::HeaderName| {
            !SAME_CONTENT.contains(&name.as_str()) && words(reply, header::VARY).any(|word| name == word)
        };
        let is_personal = self.may_be_personal(reply);
        let fields = request.iter().filter(|(name, _)| is_varied(name) || is_personal && !is_harmless(name));
        let mut lines: Vec<_> =
            fields.map(|(name, value)| [name.as_ref(), value.as_bytes()].join(&b':')).collect();
        if is_personal && is_signed(query) {
            lines.push(query.into());
        }
        lines.sort();
        if lines.is_empty() { Vec::new() } else { Digest::of(&lines.join(&b'\n')).as_bytes().to_vec() }
    }

    /// Whether another user may get other bytes with the same validator at the same URL.
    ///
    /// Two users' files may have the same length and time, and nginx makes its `ETag` of these two.
    fn may_be_personal(&self, reply: &HeaderMap) -> bool {
        match &self.validator {
            Validator::Digest(_) => false,
            _ if has_directive(reply, &["private"]) => true,
            _ if has_directive(reply, &["public"]) => false,
            Validator::Tag(tag) => tag.len() < MIN_DIGEST_TAG,
            Validator::Modified(_) => true,
        }
    }

    /// Returns the digest that the origin claims for the body.
    pub fn digest(&self) -> Option<Sha256> {
        match self.validator {
            Validator::Digest(digest) => Some(digest),
            _ => None,
        }
    }
}

/// Whether `Content-Range` says that a reply has less than the whole body.
pub(crate) fn is_cut(headers: &HeaderMap) -> bool {
    let is_whole = |range: ContentRange| {
        range.bytes_len().and_then(|length| Some((0, length.checked_sub(1)?))) == range.bytes_range()
    };
    headers.contains_key(header::CONTENT_RANGE) && !headers.typed_get().is_some_and(is_whole)
}

/// Whether the origin forbids to keep a reply.
fn forbids(headers: &HeaderMap) -> bool {
    crate::vendor::has_customer_key(headers)
        || has_directive(headers, &["no-store"])
        || words(headers, header::VARY).any(|word| word == "*")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fields::tests::headers;

    const LENGTH: (&str, &str) = ("content-length", "10");
    const TAG: (&str, &str) = ("etag", "\"a\"");

    fn body() -> Body {
        Part::of(StatusCode::OK, &headers(&[LENGTH, TAG])).unwrap().body
    }

    #[test]
    fn only_certain_bodies_have_names() {
        let has_name = |fields: &[_]| Part::of(StatusCode::OK, &headers(fields)).is_some();
        let old = ("last-modified", "Tue, 14 Nov 2023 22:13:20 GMT");
        assert!(has_name(&[LENGTH, TAG]));
        assert!(has_name(&[LENGTH, old, ("date", "Tue, 14 Nov 2023 22:14:20 GMT")]));
        assert!(!has_name(&[LENGTH, old, ("date", "Tue, 14 Nov 2023 22:14:19 GMT")]));
        assert!(!has_name(&[LENGTH, old]));
        assert!(!has_name(&[LENGTH, ("etag", "W/\"a\"")]));
        assert!(!has_name(&[LENGTH]));
        assert!(!has_name(&[TAG]));
        assert!(!has_name(&[("content-length", "0"), TAG]));
        assert!(!has_name(&[LENGTH, TAG, ("cache-control", "private, no-store")]));
        assert!(!has_name(&[LENGTH, TAG, ("vary", "*")]));
        assert!(has_name(&[LENGTH, TAG, ("content-range", "bytes 0-9/10")]));
        assert!(!has_name(&[LENGTH, TAG, ("content-range", "bytes 0-9/11")]));
    }

    #[test]
    fn a_part_tells_the_whole() {
        let part = |range| Part::of(StatusCode::PARTIAL_CONTENT, &headers(&[TAG, ("content-range", range)]));
        assert_eq!(part("bytes 2-4/10"), Some(Part { body: body(), range: 2..5 }));
        assert_eq!(part("bytes 2-4/*"), None);
        assert_eq!(part("bytes 2-10/10"), None);
        assert_eq!(part("bytes 0-18446744073709551615/10"), None);
    }

    #[test]
    fn versions_have_names() {
        let url: Name = "/web/host/a".parse().unwrap();
        let other = Body { length: 11, ..body() };
        let packed = Body { encoding: Some(HeaderValue::from_static("gzip")), ..body() };
        let names = [body(), other, packed].map(|body| body.name(&url, &[]).unwrap());
        assert!(names[0] != names[1] && names[0] != names[2] && names[1] != names[2]);
        assert!(names.iter().all(|name| name.as_name().starts_with(url.as_name())));
    }
}
