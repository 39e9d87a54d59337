//! Which requests of one client share a permission of the origin, and the tables that remember such permissions.

mod downloads;
mod lists;
mod table;

use std::time::{Duration, SystemTime};

use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use naming::Digest;

use crate::decision::Selection;
use crate::fields::{self, directive, has_directive};
use crate::{Record, Request, Sha256, folder, outcome, vendor};
pub use downloads::Downloads;
pub use lists::Listed;
pub use table::{Permit, Permits, Reader, Stamp};

/// The initial size in bytes of the buffer in which a request is hashed.
const USUAL_REQUEST_BYTES: usize = 1024;

/// The files of a [scope] that need the same right.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// The blobs of a repository, or the files of a folder that need no KMS key.
    Plain,
    /// One manifest. Each counts alone, because a registry may block single images.
    Manifest(Sha256),
    /// The files that are encrypted with one KMS key, by the digest of its id.
    KmsKey(Digest),
}

impl Class {
    /// Returns the class of a record. `None` if its headers do not tell.
    fn of(request: &Request, record: &Record) -> Option<Self> {
        if request.manifest_of().is_some() {
            record.body.digest().map(Self::Manifest)
        } else if request.rules.is_registry {
            Some(Self::Plain)
        } else {
            Self::of_file(&record.headers)
        }
    }

    fn of_file(response: &HeaderMap) -> Option<Self> {
        if !vendor::needs_kms(response) {
            return Some(Self::Plain);
        }
        Some(Self::KmsKey(Digest::of(vendor::kms_key(response)?)))
    }
}

/// Returns a digest of the reader, and of the files that share its permission: a repository of a registry, or a [folder].
///
/// `connection` is the number of the client's connection, if the client is connected to this node. A folder needs it.
pub fn scope(request: &Request, connection: Option<u64>) -> Option<Digest> {
    if request.rules.is_registry {
        return request.repository_fingerprint();
    }
    folder::fingerprint(request, connection?)
}

/// Returns the classes of its [scope] that a reader may read, after the origin has confirmed a record with this response.
pub(crate) fn proven_classes(
    request: &Request,
    record: &Record,
    status: StatusCode,
    response: &HeaderMap,
) -> Vec<Class> {
    let Some(class) = Class::of(request, record) else { return Vec::new() };
    if request.rules.is_registry {
        return vec![class, Class::Plain];
    }
    let is_proven = match status {
        // A client that may not use a KMS key may still get a 304.
        StatusCode::NOT_MODIFIED => class == Class::Plain,
        StatusCode::OK | StatusCode::PARTIAL_CONTENT => Class::of_file(response) == Some(class),
        _ => false,
    };
    // An origin may answer a `HEAD` to clients that it gives no body.
    let is_get = request.method == Method::GET;
    // The origin may be another node, whose hit must not begin a new period.
    let is_new = !outcome::is_unconfirmed(response);
    if is_proven && is_get && is_new && is_reusable(response) { vec![class] } else { Vec::new() }
}

/// Returns the class for which a reader needs a permission in its [scope], to get a selection. `None` if no such permission suffices.
pub fn needed_class(request: &Request, selection: &Selection, now: SystemTime) -> Option<Class> {
    let record = &selection.record;
    let is_covered = if request.rules.is_registry {
        request.digest().is_some()
    } else {
        folder::is_confirmed(request, record, now) && has_all_headers(request, selection)
    };
    if is_covered && may_use(request) { Class::of(request, record) } else { None }
}

/// Whether a record's own headers can stand for those that the origin would send to this request.
fn has_all_headers(request: &Request, Selection { record, is_range, .. }: &Selection) -> bool {
    let is_head_of_range = request.method == Method::HEAD && fields::range(&request.headers).is_some();
    // A private record has no headers for CORS.
    !request.headers.contains_key(header::ORIGIN)
        && !is_head_of_range
        && (*is_range || !record.lacks_checksums(&request.headers))
        && is_reusable(&record.headers)
}

/// Whether a response may stand for later ones.
pub fn is_reusable(response: &HeaderMap) -> bool {
    !response.contains_key(header::SET_COOKIE) && !has_directive(response, &["no-cache", "no-store"])
}

/// Whether a request may be answered by a remembered permission. Otherwise it must reach the origin.
pub fn may_use(request: &Request) -> bool {
    !request.is_tag()
        && !has_directive(&request.headers, &["no-cache"])
        && directive(&request.headers, "max-age") != Some(Duration::ZERO)
}

/// Returns a digest of the URL and of the headers by which an origin may tell its readers apart. Ranges and conditions do not count.
///
/// A signature may cover the method and any header, so a signed request shares its key only with an equal one.
pub fn key(request: &Request) -> Digest {
    let mut lines = Vec::with_capacity(USUAL_REQUEST_BYTES);
    let is_signed = request.is_signed();
    let method = if is_signed { request.method.as_str() } else { "" };
    for text in [method, &request.node, &request.front, &request.path, request.query()] {
        lines.extend_from_slice(text.as_bytes());
        lines.push(b'\n');
    }
    let counts = |(name, _): &(&HeaderName, &HeaderValue)| {
        is_signed
            || request.may_be_credential(name)
            || matches!(**name, header::PRAGMA | header::REFERER | header::USER_AGENT)
            || name.as_str().starts_with("x-amz-")
    };
    for (name, value) in request.headers.iter().filter(counts) {
        for part in [name.as_str().as_bytes(), b":", value.as_bytes(), b"\n"] {
            lines.extend_from_slice(part);
        }
    }
    Digest::of(&lines)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::tests::request;

    #[test]
    fn only_unsigned_requests_of_the_same_reader_share_a_key() {
        let signature = "AWS4-HMAC-SHA256 Credential=alice/eu, SignedHeaders=range, Signature=1";
        for (login, differing, is_shared) in [
            ("Bearer alice", "range", true),
            ("Bearer alice", "x-ms-range", true),
            ("Bearer alice", "if-match", true),
            ("Bearer alice", "x-request-id", true),
            ("Bearer alice", "cookie", false),
            ("Bearer alice", "origin", false),
            ("Bearer alice", "referer", false),
            (signature, "range", false),
        ] {
            let [first, second] = ["1", "2"]
                .map(|value| key(&request("", "/a", &[("authorization", login), (differing, value)])));
            assert_eq!(first == second, is_shared, "{login}, {differing}");
        }
    }
}
