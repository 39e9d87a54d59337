//! Which clients may share a cached body (RFC 9111, sections 3.5 and 5.2.2.7).
//!
//! Revalidation shows that a client may read a body with the same validator. That need not be the same body: nginx makes its `ETag` of
//! time and length, so two users' files at one URL can have the same one.

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use naming::Digest;

use crate::body::Validator;
use crate::fields::{has_directive, is_marked_public, words};
use crate::name::is_signed;
use crate::{Reason, Request, vendor};

/// Headers in `Vary` that choose no other content. The encoding is a part of a body's identity.
const SAME_CONTENT: [&str; 4] =
    ["accept-encoding", "access-control-request-headers", "access-control-request-method", "origin"];

/// The clients that may get a cached body, each after its own revalidation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// All clients.
    Everyone,
    /// Clients with the same credentials. Anonymous clients count as one user.
    SameUser,
}

/// Returns the audience of a response.
///
/// # Errors
/// If the response is for one user, and the request does not tell users apart.
pub fn audience(request: &Request, validator: &Validator, response: &HeaderMap) -> Result<Audience, Reason> {
    if request.rules.shared || is_for_everyone(validator, response) {
        Ok(Audience::Everyone)
    } else if is_personal(response) && request.is_anonymous() {
        Err(Reason::Private)
    } else {
        Ok(Audience::SameUser)
    }
}

/// Whether the response itself shows that all clients with this validator get the same bytes.
pub(crate) fn is_for_everyone(validator: &Validator, response: &HeaderMap) -> bool {
    // Some web frameworks hash time and length. So against `private`, only the hash of an object store counts.
    let is_trusted = || !is_personal(response) || vendor::is_object_store(response);
    match validator {
        Validator::Digest(_) => true,
        Validator::Tag(tag) if is_hash(tag) && is_trusted() => true,
        _ => is_marked_public(response),
    }
}

/// Whether a response says that it is for one user.
pub fn is_personal(response: &HeaderMap) -> bool {
    has_directive(response, &["private"]) || response.contains_key(header::SET_COOKIE)
}

/// Whether an `ETag` is MD5, SHA-1 or SHA-2 in hexadecimal digits. S3 appends the number of parts of a multipart upload.
pub(crate) fn is_hash(tag: &HeaderValue) -> bool {
    let text = tag.to_str().unwrap_or_default().trim_matches('"');
    let text = text.trim_prefix("sha256:");
    let (digits, parts) = text.split_once('-').unwrap_or((text, "1"));
    matches!(digits.len(), 32 | 40 | 64 | 128)
        && digits.bytes().all(|digit| digit.is_ascii_hexdigit())
        && parts.parse::<u16>().is_ok()
}

