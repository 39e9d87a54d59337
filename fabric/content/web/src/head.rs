//! Headers that an origin sends only for a `HEAD`. RFC 9110, section 9.3.2, merely recommends the same ones for a `GET`.
//!
//! A record without the headers that a client needs answers no `HEAD`. The origin's response then completes it (RFC 9111, section 4.3.5).

use headers::{ContentLength, HeaderMapExt as _};
use http::{HeaderMap, Method, StatusCode, header};

use crate::body::Validator;
use crate::hub::{COMMIT, Kind, Resource};
use crate::record::begins_with;
use crate::registry::CONTENT_DIGEST;
use crate::rules::LINKED_TAG;
use crate::{Record, Request, fields, immutable};

/// Prefixes of the headers that a record takes from a `HEAD`.
const METADATA: [&str; 8] = [
    COMMIT,
    CONTENT_DIGEST,
    "etag",
    "last-modified",
    "x-amz-meta-",
    "x-goog-meta-",
    "x-linked-",
    "x-ms-meta-",
];

/// Whether the request is a `HEAD`, and a response lacks a header that its client needs.
pub fn lacks_headers(request: &Request, status: StatusCode, response: &HeaderMap) -> bool {
    if request.method != Method::HEAD || status != StatusCode::OK {
        return false;
    }
    let has = |name: &str| response.contains_key(name);
    if Resource::of(request).is_some_and(|resource| resource.kind == Kind::File) {
        return !(has(COMMIT) && (has("etag") || has(LINKED_TAG)));
    }
    // `aws s3 cp` reads both. Only the clients of object stores need their own `Host`.
    request.rules.host_of_client && !(has("etag") && has("last-modified"))
}

/// Returns a record with the metadata that it lacks, if the response to a `HEAD` has some for the same body.
pub fn complete(
    request: &Request,
    record: &Record,
    status: StatusCode,
    response: &HeaderMap,
) -> Option<Record> {
    if request.method != Method::HEAD || status != StatusCode::OK || record.status != StatusCode::OK {
        return None;
    }
    let added =
        fields::only(response, |name, _| begins_with(name, &METADATA) && !record.headers.contains_key(name));
    if added.is_empty() || !describes(request, record, response) {
        return None;
    }
    record.with_headers(&added)
}

/// Whether the response to a `HEAD` is about the body of a record.
fn describes(request: &Request, record: &Record, response: &HeaderMap) -> bool {
    if record.body.validator != Validator::Weak {
        return record.has_body_of(StatusCode::OK, response);
    }
    // Without a validator, only the URL can show that the version is the same.
    immutable::is_immutable(request)
        && record.has_validators_of(response)
        && response.typed_get() == Some(ContentLength(record.body.length))
        && response.get(header::CONTENT_ENCODING) == record.body.encoding.as_ref()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fields::tests::headers;
    use crate::record::tests::{LENGTH, TAG, record};
    use crate::request::tests::request;

    #[test]
    fn a_record_takes_missing_metadata_only_from_a_head_of_the_same_body() {
        for (kind, needed) in [("huggingface", COMMIT), ("s3", "last-modified")] {
            let get = request(kind, "/a/b/resolve/main/c", &[]);
            let head = Request { method: Method::HEAD, ..get.clone() };
            let old = record(&get, &[]);
            assert!(lacks_headers(&head, old.status, &old.headers));
            assert!(!lacks_headers(&get, old.status, &old.headers));

            let after = |length, tag| {
                let response =
                    headers(&[length, tag, (needed, "1"), ("x-amz-meta-a", "1"), ("x-token", "1")]);
                complete(&head, &old, StatusCode::OK, &response)
            };
            assert_eq!(after(LENGTH, ("etag", "\"other\"")), None);
            assert_eq!(after(("content-length", "1"), TAG), None);
            let new = after(LENGTH, TAG).unwrap();
            assert!(!lacks_headers(&head, new.status, &new.headers));
            assert!(new.headers.contains_key("x-amz-meta-a") && !new.headers.contains_key("x-token"));
            assert_eq!(Record::decode(&new.encode()).unwrap(), new);
        }
    }
}
