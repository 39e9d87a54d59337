//! A cached response without its body.
//!
//! A URL has one record for each variant. Each is a chunk of its own in the store: `URL/32=record/v=TIME`. So it survives a restart, and
//! the directory tells which nodes have read the URL.

mod earlier;
pub mod missed;
mod stored;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use fabric_content::Object;
use headers::{ContentRange, HeaderMapExt as _};
use http::StatusCode;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use naming::component::ComponentType;
use naming::{Component, Digest, Name, NameError};

use crate::body::{Body, Part, Validator, settled_time};
use crate::fields::{self, accepts, bare_tag, only, words};
use crate::folder::Confirmations;
use crate::links::Base;
use crate::sharing::{self, Audience};
use crate::{Freshness, Reason, Request, Sha256, vendor};
pub use stored::{DecodeError, FORMAT};

/// Headers that belong to one response or one client.
const OF_CLIENT: [&str; 6] =
    ["cache-status", "link", "location", "set-cookie", "www-authenticate", "x-cache"];
/// Prefixes of the headers with a checksum of the bytes that follow. They are wrong for another range.
const CHECKSUMS: [&str; 3] = ["content-digest", "content-md5", "x-amz-checksum-"];
/// Headers that describe a status, and have no `error` in their name: that of CGI, and those of Alibaba's object store.
const STATUS_HEADERS: [&str; 3] = ["status", "x-oss-ec", "x-oss-err"];
/// Prefixes of the headers that describe a body. Any other header in the response to a login may be a secret of that client.
const OF_BODY: [&str; 16] = [
    "age",
    "cache-control",
    "content-",
    "date",
    "docker-",
    "etag",
    "expires",
    "last-modified",
    "repr-digest",
    "vary",
    "x-amz-",
    "x-checksum-",
    "x-goog-",
    "x-linked-",
    "x-ms-",
    "x-repo-commit",
];
/// Bytes of headers in a record, at most.
const MAX_HEADERS: usize = 8 << 10;

/// A cached response without its body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The version of the body.
    pub body: Body,
    /// The sparse object with the body's bytes.
    pub object: Object,
    /// 200, or the status of an index's redirect or 404. Those have no body.
    pub status: StatusCode,
    /// Whether an anonymous client can get the body from the origin.
    pub is_public: bool,
    /// The time for which a public body needs no revalidation.
    pub freshness: Option<Freshness>,
    /// When the origin last confirmed this version, for a file in one of the `permission_folders`.
    pub confirmations: Confirmations,
    pub(crate) audience: Audience,
    /// Whether the headers have all the checksums that S3 sends on request.
    pub(crate) has_checksums: bool,
    /// The headers of a response with the whole body.
    pub(crate) headers: HeaderMap,
    /// `Accept-Encoding` of the request, if the body is encoded.
    accepted: Option<HeaderValue>,
    /// The secondary cache key.
    variant: Vec<u8>,
    /// The address to which the links in the headers lead, for an index. An index of an [`earlier`] release may have none.
    base: Option<Base>,
}

/// Whether anybody can get a body from the origin, and for how long that needs no revalidation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// That is not known.
    Private,
    /// That is not known, and the file may have changed. So its confirmations end too.
    Withdrawn,
    /// The origin has given the body to an anonymous request.
    Public(Option<Freshness>),
}

