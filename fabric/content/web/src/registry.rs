//! The login and the manifests of OCI registries.
//!
//! A registry demands a token even for a public image, and gives that token to anybody. So the node gets such a token itself to learn
//! which images are public, and lets clients skip the login while the registry is unavailable.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::header::{self, HeaderMap, HeaderValue};
use http::{Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde_json::Value;

use crate::collection::MANIFEST_TYPES;
use crate::fields::words;
use crate::{Request, Sha256};

/// The header with the digest of a manifest or a blob.
pub const CONTENT_DIGEST: &str = "docker-content-digest";
/// The response to a token request during an outage. It gives no rights: the cache serves public images to anybody.
const PLACEHOLDER_TOKEN: &str = r#"{"token":"smartswitch","access_token":"smartswitch","expires_in":60}"#;
/// The lifetime of a token without `expires_in`, as the token specification of the reference registry sets it.
const DEFAULT_TTL_S: u64 = 60;
/// Maximum time for which the node uses a token.
const MAX_TTL_S: u64 = 24 * 3600;
/// Maximum length of a token server's response.
pub const MAX_TOKEN_BYTES: usize = 64 << 10;
/// Maximum length of the path of a pull. The name of a repository has up to 255 characters.
const MAX_PULL_PATH: usize = 1024;

/// A `WWW-Authenticate: Bearer` challenge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Challenge {
    /// The URL of the token server.
    pub realm: String,
    /// The registry's name at the token server.
    pub service: Option<String>,
    /// The rights that the request needs, such as `repository:team/app:pull`.
    pub scope: Option<String>,
}

impl Challenge {
    /// Reads the challenge of a response.
    pub fn of(response: &HeaderMap) -> Option<Self> {
        let mut challenges = response.get_all(header::WWW_AUTHENTICATE).iter();
        challenges.find_map(|challenge| Self::parse(challenge.to_str().ok()?))
    }

    /// Reads `Bearer realm="URL",service="NAME",scope="SCOPE"`.
    pub fn parse(text: &str) -> Option<Self> {
        let (_, mut rest) =
            text.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))?;
        let (mut realm, mut service, mut scope) = (None, None, None);
        while let Some((name, after)) = rest.split_once('=') {
            let value;
            (value, rest) = match after.strip_prefix('"') {
                Some(quoted) => quoted.split_once('"')?,
                None => after.split_once(',').unwrap_or((after, "")),
            };
            match name.trim_matches([',', ' ']).to_ascii_lowercase().as_str() {
                "realm" => realm = Some(value.to_owned()),
                "service" => service = Some(value.to_owned()),
                "scope" => scope = Some(value.to_owned()),
                _ => {}
            }
        }
        Some(Self { realm: realm?, service, scope })
    }

    /// Returns the URL of a token. Of a repository it requests only the right to pull, whatever the scope says.
    pub fn token_url(&self) -> String {
        let only_pull = |scope: &str| match scope.rsplit_once(':') {
            Some((resource, _)) if resource.starts_with("repository") => format!("{resource}:pull"),
            _ => scope.to_owned(),
        };
        let parameter =
            |name, value: &str| format!("{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC));
        let scopes = self.scope.iter().flat_map(|scopes| scopes.split(' '));
        let mut query = Vec::from_iter(self.service.iter().map(|service| parameter("service", service)));
        query.extend(scopes.map(|scope| parameter("scope", &only_pull(scope))));
        [&*self.realm, if self.realm.contains('?') { "&" } else { "?" }, &query.join("&")].concat()
    }
}

/// The response of a token server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// `Bearer TOKEN`
    pub authorization: HeaderValue,
    /// The time for which the token is valid.
    pub ttl: Duration,
}

impl Token {
    /// Reads the JSON of a token server. Returns `None` if it has no token.
    pub fn parse(json: &[u8]) -> Option<Self> {
        let issued: Value = serde_json::from_slice(json).ok()?;
        let is_valid = |token: &&str| !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
        let token = ["token", "access_token"].iter().find_map(|key| issued[key].as_str().filter(is_valid))?;
        let mut authorization = HeaderValue::try_from(format!("Bearer {token}")).ok()?;
        authorization.set_sensitive(true);
        let seconds = issued["expires_in"].as_u64().unwrap_or(DEFAULT_TTL_S).min(MAX_TTL_S);
        Some(Self { authorization, ttl: Duration::from_secs(seconds) })
    }
}

