//! The needs of an origin's clients, beyond plain HTTP. They are data, so that a configuration can say the same for other servers.

use std::net::IpAddr;
use std::time::Duration;

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::uri::Uri;
use http::{StatusCode, uri};
use percent_encoding::percent_decode_str;

use crate::credentials::Credentials;
use crate::fields::{has_directive, is_harmless, only, words};
use crate::registry::CONTENT_DIGEST;
use crate::{Place, Sha256};

/// Ends a pattern of paths that end with the digest of their body.
pub const DIGEST: &str = "{sha256}";
/// Begins the paths of the further servers of an origin: `/_link/HOST/PATH`.
pub(crate) const LINKED: &str = "/_link/";
/// The largest file that `huggingface_hub` reads over plain HTTP. It needs Xet for larger ones.
const MAX_PLAIN_HTTP: u64 = 50_000_000_000;
/// The `ETag` and the length of the body to which a hub redirects.
pub(crate) const LINKED_TAG: &str = "x-linked-etag";
const LINKED_SIZE: &str = "x-linked-size";

/// The rules of an origin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    /// Whether the origin gets the `Host` of the client. Clients that sign their requests sign it, too.
    pub host_of_client: bool,
    /// Host names by which clients call the node, in lower case. Such a `Host` chooses no bucket, and `BUCKET.NAME` counts as `BUCKET.HOST`.
    pub node_names: Vec<String>,
    /// Hosts to which the node follows redirects. `*.example` stands for all below `example`.
    pub follow: Vec<String>,
    /// Patterns of the paths whose replies are pages with links. A pattern that begins with `!` excludes paths.
    pub rewrite: Vec<String>,
    /// Further servers to which these links lead.
    pub links: Vec<Place>,
    /// Whether these servers get credentials. A client takes them for the origin, and sends them the origin's password.
    pub link_credentials: bool,
    /// The credentials of clients that the origin gets.
    pub credentials: Credentials,
    /// Keys that are hidden in the JSON of these pages.
    pub drop_keys: Vec<String>,
    /// Fields that replies lose: `name`, or `name: text` for the values that contain the text.
    pub drop_headers: Vec<String>,
    /// Patterns of the paths that end with the digest of their body. Each ends with [`DIGEST`].
    pub digest_paths: Vec<String>,
    /// Fields that have the digest of the body.
    pub digest_headers: Vec<HeaderName>,
    /// Patterns of further paths whose responses are cached without a length or a strong validator. `!` excludes paths.
    pub indexes: Vec<String>,
    /// Request headers that are no credentials, and do not change the body.
    pub harmless_headers: Vec<HeaderName>,
    /// Whether each URL has one body for all clients that may read it.
    pub shared: bool,
    /// Whether other nodes get private bodies without a revalidation at this node.
    pub trust_peers: bool,
    /// Whether public content skips revalidation while it is [fresh](crate::freshness).
    pub honor_max_age: bool,
    /// How long after the origin's last response a public [immutable](crate::immutable) URL is a hit. It needs `honor_max_age`.
    pub immutable_lifetime: Duration,
    /// Patterns of the paths whose files never change, spelled [as in cache keys](crate::name::plain). `!` excludes paths.
    pub immutable_paths: Vec<String>,
    /// Patterns of the [folders](crate::folder) whose files all have the same readers, spelled as in cache keys.
    pub permission_folders: Vec<String>,
    /// Whether anonymous requests for immutable URLs are cached despite `no-store`.
    pub ignore_no_store: bool,
    /// Whether public content that may have changed is served during an outage, although its `Cache-Control` does not allow that.
    pub stale_if_error: bool,
    /// How long after the origin's last permission the same credentials may read during an outage.
    pub grace: Duration,
    /// Whether the origin is an OCI registry.
    pub is_registry: bool,
    /// Whether the origin is a Hugging Face hub.
    pub is_hub: bool,
    /// Whether the origin is a repository of packages, whose releases never change.
    pub has_packages: bool,
    /// Whether the `url` has a password, which the node uses for clients that bring none.
    pub has_password: bool,
}

impl Rules {
    /// Whether a `Host` is one of `node_names`, with any port.
    pub fn is_node_name(&self, host: &str) -> bool {
        self.node_names.iter().any(|listed| listed.eq_ignore_ascii_case(dns_name(host)))
    }

    /// Returns the bucket in a `Host` such as `BUCKET.HOST` or `BUCKET.NAME`, if the origin gets that header. `HOST` is the host of
    /// `place`, and `NAME` is one of `node_names`, with any port. If several of these fit, the longest one counts.
    pub fn bucket(&self, place: &Place, host: &str) -> Option<String> {
        if !self.host_of_client {
            return None;
        }
        place.bucket(host).or_else(|| self.bucket_at_node_name(place, host))
    }