impl Record {
    /// Makes the record of a response that has `body`, or a range of it.
    ///
    /// # Errors
    /// If the response is private, or its headers are too long.
    pub fn new(
        request: &Request,
        body: Body,
        status: StatusCode,
        response: &HeaderMap,
    ) -> Result<Self, Reason> {
        let audience = sharing::audience(request, &body.validator, response)?;
        let is_public = request.is_anonymous();
        let is_whole = status != StatusCode::PARTIAL_CONTENT;
        let mut headers = only(response, |name, _| match name.as_str() {
            // The next page of a list and the target of a redirect are the content of an index.
            "link" | "location" if body.validator == Validator::Weak => {
                is_public || audience == Audience::SameUser
            }
            "content-range" | "x-ms-client-request-id" => false,
            _ if begins_with(name, &CHECKSUMS) => is_whole,
            _ if name == fields::SPELLING => fields::spells_custom_name(response),
            name if is_public => !OF_CLIENT.contains(&name),
            _ => begins_with(name, &OF_BODY),
        });
        headers.insert(header::CONTENT_LENGTH, body.length.into());
        if are_too_long(&headers) {
            return Err(Reason::LargeHeaders);
        }
        let is_index = body.validator == Validator::Weak;
        let variant = sharing::variant(request, &body.validator, audience, response, None);
        let name = object(&request.key, &body, audience, &variant, &[])?.name;
        let accepted = body.encoding.as_ref().and(request.headers.get(header::ACCEPT_ENCODING));
        let accepted = accepted.map(copy).transpose()?;
        for value in headers.values_mut() {
            *value = copy(value)?;
        }
        // The record must be the one that a restart reads from the stored headers.
        vendor::check(&headers).map_err(|_| Reason::Inconsistent)?;
        let status = if is_whole && is_index { status } else { StatusCode::OK };
        let body = stored::body_of(&headers, is_index).ok_or(Reason::Inconsistent)?;
        Ok(Self {
            object: Object { name, length: body.length },
            status,
            is_public,
            freshness: None,
            confirmations: Confirmations::default(),
            audience,
            has_checksums: is_whole && vendor::wants_checksums(&request.headers),
            headers,
            accepted,
            variant,
            base: is_index.then(|| base(request)),
            body,
        })
    }

    /// Returns a record for another URL that is said to have the same digest. It has none of this URL's headers.
    pub fn borrowed_by(&self, request: &Request) -> Option<Self> {
        if self.body.encoding.is_some() {
            return None;
        }
        let mut headers = HeaderMap::new();
        self.body.digest()?.set(&mut headers);
        let record = Self::new(request, self.body.clone(), StatusCode::PARTIAL_CONTENT, &headers).ok()?;
        Some(Self { is_public: false, ..record })
    }

    /// Returns a peer's record as this node stores it, if it is the variant for the request by this node's own rules.
    pub fn adopted_by(mut self, request: &Request) -> Option<Self> {
        // The peer's name may come from a release that had other rules for sharing.
        self.object = object(&request.key, &self.body, self.audience, &self.variant, &[]).ok()?;
        (self.body.validator != Validator::Weak && self.is_variant_for(request)).then_some(self)
    }

    /// Returns the record with the links in its headers pointed at the address that a request has used.
    pub fn rebased(mut self: Arc<Self>, request: &Request) -> Arc<Self> {
        let is_other = |old: &&Base| old.node != request.node || old.front != request.front;
        if let Some(old) = self.base.as_ref().filter(is_other).cloned() {
            let record = Arc::make_mut(&mut self);
            old.move_links(record.base.insert(base(request)), &mut record.headers);
        }
        self
    }

    /// Completes the record of an index, whose bytes are known only after they have passed. `content` identifies them.
    pub fn with_content(&self, key: &Name, content: &[u8], length: u64) -> Option<Self> {
        let mut record = self.clone();
        record.object.name = object(key, &self.body, self.audience, &self.variant, content).ok()?.name;
        (record.body.length, record.object.length) = (length, length);
        record.headers.insert(header::CONTENT_LENGTH, length.into());
        Some(record)
    }