/// Returns the secondary cache key: a digest of all that may have chosen this body among others of its URL. Empty if
/// there is nothing.
///
/// That is the headers in `Vary`, and the user unless the body is for everyone. `form` describes a change that was made before the body was stored.
pub(crate) fn variant(
    request: &Request,
    validator: &Validator,
    audience: Audience,
    response: &HeaderMap,
    form: Option<String>,
) -> Vec<u8> {
    // These URLs fix the content. A manifest is chosen by its type, and its record serves both the tag and the digest.
    let is_chosen_by_url =
        || request.rules.is_hub || request.manifest_of().is_some() || request.digest().is_some();
    if matches!(validator, Validator::Digest(_)) && is_chosen_by_url() {
        return Vec::new();
    }
    let line = |name: &HeaderName, value: &[u8]| [name.as_ref(), value].join(&b':');
    let is_varied = |name: &HeaderName| {
        !SAME_CONTENT.contains(&name.as_str()) && words(response, header::VARY).any(|word| name == word)
    };
    let mut lines = Vec::new();
    if response.contains_key(header::VARY) {
        let varied = request.headers.iter().filter(|(name, _)| is_varied(name));
        lines.extend(varied.map(|(name, value)| line(name, value.as_bytes())));
    }
    if audience == Audience::SameUser {
        for (name, value) in request.credentials().filter(|(name, _)| !is_varied(name)) {
            let account =
                value.to_str().ok().filter(|_| name == header::AUTHORIZATION).and_then(vendor::account);
            // No real header has a space in its name, so no client can claim an account without its signature.
            lines.push(account.map_or_else(
                || line(name, value.as_bytes()),
                |account| format!("signed by {account}").into(),
            ));
        }
        if is_signed(request.query()) {
            lines.push(request.query().into());
        }
    }
    lines.extend(form.map(String::into_bytes));
    lines.sort();
    if lines.is_empty() { Vec::new() } else { Digest::of(&lines.join(&b'\n')).as_bytes().to_vec() }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::fields::tests::headers;
    use crate::request::tests::request;
    use crate::{Rules, Sha256};

    const ALICE: &[(&str, &str)] = &[("authorization", "Bearer alice")];
    const PRIVATE: (&str, &str) = ("cache-control", "max-age=5, private");
    const COOKIE: (&str, &str) = ("set-cookie", "a=b");
    const NGINX: &str = "\"6553f100-200000\"";
    const MD5: &str = "\"900150983cd24fb0d6963f7d28e17f72\"";

    fn tag(text: &'static str) -> Validator {
        Validator::Tag(HeaderValue::from_static(text))
    }

    #[test]
    fn a_body_is_shared_only_with_evidence() {
        use Audience::*;
        type Fields<'a> = &'a [(&'a str, &'a str)];
        let cases: &[(Fields, Validator, Fields, Result<Audience, Reason>)] = &[
            (ALICE, tag(NGINX), &[], Ok(SameUser)),
            (ALICE, tag(NGINX), &[PRIVATE], Ok(SameUser)),
            (ALICE, tag(NGINX), &[("cache-control", "public, private=\"a\"")], Ok(SameUser)),
            (ALICE, tag("\"1700000000.1234567-2097152-1234567890\""), &[], Ok(SameUser)),
            (ALICE, tag(MD5), &[PRIVATE], Ok(SameUser)),
            (ALICE, tag(MD5), &[PRIVATE, ("x-amz-cf-id", "1")], Ok(SameUser)),
            (ALICE, tag(MD5), &[COOKIE], Ok(SameUser)),
            (ALICE, Validator::Weak, &[], Ok(SameUser)),
            (ALICE, tag(NGINX), &[("cache-control", "Public")], Ok(Everyone)),
            (ALICE, tag(NGINX), &[("cache-control", "s-maxage=5")], Ok(Everyone)),
            (ALICE, tag(MD5), &[], Ok(Everyone)),
            (ALICE, tag("\"900150983cd24fb0d6963f7d28e17f72-12\""), &[], Ok(Everyone)),
            (ALICE, tag(MD5), &[PRIVATE, ("x-goog-generation", "1")], Ok(Everyone)),
            (ALICE, Validator::Digest(Sha256([1; 32])), &[PRIVATE], Ok(Everyone)),
            (&[], tag(NGINX), &[], Ok(SameUser)),
            (&[], tag(NGINX), &[PRIVATE], Err(Reason::Private)),
            (&[], tag(NGINX), &[COOKIE], Err(Reason::Private)),
        ];
        for (client, validator, response, expected) in cases {
            let mut request = request("", "/a", client);
            assert_eq!(
                audience(&request, validator, &headers(response)),
                *expected,
                "{validator:?} {response:?}"
            );
            request.rules = Arc::new(Rules { shared: true, ..Rules::default() });
            assert_eq!(audience(&request, validator, &headers(response)), Ok(Everyone));
        }
    }

    #[test]
    fn a_variant_depends_on_the_user_and_not_on_the_request() {
        let of = |target, fields: &[_]| {
            variant(&request("", target, fields), &tag(NGINX), Audience::SameUser, &HeaderMap::new(), None)
        };
        let signed = |text, id| of("/a", &[("authorization", text), ("x-ms-client-request-id", id)]);
        assert_eq!(signed("SharedKey alice:1", "1"), signed("SharedKey alice:2", "2"));
        assert_ne!(signed("SharedKey alice:1", "1"), signed("SharedKey bob:1", "1"));
        assert_ne!(signed("SharedKey alice:1", "1"), signed("alice", "1"));
        assert_ne!(of("/a?sig=alice", &[]), of("/a?sig=bob", &[]));
        assert_ne!(of("/a", &[("cookie", "alice")]), of("/a", &[]));
    }
}