/// Returns the time at which a request's token expires, if it is a JWT that says so. The signature is not checked.
pub fn token_expiry(request: &HeaderMap) -> Option<SystemTime> {
    let claims = request.get(header::AUTHORIZATION)?.to_str().ok()?.split('.').nth(1)?;
    let claims: Value =
        serde_json::from_slice(&URL_SAFE_NO_PAD.decode(claims.trim_end_matches('=')).ok()?).ok()?;
    UNIX_EPOCH.checked_add(Duration::from_secs(claims["exp"].as_f64()? as u64))
}

/// Returns the scope that a read of `path` needs. Returns `None` for all but manifests, blobs and their lists.
///
/// Only these requests get the operator's login. So the path must have nothing that a server could resolve to its token endpoint.
pub fn pull_scope(path: &str) -> Option<String> {
    let path = percent_decode_str(path).decode_utf8().ok()?;
    let is_plain = |part: &str| {
        !part.starts_with('.')
            && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-:+".contains(&byte))
    };
    if path.len() > MAX_PULL_PATH || !path.split('/').all(is_plain) {
        return None;
    }
    match path.split_once("/v2/")?.1.rsplitn(3, '/').collect::<Vec<_>>()[..] {
        ["_catalog"] => Some("registry:catalog:*".to_owned()),
        [_, "manifests" | "blobs" | "referrers", name] | ["list", "tags", name] => {
            Some(format!("repository:{name}:pull"))
        }
        _ => None,
    }
}

/// Whether a request asks a registry for a token. The origin need not be known as a registry.
pub fn is_token_request(request: &Request) -> bool {
    let path = percent_decode_str(request.path.trim_end_matches('/')).decode_utf8_lossy();
    url::form_urlencoded::parse(request.query().as_bytes()).any(|(name, value)| match &*name {
        "scope" => value.contains("repository:") || value.contains("registry:"),
        "service" => path.ends_with("token") || path.ends_with("auth"),
        _ => false,
    })
}

/// Whether a request is for `/v2/`, where clients learn which login a registry needs.
pub fn is_ping(request: &Request) -> bool {
    request.rules.is_registry && matches!(request.path.as_str(), "/v2" | "/v2/")
}

/// Returns the headers of a response that the node makes in a registry's place.
pub fn api_headers() -> HeaderMap {
    let mut headers = HeaderMap::new();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert("docker-distribution-api-version", HeaderValue::from_static("registry/2.0"));
    headers
}

/// Returns the repository of a request for a manifest or a blob, such as `/v2/library/debian`.
pub fn repository(request: &Request) -> Option<&str> {
    request
        .manifest_of()
        .or_else(|| request.rules.is_registry.then_some(request.path.rsplit_once("/blobs/")?.0))
}

/// Whether a response has the type of a manifest whose digest covers all its bytes.
pub fn is_manifest(response: &HeaderMap) -> bool {
    words(response, header::CONTENT_TYPE)
        .any(|kind| MANIFEST_TYPES.split(", ").any(|known| kind.starts_with(known)))
}

/// Whether a response has the plain bytes of a manifest, but not its digest. ECR Public sends that only for a `HEAD`.
pub fn lacks_digest(response: &HeaderMap) -> bool {
    is_manifest(response)
        && !response.contains_key(CONTENT_DIGEST)
        && !response.contains_key(header::CONTENT_ENCODING)
}

/// Adds the digest and the length of a manifest to its response.
pub fn add_digest(manifest: &[u8], response: &mut HeaderMap) {
    if let Ok(digest) = format!("sha256:{}", Sha256::compute(manifest)).try_into() {
        response.insert(CONTENT_DIGEST, digest);
        response.insert(header::CONTENT_LENGTH, manifest.len().into());
        response.remove(header::TRANSFER_ENCODING);
    }
}

/// Returns the challenge of a registry that wants a password with each request.
pub fn basic_challenge(response: &HeaderMap) -> Option<&HeaderValue> {
    let is_basic = |challenge: &&HeaderValue| {
        challenge.as_bytes().get(..6).is_some_and(|start| start.eq_ignore_ascii_case(b"basic "))
    };
    response.get(header::WWW_AUTHENTICATE).filter(is_basic)
}