    /// Whether this is the variant for a request: the client is in its audience, and accepts its encoding and type.
    pub fn is_variant_for(&self, request: &Request) -> bool {
        let offered = request.headers.get(header::ACCEPT_ENCODING);
        let is_decodable = |encoding: &HeaderValue| {
            offered == self.accepted.as_ref() || accepts(&request.headers, header::ACCEPT_ENCODING, encoding)
        };
        // A registry chooses a manifest by `Accept`, and sends no `Vary`.
        let is_acceptable = |kind: &HeaderValue| {
            request.manifest_of().is_none()
                || request.digest().is_some()
                || !kind.as_bytes().starts_with(b"application/vnd.")
                || words(&request.headers, header::ACCEPT).all(|word| word == "*/*")
                || accepts(&request.headers, header::ACCEPT, kind)
        };
        let has_variant = self.has_variant(request, None) && !self.is_bound_to_address()
            || self.is_earlier_page_for(request);
        has_variant
            && self.has_audience(request, &self.headers)
            && self.body.encoding.as_ref().is_none_or(is_decodable)
            && self.headers.get(header::CONTENT_TYPE).is_none_or(is_acceptable)
    }

    /// Whether a request has this record's secondary cache key. `form` is as for [`sharing::variant`].
    fn has_variant(&self, request: &Request, form: Option<String>) -> bool {
        sharing::variant(request, &self.body.validator, self.audience, &self.headers, form) == self.variant
    }

    /// Whether `response` and the origin's present rules still allow this record's audience.
    pub(crate) fn has_audience(&self, request: &Request, response: &HeaderMap) -> bool {
        self.audience == Audience::SameUser && !(sharing::is_personal(response) && request.is_anonymous())
            || sharing::audience(request, &self.body.validator, response) == Ok(Audience::Everyone)
    }

    /// Returns the approximate memory of the record.
    pub fn memory_bytes(&self) -> usize {
        /// A slot of a `HeaderMap`, and the allocations of a header apart from its text.
        const SLOT_BYTES: usize = 112;
        const HEADER_BYTES: usize = 24;
        let texts = self.headers.iter().map(|(name, value)| HEADER_BYTES + name.as_str().len() + value.len());
        let headers = self.headers.capacity() * SLOT_BYTES + texts.sum::<usize>();
        let accepted = self.accepted.as_ref().map_or(0, HeaderValue::len);
        let base = self.base.as_ref().map_or(0, |base| base.node.len() + base.front.len());
        let names = self.object.name.as_bytes().len() + self.variant.len();
        size_of::<Self>() + base + names + accepted + headers + self.confirmations.memory_bytes()
    }

    /// Returns the freshness lifetime that was left when the response was cached.
    pub(crate) fn lifetime(&self) -> Duration {
        fields::lifetime(&self.headers).unwrap_or_default().saturating_sub(fields::age(&self.headers))
    }

    /// Whether the record says this already, or so nearly that it is not worth a write.
    pub fn has_access(&self, access: Access) -> bool {
        match (access, self.freshness) {
            (Access::Private, _) => !self.is_public,
            (Access::Withdrawn, _) => !self.is_public && self.confirmations.is_empty(),
            (Access::Public(Some(newer)), Some(own)) => self.is_public && own.can_stand_for(newer),
            (Access::Public(newer), own) => self.is_public && newer == own,
        }
    }

    /// Returns the record with this access. It stays the same one if it [has](Self::has_access) that.
    pub fn with_access(mut self: Arc<Self>, access: Access) -> Arc<Self> {
        if !self.has_access(access) {
            let record = Arc::make_mut(&mut self);
            (record.is_public, record.freshness) = match access {
                Access::Private | Access::Withdrawn => (false, None),
                Access::Public(freshness) => (true, freshness),
            };
            if access == Access::Withdrawn {
                record.confirmations = Confirmations::default();
            }
        }
        self
    }

    /// Returns the record with the `Cache-Control` of a revalidation (RFC 9111, section 4.3.4). `None` if that is not worth a write:
    /// it has the same directives, and at least half of the lifetime. Some origins count `max-age` down.
    pub fn with_cache_control(&self, response: &HeaderMap) -> Option<Self> {
        fn directives(headers: &HeaderMap) -> impl Iterator<Item = &str> {
            words(headers, header::CACHE_CONTROL).filter_map(|word| word.split('=').next())
        }
        let told = response.get_all(header::CACHE_CONTROL);
        if !response.contains_key(header::CACHE_CONTROL)
            || told == self.headers.get_all(header::CACHE_CONTROL)
        {
            return None;
        }
        let half_lifetime = fields::lifetime(&self.headers).map(|lifetime| lifetime / 2);
        if directives(response).eq(directives(&self.headers)) && fields::lifetime(response) >= half_lifetime {
            return None;
        }
        let mut record = self.clone();
        record.headers.remove(header::CACHE_CONTROL);
        for value in told {
            record.headers.append(header::CACHE_CONTROL, copy(value).ok()?);
        }
        Some(record)
    }

