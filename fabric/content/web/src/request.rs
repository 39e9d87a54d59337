//! A client's request, as the decisions see it.

use std::sync::Arc;

use http::{HeaderMap, Method, header};
use naming::{Digest, Name, NameError};
use percent_encoding::percent_decode_str;

use crate::hub::{Kind, Resource};
use crate::{Rules, Sha256, fields, name, npm, registry, vendor};

/// A request without its body.
#[derive(Clone, Debug)]
pub struct Request {
    /// The method.
    pub method: Method,
    /// The path below the origin. Empty, or begins with a slash.
    pub path: String,
    /// The query, without the question mark.
    pub query: Option<String>,
    /// The headers, without hop-by-hop headers.
    pub headers: HeaderMap,
    /// The node as the client calls it: `http://HOST`.
    pub node: String,
    /// The path in front of the origin's paths at that node, such as `/NAME`.
    pub front: String,
    /// The cache key: the [name](name::of_url) below which the records and bodies of this URL are stored.
    pub key: Name,
    /// The settings of the origin. A node that does not have the origin uses the defaults.
    pub rules: Arc<Rules>,
}

impl Request {
    /// Returns the query, which may be empty.
    pub fn query(&self) -> &str {
        self.query.as_deref().unwrap_or_default()
    }

    /// Whether the request has nothing that may be a credential.
    pub fn is_anonymous(&self) -> bool {
        self.credentials().next().is_none() && !name::is_signed(self.query())
    }

    /// Whether the request has a signature, such as SigV4. Only the origin can check it.
    pub fn is_signed(&self) -> bool {
        let login = self.headers.get(header::AUTHORIZATION).and_then(|login| login.to_str().ok());
        login.and_then(vendor::account).is_some() || name::is_signed(self.query())
    }

    /// Returns the headers that may be credentials: all that are not known to be harmless.
    pub fn credentials(&self) -> impl Iterator<Item = (&http::HeaderName, &http::HeaderValue)> {
        self.headers.iter().filter(|(name, _)| self.may_be_credential(name))
    }

    pub(crate) fn may_be_credential(&self, name: &http::HeaderName) -> bool {
        !(fields::is_harmless(name)
            || vendor::is_harmless(name)
            || self.rules.harmless_headers.contains(name))
    }

    /// Whether the origin may answer a password in this request with a token that allows writes. Any path of a registry may be its token
    /// server, and a Hugging Face hub has such tokens for Xet.
    pub fn may_yield_token(&self) -> bool {
        self.rules.is_registry
            || registry::is_token_request(self)
            || percent_decode_str(&self.path)
                .decode_utf8_lossy()
                .to_ascii_lowercase()
                .contains("/xet-write-token")
    }

    /// Returns a digest of the URL and the exact credentials, signatures included.
    pub fn fingerprint(&self) -> Digest {
        self.fingerprint_at(&self.key)
    }

    /// Returns a digest of the repository of a registry and the exact credentials.
    pub fn repository_fingerprint(&self) -> Option<Digest> {
        Some(self.fingerprint_at(&name::with_path(&self.key, registry::repository(self)?).ok()?))
    }

    fn fingerprint_at(&self, key: &Name) -> Digest {
        let mut lines: Vec<_> =
            self.credentials().map(|(name, value)| [name.as_ref(), value.as_bytes()].join(&b':')).collect();
        lines.sort();
        lines.extend([key.as_bytes().to_vec(), self.query().into()]);
        Digest::of(&lines.join(&b'\n'))
    }

    /// Whether the request can only be repeated with the same range.
    pub fn fixes_range(&self) -> bool {
        fields::fixes_range(&self.headers, self.query())
    }

    /// Returns the digest that the path has.
    pub fn digest(&self) -> Option<Sha256> {
        self.rules.digest_in_path(&self.path)
    }

    /// Whether the response is a page whose links are rewritten.
    pub fn is_page(&self) -> bool {
        self.rules.rewrites(self.path_at_server()) && !npm::rewrites_itself(self)
    }

    /// Whether the body has links that the node points at itself. The listings of a hub only lose keys.
    pub fn has_links(&self) -> bool {
        self.is_page() && Resource::of(self).is_none_or(|resource| resource.kind != Kind::Tree)
    }

    /// Whether the links in the body are rewritten for any client.
    pub fn may_have_links(&self) -> bool {
        self.has_links() || npm::rewrites_itself(self) && self.rules.rewrites(self.path_at_server())
    }

    /// Returns the path without the prefix that names one of the origin's `links`.
    pub(crate) fn path_at_server(&self) -> &str {
        self.rules.linked(&self.path).map_or(&self.path, |(_, path)| path)
    }

    /// Whether the response is cached even without a length or a strong validator.
    pub fn is_index(&self) -> bool {
        self.rules.rewrites(self.path_at_server()) || self.rules.is_index(&self.path)
 // The patterns exclude the tokens of a hub, but a repository may have such a name too.
 || self.path.contains("-token") && Resource::of(self).is_some()
    }

    /// Returns the repository, if the request is for a manifest of a registry.
    pub fn manifest_of(&self) -> Option<&str> {
        self.rules.manifest_of(&self.path)
    }

    /// Whether the request names a manifest by a tag.
    pub fn is_tag(&self) -> bool {
        self.manifest_of().is_some() && self.digest().is_none()
    }

    /// Returns the cache key of the same manifest by its digest, if the request names it by a tag.
    pub fn key_by_digest(&self, digest: Sha256) -> Option<Name> {
        let path = format!("{}/manifests/sha256:{digest}", self.manifest_of()?);
        let key: Result<Name, NameError> = name::with_path(&self.key, &path);
        key.ok().filter(|key| *key != self.key)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::fields::tests::headers;

    /// Returns a `GET` of `target` with the rules of a kind, or with none if `kind` is empty.
    pub(crate) fn request(kind: &str, target: &str, fields: &[(&str, &str)]) -> Request {
        let rules = crate::kinds::KINDS.iter().find(|(name, _)| *name == kind).map(|(_, rules)| rules());
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        Request {
            method: Method::GET,
            path: path.to_owned(),
            query: Some(query.to_owned()),
            headers: headers(fields),
            node: "http://node".to_owned(),
            front: "/web".to_owned(),
            key: name::of_url(&Digest::of(b"origin"), None, path, query).unwrap(),
            rules: Arc::new(rules.unwrap_or_default()),
        }
    }

    #[test]
    fn unknown_headers_and_signatures_may_be_credentials() {
        for (target, name, expected) in [
            ("/a", "user-agent", true),
            ("/a", "x-hf-download-counter", true),
            ("/a", "x-ms-client-request-id", true),
            ("/a", "private-token", false),
            ("/a", "cookie", false),
            ("/a", "x-amz-security-token", false),
            ("/a?sig=1", "accept", false),
        ] {
            assert_eq!(request("", target, &[(name, "1")]).is_anonymous(), expected, "{target} {name}");
        }
    }

    #[test]
    fn a_tag_has_a_second_key_by_digest() {
        let digest = Sha256([7; 32]);
        let by_digest = request("registry", &format!("/v2/a/manifests/sha256:{digest}"), &[]);
        assert_eq!(
            request("registry", "/v2/a/manifests/1", &[]).key_by_digest(digest),
            Some(by_digest.key.clone())
        );
        assert_eq!(by_digest.key_by_digest(digest), None);
    }
}
