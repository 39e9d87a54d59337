//! The stored description of a URL, and whether a reply permits its copy.
//!
//! A record lies in the store as a chunk of its own: `URL/32=record/v=TIME`. So it is there after a restart, and the directory tells
//! which nodes have read the URL. An old record does no harm, because the origin is asked before a copy is used.

use std::ops::Range;

use fabric_content::Object;
use fabric_content::chunk::CHUNK_LEN;
use http::StatusCode;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use naming::component::ComponentType;
use naming::{Component, Name, NameError, NameRef};
use prost::Message;

use crate::Sha256;
use crate::body::{Body, Part, is_cut};
use crate::fields::{self, Field, has_directive, only};

/// Fields of a reply that are for its reader alone.
const OF_READER: [HeaderName; 5] =
    [header::AGE, header::LINK, header::LOCATION, header::SET_COOKIE, header::WWW_AUTHENTICATE];
/// Beginnings of the names of fields that describe the bytes of one reply. They are wrong for another range.
const OF_BYTES: [&str; 5] =
    ["content-digest", "content-length", "content-md5", "content-range", "x-amz-checksum-"];
/// Beginnings of the names of fields that describe a body. Any other field in the reply to a login may be a secret of that reader.
const OF_BODY: [&str; 15] = [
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
/// Bytes of header fields in a record, at most. Bodies with more are only relayed.
const MAX_FIELDS: usize = 8 << 10;
/// The shortest range that is kept as an object of its own. Scattered small reads would fill the directory.
const MIN_EXTENT: u64 = 64 << 10;

/// The last body of a URL, with the fields of its reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The body.
    pub body: Body,
    /// The object with the body's bytes.
    pub object: Object,
    /// Whether the origin gave the body to a client without credentials.
    pub is_open: bool,
    headers: HeaderMap,
    /// `Accept-Encoding` of the request, if the body is encoded.
    accepted: Option<HeaderValue>,
    /// The [variant](Body::variant) of the request.
    variant: Vec<u8>,
}

/// An object with the bytes of a body from `offset` on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Extent {
    /// The object.
    pub object: Object,
    /// The position of the object's first byte in the body.
    pub offset: u64,
}

/// A record as it is stored.
#[derive(Clone, PartialEq, Message)]
struct Stored {
    #[prost(bytes = "vec", tag = "1")]
    object: Vec<u8>,
    /// The fields of a reply with the whole body.
    #[prost(message, repeated, tag = "2")]
    fields: Vec<Field>,
    #[prost(bytes = "vec", optional, tag = "3")]
    accepted: Option<Vec<u8>>,
    #[prost(bool, tag = "4")]
    is_open: bool,
    #[prost(bytes = "vec", tag = "5")]
    variant: Vec<u8>,
}

impl Record {
    /// Makes a record of a reply. `None` if its fields are too long to be kept.
    pub fn new(url: &Name, body: Body, request: &HeaderMap, query: &str, reply: &HeaderMap) -> Option<Self> {
        let (is_anonymous, variant) = (fields::is_anonymous(request), body.variant(request, query, reply));
        let is_for_all = |name: &HeaderName| {
            if is_anonymous { !OF_READER.contains(name) } else { begins_with(name, &OF_BODY) }
        };
        let mut headers = only(reply, |name, _| is_for_all(name) && !begins_with(name, &OF_BYTES));
        headers.insert(header::CONTENT_LENGTH, body.length.into());
        let size: usize = headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
        let object = Object { name: body.name(url, &variant).ok()?, length: body.length };
        let accepted = body.encoding.as_ref().and(request.get(header::ACCEPT_ENCODING)).cloned();
        let record = Self { body, object, headers, accepted, variant, is_open: false };
        // A decoded record has its own memory. The fields of a reply would keep the connection's whole buffer alive.
        (size <= MAX_FIELDS).then(|| Self::decode(&record.encode()))?
    }

    /// Returns a record for another URL that is said to have the same digest. It has none of this URL's fields.
    pub fn at(&self, url: &Name) -> Option<Self> {
        let mut headers = HeaderMap::new();
        self.body.digest().filter(|_| self.body.encoding.is_none())?.set(&mut headers);
        Self::new(url, self.body.clone(), &HeaderMap::new(), "", &headers)
    }