    /// Returns the record with further headers. `None` if they are too long, or would give the stored body another validator.
    pub(crate) fn with_headers(&self, added: &HeaderMap) -> Option<Self> {
        let mut record = self.clone();
        for (name, value) in added {
            record.headers.append(name, copy(value).ok()?);
        }
        let body = stored::body_of(&record.headers, self.body.validator == Validator::Weak)?;
        (body == self.body && !are_too_long(&record.headers)).then_some(record)
    }

    /// Whether a request for the whole body wants checksums of S3 that the headers may lack.
    pub(crate) fn lacks_checksums(&self, request: &HeaderMap) -> bool {
        !self.has_checksums && vendor::wants_checksums(request)
    }

    /// Whether the origin can confirm this version without sending it again.
    pub fn has_validator(&self) -> bool {
        self.body.validator != Validator::Weak
            || self.headers.contains_key(header::ETAG)
            || settled_time(&self.headers).is_some()
    }

    /// Whether the request's `If-Match` and `If-Range` allow this version.
    pub(crate) fn meets_conditions(&self, request: &HeaderMap) -> bool {
        let [tag, time] = [header::ETAG, header::LAST_MODIFIED].map(|name| self.headers.get(name));
        (!request.contains_key(header::IF_MATCH) || self.is_listed(request, header::IF_MATCH))
            && request.get(header::IF_RANGE).is_none_or(|known| [tag, time].contains(&Some(known)))
    }

    /// Whether the client has this version already.
    pub fn is_known_to(&self, request: &HeaderMap) -> bool {
        let since = request.get(header::IF_MODIFIED_SINCE);
        let has_same_time = since.is_some()
            && !request.contains_key(header::IF_NONE_MATCH)
            && since == settled_time(&self.headers);
        self.status == StatusCode::OK && (has_same_time || self.is_listed(request, header::IF_NONE_MATCH))
    }

    /// Whether the request's `If-Match` names this version, and no other.
    pub(crate) fn is_demanded_by(&self, request: &HeaderMap) -> bool {
        let own = self.headers.get(header::ETAG).map(|tag| bare_tag(tag.as_bytes()));
        own.is_some() && words(request, header::IF_MATCH).map(|tag| bare_tag(tag.as_bytes())).eq(own)
    }

    /// Whether a list of `ETag`s has that of this version. Hadoop's S3A sends them without quotes.
    fn is_listed(&self, request: &HeaderMap, list: HeaderName) -> bool {
        let own = self.headers.get(header::ETAG).map(|tag| bare_tag(tag.as_bytes()));
        words(request, list).any(|tag| tag == "*" || Some(bare_tag(tag.as_bytes())) == own)
    }

    /// Whether a response with a body has this version. A login page with status 200 has another validator or length.
    pub fn has_body_of(&self, status: StatusCode, response: &HeaderMap) -> bool {
        Part::of(status, response).is_ok_and(|part| part.body == self.body)
    }

    /// Whether the validators in a 304 are those of this version.
    pub(crate) fn has_validators_of(&self, response: &HeaderMap) -> bool {
        let tags = self.headers.get(header::ETAG).zip(response.get(header::ETAG));
        tags.is_none_or(|(own, told)| bare_tag(own.as_bytes()) == bare_tag(told.as_bytes()))
            && self.body.digest().is_none_or(|own| Sha256::of(response).is_none_or(|told| told == own))
    }

