//! A file of the simulated origin, and the response that direct access gets for it.

use std::ops::Range;
use std::sync::LazyLock;

use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use bytes::Bytes;
use fabric_content::chunk::CHUNK_LEN;
use fabric_web::Sha256;
use fabric_web::range::{self, Wanted};
use headers::{ContentRange, Date, HeaderMapExt as _};

use super::CLOCK;

/// The commit of all files of a hub.
pub(super) const COMMIT: &str = "5e5e5e5e5e5e5e5e5e5e5e5e5e5e5e5e5e5e5e5e";
/// A file repeats after this number of bytes. It is a prime, so that bytes from a wrong chunk differ.
const PERIOD: usize = 1_048_583;

static PATTERN: LazyLock<Bytes> =
    LazyLock::new(|| test_kit::random::Random::new(1).bytes(PERIOD).repeat(2).into());

#[derive(Clone, Copy, Default)]
pub(crate) struct File {
    pub(super) length: u64,
    pub(super) version: u64,
    /// Whether a request needs a valid token.
    pub(super) is_private: bool,
    pub(super) cache_control: Option<&'static str>,
    /// Whether the origin sends a `Date` header with this file. A node computes the age of a response from that header.
    pub(super) has_date: bool,
    pub(super) tag: Tag,
    /// The status with which the server refuses all reads.
    pub(super) refusal: Option<StatusCode>,
}

/// The form of a file's `ETag`.
#[derive(Clone, Copy, Default)]
pub(super) enum Tag {
    #[default]
    Quoted,
    /// A hash without quotes, as Artifactory sends it.
    Bare,
    Absent,
    /// Only a `HEAD` gets the SHA-256 digest and the commit, as from some mirrors of model hubs.
    OnlyInHead,
}

/// A response whose body is a range of a file.
pub(super) struct Reply {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Range<u64>,
}

impl File {
    pub(super) fn public(length: u64) -> Self {
        Self { length, ..Self::default() }
    }

    /// Returns a public file with a lifetime of an hour.
    pub(crate) fn with_lifetime(length: u64) -> Self {
        Self { cache_control: Some("public, max-age=3600"), ..Self::public(length) }
    }

    /// Returns this file without a validator.
    pub(crate) fn without_tag(self) -> Self {
        Self { tag: Tag::Absent, ..self }
    }

    pub(super) fn private(length: u64) -> Self {
        Self { length, is_private: true, ..Self::default() }
    }

    /// Returns at most a chunk of the file.
    pub(super) fn bytes(&self, range: Range<u64>) -> Bytes {
        let start = (range.start + self.version) as usize % PERIOD;
        PATTERN.slice(start..start + (range.end - range.start) as usize)
    }

    /// Returns the response to an authorized request.
    pub(super) fn reply(&self, method: &Method, request: &HeaderMap) -> Reply {
        if let Some(status) = self.refusal {
            return Reply { status, headers: HeaderMap::new(), body: 0..0 };
        }
        let mut headers = self.headers(method);
        if request.get(header::IF_NONE_MATCH).is_some_and(|tag| Some(tag) == headers.get(header::ETAG)) {
            return Reply { status: StatusCode::NOT_MODIFIED, headers, body: 0..0 };
        }
        let wanted =
            request.get(header::RANGE).map(|text| range::wanted(text.to_str().unwrap(), self.length));
        let (status, body) = match wanted {
            None => (StatusCode::OK, 0..self.length),
            Some(Wanted::Part(part)) => {
                headers.typed_insert(ContentRange::bytes(part.clone(), self.length).unwrap());
                (StatusCode::PARTIAL_CONTENT, part)
            }
            Some(_) => (StatusCode::RANGE_NOT_SATISFIABLE, 0..0),
        };
        headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
        headers.insert(header::CONTENT_LENGTH, (body.end - body.start).into());
        Reply { status, headers, body: if method == Method::HEAD { 0..0 } else { body } }
    }

    fn headers(&self, method: &Method) -> HeaderMap {
        let mut headers = HeaderMap::new();
        if let Some(directives) = self.cache_control {
            headers.insert(header::CACHE_CONTROL, HeaderValue::from_static(directives));
        }
        if self.has_date {
            headers.typed_insert(Date::from(CLOCK.now()));
        }
        let tag = match self.tag {
            Tag::Quoted => format!("\"{:040x}\"", self.version),
            Tag::Bare => format!("{:040x}", self.version),
            Tag::OnlyInHead if method == Method::HEAD => {
                assert!(self.length <= CHUNK_LEN, "other threads would hash this file, and spoil the seed");
                headers.insert("x-repo-commit", HeaderValue::from_static(COMMIT));
                format!("\"{}\"", Sha256::compute(&self.bytes(0..self.length)))
            }
            Tag::OnlyInHead | Tag::Absent => return headers,
        };
        headers.insert(header::ETAG, tag.try_into().unwrap());
        headers
    }
}