    fn bucket_at_node_name(&self, place: &Place, host: &str) -> Option<String> {
        if self.node_names.is_empty() || !place.path().is_empty() || self.is_node_name(host) {
            return None;
        }
        let name = dns_name(host).to_ascii_lowercase();
        let below = |domain: &str| name.strip_suffix(domain)?.strip_suffix('.');
        // The host in `url` may itself be below a listed name.
        let server = dns_name(place.host()).to_ascii_lowercase();
        if name == server || below(&server).is_some() {
            return None;
        }
        let bucket =
            self.node_names.iter().filter_map(|listed| below(listed)).min_by_key(|bucket| bucket.len())?;
        (!bucket.is_empty()).then(|| bucket.to_owned())
    }

    /// Whether one permission can cover several files: a repository of a registry, or one of the `permission_folders`.
    pub fn has_scopes(&self) -> bool {
        self.is_registry || !self.permission_folders.is_empty()
    }

    /// Whether the node reads the [lists](crate::list) of a bucket that pass it.
    pub fn reads_lists(&self) -> bool {
        !self.permission_folders.is_empty() || !self.immutable_paths.is_empty()
    }

    /// Whether `permission_folders` or `immutable_paths` covers a path, which is spelled as in cache keys.
    pub(crate) fn may_spare_revalidations(&self, path: &str) -> bool {
        crate::folder::containing(self, path).is_some() || is_listed(&self.immutable_paths, path)
    }

    /// Whether the reply for a path is a page whose links are rewritten.
    pub fn rewrites(&self, path: &str) -> bool {
        is_listed(&self.rewrite, path)
    }

    /// Whether a path is listed in `indexes`.
    pub fn is_index(&self, path: &str) -> bool {
        is_listed(&self.indexes, path)
    }

    /// Returns the server and the path there, if a path leads to one of the `links`.
    pub fn linked<'p>(&self, path: &'p str) -> Option<(&Place, &'p str)> {
        let rest = path.strip_prefix(LINKED)?;
        let (host, path) = rest.split_at(rest.find('/')?);
        // pip encodes the colon before a port.
        let host = percent_decode_str(host).decode_utf8_lossy();
        self.links.iter().find_map(|place| Some((place, place.below(&host, path)?)))
    }

    /// Returns the repository, if a path is that of a manifest in a registry.
    pub fn manifest_of<'p>(&self, path: &'p str) -> Option<&'p str> {
        self.is_registry.then(|| path.rsplit_once('/')?.0.strip_suffix("/manifests"))?
    }

    /// Whether a path is that of a blob in a registry.
    pub fn is_blob(&self, path: &str) -> bool {
        self.is_registry && self.manifest_of(path).is_none() && self.digest_in_path(path).is_some()
    }

    /// Returns the digest at the end of a path such as `/v2/app/blobs/sha256:...`.
    pub fn digest_in_path(&self, path: &str) -> Option<Sha256> {
        let (start, digits) = path.split_at_checked(path.len().checked_sub(64)?)?;
        let start = percent_decode_str(start).decode_utf8_lossy();
        let mut patterns = self.digest_paths.iter().filter_map(|pattern| pattern.strip_suffix(DIGEST));
        patterns.any(|pattern| matches(pattern, &start)).then(|| Sha256::parse(digits))?
    }

    /// Returns the digest of the body of a successful `reply`. `told` has the origin's own fields: after a redirect, those of the redirect.
    pub fn digest(&self, path: &str, told: &HeaderMap, reply: &HeaderMap) -> Option<Sha256> {
        // The digest is that of the body without an encoding.
        if reply.contains_key(header::CONTENT_ENCODING) {
            return None;
        }
        let in_field = |name: &str| Sha256::parse(told.get(name)?.to_str().ok()?);
        if self.manifest_of(path).is_some() {
            // The digest of a signed manifest of schema 1 leaves out the signature.
            let is_signed =
                words(reply, header::CONTENT_TYPE).any(|kind| kind.contains("manifest.v1+prettyjws"));
            let is_asked_for =
                |digest: &Sha256| self.digest_in_path(path).is_none_or(|asked| asked == *digest);
            // registry.k8s.io redirects to another registry, and only that one tells the digest.
            let at_target = || Sha256::parse(reply.get(CONTENT_DIGEST)?.to_str().ok()?);
            return in_field(CONTENT_DIGEST)
                .or_else(at_target)
                .filter(|digest| !is_signed && is_asked_for(digest));
        }
        // A login page or the text of a refusal may come for any path, with status 200 and with any length.
        let is_text = || {
            let kind = words(reply, header::CONTENT_TYPE).next().unwrap_or_default().to_ascii_lowercase();
            ["text/", "json", "xml"].iter().any(|text| kind.contains(text))
        };
        let is_confirmed = |digest| [CONTENT_DIGEST, "etag"].map(in_field).contains(&Some(digest));
        let in_path = || self.digest_in_path(path).filter(|digest| !is_text() || is_confirmed(*digest));
        self.digest_headers.iter().find_map(|name| in_field(name.as_str())).or_else(in_path)
    }

    /// Whether `follow` lists the host of a redirect's target.
    pub fn follows(&self, target: &Uri) -> bool {
        let (Some(host), Some(authority)) = (target.host(), target.authority()) else { return false };
        let host = host.to_ascii_lowercase();
        let is_listed = |listed: &String| match listed.strip_prefix('*') {
            Some(end) => host.ends_with(end),
            None => host == *listed || authority.as_str() == listed,
        };
        is_plain(target) && self.follow.iter().any(is_listed)
    }

    /// Removes the fields that clients must not see. A file that is too large for plain HTTP keeps them.
    pub fn drop_fields(&self, headers: &mut HeaderMap) {
        let fits = |rule: &String, name: &HeaderName, value: &HeaderValue| {
            let (field, text) = rule.split_once(':').unwrap_or((rule, ""));
            name == field && String::from_utf8_lossy(value.as_bytes()).contains(text.trim())
        };
        let size = || headers.get(LINKED_SIZE)?.to_str().ok()?.parse::<u64>().ok();
        if !self.drop_headers.is_empty() && size().is_none_or(|size| size <= MAX_PLAIN_HTTP) {
            *headers =
                only(headers, |name, value| !self.drop_headers.iter().any(|rule| fits(rule, name, value)));
        }
    }
}