    /// Whether a response has another `Last-Modified`. S3 keeps the `ETag` of an object whose type or metadata are changed.
    pub(crate) fn is_touched(&self, response: &HeaderMap) -> bool {
        let times = self.headers.get(header::LAST_MODIFIED).zip(response.get(header::LAST_MODIFIED));
        times.is_some_and(|(own, told)| own != told)
    }

    /// Whether a response has another `ETag` for the same digest, as it does after the same bytes were uploaded again.
    pub(crate) fn is_retagged(&self, response: &HeaderMap) -> bool {
        let tags = self.headers.get(header::ETAG).zip(response.get(header::ETAG));
        self.body.digest().is_some()
            && tags.is_some_and(|(own, told)| bare_tag(own.as_bytes()) != bare_tag(told.as_bytes()))
    }

    /// Returns the record that is to replace `known`, or `known` itself if this one has nothing new.
    ///
    /// The same version keeps its object, whose name may come from an earlier release. It also stays public when a client with
    /// credentials reads it.
    pub fn succeeding(mut self, known: Option<&Arc<Self>>) -> Arc<Self> {
        let is_same_version = |known: &&Arc<Self>| {
            let is_same = |name| self.headers.get(name) == known.headers.get(name);
            self.body == known.body
                && self.is_same_variant(known)
                && (self.body.validator != Validator::Weak
                    || (self.status, &self.object) == (known.status, &known.object)
                        && ["etag", "link", "location", "x-repo-commit"].into_iter().all(is_same))
        };
        let Some(known) = known.filter(is_same_version) else { return Arc::new(self) };
        let has_lost_lifetime = self.body.validator == Validator::Weak
            && known.headers.contains_key(header::CACHE_CONTROL)
            && !self.headers.contains_key(header::CACHE_CONTROL);
        if known.is_public >= self.is_public
            && !has_lost_lifetime
            && known.has_checksums >= self.has_checksums
            && !known.is_touched(&self.headers)
            && !known.is_retagged(&self.headers)
        {
            return Arc::clone(known);
        }
        (self.object, self.is_public) = (known.object.clone(), self.is_public || known.is_public);
        self.confirmations = known.confirmations.clone();
        Arc::new(self)
    }

    /// Whether this record, made for `request`, replaces an `older` one of the same URL.
    pub fn replaces(&self, older: &Self, request: &Request) -> bool {
        self.is_same_variant(older) || older.is_variant_for(request)
    }

    /// Whether two records of a URL are for the same requests, so that the newer one replaces the other.
    pub fn is_same_variant(&self, other: &Self) -> bool {
        (self.audience, &self.variant) == (other.audience, &other.variant)
    }

    /// Returns the headers of a response from the cache. `fresh` has those that the origin has just sent for this client.
    pub fn response(&self, range: Option<&Range<u64>>, fresh: &HeaderMap) -> HeaderMap {
        let is_renewed = |name: &HeaderName| {
            !matches!(
                name.as_str(),
                "content-encoding" | "content-length" | "content-range" | "content-type" | "etag"
            ) && !begins_with(name, &CHECKSUMS)
                && !describes_status(name)
        };
        let stays = |name: &HeaderName| {
            !(name == header::AGE
                || fresh.contains_key(name) && is_renewed(name)
                || range.is_some() && begins_with(name, &CHECKSUMS))
        };
        let stored = self.headers.iter().filter(|(name, _)| stays(name));
        let all = stored.chain(fresh.iter().filter(|(name, _)| is_renewed(name)));
        let mut headers = HeaderMap::with_capacity(self.headers.len() + fresh.len() + fields::ADDED);
        // The server adds the present date. A peer needs the origin's, to see that `Last-Modified` is settled.
        let has_date = matches!(self.body.validator, Validator::Modified(_));
        for (name, value) in all.filter(|(name, _)| has_date || *name != header::DATE) {
            headers.append(name, value.clone());
        }
        if self.body.validator != Validator::Weak {
            headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
        }
        if let Some(range) = range
            && let Ok(stated) = ContentRange::bytes(range.clone(), self.body.length)
        {
            headers.typed_insert(stated);
            headers.insert(header::CONTENT_LENGTH, (range.end - range.start).into());
        }
        headers
    }
}