    /// Whether the body is the answer to a request: the client understands its encoding, and wants no other version or variant.
    pub fn answers(&self, request: &HeaderMap, query: &str) -> bool {
        let holds = |name| request.get(name).is_none_or(|tag| Some(tag) == self.headers.get(header::ETAG));
        (self.body.encoding.is_none() || request.get(header::ACCEPT_ENCODING) == self.accepted.as_ref())
            && self.body.variant(request, query, &self.headers) == self.variant
            && holds(header::IF_MATCH)
            && holds(header::IF_RANGE)
            && !request.contains_key(header::IF_UNMODIFIED_SINCE)
    }

    /// Makes a `GET` a question with a short answer: does this client get this body?
    ///
    /// Some origins ignore conditions. They send one byte because of the range, unless the request `fixes_range`. A client's own conditions
    /// stay, and a 304 is then about the client's copy.
    pub fn ask(&self, request: &mut HeaderMap, fixes_range: bool) {
        if let Some(tag) = self.headers.get(header::ETAG).filter(|_| !fields::revalidates(request)) {
            request.insert(header::IF_NONE_MATCH, tag.clone());
        }
        if !fixes_range {
            request.insert(header::RANGE, HeaderValue::from_static("bytes=0-0"));
        }
    }

    /// Returns a second question, if the reply to the first one does not settle what the client's `request` would get.
    pub fn ask_again(
        &self,
        request: &HeaderMap,
        fixes_range: bool,
        status: StatusCode,
        reply: &HeaderMap,
    ) -> Option<HeaderMap> {
        if status == StatusCode::NOT_MODIFIED && !fields::revalidates(request) && self.is_touched(reply) {
            // A 304 does not have the new fields.
            let mut question = request.clone();
            self.ask(&mut question, fixes_range);
            question.remove(header::IF_NONE_MATCH);
            return Some(question);
        }
        // The origin may refuse only the fields that the node has added, for example because the client's signature covers them.
        let is_refused = matches!(status.as_u16(), 400 | 403 | 405 | 406 | 412 | 500 | 501);
        (is_refused || status == StatusCode::OK && is_cut(reply)).then(|| request.clone())
    }

    /// Whether a reply has another `Last-Modified`. S3 keeps the `ETag` of an object whose type or metadata are changed.
    pub fn is_touched(&self, reply: &HeaderMap) -> bool {
        let times = self.headers.get(header::LAST_MODIFIED).zip(reply.get(header::LAST_MODIFIED));
        times.is_some_and(|(own, told)| own != told)
    }

    /// Whether this record stays in place of a newer one. An open record also outlasts the variant of a client with credentials: it is the
    /// only one that serves while the origin is away.
    pub fn covers(&self, newer: &Self) -> bool {
        let is_same = self.object == newer.object && self.is_open >= newer.is_open;
        let is_personal_variant = self.is_open && !newer.is_open && self.body == newer.body;
        (is_same || is_personal_variant) && !self.is_touched(&newer.headers)
    }

    /// Whether the reply to a question says that the client may have this body, and that it is still the same. A page with status
    /// 200, such as a login page, is no permission.
    pub fn is_permitted(&self, status: StatusCode, reply: &HeaderMap) -> bool {
        if status == StatusCode::NOT_MODIFIED {
            let Some(tag) = self.headers.get(header::ETAG) else { return false };
            return reply.get(header::ETAG).is_none_or(|other| weak(other) == weak(tag))
                && Sha256::of(reply).zip(self.body.digest()).is_none_or(|(told, own)| told == own);
        }
        Part::of(status, reply).is_some_and(|part| part.body == self.body)
    }

    /// Whether clients without credentials get the body while the origin is away.
    pub fn outlives_origin(&self) -> bool {
        self.is_open
            && !has_directive(&self.headers, &["must-revalidate", "no-cache", "private", "proxy-revalidate"])
    }

    /// Returns the fields of a reply with the whole copy. `fresh` has those that the origin has just sent for this client.
    pub fn reply(&self, fresh: &HeaderMap) -> HeaderMap {
        let of_body = [header::CONTENT_TYPE, header::CONTENT_ENCODING, header::ETAG];
        let is_renewed = |name: &HeaderName| !of_body.contains(name) && !begins_with(name, &OF_BYTES);
        let kept = self.headers.iter().filter(|(name, _)| !(fresh.contains_key(*name) && is_renewed(name)));
        let all = kept.chain(fresh.iter().filter(|(name, _)| is_renewed(name)));
        let mut headers = HeaderMap::with_capacity(self.headers.len() + fresh.len());
        for (name, value) in all.filter(|(name, _)| *name != header::DATE) {
            headers.append(name, value.clone());
        }
        headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
        headers
    }

