//! Which requests of one client share a permission of the origin. It needs `remember_s`.

use std::time::Duration;

use http::{HeaderName, HeaderValue, header};
use naming::Digest;

use crate::Request;
use crate::fields::{directive, has_directive};

/// The initial size in bytes of the buffer in which a request is hashed.
const USUAL_REQUEST_BYTES: usize = 1024;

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