/// Returns the prefix of the names of all records of a URL.
///
/// # Errors
/// If the URL's name is nearly as long as names may be.
pub fn prefix(key: &Name) -> Result<Name, NameError> {
    key.as_name().child(Component::typed(ComponentType::KEYWORD, b"record")?)
}

/// Returns the object for a body. Its name differs from all that records of format 0 gave, whose objects may have another audience.
fn object(
    key: &Name,
    body: &Body,
    audience: Audience,
    variant: &[u8],
    content: &[u8],
) -> Result<Object, Reason> {
    let audience = if audience == Audience::Everyone { b"E" } else { b"U" };
    // Variants with the same digest have the same bytes.
    let variant = if matches!(body.validator, Validator::Digest(_)) { &[] } else { variant };
    let digest = Digest::of(&[audience, &body.identity()[..], variant, content].concat());
    let version = digest.as_bytes().first_chunk().map_or(0, |first| u64::from_le_bytes(*first));
    let name = key.as_name().numbered(ComponentType::VERSION, version).map_err(|_| Reason::LargeHeaders)?;
    Ok(Object { name, length: body.length })
}

/// Copies a header value. The original points into the read buffer of a connection, and would keep all of it alive.
fn copy(value: &HeaderValue) -> Result<HeaderValue, Reason> {
    HeaderValue::from_bytes(value.as_bytes()).map_err(|_| Reason::Inconsistent)
}

/// Whether a header describes the status of its own response, as Azure's `x-ms-error-code: ConditionNotMet` does in a 304.
fn describes_status(name: &HeaderName) -> bool {
    let name = name.as_str();
    // The owner of an object chooses the names of its metadata.
    STATUS_HEADERS.contains(&name) || name.contains("error") && !name.contains("-meta-")
}

fn are_too_long(headers: &HeaderMap) -> bool {
    let counted = headers.iter().filter(|(name, _)| *name != fields::SPELLING);
    counted.map(|(name, value)| name.as_str().len() + value.len()).sum::<usize>() > MAX_HEADERS
}

fn base(request: &Request) -> Base {
    Base { node: request.node.clone(), front: request.front.clone() }
}