/// Returns the `Location` of a redirect.
pub fn redirect(status: StatusCode, headers: &HeaderMap) -> Option<&str> {
    headers
        .get(header::LOCATION)
        .filter(|_| matches!(status.as_u16(), 301 | 302 | 303 | 307 | 308))?
        .to_str()
        .ok()
}

/// Whether the node may request a URL that `origin` has named, although no setting lists its host.
///
/// An origin with TLS can only name servers with a valid certificate. A link-local IP address is refused, because clouds
/// serve the credentials of a machine there.
pub fn may_visit(origin: &Place, target: &Uri) -> bool {
    let is_link_local = match target
        .host()
        .unwrap_or_default()
        .trim_matches(['[', ']'])
        .parse()
        .map(|address: IpAddr| address.to_canonical())
    {
        Ok(IpAddr::V4(address)) => address.is_link_local(),
        Ok(IpAddr::V6(address)) => address.is_unicast_link_local(),
        Err(_) => false,
    };
    let keeps_tls = target.scheme() == Some(&uri::Scheme::HTTPS) || !origin.root().starts_with("https:");
    is_plain(target) && keeps_tls && !is_link_local
}

/// Whether a URL is one of HTTP, without a user.
fn is_plain(target: &Uri) -> bool {
    target.scheme().is_some_and(|scheme| [uri::Scheme::HTTP, uri::Scheme::HTTPS].contains(scheme))
        && target.authority().is_some_and(|authority| !authority.as_str().contains('@'))
}

/// Whether a path fits one of the patterns, and none of those that begin with `!`.
pub(crate) fn is_listed(patterns: &[String], path: &str) -> bool {
    patterns.iter().any(|pattern| matches(pattern, path)) && !is_excluded(patterns, path)
}

/// Whether a path fits one of the patterns that begin with `!`.
pub(crate) fn is_excluded(patterns: &[String], path: &str) -> bool {
    patterns.iter().filter_map(|pattern| pattern.strip_prefix('!')).any(|pattern| matches(pattern, path))
}

/// Whether a path fits a pattern, in which `*` stands for any text.
pub(crate) fn matches(pattern: &str, path: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == path };
    let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));
    let inner = path.strip_circumfix(first, last);
    inner
        .and_then(|inner| middle.split('*').try_fold(inner, |rest, part| Some(rest.split_once(part)?.1)))
        .is_some()
}

/// Returns the fields of the request to a store. Conditions that the redirect has fulfilled go, because the store has another `ETag`.
pub fn follow_redirect(redirect: &HeaderMap, request: &HeaderMap) -> HeaderMap {
    only(request, |name, value| {
        let is_fulfilled =
            matches!(*name, header::IF_MATCH | header::IF_RANGE) && redirect.get(LINKED_TAG) == Some(value);
        is_harmless(name) && name != header::HOST && !is_fulfilled
    })
}