/// Returns the response that lets a client go on while the registry is unavailable. `None` if the request is no part of a login.
///
/// `basic` is the registry's last [`basic_challenge`]. Clients send their password only after it, and the grace period needs the password.
pub fn login_during_outage(
    request: &Request,
    basic: Option<&HeaderValue>,
) -> Option<(StatusCode, HeaderMap, &'static str)> {
    if !request.rules.is_registry || !matches!(request.method, Method::GET | Method::HEAD) {
        return None;
    }
    let mut headers = api_headers();
    if let Some(challenge) = basic.filter(|_| request.is_anonymous() && !request.rules.grace.is_zero()) {
        headers.insert(header::WWW_AUTHENTICATE, challenge.clone());
        return Some((StatusCode::UNAUTHORIZED, headers, "{}"));
    }
    if is_ping(request) {
        // `docker login` asks here with a password, and must not be told that it is right.
        let may_succeed = request.is_anonymous() || !request.rules.grace.is_zero();
        return may_succeed.then_some((StatusCode::OK, headers, "{}"));
    }
    let wants_token =
        request.query().split('&').any(|part| part.starts_with("scope=") || part.starts_with("service="));
    (wants_token && request.is_anonymous()).then_some((StatusCode::OK, headers, PLACEHOLDER_TOKEN))
}

/// Adds the headers that clients need, if a response has a blob.
pub fn describe_blob(request: &Request, status: StatusCode, headers: &mut HeaderMap) {
    if status != StatusCode::OK || !request.rules.is_blob(&request.path) {
        return;
    }
    // ollama reads a blob only from its `Location`.
    if let Ok(location) = [request.front.as_str(), &request.path].concat().try_into() {
        headers.entry(header::LOCATION).or_insert(location);
    }
    // A registry answers a `HEAD` itself, but a record may have the headers of the store to which it has redirected a `GET`.
    if request.method == Method::HEAD
        && !headers.contains_key(CONTENT_DIGEST)
        && let Some(digest) = Sha256::of(headers)
        && let Ok(digest) = format!("sha256:{digest}").try_into()
    {
        headers.insert(CONTENT_DIGEST, digest);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::request::tests::request;

    #[test]
    fn a_challenge_leads_to_the_token() {
        for (text, expected) in [
            (
                r#"Bearer realm="https://a.example/token",service="a",scope="repository:b:pull,push""#,
                Some("https://a.example/token?service=a&scope=repository%3Ab%3Apull"),
            ),
            (r#"bearer service=a, Realm="/token?b=1", error="x""#, Some("/token?b=1&service=a")),
            (r#"Bearer service="a""#, None),
            (r#"Bearer realm="a"#, None),
            (r#"Basic realm="a""#, None),
        ] {
            assert_eq!(
                Challenge::parse(text).map(|challenge| challenge.token_url()).as_deref(),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn only_anonymous_logins_succeed_during_an_outage() {
        let password = [("authorization", "Basic YTpi")];
        for (kind, target, fields, succeeds) in [
            ("registry", "/v2/", &[][..], true),
            ("registry", "/token?service=a", &[], true),
            ("registry", "/v2/", &password, false),
            ("registry", "/token?service=a", &password, false),
            ("registry", "/v2/a/manifests/1", &[], false),
            ("", "/v2/", &[], false),
        ] {
            assert_eq!(
                login_during_outage(&request(kind, target, fields), None).is_some(),
                succeeds,
                "{target}"
            );
        }
    }

    #[test]
    fn only_pulls_have_a_scope() {
        for (path, expected) in [
            ("/v2/team/app/manifests/1.0", Some("repository:team/app:pull")),
            ("/base/v2/blobs/v2/blobs/sha256%3Aab", Some("repository:blobs/v2:pull")),
            ("/v2/app/tags/list", Some("repository:app:pull")),
            ("/v2/_catalog", Some("registry:catalog:*")),
            ("/v2/auth", None),
            ("/token", None),
            ("/v2/a/manifests/..%2F..%2Fauth", None),
            ("/v2/auth;/manifests/1", None),
            ("/v2/a:push%20repository:b/manifests/1", None),
        ] {
            assert_eq!(pull_scope(path).as_deref(), expected, "{path}");
        }
    }

    proptest! {
        #[test]
        fn a_token_reads_back(key in "(access_)?token", token in "[!-~]{1,20}", seconds: Option<u64>) {
            let json = serde_json::json!({key: token, "expires_in": seconds}).to_string();
            let Token { authorization, ttl } = Token::parse(json.as_bytes()).unwrap();
            prop_assert_eq!(authorization, format!("Bearer {token}"));
            prop_assert!(ttl.as_secs() <= seconds.unwrap_or(60).min(MAX_TTL_S));
            prop_assert_eq!(Token::parse(&json.as_bytes()[1..]), None);
        }

        #[test]
        fn any_text_is_a_challenge_or_none(text in "Bearer (realm|scope|=|\"|,| |é){0,12}") {
            prop_assert!(Challenge::parse(&text).is_none_or(|challenge| challenge.token_url().contains('?')));
        }
    }
}