    /// Returns the object with the whole body.
    pub fn whole(&self) -> Extent {
        Extent { object: self.object.clone(), offset: 0 }
    }

    /// Returns the object that keeps the reply with a range. `None` if the range is too short to be kept.
    ///
    /// A range that begins or ends inside a chunk cannot fill that chunk, and a signed range cannot be widened. So it is an object of
    /// its own, which serves readers of the same range.
    pub fn extent(&self, range: &Range<u64>) -> Option<Extent> {
        if [range.start, range.end].iter().all(|at| at.is_multiple_of(CHUNK_LEN) || *at == self.body.length) {
            return Some(self.whole());
        }
        let bytes = format!("{}-{}", range.start, range.end);
        let name = self.object.name.as_name().child(Component::generic(bytes.as_bytes())).ok()?;
        let length = range.end - range.start;
        (length >= MIN_EXTENT).then_some(Extent { object: Object { name, length }, offset: range.start })
    }

    /// Encodes the record.
    pub fn encode(&self) -> Vec<u8> {
        let stored = Stored {
            object: self.object.name.as_bytes().to_vec(),
            fields: fields::encode(&self.headers),
            accepted: self.accepted.as_ref().map(|value| value.as_bytes().to_vec()),
            is_open: self.is_open,
            variant: self.variant.clone(),
        };
        stored.encode_to_vec()
    }

    /// Decodes a record. `None` if it is damaged.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let stored = Stored::decode(bytes).ok()?;
        let headers = fields::decode(stored.fields)?;
        let body = Part::of(StatusCode::OK, &headers)?.body;
        let object =
            Object { name: NameRef::from_bytes(&stored.object).ok()?.to_name(), length: body.length };
        let accepted = stored.accepted.map(HeaderValue::try_from).transpose().ok()?;
        Some(Self { body, object, headers, accepted, is_open: stored.is_open, variant: stored.variant })
    }
}

/// Returns the prefix of the names of all records of a URL.
///
/// # Errors
/// If the URL's name is nearly as long as names may be.
pub fn prefix(url: &Name) -> Result<Name, NameError> {
    url.as_name().child(Component::typed(ComponentType::KEYWORD, b"record")?)
}

fn begins_with(name: &HeaderName, starts: &[&str]) -> bool {
    starts.iter().any(|start| name.as_str().starts_with(start))
}