/// Gives the reply of a store the origin's own fields from the redirect to it, such as the commit and the `ETag` of a hub.
pub fn add_redirect(redirect: &HeaderMap, reply: &mut HeaderMap) {
    // The `private` of a store is about its signed URL. The origin decides who may read a body that a digest names.
    if Sha256::of(reply).is_some() && !has_directive(reply, &["no-store"]) {
        reply.remove(header::CACHE_CONTROL);
    }
    reply.remove(header::SET_COOKIE);
    reply.extend(only(redirect, |name, _| {
        name.as_str().starts_with("x-") || name.as_str().starts_with("docker-")
    }));
    if let Some(tag) = redirect.get(LINKED_TAG) {
        reply.insert(header::ETAG, tag.clone());
    }
}

/// Answers a `HEAD` for the body to which a hub redirects. `None` if the redirect does not describe it.
pub fn describe_redirect(redirect: &HeaderMap) -> Option<HeaderMap> {
    let (tag, size) = (redirect.get(LINKED_TAG)?, redirect.get(LINKED_SIZE)?);
    let mut reply = redirect.clone();
    // These are about the redirect and its signed URL.
    reply.remove(header::LOCATION);
    reply.remove(header::CACHE_CONTROL);
    reply.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    reply.insert(header::ETAG, tag.clone());
    reply.insert(header::CONTENT_LENGTH, size.clone());
    Some(reply)
}