pub(crate) fn begins_with(name: &HeaderName, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| name.as_str().starts_with(prefix))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::decision::{self, Probe};
    use crate::fields::tests::headers;
    use crate::request::tests::request;

    pub(crate) const LENGTH: (&str, &str) = ("content-length", "3000000");
    pub(crate) const TAG: (&str, &str) = ("etag", "\"a\"");

    /// Returns the record of a whole response with `LENGTH`, `TAG` and further `fields`.
    pub(crate) fn record(request: &Request, fields: &[(&str, &str)]) -> Record {
        let response = headers(&[&[LENGTH, TAG], fields].concat());
        let body = Part::of(StatusCode::OK, &response).unwrap().body;
        Record::new(request, body, StatusCode::OK, &response).unwrap()
    }

    #[test]
    fn a_response_has_the_newest_headers_and_none_of_another_client_or_range() {
        let kind = ("content-type", "a/b");
        let sum = ("x-amz-checksum-crc32", "a");
        let ranges = ("accept-ranges", "bytes");
        let record = record(&request("", "/a", &[]), &[kind, sum, ("x-commit", "1"), ("age", "5")]);
        let fresh = headers(&[
            ("x-commit", "2"),
            ("content-type", "text/html"),
            ("content-length", "0"),
            (sum.0, "b"),
        ]);
        assert_eq!(
            record.response(None, &fresh),
            headers(&[LENGTH, TAG, kind, sum, ("x-commit", "2"), ranges])
        );
        let part = [
            ("content-length", "2"),
            ("content-range", "bytes 1-2/3000000"),
            TAG,
            kind,
            ("x-commit", "2"),
            ranges,
        ];
        assert_eq!(record.response(Some(&(1..3)), &fresh), headers(&part));
    }

    #[test]
    fn a_response_has_no_header_that_describes_a_304() {
        let request = request("", "/a", &[]);
        let metadata = ("x-ms-meta-error", "1");
        let expected = headers(&[LENGTH, TAG, metadata, ("accept-ranges", "bytes")]);
        for name in ["x-ms-error-code", "x-amz-error-message", "x-minio-error-desc", "x-oss-ec", "status"] {
            let fresh = headers(&[(name, "304"), metadata]);
            assert_eq!(record(&request, &[metadata]).response(None, &fresh), expected, "{name}");
        }
        let stored = record(&request, &[metadata, ("x-ms-error-code", "ConditionNotMet")]).encode();
        assert_eq!(Record::decode(&stored).unwrap().response(None, &HeaderMap::new()), expected);
    }

    #[test]
    fn a_new_record_equals_its_stored_form_and_shares_no_bytes_with_the_response() {
        let request = request("", "/a", &[("accept-encoding", "gzip")]);
        let response = headers(&[LENGTH, TAG, ("content-encoding", "gzip"), ("x-a", "1"), ("x-a", "2")]);
        let strong = Part::of(StatusCode::OK, &response).unwrap().body;
        let weak = Body { validator: Validator::Weak, ..strong.clone() };
        let address = |value: &HeaderValue| value.as_bytes().as_ptr();
        let originals: Vec<_> = response.values().chain(request.headers.values()).map(address).collect();
        for (body, status) in [(strong, StatusCode::OK), (weak, StatusCode::NOT_FOUND)] {
            let record = Record::new(&request, body, status, &response).unwrap();
            assert_eq!(record.status, status);
            assert_eq!(Record::decode(&record.encode()).unwrap(), record);
            let mut values = record.headers.values().chain(&record.accepted).chain(&record.body.encoding);
            assert!(values.all(|value| !originals.contains(&address(value))));
        }
    }

    #[test]
    fn users_share_neither_their_own_bodies_nor_their_own_headers() {
        let [alice, bob] = ["alice", "bob"].map(|user| request("", "/a", &[("authorization", user)]));
        let secret = ("x-auth-token", "a");
        let public = ("cache-control", "public");
        for (fields, is_shared) in [
            ([secret, public], true),
            ([secret, ("age", "1")], false),
            ([public, ("vary", "Authorization")], false),
        ] {
            let [hers, his] = [&alice, &bob].map(|user| record(user, &fields));
            assert!(hers.is_variant_for(&alice) && !hers.headers.contains_key(secret.0));
            assert_eq!([hers.is_variant_for(&bob), hers.object == his.object], [is_shared; 2], "{fields:?}");
            assert_eq!(hers.is_variant_for(&request("", "/a", &[])), is_shared);
        }
    }

    #[test]
    fn a_body_that_the_operator_shared_is_private_again_without_that_setting() {
        let mut alice = request("", "/a", &[("authorization", "alice")]);
        Arc::make_mut(&mut alice.rules).shared = true;
        let hers = record(&alice, &[]);
        let anonymous = request("", "/a", &[]);
        assert!(!hers.is_variant_for(&anonymous));
        assert_ne!(hers.object, record(&anonymous, &[]).object);
    }

    #[test]
    fn a_client_gets_only_encodings_and_manifests_that_it_accepts() {
        let packed =
            record(&request("", "/a", &[("accept-encoding", "gzip")]), &[("content-encoding", "gzip")]);
        let fits = |offer| packed.is_variant_for(&request("", "/a", &[("accept-encoding", offer)]));
        assert_eq!(["br, gzip;q=0.5", "gzip;q=0", "identity"].map(fits), [true, false, false]);
        let pull = |kinds| request("registry", "/v2/a/manifests/1", &[("accept", kinds)]);
        let list = record(&pull("application/vnd.list"), &[("content-type", "application/vnd.list")]);
        assert_eq!(
            ["application/vnd.one, application/vnd.list", "*/*", "application/vnd.one"]
                .map(|kinds| list.is_variant_for(&pull(kinds))),
            [true, true, false]
        );
    }

    #[test]
    fn a_body_with_a_digest_follows_vary_unless_its_url_names_the_digest() {
        let fields =
            [("vary", "Accept"), ("repr-digest", "sha-256=:AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=:")];
        let manifest = format!("/v2/a/manifests/sha256:{}", "0".repeat(64));
        for (kind, path, is_shared) in [("", "/a", false), ("registry", &*manifest, true)] {
            let [json, html] = ["application/json", "text/html"]
                .map(|accepted| request(kind, path, &[("accept", accepted)]));
            let cached = record(&json, &fields);
            assert!(cached.body.digest().is_some() && cached.is_variant_for(&json));
            assert_eq!(cached.is_variant_for(&html), is_shared, "{path}");
            assert_eq!(cached.object, record(&html, &fields).object);
        }
    }

    fn index(request: &Request, fields: &[(&str, &str)]) -> Arc<Record> {
        let body = Body { validator: Validator::Weak, length: 0, encoding: None };
        Arc::new(Record::new(request, body, StatusCode::OK, &headers(fields)).unwrap())
    }

    #[test]
    fn a_stored_index_whose_etag_has_no_quotes_stays_an_index() {
        let record = index(&request("packages", "/a.whl", &[]), &[("etag", &"a".repeat(40))]);
        assert_eq!(Record::decode(&record.encode()).unwrap(), *record);
    }

    /// Returns a page as version 0.4.0 stored it.
    fn former_page(request: &Request, form: fn(&Request) -> String) -> Record {
        let mut record = Record::clone(&index(request, &[]));
        record.variant = sharing::variant(
            request,
            &Validator::Weak,
            record.audience,
            &record.headers,
            Some(form(request)),
        );
        if request.has_links() {
            record.base = None;
        }
        record
    }

    #[test]
    fn the_pages_of_earlier_releases_still_serve() {
        let page = request("packages", "/a/", &[]);
        let former = former_page(&page, earlier::rewritten_form);
        assert!(former.is_variant_for(&page) && former.is_rewritten(&page));
        assert!(!former.is_variant_for(&Request { node: "http://other".into(), ..page.clone() }));
        assert!(index(&page, &[]).replaces(&former, &page));
        let mut stored = former.clone();
        stored.body.length = 100;
        let selection = decision::select(&page, &Arc::new(stored)).unwrap();
        assert_eq!(decision::probe(&page, &selection), Probe::Conditional, "it is not fetched again");
        let listing = request("huggingface", "/api/models/a/b/tree/main", &[]);
        assert!(former_page(&listing, earlier::hidden_keys_form).is_variant_for(&listing));
    }

    #[test]
    fn a_file_that_was_cached_as_a_page_is_fetched_again() {
        let file = request("huggingface", "/api/resolve-cache/models/a/b/c0/tree/rows.json", &[]);
        let mut page = file.clone();
        Arc::make_mut(&mut page.rules).rewrite.retain(|pattern| !pattern.starts_with('!'));
        let former = former_page(&page, earlier::rewritten_form);
        assert!(former.is_variant_for(&page) && !former.is_variant_for(&file));
    }

    #[test]
    fn an_index_serves_clients_at_any_address_of_the_node() {
        let elsewhere = |path| Request {
            node: "https://other".into(),
            front: String::new(),
            ..request("packages", path, &[])
        };
        assert!(index(&request("packages", "/a/", &[]), &[]).is_variant_for(&elsewhere("/a/")));
        let links = [("location", "/web/b"), ("link", "<http://node/web/c>, <http://node2/web/d>")];
        let record = index(&request("packages", "/a", &[]), &links).rebased(&elsewhere("/a"));
        assert!(record.is_variant_for(&elsewhere("/a")));
        assert_eq!(record.headers["location"], "/b");
        assert_eq!(record.headers["link"], "<https://other/c>, <http://node2/web/d>");
    }
}