fn weak(tag: &HeaderValue) -> &[u8] {
    tag.as_bytes().strip_prefix(b"W/").unwrap_or(tag.as_bytes())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::fields::tests::headers;

    const LENGTH: (&str, &str) = ("content-length", "3000000");
    const TAG: (&str, &str) = ("etag", "\"a\"");

    fn record(fields: &[(&str, &str)]) -> Record {
        let reply = headers(&[&[LENGTH, TAG], fields].concat());
        let body = Part::of(StatusCode::OK, &reply).unwrap().body;
        Record::new(&"/web/host/a".parse().unwrap(), body, &HeaderMap::new(), "", &reply).unwrap()
    }

    #[test]
    fn a_copy_has_the_newest_fields_and_none_of_another_reader_or_range() {
        let kind = ("content-type", "a/b");
        let record = record(&[kind, ("x-commit", "1"), ("set-cookie", "a"), ("x-amz-checksum-crc32", "a")]);
        let fresh = headers(&[("x-commit", "2"), ("content-type", "text/html"), ("content-length", "0")]);
        assert_eq!(
            record.reply(&fresh),
            headers(&[LENGTH, TAG, kind, ("x-commit", "2"), ("accept-ranges", "bytes")])
        );
    }

    #[test]
    fn a_page_with_another_name_or_length_is_no_permission() {
        let permits = |status, fields: &[_]| record(&[]).is_permitted(status, &headers(fields));
        assert!(permits(StatusCode::NOT_MODIFIED, &[]));
        assert!(permits(StatusCode::NOT_MODIFIED, &[("etag", "W/\"a\"")]));
        assert!(permits(StatusCode::OK, &[LENGTH, TAG]));
        assert!(permits(StatusCode::PARTIAL_CONTENT, &[TAG, ("content-range", "bytes 0-0/3000000")]));
        assert!(!permits(StatusCode::NOT_MODIFIED, &[("etag", "\"b\"")]));
        assert!(!permits(StatusCode::OK, &[LENGTH]));
        assert!(!permits(StatusCode::OK, &[("content-length", "11"), TAG]));
        assert!(!permits(StatusCode::PARTIAL_CONTENT, &[TAG, ("content-range", "bytes 0-0/11")]));
        assert!(!permits(StatusCode::FOUND, &[LENGTH, TAG]));
        assert!(!permits(StatusCode::UNAUTHORIZED, &[LENGTH, TAG]));
    }

    #[test]
    fn requests_for_another_version_get_no_copy() {
        let answers = |field| record(&[]).answers(&headers(&[field]), "");
        assert!(answers(("range", "bytes=0-1")) && answers(("if-range", "\"a\"")));
        assert!(!answers(("if-range", "\"b\"")) && !answers(("if-match", "\"b\"")));
    }

    #[test]
    fn users_share_neither_their_own_bodies_nor_their_own_fields() {
        let [alice, bob] = ["alice", "bob"].map(|user| headers(&[("authorization", user)]));
        let rested =
            [("last-modified", "Tue, 14 Nov 2023 22:13:20 GMT"), ("date", "Wed, 15 Nov 2023 22:13:20 GMT")];
        for (fields, is_shared) in [
            ([TAG, ("x-auth-token", "a")], false),
            ([TAG, ("cache-control", "public")], true),
            ([TAG, ("vary", "Authorization")], false),
            (rested, false),
        ] {
            let reply = headers(&[LENGTH, fields[0], fields[1]]);
            let body = Part::of(StatusCode::OK, &reply).unwrap().body;
            let [hers, his] = [&alice, &bob]
                .map(|user| Record::new(&Name::root(), body.clone(), user, "", &reply).unwrap());
            assert!(hers.answers(&alice, "") && !hers.headers.contains_key("x-auth-token"));
            assert_eq!([hers.answers(&bob, ""), hers.object == his.object], [is_shared; 2], "{fields:?}");
        }
    }

    #[test]
    fn signed_queries_share_a_small_body_only_if_its_tag_can_be_a_digest() {
        for (tag, is_shared) in [("\"6553f100-20\"", false), ("\"900150983cd24fb0d6963f7d28e17f72\"", true)] {
            let (request, reply) = (HeaderMap::new(), headers(&[("content-length", "32"), ("etag", tag)]));
            let body = Part::of(StatusCode::OK, &reply).unwrap().body;
            let hers = Record::new(&Name::root(), body, &request, "sig=alice", &reply).unwrap();
            let answers = ["sig=alice", "sig=bob", ""].map(|query| hers.answers(&request, query));
            assert_eq!(answers, [true, is_shared, is_shared], "{tag}");
        }
    }

    #[test]
    fn only_bodies_for_everybody_outlive_their_origin() {
        let outlives = |field| Record { is_open: true, ..record(&[field]) }.outlives_origin();
        assert!(outlives(("vary", "Accept-Encoding")) && !record(&[]).outlives_origin());
        assert!(!outlives(("cache-control", "max-age=1, private")));
    }

    #[test]
    fn ranges_inside_chunks_are_objects_of_their_own() {
        let record = record(&[]);
        assert_eq!(record.extent(&(CHUNK_LEN..3_000_000)), Some(record.whole()));
        assert_eq!(record.extent(&(4..100)), None);
        let own = record.extent(&(4..2_000_000)).unwrap();
        assert_eq!((own.offset, own.object.length), (4, 1_999_996));
        assert_ne!(own.object.name, record.object.name);
    }

    proptest! {
        #[test]
        fn a_changed_record_is_a_record_or_none(at: prop::sample::Index, byte: u8) {
            let mut bytes = record(&[("content-encoding", "gzip")]).encode();
            *at.get_mut(&mut bytes) = byte;
            if let Some(record) = Record::decode(&bytes) {
                prop_assert_eq!(Record::decode(&record.encode()), Some(record));
            }
        }
    }
}