/// Returns a `Host` without its port and its final dot.
fn dns_name(host: &str) -> &str {
    host.split(':').next().unwrap_or_default().trim_suffix('.')
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fields::tests::headers;
    use crate::kinds::KINDS;
    use crate::sha256::tests::ABC;

    fn kind(name: &str) -> Rules {
        KINDS.iter().find(|(known, _)| *known == name).unwrap().1()
    }

    #[test]
    fn a_bucket_stands_in_front_of_the_longest_known_name() {
        let node_names = ["s3.example", "eu.s3.example", "cache"].map(str::to_owned).into();
        let rules = Rules { node_names, ..kind("s3") };
        let place = "https://direct.s3.example:9000".parse().unwrap();
        for (host, bucket) in [
            ("lake.s3.example", Some("lake")),
            ("Lake.S3.example.:8333", Some("lake")),
            ("my.lake.cache:443", Some("my.lake")),
            ("lake.eu.s3.example", Some("lake")),
            ("lake.direct.s3.example:9000", Some("lake")),
            ("s3.example", None),
            ("EU.s3.example.:1", None),
            ("direct.s3.example:9000", None),
            ("direct.s3.example", None),
            ("lake.direct.s3.example:1", None),
            ("lakes3.example", None),
            (".s3.example", None),
            (".eu.s3.example", None),
            ("lake.s3.example.org", None),
            ("[::1]:80", None),
        ] {
            assert_eq!(rules.bucket(&place, host).as_deref(), bucket, "{host}");
        }
        assert_eq!(rules.bucket(&"https://direct.example/lake/".parse().unwrap(), "lake.cache"), None);
        assert_eq!(kind("http").bucket(&place, "lake.direct.s3.example:9000"), None);
    }

    #[test]
    fn a_star_stands_for_any_text() {
        assert!(
            matches("*/", "/simple/a/") && matches("/a/*/tree/*", "/a/b/c/tree/main") && matches("/a", "/a")
        );
        assert!(!matches("*/", "/a.whl") && !matches("/a/*/tree/*", "/a/tree/b") && !matches("/a*a", "/a"));
    }

    #[test]
    fn files_are_not_rewritten() {
        for (name, page, file) in [
            ("npm", "/@a/b", "/@a/b/-/b-1.0.0.tgz"),
            ("npm", "/b.tar", "/b/-/b-1.0.0.tar"),
            ("npm", "/download/latest", "/download/@a/b/1.0.0/0a1b"),
            ("packages", "/noarch/current_repodata.json", "/org/a/1/a-1-repodata.json"),
            ("huggingface", "/api/models/a/b/tree/main", "/api/resolve-cache/models/a/b/c0/tree/rows.json"),
            ("huggingface", "/api/models/a/b/paths-info/main", "/api/resolve-cache/models/a/paths-info/c0/x"),
        ] {
            assert!(kind(name).rewrites(page) && !kind(name).rewrites(file), "{file}");
        }
    }

    #[test]
    fn a_digest_names_only_the_body_that_it_is_of() {
        let digest = |folder: &str, fields: &[_]| {
            kind("registry").digest(
                &format!("/v2/a/{folder}/sha256:{ABC}"),
                &headers(fields),
                &headers(fields),
            )
        };
        assert_eq!(digest("blobs", &[]), Some(Sha256::parse(ABC).unwrap()));
        let json = ("content-type", "application/json");
        assert!(
            digest("blobs", &[json]).is_none()
                && digest("blobs", &[json, ("docker-content-digest", ABC)]).is_some()
        );
        assert_eq!(digest("referrers", &[("etag", ABC)]), None);
        assert_eq!(digest("blobs", &[("content-type", "text/html; charset=utf-8")]), None);
        assert_eq!(digest("blobs", &[("content-encoding", "gzip")]), None);
    }

    #[test]
    fn redirects_are_followed_to_listed_hosts_only() {
        let rules =
            Rules { follow: vec!["*.cdn.example".to_owned(), "store:9000".to_owned()], ..Rules::default() };
        for (location, is_followed) in [
            ("https://eu.cdn.example/a?b", true),
            ("http://store:9000/a", true),
            ("http://store:9001/a", false),
            ("https://cdn.example/a", false),
            ("https://evilcdn.example/a", false),
            ("https://login.example/?to=eu.cdn.example", false),
            ("https://eu.cdn.example@login.example/", false),
            ("https://user@eu.cdn.example/", false),
            ("ftp://eu.cdn.example/", false),
            ("/login", false),
        ] {
            assert_eq!(rules.follows(&location.parse().unwrap()), is_followed, "{location}");
        }
        assert_eq!(redirect(StatusCode::OK, &headers(&[("location", "https://eu.cdn.example/")])), None);
    }

    #[test]
    fn an_unlisted_host_is_visited_only_with_tls_and_never_on_the_link() {
        for (origin, target, expected) in [
            ("https://a.example", "https://b.example/", true),
            ("http://a.example", "http://b.example/", true),
            ("https://a.example", "http://b.example/", false),
            ("http://a.example", "http://169.254.0.1/", false),
            ("http://a.example", "http://[::ffff:169.254.0.1]/", false),
            ("http://a.example", "http://[fe80::1]/", false),
            ("http://a.example", "http://user@b.example/", false),
        ] {
            assert_eq!(may_visit(&origin.parse().unwrap(), &target.parse().unwrap()), expected, "{target}");
        }
    }

    #[test]
    fn a_file_that_is_too_large_for_plain_http_keeps_xet() {
        for (size, keeps) in [("50000000000", false), ("50000000001", true)] {
            let mut fields = headers(&[("x-linked-size", size), ("x-xet-hash", "a")]);
            kind("huggingface").drop_fields(&mut fields);
            assert_eq!(fields.contains_key("x-xet-hash"), keeps);
        }
    }

    #[test]
    fn the_redirect_names_the_body() {
        let mut reply = headers(&[("etag", "\"cdn\""), ("content-length", "9")]);
        let linked = ("x-linked-etag", "\"b\"");
        add_redirect(&headers(&[linked, ("content-length", "0"), ("cache-control", "no-store")]), &mut reply);
        assert_eq!(reply, headers(&[("etag", "\"b\""), ("content-length", "9"), linked]));
    }

    #[test]
    fn a_store_does_not_make_a_blob_private() {
        let mut reply = headers(&[("cache-control", "private, max-age=0")]);
        add_redirect(&HeaderMap::new(), &mut reply);
        assert!(reply.contains_key("cache-control"));
        Sha256([1; 32]).set(&mut reply);
        add_redirect(&HeaderMap::new(), &mut reply);
        assert!(!reply.contains_key("cache-control"));
    }

    #[test]
    fn a_store_gets_no_credentials_and_no_tag_of_the_origin() {
        let range = ("range", "bytes=1-");
        let request = headers(&[range, ("private-token", "a"), ("if-match", "\"b\"")]);
        assert_eq!(follow_redirect(&headers(&[("x-linked-etag", "\"b\"")]), &request), headers(&[range]));
    }

    #[test]
    fn only_links_of_the_other_protocol_are_dropped() {
        let rules = kind("huggingface");
        let has_link = |link| {
            let mut fields = headers(&[("link", link), ("x-xet-hash", "a")]);
            rules.drop_fields(&mut fields);
            assert!(!fields.contains_key("x-xet-hash"));
            fields.contains_key("link")
        };
        assert!(has_link("<https://hub.example/api?cursor=1>; rel=\"next\""));
        assert!(!has_link("<https://hub.example/token>; rel=\"xet-auth\""));
    }
}
