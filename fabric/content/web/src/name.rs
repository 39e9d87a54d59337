//! The names below which the relay stores records and bodies.
//!
//! | name | stands for |
//! |---|---|
//! | `/web/ORIGIN/PATH/VARIANT` | a URL; the variant is a digest of its query and virtual host |
//! | `/web/GROUP/sha256/DIGEST` | the body with this digest, for a group of origins that trust each other |
//! | `/web/NAME` | an origin of another node |

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::LazyLock;

use naming::{Component, Digest, Name, NameError, NameRef};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};

use crate::Sha256;

const ROOT: &[u8] = b"web";
/// The longest path that stands in a name as it is. A longer path stands there by its digest.
const MAX_PLAIN: usize = 1024;
/// Characters that stay encoded in a name. Clients differ in which other characters they encode.
const ENCODED: &AsciiSet = &CONTROLS.add(b'/').add(b'%');
/// Parameters that make a query a signed one: S3, CloudFront, Google Cloud Storage and Azure.
const SIGNATURES: [&str; 4] = ["sig", "signature", "x-amz-signature", "x-goog-signature"];
/// Parameters of a signed query that only say who may read, and until when. An entry that ends with `-` is a prefix.
const SIGNING: [&str; 15] = [
    "awsaccesskeyid",
    "expires",
    "googleaccessid",
    "key-pair-id",
    "policy",
    "se",
    "sig",
    "signature",
    "sp",
    "spr",
    "sr",
    "st",
    "sv",
    "x-amz-",
    "x-goog-",
];

/// Whether a name belongs to the relay.
pub fn is_web(name: NameRef<'_>) -> bool {
    name.components().next().is_some_and(|first| first.value() == ROOT)
}

/// Returns the name of a URL. `host` is the client's `Host`, if the origin gets it in place of its own.
///
/// # Errors
/// Never: the name is short.
pub fn of_url(origin: &Digest, host: Option<&str>, path: &str, query: &str) -> Result<Name, NameError> {
    let plain = plain(path);
    let variant = variant(host.and_then(virtual_host).unwrap_or_default(), query);
    Name::of(
        [ROOT, &origin.as_bytes()[..16], plain.as_bytes(), &variant.as_bytes()[..16]].map(Component::generic),
    )
}

/// Returns the digest of a virtual host and of a query without its signature.
fn variant(host: &str, query: &str) -> Digest {
    static OF_NOTHING: LazyLock<Digest> = LazyLock::new(|| Digest::of(b""));
    if host.is_empty() && query.is_empty() {
        return *OF_NOTHING;
    }
    let is_signed = is_signed(query);
    let mut parts = vec![host];
    parts.extend(query.split('&').filter(|part| !(part.is_empty() || is_signed && is_among(part, &SIGNING))));
    Digest::of(parts.join("&").as_bytes())
}

/// Returns the prefix of all names of the origin with this identity.
///
/// # Errors
/// Never: the name is short.
pub fn prefix_of(origin: &Digest) -> Result<Name, NameError> {
    Name::of([ROOT, &origin.as_bytes()[..16]].map(Component::generic))
}

/// Returns a path as it stands in a name.
pub fn plain(path: &str) -> Cow<'_, str> {
    if path.starts_with('/')
        && path.len() <= MAX_PLAIN
        && path.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'%')
    {
        return Cow::Borrowed(path);
    }
    let mut plain = String::with_capacity(path.len());
    for part in path.split('/').skip(1) {
        plain.push('/');
        plain.extend(percent_encode(&Cow::from(percent_decode_str(part)), ENCODED));
    }
    Cow::Owned(if plain.len() > MAX_PLAIN { Digest::of(plain.as_bytes()).to_string() } else { plain })
}

/// Returns the [plain] path in a cache key.
pub fn path_of(key: NameRef<'_>) -> &[u8] {
    key.components().nth(2).map_or(&[], |path| path.value())
}

/// Returns the name of the URL that differs from that of `key` only by its path.
///
/// # Errors
/// Never: the name is short.
pub fn with_path(key: &Name, path: &str) -> Result<Name, NameError> {
    let path = plain(path);
    let parts = key.as_name().components().enumerate();
    Name::of(parts.map(|(index, part)| if index == 2 { Component::generic(path.as_bytes()) } else { part }))
}

/// Returns a query without the name of the operation, which some of AWS's SDKs add. `None` if it has none.
pub fn without_operation(query: &str) -> Option<String> {
    let is_operation = |part: &&str| matches!(*part, "x-id=GetObject" | "x-id=HeadObject");
    query.split('&').find(is_operation)?;
    Some(query.split('&').filter(|part| !is_operation(part)).collect::<Vec<_>>().join("&"))
}

/// Returns the name of a digest within a group of origins.
///
/// # Errors
/// Never: the name is short.
pub fn of_digest(group: &Digest, digest: Sha256) -> Result<Name, NameError> {
    Name::of([ROOT, &group.as_bytes()[..16], b"sha256", &digest.0].map(Component::generic))
}

/// Returns the name below which a node notes the identity of another node's origin.
///
/// # Errors
/// If the origin's name is longer than names may be.
pub fn of_origin(origin: &str) -> Result<Name, NameError> {
    Name::of([ROOT, origin.as_bytes()].map(Component::generic))
}

/// Whether a query has a signature, as that of a presigned URL has.
pub fn is_signed(query: &str) -> bool {
    !query.is_empty() && query.split('&').any(|part| is_among(part, &SIGNATURES))
}

/// Returns the name in a `Host`, which may choose a bucket. An IP address only says which node was asked.
fn virtual_host(host: &str) -> Option<&str> {
    let name = host.split(':').next()?;
    (!name.starts_with('[') && name != "localhost" && name.parse::<IpAddr>().is_err()).then_some(name)
}

fn is_among(parameter: &str, names: &[&str]) -> bool {
    let name = parameter.split('=').next().unwrap_or_default().to_ascii_lowercase();
    names.iter().any(|known| name == *known || known.ends_with('-') && name.starts_with(known))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn name(host: Option<&str>, path: &str, query: &str) -> Name {
        of_url(&Digest::of(b"s3"), host, path, query).unwrap()
    }

    #[test]
    fn signatures_are_no_part_of_a_name() {
        let name = |query| name(None, "/b/k", query);
        assert_eq!(name("X-Amz-Date=1&X-Amz-Signature=ab"), name(""));
        assert_eq!(name("versionId=1&Signature=2"), name("versionId=1"));
        assert_ne!(name("versionId=1"), name("versionId=2"));
        assert_ne!(name("policy=1"), name("policy=2"));
    }

    #[test]
    fn buckets_differ_and_nodes_do_not() {
        let name = |host| name(Some(host), "/k", "");
        assert_eq!(name("10.0.1.254:8333"), name("[fd00::2]:8333"));
        assert_ne!(name("a.s3.example"), name("b.s3.example"));
    }

    #[test]
    fn only_encoded_slashes_make_another_path() {
        assert_eq!(name(None, "/a%3ab", ""), name(None, "/a:b", ""));
        assert_ne!(name(None, "/a%2Fb", ""), name(None, "/a/b", ""));
    }

    proptest! {
        #[test]
        fn any_url_has_a_name(host: String, path in ".{0,2000}", query: String) {
            prop_assert!(is_web(name(Some(&host), &path, &query).as_name()));
        }
    }
}
